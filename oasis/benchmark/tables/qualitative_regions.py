"""Choose the region of a qualitative figure, and read its crops and x-t slices from the outputs."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import NamedTuple, Self

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.leaderboard.qualitative import CropBox, Panel, as_pdf, draw_comparison
from oasis.data.video.source import frame_arrays
from oasis.errors import UserError
from oasis.score.align.policy import MATRICES

SEARCHED_FRAMES = 64
"""Frames of a dataset that are searched for the largest difference, shared among its clips; at least 2 of each."""
SLICE_FRAMES = 32
"""Frames in an x-t slice, around the frame that is shown."""
_STEP = 8  # pixels between the boxes that are tried


class FigureRegion(NamedTuple):
    """The region of a figure. A frame or box that is None is chosen where the methods differ most."""

    clip: str
    frame: int | None = None
    box: CropBox | None = None

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse CLIP[:FRAME[:X,Y,WxH]]; a text of another form is taken as the name of a clip."""
        match = re.fullmatch(r"(.+?):(\d+)(?::(\d+),(\d+),(\d+)x(\d+))?", text)
        if match is None:
            return cls(text)
        return cls(match[1], int(match[2]), CropBox(*map(int, match.groups()[2:])) if match[3] else None)

    def __str__(self) -> str:
        box = self.box and "{},{},{}x{}".format(*self.box)
        return ":".join(str(part) for part in (self.clip, self.frame, box) if part is not None)

    def check(self, size: InputSize) -> None:
        """Raise UserError if the frame or the box lies outside a clip."""
        height, width, box = size.height * size.scale, size.width * size.scale, self.box
        if self.frame is not None and self.frame >= size.frames:
            raise UserError(f"--figure {self}: the clip has frames 0 to {size.frames - 1}; choose one of them")
        if box and not (0 < box.width <= width - box.x and 0 < box.height <= height - box.y):
            raise UserError(f"--figure {self}: the box must lie inside the output frame of {width}x{height} pixels")


@dataclass(frozen=True, kw_only=True)
class FigureClip:
    """The LQ input, the ground truth and the outputs (by method title) of one clip.

    `matrices` has the colour matrices with which untagged outputs were scored.
    """

    name: str
    size: InputSize
    lq: Path
    gt: Path | None
    outputs: Mapping[str, Path]
    matrices: Mapping[Path, int | None] = field(default_factory=dict)

    def frames(self, path: Path, span: range) -> Iterator[np.ndarray]:
        """Yield frames in the size of the output: the input enlarged by repetition, others cropped or padded."""
        height, width, scale = self.size.height * self.size.scale, self.size.width * self.size.scale, self.size.scale
        untagged = MATRICES.get(self.matrices.get(path) or 0)
        for frame in islice(frame_arrays(path, untagged=untagged), span.start, span.stop):
            part = (frame.repeat(scale, 0).repeat(scale, 1) if path == self.lq else frame)[:height, :width]
            yield np.pad(part, ((0, height - part.shape[0]), (0, width - part.shape[1]), (0, 0)), mode="edge")

    def differences(self, span: range) -> Iterator[tuple[float, FigureRegion]]:
        """Yield for each frame the largest variance among the methods in any box, and that box.

        A single method is compared with the ground truth or, without one, with the input.
        """
        paths = [*self.outputs.values(), *([self.gt or self.lq] if len(self.outputs) < 2 else [])]
        for number, *frames in zip(span, *(self.frames(path, span) for path in paths), strict=False):
            variance = np.var(np.stack(frames), axis=0, dtype=np.float32).mean(axis=2)
            value, box = _largest_box(variance)
            yield value, FigureRegion(self.name, number, box)

    def as_pdf(self, region: FigureRegion) -> bytes:
        """Return the figure of a region whose frame and box are set."""
        assert region.frame is not None and region.box is not None
        first = max(0, min(region.frame - SLICE_FRAMES // 2, self.size.frames - SLICE_FRAMES))
        span = range(first, min(first + SLICE_FRAMES, self.size.frames))
        x, y, width, height = region.box
        panels = {}
        for title, path in (("LQ input", self.lq), *self.outputs.items(), ("Ground truth", self.gt)):
            crops = [frame[y : y + height, x : x + width].copy() for frame in self.frames(path, span)] if path else []
            if len(crops) > region.frame - first:
                panels[title] = Panel(crops[region.frame - first], np.stack(crops)[:, height // 2])
        frame = next(self.frames(self.gt or self.lq, range(region.frame, region.frame + 1)))
        return as_pdf(draw_comparison(frame, region.box, panels, f"{self.name}, frame {region.frame}"))


def complete_region(comparisons: Sequence[FigureClip], region: FigureRegion | None) -> FigureRegion:
    """Return `region` with a frame and a box; without one, the region in any clip where the methods differ most."""
    if region and region.box:
        return region
    span = range(max(2, SEARCHED_FRAMES // len(comparisons)))
    if region and region.frame is not None:
        span = range(region.frame, region.frame + 1)
    candidates = (pair for comparison in comparisons for pair in comparison.differences(span))
    return max(candidates, key=lambda pair: pair[0])[1]


def _largest_box(values: np.ndarray) -> tuple[float, CropBox]:
    """Return the largest mean of a square about an eighth as high as the frame, and that square."""
    height, width = values.shape
    step = min(_STEP, height, width)
    cells = values[: height // step * step, : width // step * step]
    cells = cells.reshape(height // step, step, width // step, step).mean(axis=(1, 3))
    side = min(max(4, round(min(cells.shape) / 7.5)), *cells.shape)
    margin = int(min(cells.shape) >= side + 2)  # at the border, methods differ in their padding
    inner = cells[margin : cells.shape[0] - margin, margin : cells.shape[1] - margin]
    means = sliding_window_view(inner, (side, side)).mean(axis=(2, 3))
    top, left = (int(index) + margin for index in np.unravel_index(means.argmax(), means.shape))
    return float(means.max()), CropBox(left * step, top * step, side * step, side * step)
