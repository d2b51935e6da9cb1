title: Upscale-A-Video
repository: https://github.com/sczhou/Upscale-A-Video
commit: 10ca1d7
command: python inference_upscale_a_video.py --input_path {input_video} --output_path {output} --save_image
weights: pretrained_models/upscale_a_video
weight_files: [unet/unet_video.bin]
scale: 4
# With --save_image, the script takes the height for the number of frames, and so fails after saving the last one.
harmless_error: 'IndexError: index (\d+) is out of bounds for dimension 0 with size \1'
