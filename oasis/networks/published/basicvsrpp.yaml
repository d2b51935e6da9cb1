# The first eight digits of the hash are in the file's name. The others are as several public projects record them.
basicvsrpp:
  file: basicvsr_plusplus_c64n7_8x1_600k_reds4_20210217-db622b2f.pth
  sha256: db622b2fd4caae0a4c63ab5e54f1cfef7a62a0f3b8ad101aba2eae068d928549
  size: 29349005
  sources:
    - https://download.openmmlab.com/mmediting/restorers/basicvsr_plusplus/basicvsr_plusplus_c64n7_8x1_600k_reds4_20210217-db622b2f.pth
  licence: Apache-2.0 (open-mmlab/mmagic)
  what: "BasicVSR++ x4, REDS, bicubic input"
