# The main table of the OASIS paper (arXiv 2509.23980), to which --method adds your column.
# Pass DOVE's downloads of UDM10, SPMCS, YouHQ40, RealVSR and MVSR4x as --data, or some of them.
version: 2
inputs: dove
metrics:
  - psnr@pyiqa
  - ssim@pyiqa
  - lpips@alex
  - clipiqa@dove
  - dover@dove-released  # it does not reproduce the paper's DOVER, which therefore has a row of its own
  - ewarp@dove-exact-half-occ-x1000  # inferred to be the paper's E*warp
reported: oasis-paper.csv
tables:
  main:
    caption: Quantitative comparison under the protocol of the OASIS paper
figures:
  teaser: {metric: lpips}
