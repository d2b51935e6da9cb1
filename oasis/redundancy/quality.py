"""The quality of a variant's output, and whether it is within the tolerance."""

import contextlib
import functools
import math
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import torch
from einops import rearrange
from jaxtyping import Float, UInt8
from torch import Tensor

from oasis import video
from oasis.data.weights import MissingWeights
from oasis.redundancy.options import Tolerance
from oasis.score.metrics import pixel
from oasis.score.metrics.meter import measure_frames

MAX_PSNR = 100.0
"""Reported for identical frames."""
MIN_MARGIN = 10.0
"""A variant must be this many dB nearer to the original than the original is to the ground truth.

Otherwise a GAN model that merely got blurrier, which raises its PSNR, would count as unchanged.
"""
_MIN_LPIPS_SIDE = 64
_MIN_CONTRAST, _MAX_PSNR_TO_GT = 1.0, 60.0


def to_frames(output: Float[Tensor, "1 3 t y x"]) -> Float[Tensor, "t 3 y x"]:
    """Return a model's output as frames in 0..1, clamped but not rounded."""
    return ((output[0].transpose(0, 1) + 1) / 2).clamp(0, 1).cpu()


def psnr_between(frames: Float[Tensor, "t 3 y x"], other: Tensor) -> float:
    """Return the PSNR of BT.601 luma in dB between two outputs in 0..1, from the squared error of the whole clip."""
    error = float((pixel.luma(255 * frames) - pixel.luma(255 * other)).square().mean())
    return min(MAX_PSNR, 10 * math.log10(255**2 / error)) if error else MAX_PSNR


def psnr_y(clip: Float[Tensor, "t 3 y x"], truth: UInt8[Tensor, "t 3 y x"]) -> float:
    """Return the benchmark's psnr@y in dB of a clip in 0..1, rounded to 8 bits as it would be saved."""
    output, reference = (
        np.ascontiguousarray(rearrange(frames, "t c y x -> t y x c").numpy(force=True))
        for frames in (video.from_network(2 * clip - 1), truth)
    )
    return measure_frames(pixel.make, "psnr@y", output, reference)


@functools.cache
def lpips_function(device: str) -> Callable[[Tensor, Tensor], Tensor] | None:
    """Return LPIPS (AlexNet), or None if its weights or its package are not installed."""
    with contextlib.suppress(MissingWeights, ModuleNotFoundError):
        from oasis.score.metrics.perceptual import lpips_network

        return lpips_network("alex", device)
    return None


@torch.no_grad()
def lpips(clip: Float[Tensor, "t 3 y x"], truth: UInt8[Tensor, "t 3 y x"], device: str) -> float | None:
    """Return the mean LPIPS of frames in 0..1, or None if it is not installed."""
    if (distance := lpips_function(device)) is None:
        return None
    return float(np.mean([float(distance(*pair)) for pair in zip(clip.split(1), (truth / 255).split(1), strict=True)]))


def scores(frames: Tensor, gt: Tensor | None, lpips_device: str | None) -> dict[str, float]:
    """Return `psnr` and, if possible, `lpips` of frames in 0..1 as they would be saved; nothing without `gt`."""
    if gt is None:
        return {}
    # A flat frame, as in a fade to black, has an unbounded PSNR that would decide the mean.
    is_textured = gt.float().std(dim=(2, 3)).amax(1) >= _MIN_CONTRAST
    scored = is_textured if is_textured.any() else slice(None)
    found = {"psnr": min(_MAX_PSNR_TO_GT, psnr_y(frames[scored], gt[scored]))}
    if lpips_device and min(gt.shape[2:]) >= _MIN_LPIPS_SIDE:
        some = slice(1, None, 2) if len(gt) > 1 else slice(None)  # on a CPU it can take longer than the model
        if (distance := lpips((255 * frames[some]).round() / 255, gt[some], lpips_device)) is not None:
            found["lpips"] = distance
    return found


def is_within(means: Mapping[str, Any], tolerance: Tolerance) -> bool:
    """Return whether a variant's mean scores are within the tolerance; missing values are NaN."""
    if math.isnan(means["psnr_change"]):
        return bool(means["psnr_to_original"] >= tolerance.min_psnr)
    margin = min(MIN_MARGIN, -10 * math.log10(10 ** (tolerance.max_drop / 10) - 1 + 1e-12))
    return bool(
        means["psnr_change"] >= -tolerance.max_drop
        and means["psnr_to_original"] >= min(means["psnr_original"] + margin, MAX_PSNR)
        and not means["lpips_change"] > tolerance.max_lpips
    )
