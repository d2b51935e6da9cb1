# Profiles (named groups of metrics, most of which reproduce a paper's table), and published columns that cannot be reproduced.
profiles:
  basic:
    measures: [psnr@rgb, psnr@y, ssim@rgb, ssim@y, ms_ssim@pyiqa, gmsd@pyiqa, sharpness@laplacian, ewarp@dis-full-occ-x1000, ewarp_excess@dis-full-occ-x1000]
    reproduces: metrics that need no weights; the default with ground truth
  blind:
    measures: [sharpness@laplacian, ewarp@dis-output-full-occ-x1000]
    reproduces: no-reference metrics that need no weights; the default without ground truth
  leaderboard:
    measures: [psnr@y, ssim@y, lpips@alex, dists@pyiqa, ewarp_excess@dis-full-occ-x1000, sharpness@laplacian]
    reproduces: the main columns of this project's leaderboard
  verify:
    measures: [psnr@y, ssim@y, lpips@alex, dists@pyiqa]
    reproduces: the metrics of `oasis verify`; those without downloaded weights are skipped
  generated:
    measures: [lpips@alex, dists@pyiqa, ssim@y, musiq@pyiqa, colour@shift, colour@drift, ewarp@dis-output-full-occ-x1000]
    reproduces: the metrics of `oasis verify` without ground truth; those without downloaded weights are skipped
  dove:
    measures: [psnr@pyiqa, ssim@pyiqa, lpips@alex, dists@pyiqa, clipiqa@dove]
    reproduces: >-
      DOVE and OASIS: PSNR (RGB), SSIM (full-range luma), LPIPS, DISTS, CLIP-IQA (after yuv444p); confirmed by two independent users (DOVE issue 29).
      dove-paper adds the video metrics
    clip_digits: 4
  dove-paper:
    measures: [psnr@pyiqa, ssim@pyiqa, lpips@alex, dists@pyiqa, clipiqa@dove, fastervqa@official, dover@dove-released, ewarp@dove-released-half-occ-x1000]
    reproduces: >-
      all eight columns of DOVE's table. DOVER and E*warp follow its released code (zhengchen1999/DOVE@1a499a84), which corrects RAFT's input range, so E*warp may
      differ from the paper's. That code lacks FasterVQA, which follows its own authors. These three were checked with random weights only
  mmagic-rgb:
    measures: [psnr@rgb, ssim@rgb]
    reproduces: REDS4 of BasicVSR, IconVSR, BasicVSR++ (BasicSR, mmagic)
  mmagic-y:
    measures: [psnr@y, ssim@y]
    reproduces: UDM10, Vid4, SPMCS, Vimeo-90K of BasicVSR, IconVSR, BasicVSR++ (BasicSR, mmagic)
  videolq-3f:
    measures: [niqe@basicsr-3f, nrqm@pyiqa-3f, pi@pyiqa-3f, brisque@pyiqa-3f]
    reproduces: >-
      RealBasicVSR on VideoLQ, which scores frames 0, 50 and 99 of each clip with MATLAB code. These Python ports give close but not equal values. The four short
      clips lack frame 50 or 99 and get no score
  tecogan:
    measures: [psnr@tecogan, ssim@tecogan, lpips@tecogan, tof@tecogan, tlp@tecogan]
    reproduces: "TecoGAN's metrics.py: its crop, its frames, its SSIM range"
  dover-official:
    measures: [dover@fused, dover@technical, dover@aesthetic]
    reproduces: STAR reports dover@fused; SeedVR, SeedVR2 and FlashVSR report dover@technical times 100
  ewarp-evalcrafter:
    measures: [ewarp@dove-exact-half-occ-x1000, ewarp@dove-half-occ-x1000, sharpness@laplacian]
    reproduces: EvalCrafter's E*_warp as used by STAR and probably in the papers of DOVE and OASIS; with and without its double division by 255
  ewarp-lai:
    measures: [ewarp@lai-full-occ-x1000, ewarp_excess@lai-full-occ-x1000, sharpness@laplacian]
    reproduces: the definition of Lai et al. 2018, with RAFT in place of FlowNet2
  stablevsr:
    measures: [psnr@rgb, lpips@alex, dists@pyiqa, tof@stablevsr, tlp@stablevsr]
    reproduces: StableVSR on REDS4, for those of its metrics that are implemented here
irreproducible:
  - papers: [DOVE, OASIS]
    column: DOVER
    reason: >-
      DOVE's released code (dover@dove-released) runs official DOVER, with which a user got .566 / .486 / .702 where .781 / .783 / .857 is reported (UDM10, SPMCS, YouHQ40;
      DOVE issue 29)
  - papers: [DOVE]
    column: FasterVQA
    reason: DOVE's released evaluation code does not include it
  - papers: [DOVE, OASIS, AdcVSR]
    column: E*_warp
    reason: >-
      DOVE's released code (ewarp@dove-released-half-occ-x1000) corrects RAFT's input range, and warns that reported values may differ; that they are EvalCrafter's
      is inferred
  - papers: [Upscale-A-Video, MGLD-VSR, SeedVR2]
    column: E*_warp
    reason: flow network, flow source, mask and scale are not stated and the code is not released
  - papers: [SeedVR2]
    column: VMAF
    reason: the version of the model is not stated
