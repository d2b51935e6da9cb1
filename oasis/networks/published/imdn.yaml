imdn:
  file: imdn_x4_ntire.pth
  sha256: 115b4cc557eba9daaf1a6543c4858014c7e2a410655aafef7c8348ae54acc203
  size: 3589744
  sources:
    - https://github.com/ofsoundof/NTIRE2022_ESR/raw/e95ba4a4916bb13d6348f7ee172827e2452e8a31/model_zoo/imdn_baseline.pth
  licence: MIT (ofsoundof/NTIRE2022_ESR)
  what: "IMDN x4, DIV2K: for noise-free photographs and video"
