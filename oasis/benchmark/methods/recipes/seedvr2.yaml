title: SeedVR2-3B
repository: https://github.com/ByteDance-Seed/SeedVR
commit: 673b563
command: >-
  python -m torch.distributed.run --standalone --local-addr=127.0.0.1 --nproc-per-node={gpus}
  projects/inference_seedvr2_3b.py --video_path {input_videos} --output_dir {output}
  --sp_size {gpus} --res_h {output_height} --res_w {output_width}
weights: ckpts
weight_files: [seedvr2_ema_3b.pth, ema_vae.pth]
output_multiple: 16  # the script crops other sizes
untagged_bt601: true
caveat: its script writes only lossy H.264
optional_files:
  projects/video_diffusion_sr/color_fix.py: colour correction is off, because its clone lacks color_fix.py
special_cases:
  # Its authors fit 100 frames of 1280x720 on one H100, and use four for 1080p and 2K.
  - {output_pixels_above: 921600, gpus: 4}
