"""The quality of a variant's output, and whether it is within the tolerance."""

import itertools
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from jaxtyping import Float, UInt8
from torch import Tensor

from oasis.networks.keyframes.transfer import sharpness
from oasis.redundancy import self_distance
from oasis.redundancy.inputs.samples import Frames, Sample, is_textured
from oasis.redundancy.options import Tolerance
from oasis.score.metrics import of_tensors, pixel
from oasis.score.metrics.psnr import pool_psnr, psnr_from_mse

MAX_PSNR = 100.0
"""Reported for identical frames."""
MIN_MARGIN = 10.0
"""A variant must be this many dB nearer to the original than the original is to the ground truth.

Otherwise a GAN model that merely got blurrier, which raises its PSNR, would count as unchanged.
"""
MAX_LPIPS_FRAMES = 4
"""Frames of a clip that LPIPS scores without key frames; on a CPU it can take longer than the model."""
MIN_SHARPNESS = 0.95
"""What guards key frames against blur, instead of `MIN_MARGIN`: a share of the sharpness of the original's frames."""
MAX_TILE_LOSS = 12.0
"""What the worst tile may lose beyond `max_drop`, in dB. Harmless key frames reach 10.4 on ten training clips."""
MIN_LPIPS_SIDE = 64
_MAX_PSNR_TO_GT = 60.0


def to_frames(output: Float[Tensor, "1 3 t y x"]) -> Float[Tensor, "t 3 y x"]:
    """Return a model's output as frames in 0..1, clamped but not rounded."""
    return ((output[0].transpose(0, 1) + 1) / 2).clamp(0, 1).cpu()


def psnr_between(frames: Float[Tensor, "t 3 y x"], other: Tensor) -> float:
    """Return the PSNR of BT.601 luma in dB between two outputs in 0..1, from the squared error of the whole clip."""
    error = float((pixel.luma(255 * frames) - pixel.luma(255 * other)).square().mean())
    return psnr_from_mse(error, data_range=255, max_psnr=MAX_PSNR)


def scores(
    frames: Tensor, gt: Tensor | None, lpips_device: str | None, *, lpips_frames: int | None = None
) -> dict[str, Any]:
    """Return `psnr`, `lpips` if possible, and both `_by_frame`, of frames in 0..1 as they would be saved.

    Flat frames are left out of the means. LPIPS scores half of the others, or at most `lpips_frames` of that half.
    Without `gt`, nothing is returned.
    """
    if gt is None:
        return {}
    scored = _scored_frames(gt)
    by_frame = [
        min(_MAX_PSNR_TO_GT, of_tensors.psnr_y(*pair)) for pair in zip(frames.split(1), gt.split(1), strict=True)
    ]
    result = {"psnr": float(np.mean([by_frame[index] for index in scored])), "psnr_by_frame": by_frame}
    if lpips_device and min(gt.shape[2:]) >= MIN_LPIPS_SIDE and of_tensors.lpips_function(lpips_device) is not None:
        some = _some_frames(scored, lpips_frames)
        distances = {
            str(t): of_tensors.lpips((255 * frames[t, None]).round() / 255, gt[t, None], lpips_device) for t in some
        }
        result |= {"lpips": float(np.mean(np.array([*distances.values()]))), "lpips_by_frame": distances}
    return result


def self_distances(
    original: Frames, sample: Sample, upscale: Callable[[Frames], Frames], device: str | None, *, is_frame_wise: bool
) -> dict[str, Any]:
    """Return the part of the original's scores that `compare` needs without ground truth; nothing without LPIPS.

    `upscale` runs the original on flipped input: on a few frames, or on all if a frame depends on others.
    """
    distance = of_tensors.lpips_function(device) if device and sample.gt is None else None
    if distance is None or min(original.shape[2:]) < MIN_LPIPS_SIDE:
        return {}
    some = _some_frames(_scored_frames(sample.lq), MAX_LPIPS_FRAMES)
    flipped = self_distance.flipped_output(upscale, sample.lq[some] if is_frame_wise else sample.lq)
    unit = self_distance.measure(original[some], flipped if is_frame_wise else flipped[some], distance)
    return {"self_distance": unit}


def to_levels(frames: Float[Tensor, "t 3 y x"]) -> Frames:
    """Return frames in 0..1 as they would be saved."""
    return torch.stack([(255 * frame).round_().byte() for frame in frames])


def _some_frames(scored: list[int], count: int | None) -> list[int]:
    # In pairs, because every second frame may be a key frame.
    some = [index for number, index in enumerate(scored) if number % 4 in (1, 2)] or scored
    return some[:: -(-len(some) // (count or len(some)))]


def _scored_frames(reference: UInt8[Tensor, "t 3 y x"]) -> list[int]:
    return is_textured(reference).nonzero().flatten().tolist() or list(range(len(reference)))


def compare(
    frames: Tensor,
    original: Tensor,
    sample: Sample,
    baseline: Mapping[str, Any],
    lpips_device: str | None,
    lpips_frames: int | None = MAX_LPIPS_FRAMES,
) -> dict[str, Any]:
    """Return a row of clips.csv: what a variant's frames in 0..1 lose against the original's, whose scores are known.

    Under `frames`, it has the same for every frame.
    """
    variant = scores(frames, sample.gt, lpips_device, lpips_frames=lpips_frames)
    lpips_changes = [value - baseline["lpips_by_frame"][t] for t, value in variant.get("lpips_by_frame", {}).items()]
    reference = sample.lq if sample.gt is None else sample.gt
    distances = [psnr_between(*pair) for pair in zip(frames.split(1), original.split(1), strict=True)]
    changes = np.subtract(*(side.get("psnr_by_frame", [math.nan] * len(frames)) for side in (variant, baseline)))
    row = dict[str, Any]()
    if "self_distance" in baseline and lpips_device and (distance := of_tensors.lpips_function(lpips_device)):
        some = _some_frames(_scored_frames(sample.lq), lpips_frames)
        row |= self_distance.compare(to_levels(frames), to_levels(original), baseline["self_distance"], some, distance)
    return row | {
        "clip": sample.name,
        # Flat frames count only if they make the result worse.
        "psnr_to_original": min(pooled_psnr(distances), pooled_psnr([distances[i] for i in _scored_frames(reference)])),
        "psnr_original": baseline.get("psnr", math.nan),
        "psnr_change": variant.get("psnr", math.nan) - baseline.get("psnr", math.nan),
        "lpips_change": float(np.mean(lpips_changes or [math.nan])),
        "flat": not bool(is_textured(reference).any()),
        "is_region": sample.is_smooth,
        "frames": {"psnr_change": changes.tolist(), "psnr_to_original": distances},
    }


def pooled_psnr(values: Sequence[float]) -> float:
    """Return the PSNR of the mean squared error. In a mean of decibels, one perfect value would hide poor ones."""
    return float(pool_psnr(np.asarray(values), max_psnr=MAX_PSNR))


def flicker(frames: Float[Tensor, "t 3 y x"], sample: Sample) -> float:
    """Return how much the error of frames in 0..1 changes from one frame to the next: the mean in levels of luma.

    The error is the difference to the ground truth or, without one, to the LQ frames upscaled bicubically.
    """

    def error(index: int) -> Tensor:
        if sample.gt is None:
            reference = F.interpolate(sample.lq[index][None].float(), frames.shape[2:], mode="bicubic")
        else:
            reference = sample.gt[index][None].float()
        return pixel.luma(255 * frames[index][None] - reference)

    errors = map(error, _scored_frames(sample.lq))
    changes = [float((current - previous).abs().mean()) for previous, current in itertools.pairwise(errors)]
    return float(np.mean(changes)) if changes else math.nan


def sharpness_ratio(frames: UInt8[Tensor, "t 3 y x"], original: UInt8[Tensor, "t 3 y x"]) -> float:
    """Return the mean absolute Laplacian of some frames as a share of that of the original's frames."""
    ours, theirs = (
        sum(float(sharpness(frame.permute(1, 2, 0).float(), rows=frame.numel())) for frame in clip)
        for clip in (frames, original)
    )
    return ours / theirs if theirs else 1.0


def tolerance_used(means: Mapping[str, Any], tolerance: Tolerance) -> dict[str, float]:
    """Return the share of each limit that a variant's mean scores use; missing scores are NaN.

    The shares are about proportional to the squared error, so those of independent changes add up.
    """
    required = tolerance.required_psnr
    losses = {"flicker": (means.get("flicker_change", math.nan), tolerance.max_flicker)}
    if not math.isnan(means["psnr_change"]):
        # An independent error this many dB below the original's own costs `max_drop`; a generous one needs less.
        margin = min(MIN_MARGIN, -10 * math.log10(10 ** (tolerance.max_drop / 10) - 1 + 1e-12))
        required = min(means["psnr_original"] + margin, MAX_PSNR)
        losses["psnr"] = -means["psnr_change"], tolerance.max_drop
        losses["lpips"] = means["lpips_change"], tolerance.max_lpips
        losses["tile"] = means.get("worst_tile", math.nan), MAX_TILE_LOSS + tolerance.max_drop
    shares = {name: max(0.0, loss) / max(limit, 1e-9) for name, (loss, limit) in losses.items() if not math.isnan(loss)}
    blur = max(0.0, 1 - means.get("sharpness", math.nan)) / (1 - MIN_SHARPNESS)  # 0 without transferred frames
    if is_self_judged(means, tolerance):
        if means.get("is_region"):  # its mean absolute Laplacian is mostly that of rounding
            return shares | self_distance.shares(means, self_distance.REGION * tolerance.max_distance)
        used = self_distance.shares(means, tolerance.max_distance)
        return shares | used | {"sharpness": blur * Tolerance.max_distance / max(tolerance.max_distance, 1e-9)}
    if "lpips" in shares and not math.isnan(means.get("sharpness", math.nan)):
        # Key frames differ from the original partly because they are better.
        return shares | {"sharpness": blur}
    return shares | {"distance": 10 ** (min(required - means["psnr_to_original"], 300) / 10)}


def is_self_judged(means: Mapping[Any, Any], tolerance: Tolerance) -> bool:
    """Return whether the tolerance for some mean scores is in self-distances."""
    return tolerance.min_psnr is None and not math.isnan(means.get("self_lpips", math.nan))


def is_within(means: Mapping[str, Any], tolerance: Tolerance) -> bool:
    """Return whether a variant's mean scores are within the tolerance; missing values are NaN."""
    return max(tolerance_used(means, tolerance).values()) <= 1
