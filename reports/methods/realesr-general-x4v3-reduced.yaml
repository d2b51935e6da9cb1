name: realesr-general-x4v3-reduced
title: Real-ESRGAN, reduced
venue: ''
link: https://github.com/xinntao/Real-ESRGAN
parameters: 1213296
kind: ours
ran_by: 'oasis bench in OpenVINO: the result of oasis redundancy'
note: All layers in int8 with a noise filter, and key frames. Calibrated on generated clips, and verified on crops of Vid4 with bicubic input.
