# Metrics and cards that correspond to the columns and datasets of published tables. `metric`, `protocol` and `dataset` are regular expressions; the first match counts.
# status: see `oasis.data.cards.reported.Comparable`.
columns:
  - metric: PSNR
    protocol: DOVE|OASIS
    measure: psnr@pyiqa
    status: same
    note: pyiqa's defaults, confirmed by two outsiders (DOVE issue 29)
  - metric: SSIM
    protocol: DOVE|OASIS
    measure: ssim@pyiqa
    status: same
    note: pyiqa's defaults, confirmed by two outsiders (DOVE issue 29)
  - metric: LPIPS
    protocol: DOVE|OASIS
    measure: lpips@alex
    status: same
    note: pyiqa's defaults, confirmed by two outsiders (DOVE issue 29)
  - metric: DISTS
    protocol: DOVE
    measure: dists@pyiqa
    status: same
    note: pyiqa's defaults, confirmed by two outsiders (DOVE issue 29)
  - metric: CLIP-IQA
    protocol: DOVE|OASIS
    measure: clipiqa@dove
    status: same
    note: pyiqa's defaults on outputs stored as yuv444p, confirmed by two outsiders (DOVE issue 29)
  - metric: DOVER
    protocol: DOVE|OASIS
    measure: null
    status: irreproducible
    note: DOVE's released code (dover@dove-released) runs official DOVER, with which a user got other numbers (DOVE issue 29)
    scale: 0 to 1
  - metric: FasterVQA
    protocol: DOVE
    measure: null
    status: irreproducible
    note: DOVE's released evaluation code does not include it
  - metric: E_warp
    protocol: DOVE|OASIS
    measure: ewarp@dove-exact-half-occ-x1000
    status: inferred
    note: EvalCrafter's by its arguments; DOVE's released code (ewarp@dove-released-half-occ-x1000) corrects RAFT's input range
  - metric: E_warp
    protocol: STAR
    measure: ewarp@dove-exact-half-occ-x1000
    status: same
    note: EvalCrafter's (STAR issue 25)
  - metric: DOVER
    protocol: STAR|DOVER-OFFICIAL.*
    measure: dover@fused
    status: same
    note: official DOVER, overall
    scale: 0 to 1
  - metric: DOVER
    protocol: RECAVSR
    measure: dover@fused
    status: inferred
    note: overall, by its size
    scale: 0 to 1
  - metric: DOVER-technical
    protocol: SEEDVR|SEEDVR2
    measure: dover@technical
    status: same
    note: technical branch times 100 (SeedVR2 issue 11)
    factor: 100.0
    scale: 0 to 100
  - metric: DOVER-technical
    protocol: FLASHVSR
    measure: dover@technical
    status: inferred
    note: technical times 100, by its size
    factor: 100.0
    scale: 0 to 100
  - metric: PSNR
    protocol: SEEDVR2|STAR|FLASHVSR
    measure: psnr@pyiqa
    status: inferred
    note: the size of the values fits pyiqa's, its authors do not say so
  - metric: SSIM
    protocol: SEEDVR2|STAR|FLASHVSR
    measure: ssim@pyiqa
    status: inferred
    note: the size of the values fits pyiqa's, its authors do not say so
  - metric: CLIP-IQA
    protocol: SEEDVR|SEEDVR2|FLASHVSR
    measure: clipiqa@pyiqa
    status: inferred
    note: the size of the values fits pyiqa's, its authors do not say so
  - metric: PSNR-RGB
    protocol: MMAGIC-RGB.*|BASICSR-RGB
    measure: psnr@rgb
    status: same
    note: BasicSR and mmagic, all frames, no crop
  - metric: SSIM-RGB
    protocol: MMAGIC-RGB.*|BASICSR-RGB
    measure: ssim@rgb
    status: same
    note: BasicSR and mmagic, all frames, no crop
  - metric: (PSNR|SSIM)-Y
    protocol: MMAGIC-Y\(WRONG-LR-PHASE\)
    measure: null
    status: unknown
    note: its input was sampled at another pixel phase (mmagic issue 803)
  - metric: PSNR-Y
    protocol: MMAGIC-Y.*|BASICVSR
    measure: psnr@y
    status: same
    note: BT.601 limited range, all frames, no crop
  - metric: SSIM-Y
    protocol: MMAGIC-Y.*|BASICVSR
    measure: ssim@y
    status: same
    note: BT.601 limited range, all frames, no crop
  - metric: PSNR-Y
    protocol: PFNL-MATLAB-Y
    measure: psnr@y-rounded
    status: same
    note: MATLAB's rounded luma
  - metric: NIQE-Y
    protocol: VIDEOLQ-3FRAMES
    measure: niqe@basicsr-3f
    status: inferred
    note: MATLAB there, a Python port here
  - metric: NRQM-Y
    protocol: VIDEOLQ-3FRAMES
    measure: nrqm@pyiqa-3f
    status: inferred
    note: MATLAB there, a Python port here
  - metric: PI-Y
    protocol: VIDEOLQ-3FRAMES
    measure: pi@pyiqa-3f
    status: inferred
    note: MATLAB there, a Python port here
  - metric: BRISQUE-Y
    protocol: VIDEOLQ-3FRAMES
    measure: brisque@pyiqa-3f
    status: inferred
    note: MATLAB there, a Python port here

datasets:
  - dataset: REDS4(-BIx4)?
    card: reds4
    note: the official bicubic input
  - dataset: Vid4-BIx4
    card: vid4-bi
    note: the official bicubic input
  - dataset: Vid4-BDx4
    card: vid4-bd
    note: blurred and decimated (BDx4)
  - dataset: UDM10-BDx4
    card: udm10
    note: blurred and decimated (BDx4)
  - dataset: UDM10
    card: udm10
    note: 'every paper degraded this set with its own random seed: the input differs from table to table'
  - dataset: SPMCS
    card: spmcs
    note: 'every paper degraded this set with its own random seed: the input differs from table to table'
  - dataset: SPMCS30-(BI|BD)x4
    card: spmcs
    note: bicubic, or blurred and decimated
  - dataset: YouHQ40
    card: youhq40
    note: 'every paper degraded this set with its own random seed: the input differs from table to table'
  - dataset: RealVSR
    card: realvsr
    note: real pairs; some papers upscale by 1, some shrink the input first
  - dataset: MVSR4x
    card: mvsr4x
    note: real pairs; some papers upscale by 1, some shrink the input first
  - dataset: VideoLQ
    card: videolq
    note: real input without ground truth; output size differs from paper to paper
