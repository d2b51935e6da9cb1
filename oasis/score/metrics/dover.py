"""DOVER (fragments and whole frames) and FasterVQA (fragments only), averaged over 5 random samplings, or DOVE's one.

Sampling follows VQAssessment/DOVER@f1ddc96, dover/datasets/dover_datasets.py and dover.yml (val-l1080p), including the
order of random draws, so that equal seeds give equal views. That of FasterVQA follows vqa.py of
VQAssessment/FAST-VQA-and-FasterVQA@8db452e, whose frames are consecutive, because it reads the interval at the wrong
place of its configuration.
"""

import gc
import itertools
import math
import statistics
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float32, Int, UInt8
from numpy import ndarray
from torch import Tensor

from oasis.core.runs import allocator
from oasis.data import weights
from oasis.errors import UserError
from oasis.score.metrics import dover_network, perceptual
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

    def of(self, rgb: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "224 224 3"]:
        """Return the part of a frame that belongs to this view."""
        return cut_fragments(rgb, self.corners) if self.corners else resize_square(rgb, SIDE)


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
        self._pixels = {view: np.empty((len(view.frames), SIDE, SIDE, 3), dtype=np.uint8) for view in views}

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Collect the parts of the next frame that belong to views; there is no reference."""
        for view, pixels in self._pixels.items():
            indices = [index for index, number in enumerate(view.frames) if number == self._index]
            if indices:
                pixels[indices] = view.of(output.rgb)
        self._index += 1

    def mean_score(self, network: Callable[[Tensor], Tensor], what: str, *views: View) -> float:
        """Return the mean score of the concatenated views; raise UserError, naming `what`, if it is not finite."""
        allocator.release_freed_memory()  # what other metrics freed would add to the peak
        pixels = np.concatenate([self._pixels[view] for view in views])
        clip = rearrange(torch.from_numpy(pixels), "t h w c -> c t h w").to(self._setting.device)
        with exact_inference():
            score = float(network(clip).mean())
        if not math.isfinite(score):
            raise UserError(f"{self._setting.clip}: {what} returned {score}")
        return score


class DoverMeter(ViewCollector):
    """Rates the views of all draws of some protocols. Raises `weights.MissingWeights` without the authors' file."""

    def __init__(self, names: Sequence[str], setting: Setting) -> None:
        self._draws = {name: _draws_of(name, setting) for name in names}
        self._network = dover_network.load_dover(weights.find_weights("dover")).to(setting.device)
        views = [(name, view) for name in names for view in itertools.chain(*self._draws[name])]
        super().__init__(setting, (view for name, view in views if view.branch in BRANCH_WEIGHTS[name]))

    def result(self) -> dict[str, Result]:
        """Return the mean over the draws of each metric."""
        if self._setting.device == "cpu":  # loading them again takes a twentieth of DOVER's time
            perceptual.release_networks()
            gc.collect()
        raw_by_view = {
            view: self.mean_score(getattr(self._network, view.branch), f"DOVER's {view.branch} branch", view)
            for view in self._pixels
        }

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
        self._network = dover_network.load_fastervqa(weights.find_weights("fastervqa")).to(setting.device)
        groups = np.reshape(middle_frames(setting.frames), (-1, TOGETHER)).tolist()
        seeds = draw_seeds(setting.clip)
        self._draws = [tuple(fragment_views(groups, setting.height, setting.width, seed)) for seed in seeds]
        super().__init__(setting, itertools.chain(*self._draws))

    def result(self) -> dict[str, Result]:
        """Return the mean over the draws."""
        raws = [{"fastervqa": self.mean_score(self._network, "FasterVQA", *views)} for views in self._draws]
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
    legacy = np.random.RandomState(seed)  # the stream of np.random.seed and np.random.randint
    clips = frame_numbers(frames, CLIPS, FRAMES, legacy).tolist()
    spread = frame_numbers(frames, FRAMES, 1, legacy).flatten().tolist()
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


def cut_fragments(rgb: UInt8[ndarray, "h w 3"], corners: Iterable[tuple[int, int]]) -> UInt8[ndarray, "224 224 3"]:
    """Return 7x7 fragments of 32x32 pixels side by side.

    A frame with a side below 224 is enlarged first, but the corners were drawn for its original size, so that only its
    upper left part is used, as in the official code.
    """
    if min(rgb.shape[:2]) < SIDE:
        larger = _interpolate(rgb.astype(np.float32) / 255, scale_factor=SIDE / min(rgb.shape[:2]))
        rgb = (larger * 255).astype(np.uint8)  # truncated, not rounded
    fragments = [rgb[y : y + FRAGMENT, x : x + FRAGMENT] for y, x in corners]
    return rearrange(np.stack(fragments), "(i j) h w c -> (i h) (j w) c", i=GRID)


def resize_square(rgb: UInt8[ndarray, "h w 3"], side: int) -> UInt8[ndarray, "side side 3"]:
    """Return a frame as a square, bilinear without antialias, as torchvision 0.14 resizes (DOVER pins it)."""
    return _interpolate(rgb.astype(np.float32), size=(side, side)).round().astype(np.uint8)


def _interpolate(image: Float32[ndarray, "h w 3"], **size: Any) -> Float32[ndarray, "h2 w2 3"]:
    planes = rearrange(torch.from_numpy(image), "h w c -> 1 c h w")
    return rearrange(F.interpolate(planes, mode="bilinear", align_corners=False, **size), "1 c h w -> h w c").numpy()


def _random_offsets(side: int, groups: int, random: torch.Generator) -> Int[ndarray, "7 7 groups"]:
    slack = side // GRID - FRAGMENT
    shape = (GRID, GRID, groups)
    return torch.randint(slack, shape, generator=random).numpy() if slack > 0 else np.zeros(shape, dtype=np.int64)


def _cell_starts(side: int) -> Int[ndarray, "7"]:
    return np.minimum(np.arange(GRID) * (side // GRID), side - FRAGMENT)
