"""Scenes from the whole length of footage without ground truth: some calibrate, and the others verify."""

import itertools
import math
import tempfile
import warnings
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from oasis.data.video.reading import frame_tensors
from oasis.data.video.source import clip_info
from oasis.errors import UserError
from oasis.redundancy.inputs import samples
from oasis.redundancy.inputs.samples import MIN_CONTRAST, Clips, Cropping, Frames, Sample, is_textured

FRAMES = 20
"""Consecutive frames of a scene. Footage with fewer frames in all is not divided."""
REGION = (64, 80)
"""Height and width of the flattest and the darkest region, in LQ pixels."""
MAX_SEARCHED = 200
"""Of the clips that give no scene, so many are still searched for those regions."""


@dataclass
class Scenes:
    """Parts of the footage by name: whole `frames`, and the flattest and the darkest region as `smooth`."""

    frames: samples.LowQuality = field(default_factory=samples.LowQuality)
    smooth: dict[str, tuple[float, str, Frames]] = field(default_factory=dict)

    def add(self, name: str, frames: Frames) -> None:
        """Keep a scene in a temporary file, because a dozen scenes of large frames would fill the memory."""
        with tempfile.TemporaryFile() as file:
            self.frames[name] = np.memmap(file, np.uint8, shape=tuple(frames.shape))
        self.frames[name][:] = frames.numpy()

    def search(self, name: str, frames: Frames) -> None:
        """Keep the regions of a scene that are flatter or darker than any before; blank ones, as in bars, are not."""
        height, width = map(min, REGION, frames.shape[2:])
        regions = frames[len(frames) // 2].float().mean(0).unfold(0, height, height).unfold(1, width, width)
        # Most of its rows and columns must vary, or the edge of a black bar would be the darkest region.
        is_blank = torch.minimum(regions.std(2).quantile(0.1, 2), regions.std(3).quantile(0.1, 2)) < MIN_CONTRAST / 2
        is_blank |= regions.std((2, 3)) < 2 * MIN_CONTRAST
        detail = regions.diff(dim=2).abs().mean((2, 3)) + regions.diff(dim=3).abs().mean((2, 3))
        for kind, values in {"flattest": detail, "darkest": regions.mean((2, 3))}.items():
            value, index = values.masked_fill(is_blank, math.inf).flatten().min(0)
            if value < self.smooth.get(kind, (math.inf,))[0]:
                row, column = divmod(int(index), values.shape[1])
                region = frames.narrow(2, row * height, height).narrow(3, column * width, width)
                self.smooth[kind] = float(value), f"{name}-{kind}", region.clone()

    def smooth_samples(self, cropping: Cropping) -> list[Sample]:
        """Return the flattest and the darkest region; one sample if they are the same."""
        regions = {name: region for _, name, region in self.smooth.values()}
        found = samples.read_samples(regions, None, replace(cropping, max_clips=2)) if regions else []
        return list({sample.digest: replace(sample, is_smooth=True) for sample in found}.values())


def sample_scenes(lq: Clips, count: int, length: int | None, *, calibrates: bool) -> tuple[Scenes, Scenes] | None:
    """Return scenes to calibrate on and held-out ones; None if the footage is too short to be divided.

    Clips are taken evenly from the whole folder, and every second one calibrates. In one video, the evenly spaced
    scenes of both kinds alternate, and all of it but the calibration scenes is searched for the held-out smooth
    regions. Clips are decoded once.
    Each kind gets at most `count` scenes of at least `length` frames. Blank held-out scenes raise UserError.
    """
    calibration, held_out = Scenes(), Scenes()
    in_turn = [calibration, held_out] if calibrates else [held_out]
    kinds = len(in_turn)
    length = max(FRAMES, length or 0)
    every_clip = samples.by_name(lq)
    clips = dict(samples.evenly_spaced(list(every_clip.items()), kinds * count))
    totals = {name: _length(name, clip) for name, clip in clips.items()}
    if sum(totals.values()) < FRAMES and len(clips) < samples.MIN_CLIPS_TO_SPLIT:
        _check_short({name: samples.first_frames(name, clip, FRAMES) for name, clip in clips.items()})
        return None
    turns = itertools.cycle(in_turn)
    for name, clip in clips.items():
        owners = list(itertools.islice(turns, kinds if len(clips) == 1 else 1))
        size = min(length, totals[name] // len(owners))
        available = totals[name] // size
        wanted = min(available, max(1, kinds * count // len(clips)))
        starts = [size * ((2 * number + 1) * available // (2 * wanted)) for number in range(wanted)]
        chosen = dict(zip(starts, itertools.cycle(owners), strict=False))
        for start, frames in _windows(name, clip, size):
            owner, label = chosen.get(start, owners[-1]), f"{name}@{start}" if available > 1 else name
            owner.search(label, frames)
            if start in chosen:
                owner.add(label, frames)
    _search_first_scenes({name: clip for name, clip in every_clip.items() if name not in clips}, length, held_out)
    _drop_flat(calibration)
    _check_textured(held_out.frames)
    return calibration, held_out


def _drop_flat(calibration: Scenes) -> None:
    for name in [name for name, frames in calibration.frames.items() if _is_flat(frames)]:
        del calibration.frames[name]  # it leaves most channels silent


def _search_first_scenes(clips: Mapping[str, Any], length: int, scenes: Scenes) -> None:
    for name, clip in samples.evenly_spaced(list(clips.items()), MAX_SEARCHED):
        scenes.search(name, samples.first_frames(name, clip, length))


def _length(name: str, clip: Any) -> int:
    return clip_info(clip).frames if isinstance(clip, str | Path) else len(samples.first_frames(name, clip, None))


def _windows(name: str, clip: Any, size: int) -> Iterator[tuple[int, Frames]]:
    """Yield a clip in parts of `size` frames, each with the number of its first frame."""
    is_path = isinstance(clip, str | Path)
    frames: Iterator[Tensor] = frame_tensors(clip) if is_path else iter(samples.first_frames(name, clip, None))
    for start in itertools.count(0, size):
        window = list(itertools.islice(frames, size))
        if len(window) < size:
            return
        yield start, torch.stack(window)


def _is_flat(frames: Any) -> bool:
    return not is_textured(torch.as_tensor(frames)).any()


def _check_short(clips: Mapping[str, Frames]) -> None:
    _check_textured(clips)
    for name, frames in clips.items() if len(clips) == 1 else ():
        warnings.warn(
            f"{name} is too short ({len(frames)} frames) to calibrate on some scenes and verify others, so the result "
            f"holds for these frames only; pass a video of at least {2 * FRAMES} frames",
            stacklevel=3,
        )


def _check_textured(scenes: Mapping[str, Any]) -> None:
    if all(map(_is_flat, scenes.values())):
        raise UserError(
            f"the frames of {', '.join(list(scenes)[:6])} are flat, and any model upscales those alike, so nothing can "
            "be verified; pass footage with detail as --data"
        )
