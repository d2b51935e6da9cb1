name: rlfn-reduced
title: RLFN, reduced
venue: ''
link: https://arxiv.org/abs/2205.07514
parameters: 317218
kind: ours
ran_by: 'oasis bench in OpenVINO: the result of oasis redundancy with its defaults'
note: Key frames, and 27 of 38 layers in int8. Calibrated on generated clips only. The first 20 frames of each Vid4 clip verified it.
