name: realesr-general-x4v3-reduced
title: Real-ESRGAN, reduced
venue: ''
link: https://github.com/xinntao/Real-ESRGAN
parameters: 1213296
kind: ours
ran_by: 'oasis bench in OpenVINO: the result of oasis redundancy with its defaults'
note: Key frames, and 9 of 33 layers in int8. Calibrated on generated clips only. The first 20 frames of each Vid4 clip verified it.
