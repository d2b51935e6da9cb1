"""PSNR and LPIPS of clips in memory, for analyses that score many variants of a model."""

import contextlib
import functools
from collections.abc import Callable

import numpy as np
import torch
from einops import rearrange
from jaxtyping import Float, UInt8
from torch import Tensor

from oasis.core.runs.precision import default_dtypes
from oasis.data.video.tensors import from_network
from oasis.data.weights import MissingWeights
from oasis.score.metrics import pixel
from oasis.score.metrics.meter import measure_frames


def psnr_y(clip: Float[Tensor, "t 3 y x"], gt: UInt8[Tensor, "t 3 y x"]) -> float:
    """Return the benchmark's psnr@y in dB of a clip in 0..1, rounded to 8 bits as it would be saved."""
    output, reference = (
        np.ascontiguousarray(rearrange(frames, "t c y x -> t y x c").numpy(force=True))
        for frames in (from_network(2 * clip - 1), gt)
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
@default_dtypes()
def lpips(clip: Float[Tensor, "t 3 y x"], gt: UInt8[Tensor, "t 3 y x"], device: str) -> float | None:
    """Return the mean LPIPS of frames in 0..1, or None if it is not installed."""
    if (distance := lpips_function(device)) is None:
        return None
    return float(np.mean([float(distance(*pair)) for pair in zip(clip.split(1), (gt / 255).split(1), strict=True)]))
