title: RealViformer
repository: https://github.com/Yuehan717/RealViformer
commit: bd5f88d
# One clip per call, because the script takes only the first 44 of a folder of clips.
command: python inference_realviformer.py --input_path {input} --save_path {output} --model_path {weights}
weights: pretrained_model/weights.pth
scale: 4
