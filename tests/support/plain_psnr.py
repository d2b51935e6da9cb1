"""PSNR by scikit-image, to judge the outputs of networks."""

import numpy as np
from skimage.color import rgb2ycbcr
from skimage.metrics import peak_signal_noise_ratio


def psnr_y(frames, reference):
    """Return the mean PSNR of limited-range luma, for tensors "t 3 h w" in 0..255."""
    outputs, gts = (rgb2ycbcr(clip.movedim(1, -1).numpy(force=True) / 255)[..., 0] for clip in (frames, reference))
    pairs = zip(gts, outputs, strict=True)
    return float(np.mean([peak_signal_noise_ratio(*pair, data_range=255) for pair in pairs]))
