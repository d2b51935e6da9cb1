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
