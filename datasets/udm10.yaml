name: udm10
title: UDM10
aliases: []
task: synthetic
has_gt: true
scale: 4
clips:
  names: [archpeople, archwall, auditorium, band, caffe, camera, clap, lake, photography, polyflow]
  count: 10
  frames: 32
  total_frames: 320
frame_name: "{:04d}.png"
hr_size: 1272x720
lr_size: 318x180
layouts:
  - used_by: PFNL (the original archive)
    gt: ["{clip}/truth"]
    lq: ["{clip}/blur4"]
    note: blur4 is BDx4 with a 13-tap kernel and offset 0
  - used_by: mmagic, KAIR (BDx4)
    gt: ["GT/{clip}"]
    lq: ["BDx4/{clip}"]
    note: KAIR's script moves PFNL's blur4 here, mmagic's models expect the 12-tap kernel with offset 1
  - used_by: mmagic (BIx4)
    gt: ["GT/{clip}"]
    lq: ["BIx4/{clip}"]
  - used_by: DOVE
    gt: ["GT/{clip}", "GT-Video/{clip}"]
    lq: ["LQ/{clip}", "LQ-Video/{clip}"]
    input: dove
    names: ["000", "001", "002", "003", "004", "005", "006", "007", "008", "009"]
    note: >-
      its own random LQ; which number is which clip (presumably in alphabetical order) and its 32 frames are unconfirmed
  - used_by: DOVE's folders with the original names
    gt: ["GT/{clip}", "GT-Video/{clip}"]
    lq: ["LQ/{clip}", "LQ-Video/{clip}"]
    input: dove
  - used_by: oasis datasets prepare
    gt: []
    lq: ["lq/{clip}"]
lq_recipe: >-
  Classic: BDx4, a Gaussian blur of sigma 1.6 and every fourth pixel, in two phases that do not go together (PFNL: 13 taps, offset
  0; mmagic: 12 taps, offset 1). Real-world papers: a random second-order degradation of their own; only DOVE distributes its LQ.
recipes: {bd: bd-mmagic, pfnl: bd-pfnl, bi: bi-double}
input_shifts: {pfnl: 1.5}
source: README of psychopa4/PFNL (Baidu and dubox links); mmagic's converter README (a Google Drive copy); DOVE's README (its own LQ and GT)
downloads:
  PFNL: https://github.com/psychopa4/PFNL
  DOVE: https://drive.google.com/file/d/1AmGVSCwMm_OFPd3DKgNyTwj0GG2H-tG4/view
licence: a notice for research and study only, no formal licence
protocol_classic:
  psnr: Y (BT.601 limited; PFNL uses MATLAB's rounded rgb2ycbcr)
  ssim: Y
  crop_border: "0"
  frames: all
  real-world papers: RGB PSNR and luma SSIM of pyiqa, on an LQ of their own
anchors:
  - {method: BasicVSR++, measure: "psnr@y (12-tap BDx4)", value: 40.7216, source: mmagic 0a560bb configs/basicvsr_pp/README.md}
  - {method: BasicVSR++, measure: "ssim@y (12-tap BDx4)", value: 0.9722, source: mmagic 0a560bb configs/basicvsr_pp/README.md}
  - {method: PFNL, measure: "PSNR of MATLAB's Y (13-tap BDx4)", value: 39.00, source: PFNL b575497 README.md}
  - {method: PFNL, measure: "SSIM of MATLAB's Y (13-tap BDx4)", value: 0.9645, source: PFNL b575497 README.md}
  - {method: DOVE, measure: "psnr@pyiqa (DOVE's LQ)", value: 26.48, source: DOVE ad649cc assets/Quantitative.png}
  - {method: DOVE, measure: "ssim@pyiqa (DOVE's LQ)", value: 0.7827, source: DOVE ad649cc assets/Quantitative.png}
  - {method: MGLD-VSR, measure: "psnr@pyiqa (DOVE's LQ)", value: 24.23, source: DOVE ad649cc assets/Quantitative.png}
traps:
  - >-
    1272 is a multiple of neither 16 nor 128. SeedVR and SeedVR2 crop the middle 1264 columns, FlashVSR the middle 1152x640: outputs
    are 4 or 60 pixels off horizontally, FlashVSR's 40 vertically. (Clips on their web pages show the left 1264 columns.)
  - LQ made at a forced 320x180 (SCST) has another aspect ratio than 318x180.
  - Mixing the two phases of BDx4 costs 13 dB (27.13 instead of 40.00 dB; mmagic issue 803).
  - Numbers of different real-world papers on "UDM10" are numbers on different LQ; Upscale-A-Video alone has 21.29 to 30.79 dB.
  - RealBasicVSR validates on UDM10 BIx4 while training.
  - Some scripts list lake before clap; clips belong together by name, never by position.
  - >-
    DOVE's inference.sh passes UDM10/GT as ground truth for all of its sets, and clips of several sets are called 000 to 009, so
    wrong pairs can be scored without an error.
  - >-
    DOVE and VSREval score CLIP-IQA on outputs stored as yuv444p video (clipiqa@dove). On RGB frames (clipiqa@pyiqa) smooth outputs
    such as bicubic score about twice as high, so the two cannot be compared.
sha256: {}
uncertain: [licence]
