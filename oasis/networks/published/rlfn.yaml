rlfn:
  file: rlfn_x4_ntire.pth
  sha256: ca81b7757708ce749ac3766589690db6c2729961d026c0137e7659924ec36622
  size: 1292283
  sources:
    - https://github.com/ofsoundof/NTIRE2022_ESR/raw/e95ba4a4916bb13d6348f7ee172827e2452e8a31/model_zoo/team04_rlfn.pth
  licence: MIT (ofsoundof/NTIRE2022_ESR)
  what: "RLFN x4 (cut), DIV2K: small; for noise-free photographs and video"
