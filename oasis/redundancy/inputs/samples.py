"""Crops of clips for an analysis: some to calibrate on, and others to evaluate on."""

import functools
import itertools
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeAlias

import numpy as np
import torch
import torch.nn.functional as F
from jaxtyping import Bool, Float, UInt8
from torch import Tensor

from oasis.data import builtin, clips
from oasis.data.degrade import recipes, strengths
from oasis.data.video.tensors import frames_to_tensor, to_network
from oasis.errors import UserError
from oasis.redundancy.options import MIN_SIDE, TooSmall

Clips: TypeAlias = str | Path | Tensor | np.ndarray | Sequence[Any] | Mapping[str, Any]
"""A path, the name of the built-in clips, one clip as an array, or a list or dictionary of clips."""
Frames: TypeAlias = UInt8[Tensor, "t 3 h w"]
MIN_CLIPS_TO_SPLIT = 6
"""With fewer clips, all of them are held out and the built-in training clips calibrate; but see `scenes`."""
MIN_CONTRAST = 1.0
_CALIBRATION_STRIDES = (2, 4, 3)
_MARGIN = 4  # LQ pixels around a crop, so that downscaling does not see a border


class LowQuality(dict[str, Any]):
    """Calibration clips by name that are LQ already, and so are not downscaled."""


@dataclass(frozen=True)
class Sample:
    """A crop of one clip: the LQ input and, if known, the ground truth. `origin` is a hash of the uncropped clip."""

    name: str
    lq: Frames
    gt: Frames | None
    origin: str = ""
    is_smooth: bool = False
    """Whether it was chosen as the flattest or darkest region of the user's footage."""

    def input(self, device: str) -> Float[Tensor, "1 3 t h w"]:
        """Return the LQ frames as models take them, in [-1, 1]."""
        return to_network(self.lq).transpose(0, 1)[None].to(device)

    def part(self, frames: slice | Tensor) -> "Sample":
        """Return some of the frames."""
        return replace(self, lq=self.lq[frames], gt=None if self.gt is None else self.gt[frames])

    def with_length(self, length: int) -> "Sample":
        """Return the first `length` frames; a shorter clip repeats its last frame."""
        return self.part(torch.arange(length).clamp(max=len(self.lq) - 1))

    @property
    def digest(self) -> str:
        """A hash of all pixels."""
        return "".join(clips.hash_pixels(frames).sha256[:16] for frames in (self.lq, self.gt) if frames is not None)


@dataclass(frozen=True, kw_only=True)
class Cropping:
    """Which part of each clip to take: the first `frames`, and a central `crop` in LQ pixels."""

    frames: int
    crop: tuple[int, int]
    scale: int
    max_clips: int
    degradation: str
    is_calibration: bool = False
    """Take the most detailed crop instead of the central one: a flat crop leaves most channels silent."""


def load_samples(
    lq: Clips | None, gt: Clips | None, calibration: Clips | None, cropping: Cropping
) -> tuple[list[Sample], list[Sample]]:
    """Return the calibration samples and the held-out samples.

    Args:
        lq: LQ clips. If only `gt` is given, it is degraded as `cropping` says. Without both, built-in clips are used.
        gt: Ground truth with the same clip names.
        calibration: Clean clips to calibrate on, which are downscaled. By default every second clip calibrates, or the
            built-in training clips if there are fewer than `MIN_CLIPS_TO_SPLIT`.
        cropping: The part of each clip.

    Raises:
        UserError: If clips do not match their ground truth, or if no clip is left to evaluate on.
    """
    readers = _readers(lq, gt, cropping)
    detailed = replace(cropping, is_calibration=True)
    if isinstance(calibration, LowQuality):
        calibration_readers = _readers(calibration, None, detailed) if calibration else _builtin("train", detailed)
    elif calibration is not None and not _is_builtin(calibration):
        calibration_readers = _readers(None, calibration, detailed)
    elif calibration is None and len(readers) >= MIN_CLIPS_TO_SPLIT:
        count = len(readers) if are_builtin(lq, gt) else 2 * cropping.max_clips
        calibration_readers = evenly_spaced(_readers(lq, gt, detailed), count)[::2]
        readers = evenly_spaced(readers, count)[1::2]
    else:
        # The built-in clips that calibrate are never those that are scored.
        calibration_readers = _builtin("test" if gt is None and _split_of(lq) == "train" else "train", detailed)
    calibration_samples = [read() for read in calibration_readers[: cropping.max_clips]]
    candidates = [read() for read in readers[: cropping.max_clips]]
    origins = {sample.origin for sample in calibration_samples}
    held_out = [sample for sample in candidates if sample.origin not in origins]
    if not held_out:
        raise UserError("all test clips are also calibration clips; pass different clips with --calibration")
    if len(held_out) < len(candidates):
        warnings.warn(f"{len(candidates) - len(held_out)} test clips equal a calibration clip; skipped", stacklevel=2)
    return calibration_samples, held_out


def evenly_spaced(items: Sequence[Any], count: int) -> list[Any]:
    """Return at most `count` items, from the first to the last. Neighbouring clips of a folder are often alike."""
    return [items[round(index)] for index in np.linspace(0, len(items) - 1, min(count, len(items)))]


def read_samples(lq: Clips | None, gt: Clips | None, cropping: Cropping) -> list[Sample]:
    """Return a sample of the first `cropping.max_clips` clips, without setting any aside for calibration."""
    return [read() for read in _readers(lq, gt, cropping)[: cropping.max_clips]]


def read_sample(lq: Clips | None, gt: Clips | None, name: str, cropping: Cropping) -> Sample:
    """Return the sample of one clip; no other clip is decoded."""
    return next(read for read in _readers(lq, gt, cropping) if read.args[0] == name)()


def are_builtin(lq: Clips | None, gt: Clips | None) -> bool:
    """Return whether the built-in clips are used, which have no size of their own."""
    return gt is None and (lq is None or _is_builtin(lq))


def is_textured(frames: Frames) -> Bool[Tensor, "t"]:
    """Return which frames are not flat. A flat frame, as in a fade to black, is the same for almost any model."""
    return torch.stack([frame[:, ::2, ::2].float().std(dim=(1, 2)).amax() >= MIN_CONTRAST for frame in frames])


def _is_builtin(source: Clips | None) -> bool:
    return isinstance(source, str) and source in clips.BUILTIN


def _split_of(source: Clips | None) -> builtin.Split:
    return (clips.BUILTIN.get(source) if isinstance(source, str) else None) or "test"


def _readers(lq: Clips | None, gt: Clips | None, cropping: Cropping) -> list[functools.partial[Sample]]:
    """Return a function for every clip, with its name as first argument, so that only those in use are decoded."""
    if lq is None or _is_builtin(lq):
        if gt is None:
            return _builtin(_split_of(lq), cropping)
        return [functools.partial(_downscaled, name, clip, cropping) for name, clip in by_name(gt).items()]
    inputs, gts = by_name(lq), {} if gt is None else by_name(gt)
    if len(inputs) == len(gts) == 1:
        gts = dict(zip(inputs, gts.values(), strict=True))
    if gt is not None and (missing := [name for name in inputs if name not in gts]):
        raise UserError(
            f"the ground truth has no clip {missing[0]!r} (it has {', '.join(list(gts)[:6])}); "
            "give LQ and ground-truth clips the same names"
        )
    return [functools.partial(_paired, name, clip, gts.get(name), cropping) for name, clip in inputs.items()]


def by_name(source: Clips) -> Mapping[str, Any]:
    """Return the clips of a source by name, each a path or an array."""
    if isinstance(source, str | Path):
        return clips.find_clips(Path(source).expanduser(), photos=True)
    if isinstance(source, Tensor | np.ndarray):
        source = list(source) if source.ndim == 5 else [source]
    if not isinstance(source, Mapping | Sequence) or not source:
        raise UserError(f"the clips are {source!r:.60}; pass a path, a tensor (t, 3, h, w), or a list of these")
    return source if isinstance(source, Mapping) else {f"clip-{number}": clip for number, clip in enumerate(source)}


def first_frames(name: str, clip: Any, count: int | None) -> Frames:
    """Return the first frames of a path or an array, or all."""
    if isinstance(clip, str | Path):
        return clips.read_clip(name, Path(clip), count).lq
    frames = torch.as_tensor(clip).detach().cpu()
    if frames.ndim != 4 or 3 not in (frames.shape[1], frames.shape[3]) or not len(frames):
        raise UserError(f"{name} has the shape {tuple(frames.shape)}; pass RGB frames as (t, 3, h, w) or (t, h, w, 3)")
    frames = (frames if frames.shape[1] == 3 else frames.movedim(3, 1))[:count]
    if frames.dtype == torch.uint8:
        return frames
    low, high = float(frames.min()), float(frames.max())
    if not (frames.is_floating_point() and low >= -0.25 and high <= 1.25):  # resizing may overshoot
        raise UserError(f"{name} has values from {low:g} to {high:g}; pass floats in 0..1, or uint8")
    return _rounded(255 * frames.float())


def _paired(name: str, lq_clip: Any, gt_clip: Any, cropping: Cropping) -> Sample:
    lq, scale = first_frames(name, lq_clip, cropping.frames), cropping.scale
    size = lq.shape[2], lq.shape[3]
    if min(size) < MIN_SIDE:
        raise TooSmall(f"{name} has LQ frames of {size[1]}x{size[0]} pixels; use at least {MIN_SIDE}x{MIN_SIDE}")
    window = _window(lq, cropping.crop, 1, cropping)
    if gt_clip is None:
        return Sample(name, _cropped(lq, window, 1), None, clips.hash_pixels(lq).sha256)
    gt = first_frames(name, gt_clip, len(lq))
    if (len(gt), gt.shape[2] // scale, gt.shape[3] // scale) != (len(lq), *size):
        raise UserError(
            f"the ground truth of {name} has {len(gt)} frames of {gt.shape[3]}x{gt.shape[2]}, but this x{scale} model "
            f"returns {len(lq)} of {scale * size[1]}x{scale * size[0]}; check --gt and the model's scale"
        )
    return Sample(name, _cropped(lq, window, 1), _cropped(gt, window, scale), clips.hash_pixels(gt).sha256)


def _downscaled(name: str, clip: Any, cropping: Cropping) -> Sample:
    gt, scale = first_frames(name, clip, cropping.frames), cropping.scale
    wider = cropping.crop[0] + 2 * _MARGIN, cropping.crop[1] + 2 * _MARGIN
    origin, gt = clips.hash_pixels(gt).sha256, _cropped(gt, _window(gt, wider, scale, cropping), scale)
    if cropping.degradation == "standard":
        lq = _degraded(name, gt, scale)
    else:
        lq = _rounded(F.interpolate(gt.float(), scale_factor=1 / scale, mode="bicubic", antialias=True))
    return replace(_paired(name, lq, gt, replace(cropping, is_calibration=False)), origin=origin)


def _degraded(name: str, gt: Frames, scale: int) -> Frames:
    """Return the clip after blur, downscaling, noise and compression."""
    generator, seed = recipes.generator_and_noise_seed(name, 0)
    recipe = strengths.draw_strengths(generator, len(gt), inconsistent=False)
    # The blur is drawn for x4, in pixels of the clean clip; it keeps its width in LQ pixels.
    recipe |= {"scale": scale, "blur_sigma": [sigma * scale / recipes.SCALE for sigma in recipe["blur_sigma"]]}
    frames = np.ascontiguousarray(gt.movedim(1, 3).numpy())
    return frames_to_tensor(np.stack(list(strengths.degrade_frames(recipe, frames, seed))))


def _builtin(split: builtin.Split, cropping: Cropping) -> list[functools.partial[Sample]]:
    """Return the built-in clips, those with cuts and occlusions first.

    Their motion is slow and exact. For calibration it is sped up, so that units that handle misalignment are active.
    """

    def render(name: str, stride: int) -> Sample:
        height, width = (4 * -(-cropping.scale * (side + 2 * _MARGIN) // 4) for side in cropping.crop)
        frames = (cropping.frames - 1) * stride + 1
        clip = builtin.render_clip(name, frames=frames, height=height, width=width, degraded=False)
        return _downscaled(name, clip.hr[::stride], cropping)

    names = builtin.builtin_clip_names(split)[::-1]
    strides = itertools.cycle(_CALIBRATION_STRIDES if cropping.is_calibration else [1])
    return [functools.partial(render, name, stride) for name, stride in zip(names, strides, strict=False)]


def _window(frames: Frames, crop: tuple[int, int], scale: int, cropping: Cropping) -> tuple[int, int, int, int]:
    """Return top, left, height and width of a crop in LQ pixels; `frames` are `scale` times as large."""
    rows, columns = frames.shape[2] // scale, frames.shape[3] // scale
    height, width = min(rows, crop[0]), min(columns, crop[1])
    if not cropping.is_calibration or min(height, width) < MIN_SIDE:
        return (rows - height) // 2, (columns - width) // 2, height, width
    image = F.avg_pool2d(frames[0].float(), scale)
    edges = F.pad(image.diff(dim=1).abs(), (0, 0, 0, 1)) + F.pad(image.diff(dim=2).abs(), (0, 1))
    detail = F.avg_pool2d(edges.mean(0, keepdim=True), (height, width), stride=8)[0]
    row, column = divmod(int(detail.argmax()), detail.shape[1])
    return 8 * row, 8 * column, height, width


def _cropped(frames: Frames, window: tuple[int, int, int, int], scale: int) -> Frames:
    top, left, height, width = (scale * value for value in window)
    return frames[:, :, top : top + height, left : left + width].contiguous().clone()


def _rounded(frames: Tensor) -> Frames:
    return frames.round().clamp(0, 255).to(torch.uint8)
