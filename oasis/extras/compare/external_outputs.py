"""Crop existing outputs of other upscalers to the excerpt, so that they can be included in the comparison."""

import contextlib
import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from oasis.core.runs.formatting import counted
from oasis.data.video.random_access import FRAMES, describe_video, read_frames
from oasis.data.video.source import Source, count_frames
from oasis.data.video.upright import Pixels
from oasis.errors import UserError
from oasis.extras.compare.excerpt import SCALE, Excerpt, Region, holds_frames, liveliest, write_frames
from oasis.extras.compare.registration import MAX_LAG, Placement, find_placement
from oasis.extras.compare.upscalers import UpscaledExcerpt, output_path


@dataclass(frozen=True, kw_only=True)
class FinishedOutput:
    """A named output of another upscaler, with its total run time in seconds (None if unknown)."""

    name: str
    clip: Source
    seconds: float | None


def describe_output(name: str, path: Path, source: Source, seconds: float | None = None) -> FinishedOutput:
    """Describe an upscaled version of `source`. `seconds` defaults to the value `oasis upscale` wrote to PATH.json.

    Raises `UserError` if the file is not a video or has far more frames than the input.
    """
    clip = describe_video(path)
    if clip.frames > 1.25 * source.frames + MAX_LAG:
        raise UserError(
            f"{path}: has {clip.frames} frames, but {source.path} has {source.frames}; use an output with one frame "
            "per input frame, without frame interpolation"
        )
    return FinishedOutput(name=name, clip=clip, seconds=_recorded_seconds(path) if seconds is None else seconds)


def _recorded_seconds(path: Path) -> float | None:
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
        seconds = float(json.loads(Path(f"{path}.json").read_text(encoding="utf-8"))["seconds"])
        return seconds if 0 <= seconds < math.inf else None
    return None


def align_outputs(
    source: Source, outputs: Sequence[FinishedOutput], previews: Mapping[int, Sequence[Pixels]], first: int | None
) -> tuple[int | None, list[tuple[FinishedOutput, Placement]]]:
    """Return the first frame of an excerpt that all outputs contain, and the placement of each output.

    The frame is as close to `first` as possible. In both the argument and the result, None means the liveliest of
    `previews`.
    """
    if not outputs:
        return first, []
    shortest = min(outputs, key=lambda output: output.clip.frames).clip
    if first is not None and first >= shortest.frames:
        raise UserError(
            f"{shortest.path}: ends after {shortest.frames} frames, before frame {first}; choose an earlier time with "
            "--at"
        )
    covered = {number: frames for number, frames in previews.items() if number + FRAMES <= shortest.frames}
    preferred = liveliest(covered or {0: previews[min(previews)]}) if first is None else first
    aligned = [(output, find_placement(source, output.clip, preferred)) for output in outputs]
    common = _common_first_frame(source, aligned, preferred)
    # Return None for the default choice, so that an existing excerpt and its results are reused.
    return None if first is None and common == liveliest(previews) else common, aligned


def _common_first_frame(source: Source, aligned: Sequence[tuple[FinishedOutput, Placement]], first: int) -> int:
    """Return the start frame closest to `first` that all outputs cover. Raises `UserError` if there is none."""
    count = min(FRAMES, source.frames - first)
    earliest = max([0, *(-placement.lag for _, placement in aligned)])
    latest = min([source.frames, *(output.clip.frames - placement.lag for output, placement in aligned)]) - count
    if latest < earliest:
        names = ", ".join(str(output.clip.path) for output, _ in aligned)
        raise UserError(
            f"{names}: fewer than {count} frames overlap with {source.path}; compare fewer frames, or use longer "
            "outputs"
        )
    return min(max(first, earliest), latest)


def common_region(source: Source, placements: Sequence[Placement]) -> Region | None:
    """Return the region of the video that all outputs cover, or None if it is the whole frame."""
    whole = slice(0, source.height), slice(0, source.width)
    rows, columns = whole
    for placement in placements:
        covered_rows, covered_columns = placement.covered(source)
        rows = slice(max(rows.start, covered_rows.start), min(rows.stop, covered_rows.stop))
        columns = slice(max(columns.start, covered_columns.start), min(columns.stop, covered_columns.stop))
    return None if (rows, columns) == whole else (rows, columns)


def crop_output(output: FinishedOutput, placement: Placement, excerpt: Excerpt) -> UpscaledExcerpt:
    """Crop an output to the excerpt, resize it to 4x and write it, unless an identical clip exists."""
    count = count_frames(excerpt.clip)
    frames = read_frames(output.clip, excerpt.first + placement.lag)[:count]
    if len(frames) < count:
        raise UserError(f"{output.clip.path}: ends within the compared frames; choose an earlier time with --at")
    region = excerpt.region()
    cropped = [placement.crop(frame, region, SCALE) for frame in frames]
    path = output_path(f"with-{output.name}", excerpt)
    if not holds_frames(path, cropped):
        write_frames(path, cropped, excerpt.source)
    return UpscaledExcerpt(
        name=output.name,
        clip=path,
        scale=SCALE,
        seconds=None if output.seconds is None else output.seconds / output.clip.frames,
        origin=f"{output.clip.path.name}, {describe_placement(placement, excerpt.source)}",
    )


def describe_placement(placement: Placement, source: Source) -> str:
    """Describe how an output differs from a plain 4x upscale in size, crop and frame offset."""
    facts = ["{}x{}".format(*placement.size)]
    if placement.scale != (SCALE, SCALE):
        factors = " by ".join(dict.fromkeys(f"{scale:.3g}x" for scale in placement.scale))
        facts.append(f"upscaled {factors}, resized to {SCALE}x (bicubic)")
    rows, columns = placement.covered(source)
    if (rows.stop - rows.start, columns.stop - columns.start) != (source.height, source.width):
        facts.append(
            f"cropped to columns {columns.start} to {columns.stop} and rows {rows.start} to {rows.stop} of the video"
        )
    if placement.lag:
        frames = counted(abs(placement.lag), "frame")
        facts.append(f"{frames} {'late' if placement.lag > 0 else 'early'}")
    return "; ".join(facts)
