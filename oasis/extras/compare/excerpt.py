"""Cut the excerpt to compare (a crop of a few frames) from a video and from its ground truth, if any.

The default excerpt is the one with the most detail and motion, where upscalers differ most.
"""

import json
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from jaxtyping import Float
from numpy import ndarray

from oasis.core import files
from oasis.core.progress import logger
from oasis.data.video import cuts, pixels
from oasis.data.video.random_access import FRAMES, describe_video, read_frames
from oasis.data.video.source import Source, frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.data.video.upright import Pixels
from oasis.errors import UserError

SIDES = (128, 224)
"""Height and width of the compared crop; small enough for the page to show the 4x output unscaled."""
SCALE = 4
CLIP = "excerpt.mkv"
"""File name of the clip, the same in every folder because `oasis score` pairs clips by name."""
RECORD = "excerpt.json"
FRAMES_FOLDER = "frames"
RESULTS = ("input", "truth", "outputs", "scores", FRAMES_FOLDER)
_FORMAT = 1
POSITIONS = 12
"""Number of positions that `read_previews` samples."""
PREVIEW_COLUMNS = 320
_ENOUGH_MOTION = 8.0  # grey levels per frame; the score saturates here

Region = tuple[slice, slice]
"""Rows and columns of a video."""


@dataclass(frozen=True, kw_only=True)
class Excerpt:
    """A crop of the frames starting at `first`, and the folder that stores it and the upscaled outputs.

    `within` restricts the crop to a region; None allows the whole frame.
    """

    source: Source
    folder: Path
    first: int
    within: Region | None = None

    def region(self, frames: Sequence[Pixels] | None = None) -> Region:
        """Return the crop region. `frames` are the full frames, which are read if not given."""
        source = self.source
        rows, columns = self.within or (slice(0, source.height), slice(0, source.width))
        allowed = [frame[rows, columns] for frame in frames or read_frames(source, self.first)]
        height, width = SIDES if source.height <= source.width else SIDES[::-1]
        down, across = busiest_region(allowed, height, width)
        return (
            slice(rows.start + down.start, rows.start + down.stop),
            slice(columns.start + across.start, columns.start + across.stop),
        )

    @property
    def clip(self) -> Path:
        """The input of all upscalers."""
        return self.folder / "input" / CLIP

    @property
    def gt(self) -> Path | None:
        """The path of the ground-truth clip, or None if there is none."""
        path = self.folder / "truth" / CLIP
        return path if path.exists() else None


def enlarged(region: Region, scale: int) -> Region:
    """Return a region scaled by `scale`."""
    rows, columns = region
    return slice(scale * rows.start, scale * rows.stop), slice(scale * columns.start, scale * columns.stop)


def is_comparison_folder(folder: Path) -> bool:
    """Return whether a folder holds a comparison, so that its contents may be replaced."""
    return (folder / RECORD).is_file()


def compared_video(folder: Path) -> Path | None:
    """Return the path of the video that was compared in a folder, or None."""
    try:
        return Path(json.loads((folder / RECORD).read_text(encoding="utf-8"))["asked"]["files"][0][0])
    except (OSError, ValueError, LookupError, TypeError):
        return None


def describe_ground_truth(source: Source, path: Path) -> Source:
    """Describe the ground truth of a video. Raises `UserError` unless it is 4x the size with the same frame rate."""
    gt = describe_video(path)
    if (gt.height, gt.width, gt.fps) != (SCALE * source.height, SCALE * source.width, source.fps):
        descriptions = [f"{c.width}x{c.height}, {float(c.fps):.6g} frames per second" for c in (gt, source)]
        raise UserError(
            f"{path}: the ground truth is {descriptions[0]}, but {source.path} is {descriptions[1]}; it must be "
            f"{SCALE} times as large, with the same frame rate"
        )
    return gt


def write_excerpt(
    source: Source,
    folder: Path,
    previews: Mapping[int, Sequence[Pixels]],
    first: int | None = None,
    gt: Source | None = None,
    within: Region | None = None,
) -> Excerpt:
    """Write the excerpt that starts at frame `first` to a folder; the default is the liveliest of `previews`.

    An identical existing excerpt is reused. Otherwise the results of the previous excerpt are set aside.
    """
    excerpt = Excerpt(
        source=source, folder=folder, first=liveliest(previews) if first is None else first, within=within
    )
    clips = _crop_clips(excerpt, gt)
    request = _describe_request(source, gt, first, within)
    if _is_cached(excerpt, request, clips):
        return excerpt
    if before := compared_video(folder):
        backup = files.set_aside(folder, [folder / name for name in (*RESULTS, RECORD, "index.html", "site")])
        logger.info(f"{folder}: an earlier comparison of other frames from {before} was moved to {backup}")
    files.write_text(folder / RECORD, "{}\n")  # claim the folder before writing anything else to it
    for name in RESULTS:
        shutil.rmtree(folder / name, ignore_errors=True)
    for name, frames in clips.items():
        write_frames(folder / name / CLIP, frames, source)
    record = {"asked": request, "first": excerpt.first, "sha256": _hash_clips(folder)}
    files.write_text(folder / RECORD, json.dumps(record, indent=1) + "\n")
    return excerpt


def _crop_clips(excerpt: Excerpt, gt: Source | None) -> dict[str, list[Pixels]]:
    """Return the cropped input frames and, if available, ground-truth frames, keyed by subfolder."""
    frames = read_frames(excerpt.source, excerpt.first)
    region = excerpt.region(frames)
    clips = {"input": [frame[region] for frame in frames]}
    if gt is not None:
        clips["truth"] = [frame[enlarged(region, SCALE)] for frame in read_frames(gt, excerpt.first)]
    return clips


def _describe_request(source: Source, gt: Source | None, first: int | None, within: Region | None) -> dict[str, Any]:
    stamps = [[str(clip.path.resolve()), clip.path.stat().st_mtime_ns] for clip in (source, gt) if clip]
    request: dict[str, Any] = {"format": _FORMAT, "first": first, "files": stamps}
    if within is not None:
        request["within"] = [[side.start, side.stop] for side in within]
    return request


def _is_cached(excerpt: Excerpt, request: Mapping[str, Any], clips: Mapping[str, Sequence[Pixels]]) -> bool:
    """Return whether the excerpt's folder already holds these clips, cut for the same request.

    Pixels are compared too, because a folder's modification time does not change when an image in it is overwritten.
    """
    folder = excerpt.folder
    record = json.loads((folder / RECORD).read_text(encoding="utf-8")) if is_comparison_folder(folder) else {}
    return (
        record.get("asked") == request
        and record.get("sha256") in (None, _hash_clips(folder))
        and all(holds_frames(folder / name / CLIP, frames) for name, frames in clips.items())
    )


def _hash_clips(folder: Path) -> dict[str, str]:
    return {path.parent.name: files.sha256(path) for path in sorted(folder.glob(f"*/{CLIP}"))}


def write_frames(path: Path, frames: Sequence[Pixels], source: Source) -> None:
    """Write images as a clip at the frame rate of `source`, creating the parent folder."""
    path.parent.mkdir(parents=True, exist_ok=True)
    write_clip(path, (frames_to_tensor(frame.copy()) for frame in frames), source.fps)


def holds_frames(path: Path, frames: Sequence[Pixels]) -> bool:
    """Return whether a clip exists and consists of exactly these images."""
    try:
        return np.array_equal(list(frame_arrays(path)), frames)
    except (OSError, ValueError):
        return False


def read_previews(source: Source) -> dict[int, list[Pixels]]:
    """Return downscaled frames from evenly spaced positions of a video, keyed by first frame number."""
    last = max(source.frames - FRAMES, 0)
    numbers = sorted({last * (2 * position + 1) // (2 * POSITIONS) for position in range(POSITIONS)})
    return {number: read_frames(source, number, PREVIEW_COLUMNS) for number in numbers}


def liveliest(previews: Mapping[int, Sequence[Pixels]]) -> int:
    """Return the first frame number of the preview with the highest `liveliness`."""
    return max(previews, key=lambda number: liveliness(previews[number]))


def liveliness(frames: Sequence[Pixels]) -> float:
    """Score frames by detail times motion; -1 if there is a cut between them."""
    detail, motion = _detail_and_motion(frames)
    return -1.0 if cuts.find_scene_cuts(frames) else float(detail.mean() * min(1 + motion.mean(), _ENOUGH_MOTION))


def busiest_region(frames: Sequence[Pixels], height: int, width: int) -> tuple[slice, slice]:
    """Return the crop with the most motion-weighted detail; its size is limited to the frame size."""
    detail, motion = _detail_and_motion(frames)
    height, width = min(height, detail.shape[0]), min(width, detail.shape[1])
    sums = np.pad(detail * (1 + motion), ((1, 0), (1, 0))).cumsum(axis=0).cumsum(axis=1)
    parts = sums[height:, width:] - sums[:-height, width:] - sums[height:, :-width] + sums[:-height, :-width]
    top, left = (int(index) for index in np.unravel_index(parts.argmax(), parts.shape))
    return slice(top, top + height), slice(left, left + width)


def _detail_and_motion(frames: Sequence[Pixels]) -> tuple[Float[ndarray, "h w"], Float[ndarray, "h w"]]:
    """Return the mean absolute horizontal and temporal differences of the luma, per pixel."""
    grey = np.stack([pixels.rgb_to_grey(frame) for frame in frames]).astype(np.float32)
    detail = np.abs(np.diff(grey, axis=2, append=grey[:, :, -1:])).mean(axis=0, dtype=np.float64)
    motion = np.abs(np.diff(grey, axis=0)).mean(axis=0, dtype=np.float64) if len(grey) > 1 else np.zeros_like(detail)
    return detail, motion
