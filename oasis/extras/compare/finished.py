"""Crop existing outputs of other upscalers to the excerpt, so that they can be included in the comparison."""

import contextlib
import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from oasis import video
from oasis.errors import UserError
from oasis.extras.compare.excerpt import SCALE, Excerpt, Region, holds_pictures, liveliest, write_pictures
from oasis.extras.compare.placing import LARGEST_LAG, Placement, find_placement
from oasis.extras.compare.upscalers import UpscaledExcerpt, output_path
from oasis.video.film import FRAMES, describe_film, read_frames
from oasis.video.source import Pixels, Source


@dataclass(frozen=True, kw_only=True)
class FinishedOutput:
    """The output of another upscaler under its name, and the seconds that all of it took, None if nobody says."""

    name: str
    clip: Source
    seconds: float | None


def describe_output(name: str, path: Path, film: Source, seconds: float | None = None) -> FinishedOutput:
    """Return an output of a video; without `seconds` those in PATH.json count, as `oasis upscale` writes them.

    ValueError if it is no video, or has far more frames than its input.
    """
    clip = describe_film(path)
    if clip.frames > 1.25 * film.frames + LARGEST_LAG:
        raise UserError(
            f"{path}: has {clip.frames} frames, but {film.path} has {film.frames}; use an output with one frame per "
            "input frame, without frame interpolation"
        )
    return FinishedOutput(name=name, clip=clip, seconds=_recorded_seconds(path) if seconds is None else seconds)


def _recorded_seconds(path: Path) -> float | None:
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError):
        seconds = float(json.loads(Path(f"{path}.json").read_text(encoding="utf-8"))["seconds"])
        return seconds if 0 <= seconds < math.inf else None
    return None


def place_outputs(
    film: Source, outputs: Sequence[FinishedOutput], previews: Mapping[int, Sequence[Pixels]], first: int | None
) -> tuple[int | None, list[tuple[FinishedOutput, Placement]]]:
    """Return the first frame of an excerpt that all outputs hold, and where each lies in the video.

    It is `first`, or as near to it as can be; None stands for the liveliest of `previews`, also in what is returned.
    """
    if not outputs:
        return first, []
    shortest = min(outputs, key=lambda output: output.clip.frames).clip
    if first is not None and first >= shortest.frames:
        raise UserError(
            f"{shortest.path}: ends after {shortest.frames} frames, before frame {first}; choose an earlier time with "
            "--at"
        )
    held = {number: frames for number, frames in previews.items() if number + FRAMES <= shortest.frames}
    wanted = liveliest(held or {0: previews[min(previews)]}) if first is None else first
    placed = [(output, find_placement(film, output.clip, wanted)) for output in outputs]
    common = _common_first_frame(film, placed, wanted)
    # An excerpt that was chosen without these outputs is kept, with all that was made of it.
    return None if first is None and common == liveliest(previews) else common, placed


def _common_first_frame(film: Source, placed: Sequence[tuple[FinishedOutput, Placement]], first: int) -> int:
    """Return the frame nearest to `first` from which all outputs have an excerpt; ValueError if there is none."""
    count = min(FRAMES, film.frames - first)
    earliest = max([0, *(-placement.lag for _, placement in placed)])
    latest = min([film.frames, *(output.clip.frames - placement.lag for output, placement in placed)]) - count
    if latest < earliest:
        names = ", ".join(str(output.clip.path) for output, _ in placed)
        raise UserError(
            f"{names}: fewer than {count} frames overlap with {film.path}; compare fewer frames, or use longer outputs"
        )
    return min(max(first, earliest), latest)


def common_region(film: Source, placements: Sequence[Placement]) -> Region | None:
    """Return the part of a video that all outputs show, None if that is all of it."""
    whole = slice(0, film.height), slice(0, film.width)
    rows, columns = (
        slice(max(side.start for side in sides), min(side.stop for side in sides))
        for sides in zip(whole, *(placement.covered(film) for placement in placements), strict=True)
    )
    return None if (rows, columns) == whole else (rows, columns)


def cut_output(output: FinishedOutput, placement: Placement, excerpt: Excerpt) -> UpscaledExcerpt:
    """Write what an output shows of an excerpt, 4 times as large as that, unless it is there."""
    count = video.count_frames(excerpt.clip)
    frames = read_frames(output.clip, excerpt.first + placement.lag)[:count]
    if len(frames) < count:
        raise UserError(f"{output.clip.path}: ends within the compared frames; choose an earlier time with --at")
    region = excerpt.region()
    pictures = [placement.cut(frame, region, SCALE) for frame in frames]
    path = output_path(f"with-{output.name}", excerpt)
    if not holds_pictures(path, pictures):
        write_pictures(path, pictures, excerpt.film)
    return UpscaledExcerpt(
        name=output.name,
        clip=path,
        scale=SCALE,
        seconds=None if output.seconds is None else output.seconds / output.clip.frames,
        origin=f"{output.clip.path.name}, {describe_placement(placement, excerpt.film)}",
    )


def describe_placement(placement: Placement, film: Source) -> str:
    """Return in words how an output differs from the video 4 times as large, and so what was done to it."""
    facts = ["{}x{}".format(*placement.size)]
    if placement.scale != (SCALE, SCALE):
        factors = " by ".join(dict.fromkeys(f"{scale:.3g}x" for scale in placement.scale))
        facts.append(f"upscaled {factors}, resized to {SCALE}x (bicubic)")
    rows, columns = placement.covered(film)
    if (rows.stop - rows.start, columns.stop - columns.start) != (film.height, film.width):
        facts.append(
            f"cropped to columns {columns.start} to {columns.stop} and rows {rows.start} to {rows.stop} of the video"
        )
    if placement.lag:
        frames = "1 frame" if abs(placement.lag) == 1 else f"{abs(placement.lag)} frames"
        facts.append(f"{frames} {'late' if placement.lag > 0 else 'early'}")
    return "; ".join(facts)
