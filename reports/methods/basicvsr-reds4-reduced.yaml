name: basicvsr-reds4-reduced
title: BasicVSR (REDS), reduced to int8
venue: ''
link: https://arxiv.org/abs/2012.02181
parameters: 6291311
kind: ours
ran_by: 'oasis upscale in OpenVINO, over whole clips: the result of oasis redundancy with its defaults'
note: Calibrated on generated clips only. The first 20 frames of three Vid4 clips verified it. The redundancy atlas has its speed.
