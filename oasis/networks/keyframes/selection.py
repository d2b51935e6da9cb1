"""Decide which frames and regions get the network, from the LQ frames and from the key frames so far.

What the warped key frames miss of an LQ frame, relative to the frame's own detail, predicts the decibels that the
transfer loses. The constants were chosen on training clips and drawn clips, none of which is a test clip.
"""

import functools
import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import numpy as np
import torch
from jaxtyping import Float
from torch import Tensor

from oasis.data.video.regions import CELL, Box, boxes_to_compute
from oasis.networks.keyframes import covering
from oasis.networks.keyframes.amplification import Amplification
from oasis.networks.keyframes.artefacts import ArtefactDetector, drawn_degree, outlines
from oasis.networks.keyframes.backoff import KEY_SHARE, MATCHING_SHARE, Backoff
from oasis.networks.keyframes.cells import cell_means
from oasis.networks.keyframes.device import pick, plain_float32
from oasis.networks.keyframes.fences import Fences
from oasis.networks.keyframes.flow import blur, halve
from oasis.networks.keyframes.matching import Match, Matcher, active_area, grey_levels
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.keyframes.transfer import KeyFrame

MAX_INTERVAL = 8
MIN_SIDE = 16
"""Smaller frames all get the network."""
MAX_MISMATCH, MAX_CELL_MISMATCH = 0.005, 0.15
"""Energy of the mismatch, as a share of that of the detail: in the whole frame, and in one cell, against ghosts."""
MAX_UNSHARED = 2.0
"""In the finest band, aliasing stays below this multiple of the detail that a frame shares with the key frames. A
thin object that only one of them shows does not."""
NOISE_WEIGHT, MIN_DETAIL = 2.0, 2.0
"""What a network removes, and this many squared levels, count as detail: both hide a mismatch."""
DRAWN_WEIGHT = 60.0
"""Networks are nearly exact on outlines between flat colours, so in a drawn frame a mismatch costs this much more."""
CONTEXT, MIN_CONTEXT = 8, 32
"""LQ pixels that the network sees around a region, and at least in all."""
MAX_FRAME_COST = 0.7
"""With `local`, regions that cost more than this share make a key frame: the transfer takes time too."""
CALL_CELLS = 30
"""Calling the network on a region and blending it in takes as long as the overhead of so many cells."""
REGION_OVERHEAD, REGION_SLOWDOWN = 3000, 1.3
"""Without `local`, a region counts as so many LQ pixels of a whole frame, and this many for each of its own."""
MAX_REGION_COST = 0.6
"""Without `local`, the regions between two key frames may cost this share of a frame."""


@dataclass(frozen=True)
class Transferred:
    """A frame that is made from two key frames, except for some regions."""

    number: int
    keys: tuple[int, int]
    match: Match
    regions: Sequence[Box]


Step = int | Transferred
"""The number of a key frame, or a transferred frame."""


def group_bounds(length: int) -> list[int]:
    """Return which of so many distinct frames are always key frames. Those between two are decided together."""
    groups = math.ceil((length - 1) / MAX_INTERVAL)
    return np.linspace(0, length - 1, groups + 1).round().astype(int).tolist()


def select(
    frames: Float[Tensor, "t 3 h w"],
    numbers: Sequence[int],
    settings: KeyFrameSettings,
    key_frame: Callable[[int], KeyFrame] | None = None,
) -> Iterator[Step]:
    """Yield a step for each of some frames of one scene, in order.

    Args:
        frames: RGB in [-1, 1].
        numbers: The frames to decide on. The first and the last are key frames.
        settings: The settings.
        key_frame: Runs the network on a frame. It is asked for the key frame that was yielded last, and for the next
            one that is certain. Without it, the steps follow from the LQ frames alone.
    """
    if len(numbers) < 3 or min(frames.shape[2:]) < MIN_SIDE:
        yield from numbers
        return
    yield numbers[0]
    bounds = group_bounds(len(numbers))
    ends = sorted({*bounds, *(min(first + 2, bounds[-1]) for first in bounds)})
    with plain_float32(frames.device):  # one read shows the black bars of all groups
        grey = grey_levels(pick(frames, (numbers[index] for index in ends)).float()).cpu()

    def group(first: int, last: int, is_hard: bool) -> _Group:
        known = [first, last] if settings.local_gain and last in bounds else [first]
        keys = [key_frame(numbers[index]) for index in known] if key_frame else []
        with plain_float32(frames.device):
            area = active_area(grey[ends.index(first) : ends.index(last) + 1])
            return _Group(frames, numbers[first : last + 1], area, settings, keys, is_hard)

    backoff = Backoff(settings.overhead)
    is_hopeless = False
    for first, last in itertools.pairwise(bounds):
        steps: list[Step] = list(numbers[first + 1 : last + 1])
        if settings.backs_off and settings.local:
            steps = _search_if_worthwhile(group, first, last, backoff) or steps
            backoff.advance(len(steps))
        elif not is_hopeless or group(first, first + 2, True).decide()[1]:  # one frame is tried before all are
            steps, saves_time = group(first, last, is_hopeless).decide()
            is_hopeless = not saves_time
        yield from steps


def _search_if_worthwhile(
    group: Callable[[int, int, bool], "_Group"], first: int, last: int, backoff: Backoff
) -> list[Step] | None:
    """Return the steps of a group, or None if it is not searched."""
    if not backoff.may_search:
        return None
    is_hard = backoff.needs_trial
    if is_hard and not backoff.passes_trial(group(first, first + 2, True).trial_cost()):
        return None
    return group(first, last, is_hard).search(backoff)


class _Group:
    """Frames between two key frames, which get further key frames by bisection.

    A CPU measures a frame when a decision needs it. Other devices are read at most twice: for the whole group, and
    then for all of its parts; or once for both, with `is_hard`. `keys` has the first frame, or both ends, as far as
    the network has run on them.
    """

    def __init__(
        self,
        frames: Tensor,
        numbers: Sequence[int],
        area: Box,
        settings: KeyFrameSettings,
        keys: Sequence[KeyFrame],
        is_hard: bool,
    ) -> None:
        noise = keys[0].noise if keys else 0.0
        self.numbers, self.settings, self.noise, self.is_hard = numbers, settings, settings.denoising * noise, is_hard
        frames = pick(frames, numbers).float()
        self.matcher, self.size = Matcher(frames, area), (frames.shape[2], frames.shape[3])
        self.finest, self.floor = self.matcher.grey - blur(self.matcher.grey), NOISE_WEIGHT * noise + MIN_DETAIL
        # The edge of a black bar is neither detail that hides a mismatch, nor a drawn outline.
        detail = torch.zeros_like(self.finest)
        detail[(..., *area.slices())] = self.finest[(..., *area.slices())].square()
        self.detail = cell_means(detail) + self.floor
        middle = detail[len(detail) // 2, None]
        self.weight = _drawn_weight(middle[(..., *area.slices())]) / max(settings.tolerance, 1e-9)
        self.fences = Fences(frames, self.detail[len(frames) // 2]) if settings.adaptive else None
        self.detector: ArtefactDetector | None = None
        self.amplification: Amplification | None = None
        if settings.local:
            added_detail = keys[0].added_detail if keys and not settings.local_gain else None
            self.detector = ArtefactDetector(frames, self.matcher, detail, noise, self.floor, added_detail)
        if settings.local_gain and keys:
            self.amplification = Amplification(detail, keys)
        self.measured: dict[tuple[int, int, int], tuple[Match, Float[np.ndarray, "4 rows columns"]]] = {}
        self.matching_cost = MATCHING_SHARE * settings.overhead
        self.transfer_cost = settings.overhead - self.matching_cost
        self.key_cost = KEY_SHARE * settings.overhead if settings.backs_off else 0.0
        self.tried = 0

    def trial_cost(self) -> float:
        """Return what the regions of the second frame cost if its neighbours are key frames."""
        return self._local_regions((1, 0, 2))[0]

    def search(self, backoff: Backoff) -> list[Step]:
        """Return the steps after the first frame, and book what they save."""
        cost, steps = self.cheapest_steps(0, len(self.numbers) - 1)
        backoff.book(len(steps) - cost, len(self.numbers), self.tried)
        return steps

    def decide(self) -> tuple[list[Step], bool]:
        """Return the steps after the first frame, and whether they save more time than it took to find them."""
        count = len(self.numbers) - 1
        if not self.settings.local:
            steps = self.steps(0, count)
            return steps, any(isinstance(step, Transferred) for step in steps)
        cost, steps = self.cheapest_steps(0, count)
        # One frame stands for a group in which bisection tries about two frames for each that it transfers.
        return steps, cost + self.matching_cost * max(self.tried, 2) < count

    def cheapest_steps(self, first: int, last: int) -> tuple[float, list[Step]]:
        """Return the steps after one key frame, up to and including another, and before them their cost in frames.

        `first` and `last` are indices into the group. A further key frame is added only if it saves more than it costs.
        """
        keys = self.numbers[first], self.numbers[last]
        middle = (first + last) // 2
        inner = [(index, first, last) for index in range(first + 1, last)]
        if not inner:
            return 1.0, [keys[1]]
        self._read_ahead(inner)

        @functools.cache
        def bisected() -> tuple[float, list[Step]]:
            before, after = self.cheapest_steps(first, middle), self.cheapest_steps(middle, last)
            return before[0] + after[0], before[1] + after[1]

        total = 1 + self.key_cost + self.transfer_cost * len(inner)
        least_if_bisected = 2 + self.settings.overhead * (len(inner) - 1)
        steps = {}
        # The middle frame is the hardest, and often shows that the others need not be matched.
        for one in sorted(inner, key=lambda one: abs(one[0] - middle)):
            cost, regions = self._local_regions(one)
            steps[one] = Transferred(self.numbers[one[0]], keys, self.measured[one][0], regions)
            total += cost
            expected = total + cost / 2 * (len(inner) - len(steps))
            if cost > MAX_FRAME_COST or (expected > least_if_bisected and expected > bisected()[0]):
                return bisected()
        return total, [*(steps[one] for one in inner), keys[1]]

    def _local_regions(self, one: tuple[int, int, int]) -> tuple[float, list[Box]]:
        """Return what the regions of a frame cost, and the regions. Detail elsewhere does not excuse a smooth cell."""
        self._measure([one])
        self.tried += 1
        measured = self.measured[one][1]
        cells = _failing_cells(measured, np.minimum(measured[0], measured[0].mean()), self.settings.tolerance)
        if cells.mean() > MAX_FRAME_COST / 2 * self.settings.regions:
            return math.inf, []
        call = CALL_CELLS * self.settings.overhead
        regions = covering.cover(cells, *self.size, CONTEXT, call)
        return covering.cost([with_context(box, *self.size, CELL) for box in regions], *self.size, call), regions

    def _read_ahead(self, inner: Sequence[tuple[int, int, int]]) -> None:
        if not self.finest.is_cpu:
            self._measure(_all_parts(0, len(self.numbers) - 1) if self.measured or self.is_hard else inner)

    def steps(self, first: int, last: int) -> list[Step]:
        """Return the steps that settings without `local` take instead of `cheapest_steps`."""
        middle, inner = (first + last) // 2, [(index, first, last) for index in range(first + 1, last)]
        regions: list[list[Box]] = []
        self._read_ahead(inner)
        for wanted, share in (([(middle, first, last)], 2 / (len(inner) + 1)), (inner, 1.0)) if inner else ():
            self._measure(wanted)
            if (found := self._regions([self.measured[one][1] for one in wanted], share * MAX_REGION_COST)) is None:
                return self.steps(first, middle) + self.steps(middle, last)
            regions = found
        keys, pairs = (self.numbers[first], self.numbers[last]), zip(inner, regions, strict=True)
        return [
            *(Transferred(self.numbers[one[0]], keys, self.measured[one][0], boxes) for one, boxes in pairs),
            keys[1],
        ]

    def _measure(self, wanted: Sequence[tuple[int, int, int]]) -> None:
        """Match frames, each followed by its key frames, and read the energies in their cells."""
        if wanted := [one for one in wanted if one not in self.measured]:
            with plain_float32(self.finest.device):
                self._measure_new(wanted)

    def _measure_new(self, wanted: Sequence[tuple[int, int, int]]) -> None:
        matches, indices = self.matcher.match(wanted, self.noise), [index for index, _, _ in wanted]
        errors = torch.cat([match.error for match in matches])
        smooth = blur(errors)
        missed = errors.sub_(smooth)
        shared = cell_means((pick(self.finest, indices) - missed).square_()) + self.floor
        # The finest band holds aliasing, which is judged apart, and the transfer corrects the coarse ones.
        unweighted = cell_means((smooth - blur(smooth)).square_())
        mismatch = self.weight * unweighted
        missed = cell_means(missed.square_())
        if self.fences:
            mismatch.masked_fill_(self.fences.failing(indices, missed, self.settings.tolerance), math.inf)
        for row, ((index, first, last), match) in enumerate(zip(wanted, matches, strict=True)):
            risks = [self.detector.risk(index, (first, last), match)] if self.detector else []
            if self.amplification:
                risks.append(self.amplification.risk(index, (first, last), match, unweighted[row, None]))
            for risk in risks:
                mismatch[row].masked_fill_(risk[0] > self.settings.tolerance, math.inf)
        cells = torch.cat([pick(self.detail, indices), shared, missed, mismatch], 1)
        self.measured |= zip(wanted, zip(matches, cells.numpy(force=True), strict=True), strict=True)

    def _regions(self, measured: Sequence[np.ndarray], max_cost: float) -> list[list[Box]] | None:
        """Return the regions of each frame that need the network; None if they cost more than a share of a frame."""
        pixels, regions = max_cost * math.prod(self.size) * self.settings.regions, []
        for energies in measured:
            cells = _failing_cells(energies, energies[0].mean(), self.settings.tolerance)
            if cells.any() and REGION_OVERHEAD + REGION_SLOWDOWN * CELL**2 * cells.sum() > pixels:
                return None
            failing = cells.repeat(CELL, 0).repeat(CELL, 1)[: self.size[0], : self.size[1]]
            boxes = boxes_to_compute(failing, CONTEXT // 2) if cells.any() else []
            pixels -= sum(REGION_OVERHEAD + REGION_SLOWDOWN * with_context(box, *self.size).area for box in boxes or ())
            if boxes is None or pixels < 0:
                return None
            regions.append(boxes)
        return regions


def _all_parts(first: int, last: int) -> list[tuple[int, int, int]]:
    """Return every frame with every pair of key frames that bisection can give it."""
    middle, inner = (first + last) // 2, [(index, first, last) for index in range(first + 1, last)]
    return inner and inner + _all_parts(first, middle) + _all_parts(middle, last)


def with_context(region: Box, height: int, width: int, multiple: int = 16) -> Box:
    """Return what the network sees of a frame for a region. It has one of few sizes, which runtimes can cache."""

    def extended(start: int, stop: int, length: int) -> tuple[int, int]:
        size = min(length, max(MIN_CONTEXT, multiple * math.ceil((stop - start + 2 * CONTEXT) / multiple)))
        start = min(max((start + stop - size) // 2, 0), length - size)
        return start, start + size

    return Box(*extended(region.top, region.bottom, height), *extended(region.left, region.right, width))


def _failing_cells(energies: Float[np.ndarray, "4 rows columns"], masking: np.ndarray, tolerance: float) -> np.ndarray:
    """Return the cells with a ghost or a thin object, and the worst of the others until the rest is within the limit.

    `masking` is the energy that hides a mismatch besides the cell's detail.
    """
    detail, shared, missed, mismatch = energies
    is_thin = missed > tolerance * (MAX_UNSHARED * np.minimum(detail, shared) + masking)
    is_ghost = ~(mismatch <= MAX_CELL_MISMATCH * (detail + masking) / 2)
    ordered = np.sort(mismatch[~is_ghost])
    passing = np.searchsorted(ordered.cumsum(), MAX_MISMATCH * detail.sum(), side="right")
    return is_thin | is_ghost | (mismatch >= (ordered[passing] if passing < len(ordered) else math.inf))


def _drawn_weight(detail: Float[Tensor, "1 1 h w"]) -> Float[Tensor, ""]:
    energy = halve(detail)
    return DRAWN_WEIGHT ** drawn_degree(outlines(energy).sum() / energy.sum().clamp(min=1e-9))
