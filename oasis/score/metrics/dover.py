"""DOVER (fragments and whole frames) and FasterVQA (fragments only), averaged over 5 random samplings, or DOVE's one.

Sampling follows VQAssessment/DOVER@f1ddc96, dover/datasets/dover_datasets.py and dover.yml (val-l1080p), including the
order of random draws, so that equal seeds give equal views. That of FasterVQA follows vqa.py of
VQAssessment/FAST-VQA-and-FasterVQA@8db452e, whose frames are consecutive, because it reads the interval at the wrong
place of its configuration.
"""

import functools
import itertools
import math
import statistics
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float, Int, UInt8
from numpy import ndarray
from torch import Tensor, nn

from oasis.core.runs import allocator
from oasis.data import weights
from oasis.errors import UserError
from oasis.score.metrics import dover_network, loading
from oasis.score.metrics.batch import unit_range
from oasis.score.metrics.meter import Frame, Result, Setting, exact_inference

SIDE = 224
GRID = 7
FRAGMENT = SIDE // GRID
FRAMES = 32
CLIPS = 3
INTERVAL = 2
DRAWS = 5
TOGETHER = 8
"""Number of consecutive frames that share fragment positions in FasterVQA."""
CENTRE = {"technical": 0.1107, "aesthetic": -0.08285, "fastervqa": 0.14759505}
SPREAD = {"technical": 0.07355, "aesthetic": 0.03774, "fastervqa": 0.03613452}
FIXED_SEEDS = {"dover@dove-released": (0,)}
"""The protocols that do not use `draw_seeds`."""
_FUSED = {"technical": 0.6104, "aesthetic": 0.3896}
BRANCH_WEIGHTS = {
    "dover@fused": _FUSED,
    "dover@dove-released": _FUSED,
    "dover@technical": {"technical": 1.0},
    "dover@aesthetic": {"aesthetic": 1.0},
    "fastervqa@official": {"fastervqa": 1.0},
}
"""The weight of each branch in a metric, after its raw score was standardised by CENTRE and SPREAD."""


@dataclass(frozen=True)
class View:
    """The input of a branch for one pass: 32 frames, cut to fragments with these corners (y, x), or whole."""

    frames: tuple[int, ...]
    corners: tuple[tuple[int, int], ...] = ()

    @property
    def branch(self) -> str:
        """The technical branch looks at fragments, the aesthetic one at whole frames."""
        return "technical" if self.corners else "aesthetic"


def draw_seeds(clip: str) -> tuple[int, ...]:
    """Return the seeds of a clip's draws.

    The seeds depend only on the clip's name, so that all methods are scored at the same positions.
    """
    return tuple(zlib.crc32(f"{clip} {number}".encode()) for number in range(DRAWS))


def fuse_scores(name: str, raw: Mapping[str, float]) -> float:
    """Fuse the raw scores of the branches into 0..1 (VQAssessment/DOVER@f1ddc96, evaluate_a_set_of_videos.py)."""
    shares = BRANCH_WEIGHTS[name]
    total = sum(share * (raw[branch] - CENTRE[branch]) / SPREAD[branch] for branch, share in shares.items())
    return (1 + math.tanh(total / 2)) / 2  # the logistic function, without its overflow


class ViewCollector:
    """Collects the views of a clip frame by frame, for a network that scores them at the end.

    Five draws need at most 20 views of 5 MB each, whatever the clip's length and size.
    """

    def __init__(self, setting: Setting, views: Iterable[View]) -> None:
        self._setting = setting
        self._index = 0
        with torch.device(setting.device):
            self._pixels = {view: torch.empty(len(view.frames), SIDE, SIDE, 3, dtype=torch.uint8) for view in views}
        self._positions = {
            view: fragment_pixels(view.corners).to(setting.device) for view in self._pixels if view.corners
        }

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Collect the parts of the next frame that belong to views. It is resized once for all of them."""
        square, enlarged = (
            functools.cache(functools.partial(resize, output.pixels[0])) for resize in (resize_square, enlarge)
        )
        for view, pixels in self._pixels.items():
            for index in (index for index, number in enumerate(view.frames) if number == self._index):
                pixels[index] = enlarged()[tuple(self._positions[view])] if view.corners else square()
        self._index += 1

    def mean_score(self, network: Callable[[Tensor], Tensor], what: str, *views: View) -> float:
        """Return the mean score of the concatenated views; raise UserError, naming `what`, if it is not finite."""
        allocator.release_freed_memory()  # what other metrics freed would add to the peak
        clip = rearrange(torch.cat([self._pixels[view] for view in views]), "t h w c -> c t h w")
        with exact_inference():
            score = float(network(clip).mean())
        if not math.isfinite(score):
            raise UserError(f"{self._setting.clip}: {what} returned {score}")
        return score


@loading.kept_loaded
def _load(load: Callable[[Path], nn.Module], path: Path, device: str) -> nn.Module:
    return load(path).to(device)


class DoverMeter(ViewCollector):
    """Rates the views of all draws of some protocols. Raises `weights.MissingWeights` without the authors' file."""

    def __init__(self, names: Sequence[str], setting: Setting) -> None:
        self._draws = {name: _draws_of(name, setting) for name in names}
        self._network = _load(dover_network.load_dover, weights.find_weights("dover"), setting.device)
        views = [(name, view) for name in names for view in itertools.chain(*self._draws[name])]
        super().__init__(setting, (view for name, view in views if view.branch in BRANCH_WEIGHTS[name]))
        self.passes = len(self._pixels)

    def run_pass(self, view: View | None = None) -> float:
        """Return the raw score of a view, or of the first."""
        view = view or next(iter(self._pixels))
        return self.mean_score(getattr(self._network, view.branch), f"DOVER's {view.branch} branch", view)

    def result(self) -> dict[str, Result]:
        """Return the mean over the draws of each metric."""
        raw_by_view = {view: self.run_pass(view) for view in self._pixels}

        def score(name: str, views: Sequence[View]) -> float:
            raw = {
                branch: statistics.fmean(raw_by_view[view] for view in views if view.branch == branch)
                for branch in BRANCH_WEIGHTS[name]
            }
            return fuse_scores(name, raw)

        return {
            name: Result(value=statistics.fmean(score(name, views) for views in draws))
            for name, draws in self._draws.items()
        }


def _draws_of(name: str, setting: Setting) -> list[tuple[View, ...]]:
    seeds = FIXED_SEEDS.get(name) or draw_seeds(setting.clip)
    return [draw_views(setting.frames, setting.height, setting.width, seed) for seed in seeds]


class FasterVqaMeter(ViewCollector):
    """Rates the fragments of all draws. Raises `weights.MissingWeights` without the authors' file."""

    def __init__(self, names: Sequence[str], setting: Setting) -> None:
        self._names = names
        self._network = _load(dover_network.load_fastervqa, weights.find_weights("fastervqa"), setting.device)
        groups = np.reshape(middle_frames(setting.frames), (-1, TOGETHER)).tolist()
        seeds = draw_seeds(setting.clip)
        self._draws = [tuple(fragment_views(groups, setting.height, setting.width, seed)) for seed in seeds]
        super().__init__(setting, itertools.chain(*self._draws))
        self.passes = len(self._draws)

    def run_pass(self, draw: int = 0) -> float:
        """Return the raw score of a draw."""
        return self.mean_score(self._network, "FasterVQA", *self._draws[draw])

    def result(self) -> dict[str, Result]:
        """Return the mean over the draws."""
        raws = [{"fastervqa": self.run_pass(draw)} for draw in range(self.passes)]
        return {name: Result(value=statistics.fmean(fuse_scores(name, raw) for raw in raws)) for name in self._names}


def make(names: Sequence[str], setting: Setting) -> ViewCollector:
    """Return the meter of `dover@...` or of `fastervqa@official`."""
    if names[0].startswith("fastervqa"):
        return FasterVqaMeter(names, setting)
    return DoverMeter(names, setting)


def middle_frames(frames: int) -> list[int]:
    """Return 32 frames in a row from the middle; they wrap around at the end of a shorter clip."""
    start = (frames - FRAMES + 1) // 2 if frames >= FRAMES else 0
    return [(start + number) % frames for number in range(FRAMES)]


def draw_views(frames: int, height: int, width: int, seed: int) -> tuple[View, ...]:
    """Return the three technical views and the aesthetic one that the official code draws from this seed."""
    random = np.random.RandomState(seed)  # the stream of np.random.seed and np.random.randint
    clips = frame_numbers(frames, CLIPS, FRAMES, random).tolist()
    spread = frame_numbers(frames, FRAMES, 1, random).flatten().tolist()
    return *fragment_views(clips, height, width, seed), View(tuple(spread))


def fragment_views(groups: Sequence[Sequence[int]], height: int, width: int, seed: int) -> Iterator[View]:
    """Yield a view of fragments for each group of frames, at the corners that the official code draws from `seed`."""
    corners = fragment_corners(height, width, len(groups), torch.Generator().manual_seed(seed)).tolist()
    for frames, group_corners in zip(groups, corners, strict=True):
        yield View(tuple(frames), tuple((y, x) for y, x in group_corners))


def frame_numbers(
    frames: int, segments: int, length: int, random: np.random.RandomState
) -> Int[ndarray, "segments length"]:
    """Return the numbers of `length` frames, every second one, from a random start within each of equal segments.

    They wrap around at the clip's end. If a segment is too short for a choice, its first frame is the start.
    """
    segment = frames // segments
    start = segment * np.arange(segments)
    slack = segment - INTERVAL * length
    if slack > 0:
        start += random.randint(slack, size=segments)
    return (start[:, None] + INTERVAL * np.arange(length)) % frames


def fragment_corners(height: int, width: int, groups: int, random: torch.Generator) -> Int[ndarray, "groups 49 2"]:
    """Return for each group of frames the corner (y, x) of a fragment at a random position in each of 7x7 cells."""
    axes = [rearrange(_random_offsets(side, groups, random), "i j g -> g (i j)") for side in (height, width)]
    cells = np.stack(np.meshgrid(_cell_starts(height), _cell_starts(width), indexing="ij"), axis=-1)
    return rearrange(cells, "i j yx -> (i j) yx") + np.stack(axes, axis=-1)


def fragment_pixels(corners: Sequence[tuple[int, int]]) -> Int[Tensor, "2 224 224"]:
    """Return the row and the column in a frame of each pixel of 7x7 fragments of 32x32 pixels, side by side."""
    inside = torch.stack(torch.meshgrid(torch.arange(FRAGMENT), torch.arange(FRAGMENT), indexing="ij"))
    return rearrange(torch.tensor(corners)[..., None, None] + inside, "(i j) yx h w -> yx (i h) (j w)", i=GRID)


def enlarge(rgb: UInt8[Tensor, "h w 3"]) -> UInt8[Tensor, "y x 3"]:
    """Return a frame with sides of at least 224 pixels.

    The corners were drawn for its original size, so that only the upper left part is used, as in the official code.
    """
    if min(rgb.shape[:2]) >= SIDE:
        return rgb
    return (_interpolate(unit_range(rgb), scale_factor=SIDE / min(rgb.shape[:2])) * 255).byte()  # truncated


def resize_square(rgb: UInt8[Tensor, "h w 3"], side: int = SIDE) -> UInt8[Tensor, "side side 3"]:
    """Return a frame as a square, bilinear without antialias, as torchvision 0.14 resizes (DOVER pins it)."""
    return _interpolate(rgb.float(), size=(side, side)).round().byte()


def _interpolate(image: Float[Tensor, "h w 3"], **size: Any) -> Float[Tensor, "y x 3"]:
    planes = rearrange(image, "h w c -> 1 c h w")
    return rearrange(F.interpolate(planes, mode="bilinear", align_corners=False, **size), "1 c h w -> h w c")


def _random_offsets(side: int, groups: int, random: torch.Generator) -> Int[ndarray, "7 7 groups"]:
    slack = side // GRID - FRAGMENT
    shape = (GRID, GRID, groups)
    return torch.randint(slack, shape, generator=random).numpy() if slack > 0 else np.zeros(shape, dtype=np.int64)


def _cell_starts(side: int) -> Int[ndarray, "7"]:
    return np.minimum(np.arange(GRID) * (side // GRID), side - FRAGMENT)
