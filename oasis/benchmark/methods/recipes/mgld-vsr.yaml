title: MGLD-VSR
repository: https://github.com/IanYeung/MGLD-VSR
commit: 9aa7731
command: >-
  python scripts/vsr_val_ddpm_text_T_vqganfin_oldcanvas_tile.py --seqs-path {input_clips} --outdir {output}
  --config configs/inference.yaml --ckpt {weights}/mgldvsr_unet.ckpt --vqgan_ckpt {weights}/video_vae_cfw.ckpt
  --upscale {scale} --ddpm_steps 50 --dec_w 1.0 --colorfix_type adain
weights: checkpoints
weight_files:
  [mgldvsr_unet.ckpt, video_vae_cfw.ckpt, v2-1_512-ema-pruned.ckpt, raft-things.pth, spynet_sintel_final-3d2a1287.pth]
# The configurations name files on the authors' machine, and the script reads one from a folder that the clone lacks.
copies:
  configs/inference.yaml: configs/mgldvsr/mgldvsr_512_realbasicvsr_deg.yaml
  configs/video_autoencoder/video_autoencoder_kl_64x64x4_resi.yaml: configs/video_vae/video_autoencoder_kl_64x64x4_resi.yaml
replacements:
  '\S+/x{8}/MGLD-VSR/checkpoints/(flownets/)?': checkpoints/
downloads: true  # OpenCLIP
min_output_side: 512  # the script enlarges smaller frames further, and then leaves its padding in the output
# The script fails unless it cuts a frame into tiles. It pads both sides first, unless both are multiples of 32.
special_cases:
  - {max_output_side: 512, output_multiple: 544}  # larger than a tile of the next case
  - &small
    max_output_side: 959
    arguments: --vqgantile_size 512 --vqgantile_stride 384
    caveat: its recipe uses tiles of 512 pixels instead of 960, because its script fails on a single tile
  - {<<: *small, max_output_side: 960, output_divisible_by: 32}
