title: Upscale-A-Video
repository: https://github.com/sczhou/Upscale-A-Video
commit: 10ca1d7
command: >-
  python inference_upscale_a_video.py --input_path {input_video} --output_path {output} --save_image
  --propagation_steps 24,26,28
weights: pretrained_models/upscale_a_video
weight_files: [unet/unet_video.bin, propagator/raft-things.pth]
scale: 4
# With --save_image, the script takes the height for the number of frames, and so fails after saving the last one.
harmless_error: 'IndexError: index (\d+) is out of bounds for dimension 0 with size \1'
swallowed_error: '(^|\])Error '  # it would paste the previous tile in place of one that failed
min_output_side: 512  # below 128 input pixels, its RAFT divides by zero
downloads: true  # LLaVA
caveat: its recipe propagates latents at steps 24, 26 and 28, as in its authors' first example
