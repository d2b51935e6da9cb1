title: SeedVR2-3B
repository: https://github.com/ByteDance-Seed/SeedVR
commit: 673b563
command: >-
  python -m torch.distributed.run --standalone --local-addr=127.0.0.1 --nproc-per-node=1 projects/inference_seedvr2_3b.py
  --video_path {input_videos} --output_dir {output} --res_h {output_height} --res_w {output_width}
weights: ckpts
weight_files: [seedvr2_ema_3b.pth, ema_vae.pth]
output_multiple: 16  # the script crops other sizes
untagged_bt601: true
caveat: its script writes only lossy H.264
