name: reds4
title: REDS4
aliases: [REDS-4]
task: synthetic
has_gt: true
scale: 4
clips:
  names: ["000", "011", "015", "020"]
  count: 4
  frames: 100
  total_frames: 400
frame_name: "{:08d}.png"
hr_size: 1280x720
lr_size: 320x180
layouts:
  - used_by: mmagic, BasicSR
    gt: ["train_sharp/{clip}"]
    lq: ["train_sharp_bicubic/X4/{clip}"]
    with_others: true
    note: the folder REDS with all training clips; mmagic lists the four in meta_info_reds4_val.txt
  - used_by: mmagic (the four clips alone)
    gt: ["GT/{clip}"]
    lq: ["sharp_bicubic/{clip}"]
    note: also what `oasis fetch reds4` downloads
  - used_by: StableVSR
    gt: ["gt/{clip}"]
    lq: ["lr/{clip}"]
    note: the name of the folder of LQ is unconfirmed
  - used_by: oasis datasets prepare
    gt: []
    lq: ["lq/{clip}"]
lq_recipe: >-
  MATLAB's bicubic imresize x4 of uint8 images (BIx4, here bi-uint8), 8-bit PNG, as the dataset's authors release it (train_sharp_bicubic). Real-world methods have
  no common LQ here; the input named real is realbasicvsr with seed 0.
recipes: {bi: bi-uint8, real: realbasicvsr}
source: REDS dataset page of Seungjun Nah (seungjunnah.github.io/Datasets/reds)
downloads:
  REDS (train_sharp, train_sharp_bicubic): https://seungjunnah.github.io/Datasets/reds.html
licence: CC BY 4.0
protocol_classic:
  psnr: RGB
  ssim: RGB, mean of the three channels
  crop_border: "0"
  frames: all
  aggregation: frame, then clip, then the mean of the clips
anchors:
  - {method: BasicVSR++, measure: psnr@rgb, value: 32.3855, source: mmagic 0a560bb configs/basicvsr_pp/README.md}
  - {method: BasicVSR++, measure: ssim@rgb, value: 0.9069, source: mmagic 0a560bb configs/basicvsr_pp/README.md}
  - {method: IconVSR, measure: psnr@rgb, value: 31.6926, source: mmagic 0a560bb configs/iconvsr/README.md}
  - {method: IconVSR, measure: ssim@rgb, value: 0.8951, source: mmagic 0a560bb configs/iconvsr/README.md}
  - {method: BasicVSR, measure: psnr@rgb, value: 31.4170, source: mmagic 0a560bb configs/basicvsr/README.md}
  - {method: BasicVSR, measure: ssim@rgb, value: 0.8909, source: mmagic 0a560bb configs/basicvsr/README.md}
  - {method: EDVR-L, measure: psnr@rgb, value: 31.09, source: BasicSR 8d56e3a docs/ModelZoo.md}
  - {method: EDVR-L, measure: ssim@rgb, value: 0.8800, source: BasicSR 8d56e3a docs/ModelZoo.md}
traps:
  - >-
    The four clips belong to the official training split (000 to 239). A model trained on all of it has seen them: RealViformer,
    for one, is trained on REDS.
  - >-
    REDS30, the official validation clips 000 to 029 (240 to 269 in mmagic's merged numbering), is another dataset (reds30), used by SeedVR,
    SeedVR2 and STAR. Its clips 000, 011, 015 and 020 are other videos under the same names.
  - FlashVSR reports "REDS" without saying which clips.
  - DOVE and OASIS report nothing on REDS4.
sha256: {}
fingerprints:
  "000": 1280x720 938e19cc19c8b888f822cf02c705f7c6f349c6e72ba47e271c423cd07722d213  # of the official LQ frame
  "011": 1280x720 17490b19011b80fbdb5bf0da98ba88fadcfa5cfbe9bb63fdc3be23ff47ff47ff  # of an H.264 copy
  "015": 1280x720 7e1e967fe67ee66eb63eb63e6eee06bf166c877c07bd27fd9b741dfe0dde0759  # of an H.264 copy
look_alikes: [val, validation, "val_*", "test_sharp*", "reds[-_]val*"]
uncertain: [licence]
