title: DOVE
repository: https://github.com/zhengchen1999/DOVE
commit: ad649cc
command: >-
  python inference_script.py --input_dir {input_videos} --output_path {output} --model_path {weights}
  --upscale {scale} --is_vae_st --png_save
weights: pretrained_models/DOVE
weight_files: [model_index.json]
special_cases:
  # The script pads its input to a multiple of 16, and at any scale crops four times that padding.
  - {scales: [1], output_multiple: 16}
  - {scales: [2], output_multiple: 32}
  - {scales: [3], output_multiple: 48}
