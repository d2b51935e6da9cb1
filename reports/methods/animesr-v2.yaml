name: animesr-v2
title: AnimeSR v2
venue: NeurIPS 2022
link: https://arxiv.org/abs/2206.07038
parameters: 1495376
kind: published
ran_by: 'oasis upscale: our implementation with the published weights, over whole clips'
note: Made for animated video with blur, noise and compression.
