"""Make the output for a frame from the network's outputs for two key frames."""

from dataclasses import dataclass
from functools import cached_property

import torch
import torch.nn.functional as F
from jaxtyping import Bool, Float
from torch import Tensor

from oasis.networks.keyframes import resampling
from oasis.networks.keyframes.cells import halved
from oasis.networks.keyframes.device import Scalar, scalar
from oasis.networks.keyframes.flow import blur, enlarge, warp, window_means
from oasis.networks.keyframes.matching import Match, grey_levels
from oasis.networks.keyframes.resampling import PHASES, Sampler
from oasis.networks.keyframes.settings import KeyFrameSettings

RESIDUAL_DETAIL = 0.7
"""Downscaling and upscaling both soften an LQ frame, so this share of its detail is added once more. With `local`,
a network that invents texture gets less of it, because it rings at hard edges."""
MAX_GAIN = 1.25
"""The most by which the detail of a blend is amplified."""
LAPLACIAN_GAIN, MAX_OVERSHOOT = 0.33, 6.0
"""That gain gives halos to the hard edges of a network that invents texture. With `local`, this multiple of it goes to
the finest band instead, and changes a pixel by at most so many levels."""
FALLBACK = (0.15, 0.6)
"""Bicubic upscaling takes over where the blend misses between these shares of the local detail: soft beats wrong."""
INVENTED = 4.0
"""A network that changes the detail of a key frame by more squared levels than this invents texture. With `adaptive`,
the transfer then favours the better key frame, as an even blend of two textures is soft, and sharpens the fallback."""
FALLBACK_DETAIL, FALLBACK_LOSS = 0.5, 0.7
"""For such a network: the further detail that is added to the fallback, and the share of sharpness it still lacks."""
GRAIN = 2.0
"""Sensor noise is new in every frame, so the blend misses it everywhere. With `adaptive`, this multiple of the median
mismatch is not corrected, as far as the network removes that much."""
_SAMPLED_ROWS = 64
_MIN_DETAIL = 0.1
_HARDLY = 0.1
_ROUNDING = 0.5  # squared levels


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
    def is_consistent(self) -> Bool[Tensor, ""]:
        """Whether the network removed nothing but rounding errors."""
        return self.removed.square().mean() < _ROUNDING / 127.5**2

    @cached_property
    def noise(self) -> Scalar:
        """The energy of the detail of `removed`, in squared grey levels."""
        return scalar(_detail(grey_levels(self.removed)).square_().mean())

    @cached_property
    def added_detail(self) -> Scalar:
        """`noise` if the output has more detail than the frame, and 0 if the network only smooths it."""
        grey = grey_levels(torch.cat([self.lq, self.lq - self.removed]))
        before, after = _detail(grey).square_().mean((1, 2, 3))
        return scalar(self.noise * (after > before))

    @cached_property
    def invented_detail(self) -> Float[Tensor, ""]:
        """The part of `noise` that blurring the frame does not explain."""
        grey = grey_levels(self.lq)
        removed, blurred_away = _detail(torch.cat([grey_levels(self.removed), grey - blur(grey)]))
        explained = (removed * blurred_away).mean().relu().square() / (blurred_away.square().mean() + _MIN_DETAIL)
        return removed.square().mean() - explained

    @cached_property
    def output_detail(self) -> Float[Tensor, "1 rows columns"]:
        """The energy of the output's fine detail, in squared levels, at half of the LQ frame's size."""
        energy = _detail(127.5 * self.output[None, None, ..., 1]).square_()
        return halved(F.avg_pool2d(energy, len(self.output) // self.lq.shape[2]))[0]

    @cached_property
    def sharpness_per_detail(self) -> Float[Tensor, ""]:
        """The sharpness of the output, relative to that of the LQ frame."""
        return sharpness(self.output) / (_detail(grey_levels(self.lq)).abs_().mean() + _MIN_DETAIL)


def transfer(
    lq: Float[Tensor, "1 3 h w"],
    keys: tuple[KeyFrame, KeyFrame],
    samplers: tuple[Sampler, Sampler],
    match: Match,
    settings: KeyFrameSettings,
    out: Float[Tensor, "y x 3"],
) -> None:
    """Warp and blend the outputs for two key frames, and correct the blend where it contradicts the LQ frame.

    Args:
        lq: The frame.
        keys: The key frames before and after it.
        samplers: Have loaded their outputs.
        match: How the frame follows from them.
        settings: The constants of the network.
        out: Gets the result.
    """
    scale, size, noise = samplers[0].scale, lq.shape[2:], keys[0].noise
    share, invents = match.share, settings.adaptive * noise / (noise + INVENTED)
    if settings.adaptive:
        share = share.lerp(share.square() / (share.square() + (1 - share).square()), invents)
    blend, spare = _blend(samplers, match.flows, share, settings.local, out)

    small = resampling.downscale(blend, scale)
    residual = lq - small
    # A CPU skips steps that are not needed. Other devices give them no weight, and so need not be asked.
    has_removed = ~(keys[0].is_consistent & keys[1].is_consistent)
    if not lq.is_cpu or has_removed:
        mode = "bicubic" if settings.adaptive else "bilinear"
        removed = warp(torch.cat([key.removed for key in keys]), match.flows, mode)
        residual.addcmul_(removed[1:].lerp(removed[:1], share), has_removed.float(), value=-1)
    grey = grey_levels(torch.cat([lq, residual]))
    grey[1:].lerp_(match.error, invents)  # invented texture is in the residual, and is no reason to fall back
    details = _detail(grey)
    wanted = (details[0].abs().mean() + _MIN_DETAIL) * (keys[0].sharpness_per_detail + keys[1].sharpness_per_detail) / 2
    detail, missed = window_means(details.square_()).split(1)
    grain = settings.adaptive * GRAIN * missed[..., ::2, ::2].median().clamp(max=noise)
    missed /= detail + (0.1 * detail.mean() + 4 * (noise + grain) + 1)
    fallback = missed.sub_(FALLBACK[0]).div_(FALLBACK[1] - FALLBACK[0]).clamp_(0, 1)
    if settings.adaptive and not settings.local:  # it makes up for a soft region by oversharpening the others
        amplitude = detail.sqrt_() + _MIN_DETAIL
        wanted /= 1 - invents * FALLBACK_LOSS * (fallback * amplitude).sum() / amplitude.sum()
    gain = 1 + settings.sharpening * (scalar(wanted / sharpness(blend).clamp(min=1e-9)) - 1)
    gain = gain.clamp(1, MAX_GAIN) if isinstance(gain, Tensor) else min(max(1.0, gain), MAX_GAIN)
    # `noise` also holds what the network sharpens, which must not hold back a correction.
    floor = settings.denoising * (scalar((2 * grain).clamp(max=noise)) if settings.local else noise)
    _denoise(residual, grain, floor)
    if settings.local:
        excess = (gain - 1) * invents * (invents > _HARDLY)
        _sharpen(blend, LAPLACIAN_GAIN * excess, spare)
        gain = gain - excess
    # The gain is only for what the LQ frame does not show.
    residual = residual.addcmul_(small, 1 - gain) if isinstance(gain, Tensor) else residual.add_(small, alpha=1 - gain)
    added_detail = RESIDUAL_DETAIL * (1 - invents) if settings.local else RESIDUAL_DETAIL
    resampling.add_upscaled(blend, gain, _sharpened(residual, scale, added_detail))

    if not lq.is_cpu or fallback.any():
        sharpened = _sharpened(lq, scale, RESIDUAL_DETAIL + invents * FALLBACK_DETAIL)
        resampling.mix_upscaled(blend, sharpened, enlarge(fallback, size)[0, 0], settings.local)


def _blend(
    samplers: tuple[Sampler, Sampler], flows: Float[Tensor, "2 2 h w"], share: Tensor, smooth: bool, out: Tensor
) -> tuple[Float[Tensor, "y x 3"], Float[Tensor, "y x 3"]]:
    """Return the blend of the warped key frames, which is `out`, and a buffer of that size that is free again."""
    steps = _whole_steps(flows * (PHASES * samplers[0].scale), share[0])
    blend = samplers[1].warp(steps[1], out)
    other = samplers[0].warp(steps[0])
    if smooth:
        samplers[0].join_blocks(steps[0], other)
        samplers[1].join_blocks(steps[1], blend)
    (resampling.mix_smoothly if smooth else resampling.mix)(blend, other, share)
    return blend, other


def _denoise(residual: Float[Tensor, "1 3 h w"], grain: Tensor, floor: Scalar) -> None:
    """Keep only what exceeds the noise, in place."""
    if not residual.is_cpu or floor > _MIN_DETAIL:
        energy = window_means(grey_levels(residual).square_()).sub_(grain).relu_()
        residual *= enlarge((energy / (energy + floor * (floor > _MIN_DETAIL))).nan_to_num_(1), residual.shape[2:])


def sharpness(frame: Float[Tensor, "y x 3"], rows: int = _SAMPLED_ROWS) -> Float[Tensor, ""]:
    """Return the mean absolute Laplacian of the green channel, on about so many evenly spaced rows."""
    green, step = frame[..., 1], len(frame) // rows | 1
    centres = green[1:-1:step]
    neighbours = (green[:-2:step] + green[2::step])[:, 1:-1] + centres[:, :-2] + centres[:, 2:]
    return neighbours.sub_(centres[:, 1:-1], alpha=4).abs_().mean()


def _sharpen(frame: Float[Tensor, "y x 3"], amount: Scalar, buffer: Float[Tensor, "y x 3"]) -> None:
    """Subtract a multiple of the Laplacian, in place."""
    if frame.is_cpu and not amount:
        return
    centres = frame[1:-1, 1:-1]
    laplacian = torch.add(frame[:-2, 1:-1], frame[2:, 1:-1], out=buffer[1:-1, 1:-1])
    laplacian.add_(frame[1:-1, :-2]).add_(frame[1:-1, 2:]).sub_(centres, alpha=4)
    centres.sub_(laplacian.mul_(amount).clamp_(-MAX_OVERSHOOT / 127.5, MAX_OVERSHOOT / 127.5))


def _detail(grey: Float[Tensor, "n 1 h w"]) -> Float[Tensor, "n 1 h w"]:
    return grey.sub_(blur(blur(grey)))


def _sharpened(frame: Float[Tensor, "1 3 h w"], scale: int, detail: Scalar) -> Float[Tensor, "1 3 h w"]:
    return frame.lerp(blur(frame), -detail) if scale > 1 else frame


def _whole_steps(offsets: Float[Tensor, "2 2 h w"], share: Float[Tensor, "1 h w"]) -> list[Float[Tensor, "2 h w"]]:
    """Round two fields of offsets so that their errors cancel in the blend as far as possible."""
    first = offsets[0].round()
    return [first, torch.addcmul(offsets[1], offsets[0] - first, (share / (1 - share)).clamp_(max=1)).round_()]
