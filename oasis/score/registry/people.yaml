# Written by benchmarks/studies/agree_with_people.py, which says what the numbers are.
source: Herb et al., QoMEX 2026 (arXiv 2605.25940)
address: https://raw.githubusercontent.com/Telecommunication-Telemedia-Assessment/AVT-VQDB-UHD-1-VSR/d81eea1f0ef899390e9541b294e5973fb281e92c/dataset.json
pairs: 204
good: [SeedVR2, DOVE, Starlight Mini, Rhea]
pairs_of_good: 46
sources: 6
measures:
  psnr@y: {share: 0.471, low: 0.3, high: 0.58, among_good: 17, of: libvmaf's PSNR of the video's own luma}
  ssim@y: {share: 0.466, low: 0.27, high: 0.6, among_good: 21, of: libvmaf's SSIM}
  ms_ssim@pyiqa: {share: 0.471, low: 0.3, high: 0.62, among_good: 19, of: libvmaf's MS-SSIM}
  lpips@alex: {share: 0.814, low: 0.64, high: 0.9, among_good: 24}
  lpips@vgg: {share: 0.716, low: 0.6, high: 0.82, among_good: 28}
  dists@pyiqa: {share: 0.819, low: 0.67, high: 0.95, among_good: 26}
  niqe@pyiqa: {share: 0.515, low: 0.38, high: 0.68, among_good: 28}
  brisque@pyiqa: {share: 0.637, low: 0.45, high: 0.79, among_good: 29}
  musiq@pyiqa: {share: 0.588, low: 0.44, high: 0.75, among_good: 38}
methods:
  the original: [4.23, 3.91, 4.55]
  SeedVR2: [3.07, 2.79, 3.39]
  DOVE: [3.06, 2.76, 3.45]
  Starlight Mini: [3.0, 2.66, 3.34]
  Rhea: [2.84, 2.59, 3.21]
  Lanczos: [2.5, 2.32, 2.78]
  SCST: [2.41, 2.13, 2.72]
