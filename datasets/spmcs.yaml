name: spmcs
title: SPMCS (30 clips)
aliases: [SPMCS30, SPMC]
task: synthetic
has_gt: true
scale: 4
clips:
  names: from the folder
  count: 30
  frames: 31
  total_frames: 930
frame_name: null
hr_size: 960x540
lr_size: 240x135
layouts:
  - used_by: SPMC (the original archive)
    gt: ["{clip}/truth"]
    lq: ["{clip}/input4"]
    input: spmc
    note: input2 and input3 beside it are x2 and x3
  - used_by: mmagic (BIx4)
    gt: ["GT/{clip}"]
    lq: ["BIx4/{clip}"]
    note: beside meta_info_SPMCS_GT.txt; distributed by opendatalab
  - used_by: mmagic (BDx4)
    gt: ["GT/{clip}"]
    lq: ["BDx4/{clip}"]
  - used_by: DOVE
    gt: ["GT/{clip}", "GT-Video/{clip}"]
    lq: ["LQ/{clip}", "LQ-Video/{clip}"]
    input: dove
    note: its own random LQ; one user reports 960x536 and 934 frames in all
  - used_by: oasis datasets prepare
    gt: []
    lq: ["lq/{clip}"]
lq_recipe: >-
  The original inputs are bicubic, but aligned at the top-left corner instead of pixel centres. mmagic: BIx4 or BDx4. Real-world papers: a
  random degradation of their own; only DOVE distributes its LQ.
recipes: {bi: bi-double, bd: bd-mmagic}
input_shifts: {spmc: 1.5}
source: README of jiangsutx/SPMC_VideoSR; opendatalab (mmagic's copy); DOVE's README (its own LQ and GT)
downloads:
  SPMC: https://github.com/jiangsutx/SPMC_VideoSR
  mmagic: https://opendatalab.org.cn/SPMCS
  DOVE: https://drive.google.com/file/d/1b2uktCFPKS-R1fTecWcLFcOnmUFIBNWT/view
licence: not stated
protocol_classic:
  psnr: Y
  ssim: Y
  crop_border: 8 in TDAN and mmagic, whose numbers the anchors are
  frames: the central frame only in SPMC, all in TDAN and mmagic
anchors:
  - {method: TDAN (BI model), measure: "psnr@y (BIx4)", value: 30.42, source: mmagic 0a560bb configs/tdan/README.md}
  - {method: TDAN (BI model), measure: "ssim@y (BIx4)", value: 0.856, source: mmagic 0a560bb configs/tdan/README.md}
  - {method: TDAN (BD model), measure: "psnr@y (BDx4)", value: 30.77, source: mmagic 0a560bb configs/tdan/README.md}
  - {method: TDAN (BD model), measure: "ssim@y (BDx4)", value: 0.868, source: mmagic 0a560bb configs/tdan/README.md}
  - {method: DOVE, measure: "psnr@pyiqa (DOVE's LQ)", value: 23.11, source: DOVE ad649cc assets/Quantitative.png}
  - {method: DOVE, measure: "ssim@pyiqa (DOVE's LQ)", value: 0.6210, source: DOVE ad649cc assets/Quantitative.png}
traps:
  - The given inputs are shifted against a bicubic of pixel centres (SPMC_VideoSR issue 22).
  - >-
    RBPN, RRN and ETDM average over 11 clips: car05_001, hdclub_003_001, hitachi_isee5_001, hk004_001, HKVTG_004, jvc_009_001,
    NYVTG_006, PRVTG_012, RMVTG_011, veni3_011, veni5_015. Means over 11 and over 30 clips are not comparable.
  - The names of the 30 clips are listed in no repository that was read; they are taken from the archive.
  - >-
    31 frames are one too few for DOVER's aesthetic branch, which then sees only the first frame; models that pad to 4n+1 or 8n+1 frames
    may return another number of them.
  - 135 rows are odd, so writers of yuv420p pad or fail; 540 is not a multiple of 16.
  - >-
    DOVE and VSREval score CLIP-IQA on outputs stored as yuv444p video (clipiqa@dove). On RGB frames (clipiqa@pyiqa) smooth outputs
    such as bicubic score about twice as high, so the two cannot be compared.
sha256: {}
uncertain: [hr_size, lr_size, recipes, licence]
