"""NIQE (Mittal et al. 2013), computed one row of blocks at a time.

In flat areas rounding decides the signs that NIQE counts, so those steps round as pyiqa's do.
"""

import math
from collections.abc import Iterator

import numpy as np
from einops import rearrange
from jaxtyping import Float, Float32, Float64
from numpy import ndarray
from scipy.special import gamma

from oasis.data import opencv

BLOCK = 96
_RADIUS = 3
_NEIGHBOURS = ((0, 1), (1, 0), (1, 1), (1, -1))
_HALVING_TAPS = np.array([-3, -9, 29, 111, 111, 29, -9, -3], dtype=np.float32) / 256
"""MATLAB's antialiased bicubic filter at a scale of one half."""
_SHAPES = np.linspace(0.2, 10, 9801)
_MOMENT_RATIOS = gamma(2 / _SHAPES) ** 2 / (gamma(1 / _SHAPES) * gamma(3 / _SHAPES))


def niqe(luma: Float32[ndarray, "h w"], mean: Float[ndarray, "36"], covariance: Float[ndarray, "36 36"]) -> float:
    """Return NIQE of rounded luma in 0..255, or NaN if no block has any texture.

    `mean` and `covariance` describe the features of pristine images.
    """
    height, width = (side - side % BLOCK for side in luma.shape)
    luma = luma[:height, :width]
    half = _halve(_halve(luma / 255, axis=0), axis=1).astype(np.float64) * 255
    with np.errstate(divide="ignore", invalid="ignore"):
        features = np.hstack([_features(luma, BLOCK), _features(half, BLOCK // 2)])
    complete = features[~np.isnan(features).any(axis=1)]
    if not len(complete):
        return math.nan
    pooled = (covariance + np.cov(complete.T, bias=len(complete) == 1)) / 2
    difference = mean - np.nanmean(features, axis=0)
    return math.sqrt(difference @ np.linalg.pinv(pooled) @ difference)


def _halve(image: Float32[ndarray, "h w"], axis: int) -> Float32[ndarray, "y x"]:
    padded = np.pad(image.swapaxes(0, axis), ((3, 3), (0, 0)), mode="symmetric")
    half = np.zeros_like(padded[6::2])
    for offset, tap in enumerate(_HALVING_TAPS):
        half += tap * padded[offset::2][: len(half)]
    return half.swapaxes(0, axis)


def _normalised_blocks(image: Float[ndarray, "h w"], side: int) -> Iterator[Float32[ndarray, "n side side"]]:
    """Yield each row of blocks, minus the local mean and divided by the local contrast."""
    cv2 = opencv.load_opencv()
    taps = cv2.getGaussianKernel(2 * _RADIUS + 1, 7 / 6)
    gain = np.outer(taps, taps).astype(np.float32).sum(dtype=np.float64)  # pyiqa's window does not sum to exactly 1
    inner = slice(_RADIUS, -_RADIUS)
    for top in range(0, len(image), side):
        rows = np.arange(top - _RADIUS, top + side + _RADIUS).clip(0, len(image) - 1)
        strip = image[rows].astype(np.float64)
        mean, mean_square = (
            cv2.sepFilter2D(values, -1, taps, gain * taps, borderType=cv2.BORDER_REPLICATE)[inner]
            for values in (strip, strip * strip)
        )
        contrast = np.sqrt(np.abs(mean_square - mean * mean, dtype=np.float32)) + 1
        normalised = (strip[inner] - mean).astype(np.float32) / contrast
        yield np.ascontiguousarray(rearrange(normalised, "h (n w) -> n h w", w=side))


def _moments(blocks: Float32[ndarray, "n side side"]) -> Float64[ndarray, "3 n"]:
    """Return the RMS of the negative and of the positive values, and the squared mean magnitude by the mean square."""
    values = blocks.reshape(len(blocks), -1)
    magnitudes = np.abs(values)
    energies = np.array([[row @ row / 4 for row in part] for part in (magnitudes - values, magnitudes + values)], float)
    counts = np.array([[np.count_nonzero(row) for row in mask] for mask in (values < 0, values > 0)])
    ratio = magnitudes.sum(axis=1).astype(np.float64) ** 2 / (values.shape[1] * energies.sum(axis=0))
    return np.vstack([np.sqrt(energies / counts), ratio])


def _features(image: Float[ndarray, "h w"], side: int) -> Float64[ndarray, "blocks 18"]:
    """Fit asymmetric generalised Gaussians to each block, and to its products with four shifted copies."""
    moments = [
        [_moments(blocks), *(_moments(blocks * np.roll(blocks, shift, axis=(1, 2))) for shift in _NEIGHBOURS)]
        for blocks in _normalised_blocks(image, side)
    ]
    left, right, ratio = rearrange(np.array(moments), "rows fit moment n -> moment (rows n) fit")
    skew = left / right
    ratio = ratio * (skew**3 + 1) * (skew + 1) / (skew**2 + 1) ** 2
    midpoints = (_MOMENT_RATIOS[1:] + _MOMENT_RATIOS[:-1]) / 2
    shape = _SHAPES[np.searchsorted(midpoints, np.nan_to_num(ratio))]  # as in pyiqa, NaN selects the first
    left, right = (rms * np.sqrt(gamma(1 / shape) / gamma(3 / shape)) for rms in (left, right))
    mean = (right - left) * gamma(2 / shape) / gamma(1 / shape)
    of_products = np.stack([shape, mean, left, right], axis=-1)[:, 1:].reshape(len(shape), -1)
    return np.column_stack([shape[:, 0], (left + right)[:, 0] / 2, of_products])
