# The first eight digits of the hash are in the file's name. The others are as several public projects record them.
realbasicvsr:
  file: realbasicvsr_c64b20_1x30x8_lr5e-5_150k_reds_20211104-52f77c2c.pth
  sha256: 52f77c2c835aaa3fe675b3959b2f85010a6c6f63f77f7e279394646e55a4e376
  sources:
    - https://download.openmmlab.com/mmediting/restorers/real_basicvsr/realbasicvsr_c64b20_1x30x8_lr5e-5_150k_reds_20211104-52f77c2c.pth
  licence: Apache-2.0 (open-mmlab/mmagic)
  what: "RealBasicVSR x4: real-world video, one cleaning pass"
