"""Preview images for the HTML report: the centre crop of a frame, and an x-t slice."""

import contextlib
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import numpy as np
from einops import repeat
from PIL import Image

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.leaderboard.site import GT_NAME, SLICE
from oasis.benchmark.methods.base import MethodOutput
from oasis.core import files
from oasis.data.video.pixels import round_to_8_bits
from oasis.data.video.source import frame_arrays
from oasis.data.video.upright import Pixels
from oasis.score.align.policy import MATRICES

MAX_SIZE = (288, 480)
"""Maximum height and width of a preview."""
SLICE_HEIGHT = 4
"""Rows of pixels per frame in an x-t slice."""
MAX_FRAMES = 32
"""Only this many frames at the start of a clip are decoded."""
MAX_SAMPLED_CLIPS = 4
"""The clips of a sample that are shown, each by one frame."""


class ClipPreviews(NamedTuple):
    """The previews of an output and of its ground truth: of a sampled `frame`, or else of the whole clip.

    They are stored under the hashes of their sources, and outlive --delete-outputs. `matrix` is the colour matrix of
    an untagged output.
    """

    clip: BenchClip
    output: MethodOutput
    frame: int | None
    matrix: int | None = None

    def _sources(self) -> Iterator[tuple[Path, Path, Sequence[int] | None]]:
        """Yield the image, the source and the source's frames, first for the output."""
        folder = _folder(self.clip.store.work)
        record = self.output.record
        first = record.extends[0] if record.extends and self.frame is not None else record.sha256  # as a sample grows
        first = f"{first[:24]}-{self.matrix}" if self.matrix else first[:24]
        sources = (self.output.path, first, record.frames), (self.clip.gt, self.clip.gt_key[:24], None)
        for path, key, frames in sources:
            if path and self.output.path:
                yield folder / f"{key}-{'all' if self.frame is None else self.frame}.png", path, frames

    @property
    def are_missing(self) -> bool:
        """Whether `write` has something to do."""
        return any(source.exists() and not image.exists() for image, source, _ in self._sources())

    def write(self) -> None:
        """Write the missing images into the work folder."""
        for image, source, frames in self._sources():
            untagged = MATRICES[self.matrix] if self.matrix and source == self.output.path else None
            with contextlib.suppress(ValueError, FileNotFoundError):  # an unreadable clip is reported in its scores
                if self.frame is None and not image.exists():
                    _write_previews(frame_arrays(source, untagged=untagged), image)
                elif not image.exists():
                    mask = [number == self.frame for number in frames or range(self.clip.size.frames)]
                    (pixels,) = frame_arrays(source, untagged=untagged, mask=mask)
                    _save(image, _centre(pixels))

    def write_decoded(self, path: Path, matrix: int | None, frames: Iterator[Pixels]) -> None:
        """Write the missing images of a whole clip that scoring has decoded, with this colour matrix."""
        previews = self._replace(matrix=matrix) if path == self.output.path else self
        for image, source, _ in previews._sources():
            is_as_in_write = matrix is None or source == self.output.path
            if source == path and is_as_in_write and not image.exists():
                _write_previews(map(round_to_8_bits, frames), image)
                return

    def copy(self, method: str, folder: Path) -> None:
        """Copy the images into a folder of the report."""
        folder.mkdir(parents=True, exist_ok=True)
        for name, (image, _, _) in zip((method, GT_NAME), self._sources(), strict=False):
            for source, target in zip(_paths(image.parent, image.stem), _paths(folder, name), strict=True):
                if source.exists() and not (target.exists() and target.read_bytes() == source.read_bytes()):
                    files.write_bytes(target, source.read_bytes())


def delete_previews(work: Path, sha256: str) -> None:
    """Delete the previews of the output whose hash starts with these digits."""
    for image in _folder(work).glob(f"{sha256}*.png"):
        image.unlink()


def _folder(work: Path) -> Path:
    return work / "pictures" / "by-hash"


def _write_previews(frames: Iterator[Pixels], image: Path) -> None:
    """Write NAME.png and NAME-xt.png.

    The frame comes from the second half, because some clips have a cut in the middle. In the slice, time runs
    downwards.
    """
    frame_path, slice_path = _paths(image.parent, image.stem)
    parts = [_centre(frame) for frame in islice(frames, MAX_FRAMES)]
    rows_over_time = np.stack([part[part.shape[0] // 2] for part in parts])
    _save(slice_path, repeat(rows_over_time, "t w c -> (t tall) w c", tall=SLICE_HEIGHT))
    _save(frame_path, parts[2 * len(parts) // 3])


def _paths(folder: Path, name: str) -> tuple[Path, Path]:
    return folder / f"{name}.png", folder / f"{name}{SLICE}.png"


def _centre(frame: Pixels) -> Pixels:
    top, left = (max(side - limit, 0) // 2 for side, limit in zip(frame.shape[:2], MAX_SIZE, strict=True))
    return frame[top : top + MAX_SIZE[0], left : left + MAX_SIZE[1]].copy()


def _save(path: Path, pixels: Pixels) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with files.replacing_file(path) as temporary:
        Image.fromarray(np.ascontiguousarray(pixels)).save(temporary, format="PNG")
