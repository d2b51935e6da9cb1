"""Make the output for a frame from the network's outputs for two key frames."""

from dataclasses import dataclass
from functools import cached_property

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.keyframes import resampling
from oasis.keyframes.flow import blur, enlarge, warp, window_means
from oasis.keyframes.matching import Match, grey_levels
from oasis.keyframes.resampling import PHASES, Sampler

RESIDUAL_DETAIL = 0.7
"""Downscaling and upscaling both soften the residual, so this share of its detail is added once more."""
MAX_GAIN = 1.25
MIN_DETAIL = 0.1
_SAMPLED_ROWS = 64


@dataclass
class KeyFrame:
    """An LQ frame and the network's output for it, clamped to [-1, 1]."""

    lq: Float[Tensor, "1 3 h w"]
    output: Float[Tensor, "y x 3"]

    @cached_property
    def removed(self) -> Float[Tensor, "1 3 h w"]:
        """What the network removed from the frame: noise, blur, a colour shift."""
        return self.lq - resampling.downscale(self.output, len(self.output) // self.lq.shape[2])

    @cached_property
    def noise(self) -> float:
        """The energy of the fine part of `removed`, in squared grey levels."""
        removed = grey_levels(self.removed)
        return float((removed - blur(blur(removed))).square().mean())

    @cached_property
    def sharpness_per_detail(self) -> Float[Tensor, ""]:
        """The sharpness of the output, relative to that of the LQ frame."""
        return sharpness(self.output) / _detail(self.lq)


def transfer(
    lq: Float[Tensor, "1 3 h w"],
    keys: tuple[KeyFrame, KeyFrame],
    samplers: tuple[Sampler, Sampler],
    match: Match,
    noise: float,
    sharpening: float,
) -> Float[Tensor, "y x 3"]:
    """Warp and blend the outputs for two key frames, and correct the blend where it contradicts the LQ frame.

    Args:
        lq: The frame.
        keys: The key frames before and after it.
        samplers: Have loaded their outputs.
        match: How the frame follows from them.
        noise: A contradiction below so many squared grey levels is noise, which the network would remove.
        sharpening: The share of the sharpness that is restored of what blending takes.
    """
    scale, (height, width) = samplers[0].scale, lq.shape[2:]
    steps = _whole_steps(match.flows * (PHASES * scale), match.share[0])
    first, second = (sampler.warp(offsets) for sampler, offsets in zip(samplers, steps, strict=True))
    share = match.share.view(height, 1, width, 1).expand(-1, -1, -1, 3 * scale).flatten(2)
    blend = second
    blend.view(height, scale, -1).lerp_(first.view(height, scale, -1), share)

    small = resampling.downscale(blend, scale)
    removed = warp(torch.cat([key.removed for key in keys]), match.flows)
    residual = lq - small - removed[1:].lerp(removed[:1], match.share)
    if noise:
        energy = window_means(grey_levels(residual).square_())
        residual *= enlarge(energy / (energy + noise), (height, width))

    wanted = _detail(lq) * (keys[0].sharpness_per_detail + keys[1].sharpness_per_detail) / 2
    gain = 1 + (sharpening * (wanted / sharpness(blend).clamp(min=1e-9) - 1)).clamp(0, MAX_GAIN - 1)
    residual.addcmul_(small, 1 - gain)  # the gain is only for what the LQ frame does not show
    residual.lerp_(blur(residual), -RESIDUAL_DETAIL)
    return resampling.upscale(residual, scale).addcmul_(blend, gain)


def _detail(lq: Float[Tensor, "1 3 h w"]) -> Float[Tensor, ""]:
    grey = grey_levels(lq)
    return (grey - blur(grey)).abs_().mean() + MIN_DETAIL


def _whole_steps(offsets: Float[Tensor, "2 2 h w"], share: Float[Tensor, "1 h w"]) -> list[Float[Tensor, "2 h w"]]:
    """Round two fields of offsets so that their errors cancel in the blend as far as possible."""
    first = offsets[0].round()
    return [first, torch.addcmul(offsets[1], offsets[0] - first, (share / (1 - share)).clamp_(max=1)).round_()]


def sharpness(frame: Float[Tensor, "y x 3"]) -> Float[Tensor, ""]:
    """Return the mean absolute Laplacian of the green channel on evenly spaced rows."""
    green, step = frame[..., 1], max(1, len(frame) // _SAMPLED_ROWS) | 1
    rows = green[1:-1:step]
    neighbours = (green[:-2:step] + green[2::step])[:, 1:-1] + rows[:, :-2] + rows[:, 2:]
    return neighbours.sub_(rows[:, 1:-1], alpha=4).abs_().mean()
