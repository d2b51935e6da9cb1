name: bicubic
title: Bicubic
venue: ''
link: ''
parameters: 0
kind: classic
ran_by: oasis bench
note: Bicubic interpolation with a = -0.5, as in MATLAB and Pillow.
