# The leaderboard's table of Vid4. Pass the dataset as --data.
version: 2
sets: [vid4]
inputs: bi
metrics: [psnr@y, ssim@y, lpips@alex, dists-every10, ewarp_excess@dis-full-occ-x1000, sharpness]
methods: [basicvsr-reds4, basicvsr-vimeo90k-bi, imdn, realesr-general-x4v3, rlfn, tiny, bicubic]
