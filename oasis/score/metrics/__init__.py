"""Implementations of the metrics that `oasis.score.registry` defines, one module per family.

pyiqa's `psnr` uses RGB, but its `ssim` uses luma.
"""
