name: dat-light
title: DAT-light
venue: ICCV 2023
link: https://arxiv.org/abs/2308.03364
parameters: 572766
kind: published
ran_by: 'oasis upscale, with the published weights'
note: Frame by frame; trained on bicubic input without noise or compression. Reproduces the reported 32.57 dB and 0.8991 on Set5 (x4).
