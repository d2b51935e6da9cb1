"""The temporal sensitivity: how much an output frame depends on each past and future input frame.

With a random cotangent on the middle output frame, the squared gradient summed over an input frame is that frame's
share of the sensitivity. Variants that withhold frames are then executed, and scored on the middle frame.
"""

import contextlib
import functools
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import pandas as pd
import torch
from jaxtyping import Float
from torch import Tensor, nn
from tqdm import tqdm

from oasis.core.runs.gradients import backpropagate_noise, memory_limit
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.networks.deploy.deployment import Deployment
from oasis.networks.inference import forward_clip, is_frame_wise
from oasis.networks.stack.capabilities import capabilities_of
from oasis.redundancy import quality
from oasis.redundancy.inputs.original_model import untimed_deployment
from oasis.redundancy.inputs.samples import Clips, Cropping, Sample, read_samples
from oasis.redundancy.ranking.cropping import MAX_SAVED_BYTES, on_largest_crop

Profile = Sequence[Mapping[str, Any]]
"""Rows with the keys in `COLUMNS`, as JSON values."""
COLUMNS = ("clip", "measurement", "offset", "share", "psnr_change", "psnr_to_original")
GRADIENT, PERTURBATION = "gradient", "perturbation"
"""Measurements of the `share` of the frame at `offset`. Perturbation serves where gradients are missing or cut."""
CONTEXT, PAST_ONLY, WITHOUT = "context", "past only", "without"
"""Executed variants: only frames up to the distance `offset`; no future frame; the frame at `offset` replaced by its
neighbour on the side of the middle frame."""
PROFILE_FRAMES = 13
MIN_LENGTH, MAX_LENGTH = 5, 9
"""Limits of the clip length that the profile chooses. The cost of an analysis grows with it."""
_MAX_CLIPS, _MAX_PERTURBED_CLIPS, _MAX_SIDE = 4, 2, 32
_RADII = (0, 1, 2, 4)
_MAX_MISSING = 6
_NEGLIGIBLE_SHARE = 0.01
_NOISE, _NO_CHANGE = 0.02, 1e-11
"""The standard deviation of a perturbation, and the mean squared response up to which it is rounding error."""
_FAILURES = (UserError, RuntimeError, ValueError, IndexError, TypeError, AssertionError, MemoryError)


@exact_float32()
def profile_model(model: nn.Module, lq: Clips | None, gt: Clips | None, cropping: Cropping, device: str) -> Profile:
    """Measure the temporal sensitivity on a small central crop of the first few clips.

    Args:
        model: A model in the loader's calling convention.
        lq: LQ clips, as for `load_samples`.
        gt: Their ground truth.
        cropping: The largest part of each clip that may be used.
        device: The model's device.

    Returns:
        No rows if the model upscales every frame on its own, or if the clips have one frame.
    """
    if is_frame_wise(model) or cropping.frames < 2:
        return []
    crop = min(cropping.crop[0], _MAX_SIDE), min(cropping.crop[1], _MAX_SIDE)
    frames, clips = _useful_length(model, cropping.frames), min(cropping.max_clips, _MAX_CLIPS)
    samples = read_samples(lq, gt, replace(cropping, frames=frames, crop=crop, max_clips=clips))
    length = max(len(sample.lq) for sample in samples)
    samples = [sample for sample in samples if len(sample.lq) == length > 1]
    deployment = Deployment()
    with contextlib.suppress(*_FAILURES):  # the analysis itself reports a model that does not run
        deployment = untimed_deployment(model, samples[0].input(device)[:, :, :MIN_LENGTH])
    rows: list[dict[str, Any]] = []
    method = GRADIENT
    for number, sample in enumerate(tqdm(samples, desc="temporal sensitivity", unit="clip", leave=False)):
        if method == PERTURBATION and number >= _MAX_PERTURBED_CLIPS:
            break
        with contextlib.suppress(*_FAILURES), deployment.installed(model):
            method, clip_rows = _profile_clip(model, sample, device, method)
            rows += [dict.fromkeys(COLUMNS) | {"clip": sample.name} | row for row in clip_rows]
    return rows


def mean_shares(profile: Profile) -> "pd.Series[float]":
    """Return the share of the sensitivity by offset, as a mean over clips."""
    table = profile_table(profile)
    return table[table["share"].notna()].groupby("offset")["share"].mean()


def profile_table(profile: Profile) -> pd.DataFrame:
    """Return the rows as in temporal.csv."""
    return pd.DataFrame(profile, columns=list(COLUMNS)).astype(dict.fromkeys(COLUMNS[3:], float))


def clip_length(profile: Profile) -> int:
    """Return the clip length that spans all but a negligible share of the sensitivity, within the limits."""
    shares = mean_shares(profile)
    offsets = shares.index[(shares.cumsum() > _NEGLIGIBLE_SHARE) & (shares[::-1].cumsum()[::-1] > _NEGLIGIBLE_SHARE)]
    span = int(max([0, *offsets]) - min([0, *offsets]) + 1)
    return min(MAX_LENGTH, max(MIN_LENGTH, span))


def _useful_length(model: nn.Module, frames: int) -> int:
    """Return a length that shows one frame more on each side than a sliding window can read."""
    capabilities = capabilities_of(model)
    return min(frames, 2 * max(capabilities.window) + 3) if capabilities.context == "window" else frames


def _profile_clip(model: nn.Module, sample: Sample, device: str, method: str) -> tuple[str, list[dict[str, Any]]]:
    lq, middle = sample.input(device), len(sample.lq) // 2
    original = forward_clip(model, lq)[:, :, middle]
    if not original.isfinite().all():
        return method, []
    sensitivity = _by_gradient(model, lq, original) if method == GRADIENT else None
    if sensitivity is None:
        method = PERTURBATION
        sensitivity = torch.tensor([_response(model, lq, original, [frame]) for frame in range(len(sample.lq))])
    if not sensitivity.sum() > 0:
        return method, []
    shares = dict(enumerate((sensitivity / sensitivity.sum()).tolist(), start=-middle))
    rows = [{"measurement": method, "offset": offset, "share": share} for offset, share in shares.items()]
    for (measurement, offset), frames in _variants(shares).items():
        with contextlib.suppress(*_FAILURES):  # a model may need a minimum number of frames
            position = middle if measurement == WITHOUT else -frames[0]
            output = forward_clip(model, lq[:, :, [middle + frame for frame in frames]])[:, :, position]
            if output.isfinite().all():
                rows.append({"measurement": measurement, "offset": offset, **_scores(output, original, sample)})
    return method, rows


def _by_gradient(model: nn.Module, lq: Tensor, original: Tensor) -> Float[Tensor, "t"] | None:
    """Return the squared gradient of each frame, or None if it is unusable or misses a frame that has an effect."""
    try:
        sensitivity, _ = on_largest_crop(functools.partial(_squared_gradient, model), lq)
    except _FAILURES:
        return None
    unread = (sensitivity == 0).nonzero().flatten().tolist()
    if not sensitivity.isfinite().all() or (unread and _response(model, lq, original, unread)):
        return None
    return sensitivity


def _squared_gradient(model: nn.Module, lq: Tensor) -> Float[Tensor, "t"]:
    with seeded(), torch.enable_grad():
        lq.requires_grad_()
        with memory_limit(MAX_SAVED_BYTES):
            output = model(lq.clone())[:, :, lq.shape[2] // 2]
        backpropagate_noise(output, [], seed=0)
    gradient = torch.zeros_like(lq) if lq.grad is None else lq.grad
    return gradient.double().square().sum(dim=(0, 1, 3, 4)).cpu()


def _response(model: nn.Module, lq: Tensor, original: Tensor, frames: list[int]) -> float:
    """Return the mean squared change of the middle output frame when noise is added to some input frames."""
    noise = _NOISE * torch.randn(lq[:, :, frames].shape, generator=torch.Generator().manual_seed(0))
    noisy = lq.clone()
    noisy[:, :, frames] = (noisy[:, :, frames] + noise.to(lq)).clamp(-1, 1)
    change = float((forward_clip(model, noisy)[:, :, lq.shape[2] // 2] - original).square().mean())
    return change if change > _NO_CHANGE else 0.0


def _variants(shares: Mapping[int, float]) -> dict[tuple[str, int], list[int]]:
    """Return the offsets of the frames that each variant gets, by its measurement and offset."""
    offsets = list(shares)
    variants = {
        (CONTEXT, radius): [offset for offset in offsets if abs(offset) <= radius]
        for radius in _RADII
        if radius < -offsets[0]
    }
    if offsets[-1] > 0:
        variants[PAST_ONLY, 0] = [offset for offset in offsets if offset <= 0]
    read = sorted((offset for offset in offsets if offset and shares[offset] > 0), key=abs)
    is_window = not (shares[offsets[0]] or shares[offsets[-1]])
    if len(read) > _MAX_MISSING:  # each variant runs on the whole clip, and one frame of many matters little
        read = read[:2] if is_window else []
    for missing in read:
        neighbour = missing - 1 if missing > 0 else missing + 1
        variants[WITHOUT, missing] = [neighbour if offset == missing else offset for offset in offsets]
    return variants


def _scores(output: Float[Tensor, "1 3 y x"], original: Tensor, sample: Sample) -> dict[str, float]:
    frames, reference = (quality.to_frames(image[:, :, None]) for image in (output, original))
    scores = {"psnr_to_original": quality.psnr_between(frames, reference)}
    if sample.gt is not None:
        gt = sample.gt[len(sample.gt) // 2][None]
        scores["psnr_change"] = quality.scores(frames, gt, None)["psnr"] - quality.scores(reference, gt, None)["psnr"]
    return scores
