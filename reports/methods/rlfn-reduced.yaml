name: rlfn-reduced
title: RLFN, reduced to int8
venue: ''
link: https://arxiv.org/abs/2205.07514
parameters: 317218
kind: ours
ran_by: 'oasis upscale in OpenVINO: the result of oasis redundancy with its defaults'
note: Calibrated on generated clips only. The first 20 frames of each Vid4 clip verified it. The redundancy atlas has its speed.
