title: DOVE
repository: https://github.com/zhengchen1999/DOVE
commit: ad649cc
command: >-
  python inference_script.py --input_dir {input_videos} --output_path {output} --model_path {weights}
  --upscale {scale} --is_vae_st --png_save
weights: pretrained_models/DOVE
weight_files: [model_index.json]
