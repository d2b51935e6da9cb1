title: STAR
repository: https://github.com/NJU-PCALab/STAR
commit: 69b8bc5
command: >-
  python video_super_resolution/scripts/inference_sr.py --input_path {input_video} --save_dir {output}
  --file_name input.mp4 --model_path {weights} --upscale {scale}
weights: pretrained_weight/model.pt
output_multiple: 2  # for 4:2:0
untagged_bt601: true
caveat: all clips have the same prompt, and its script writes only 4:2:0 video
downloads: true  # OpenCLIP, and the VAE of Stable Video Diffusion
special_cases:
  # The script makes one chunk of these clips, and then looks for the second.
  - {frames: [33, 40], arguments: --max_chunk_len 40}
