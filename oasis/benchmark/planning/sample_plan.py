"""Decide how a sample grows. Each cell of the table takes the same random steps, at the pace that its cost allows."""

import heapq
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from oasis.benchmark.planning.plan import FILE_SECONDS, JOB_SECONDS, Item, frame_area
from oasis.benchmark.planning.planner import Planner
from oasis.benchmark.planning.rows import BenchRow
from oasis.score import sampled_metrics
from oasis.score.metrics import costs
from oasis.score.sampled_metrics import frames_read, unit_of
from oasis.score.sampling import clip_order

FIRST_SIZE = 2
"""The fewest frames per clip that show how much frames differ."""
MAX_SIZE = 4096
"""The scores of a clip must fit into one field of a CSV file."""
MIN_WHOLE_CLIPS = 8
"""Without a budget, what needs whole clips gets the sample's share of the clips, but at least so many."""


class SampleStep(NamedTuple):
    """Enlarges the sample of a clip to `size` frames or pairs."""

    clip: str
    size: int


@dataclass(eq=False)
class SampleCell:
    """One metric of one row. Its estimate rests on the first `done` steps, never on later ones that happen to exist."""

    row: BenchRow
    metric: str
    steps: Sequence[SampleStep]
    done: int = 0

    @property
    def is_finished(self) -> bool:
        """Whether all steps are scored."""
        return self.done == len(self.steps)

    def numbers(self, step: SampleStep) -> Sequence[int]:
        """Return the clip's whole sample after a step."""
        frames = self.row.clips[step.clip].size.frames
        return sampled_metrics.draw(self.metric, frames, step.size, self.row.request.seed, step.clip)

    def missing(self, step: SampleStep) -> list[int]:
        """Return what is still to be scored for a step."""
        known = self.row.frame_scores.known(step.clip, self.metric)
        return [] if known.failure else [number for number in self.numbers(step) if number not in known.values]

    def advance(self) -> None:
        """Move past the steps that are scored."""
        while not self.is_finished and not self.missing(self.steps[self.done]):
            self.done += 1


def cells_of(row: BenchRow, size: int | None, skipped_metrics: Collection[str]) -> Iterator[SampleCell]:
    """Yield the cells of a row for a sample of at most `size` frames per clip, or of any size."""
    skipped = set(map(sampled_metrics.sampled_name, skipped_metrics))
    order = clip_order(row.clips, row.request.seed)
    is_fixed = _has_fixed_size(row)
    largest = size or min(MAX_SIZE, max(clip.size.frames for clip in row.clips.values()))
    between = [] if is_fixed else [start * 2**times for start in (4, 6) for times in range(largest.bit_length())]
    sizes = sorted({min(step_size, largest) for step_size in (FIRST_SIZE, *between, largest)})
    whole_clips = max(MIN_WHOLE_CLIPS, math.ceil(len(order) ** 2 * largest / row.prepared.frames))
    for metric in dict.fromkeys(map(sampled_metrics.sampled_name, row.scores.plan.measures)):
        clips = [clip for clip in order if metric in row.frame_scores.metrics(clip) and metric not in skipped]
        if is_fixed and (row.method.needs_whole_clips or unit_of(metric) == "clip"):
            clips = clips[:whole_clips]
        yield SampleCell(row, metric, [SampleStep(clip, step_size) for step_size in sizes for clip in clips])


def _has_fixed_size(row: BenchRow) -> bool:
    return row.request.sample is not None and row.request.budget is None


def _scored_together(cell: SampleCell, step: SampleStep, cells: Sequence[SampleCell]) -> Iterator[SampleCell]:
    """Yield a cell and the others that take a step with it.

    Without a budget, all metrics of a row take the step sooner or later. Together, they need only one run of the
    method, which would otherwise compute the start of a chunk again.
    """
    yield cell
    if _has_fixed_size(cell.row):
        others = (other for other in cells if other.row is cell.row and other is not cell)
        yield from (other for other in others if unit_of(other.metric) != "clip" and step in other.steps)


@dataclass
class SampleRound:
    """The steps that run together before the tables are updated.

    Attributes:
        planner: Knows the speed of the methods.
        scoring_pace: Wall-clock seconds for each second that `costs` expects of one core.
        samples: What is to be scored, by row and clip, and then by metric.
        seconds: The estimated time of all that.
    """

    planner: Planner
    scoring_pace: float
    samples: dict[tuple[BenchRow, str], dict[str, list[int]]] = field(default_factory=dict)
    seconds: float = 0.0

    def fill(
        self, cells: Sequence[SampleCell], seconds: float, admits: Callable[[SampleCell, SampleStep, float], bool]
    ) -> None:
        """Add the most useful steps until they take `seconds`. A cell ends at a step that `admits` rejects."""
        queue = [(self._price(cell, cell.done), number, cell.done) for number, cell in enumerate(cells)]
        heapq.heapify(queue)
        while queue and self.seconds < seconds:
            _, number, index = heapq.heappop(queue)
            cell = cells[number]
            step = cell.steps[index]
            cost = self.cost(cell, step)
            if cost and not admits(cell, step, cost):
                continue
            for companion in _scored_together(cell, step, cells):
                self.add(companion, step)
            if index + 1 < len(cell.steps):
                heapq.heappush(queue, (self._price(cell, index + 1), number, index + 1))

    @property
    def is_predictable(self) -> bool:
        """Whether the speed of all its methods is known."""
        return all(self.planner.seconds_per_frame(row.method) is not None for row, _ in self.samples)

    def add(self, cell: SampleCell, step: SampleStep) -> None:
        """Add a step."""
        self.seconds += self.cost(cell, step)
        if missing := cell.missing(step):
            self.samples.setdefault((cell.row, step.clip), {})[cell.metric] = missing

    def cost(self, cell: SampleCell, step: SampleStep) -> float:
        """Return the seconds that a step would add. The metrics of a row share its inference."""
        before = self.samples.get((cell.row, step.clip), {})
        after = {**before, cell.metric: missing} if (missing := cell.missing(step)) else before
        stored = cell.row.stored_frames(step.clip)
        return self._seconds(cell.row, step.clip, after, stored) - self._seconds(cell.row, step.clip, before, stored)

    def _price(self, cell: SampleCell, index: int) -> float:
        """Return a step's time per unit of variance that it removes, which for n scores of cost c is c * n**2."""
        step = cell.steps[index]
        numbers = cell.numbers(step)
        scores = step.size * min(index + 1, len(cell.row.clips))
        return self._seconds(cell.row, step.clip, {cell.metric: numbers}, ()) / step.size * scores**2

    def _seconds(self, row: BenchRow, name: str, sample: Mapping[str, Sequence[int]], stored: Collection[int]) -> float:
        if not sample:
            return 0.0
        size = row.clips[name].size
        frames = frames_read(sample, size.frames)
        scoring = JOB_SECONDS + len(frames) * frame_area(size) * FILE_SECONDS
        for metric, numbers in sample.items():
            count = size.frames if unit_of(metric) == "clip" else len(numbers)
            scoring += costs.seconds(metric, count, size.height * size.scale, size.width * size.scale)
        computed = row.method.frames_computed(set(frames).difference(stored), size.frames)
        inference = self.planner.overheads.get(row.method, 0.0) + computed * self.planner.frame_seconds(
            row.method, size
        )
        return self.scoring_pace * scoring + (inference if computed else 0.0)

    def items(self) -> list[Item]:
        """Return the items of its plan: row by row, so that each network is loaded once, and the safest first."""
        by_row = defaultdict[BenchRow, list[Item]](list)
        for (row, clip), sample in self.samples.items():
            by_row[row].append(self._item(row, clip, sample))
        speeds = {row: self.planner.seconds_per_frame(row.method) for row in by_row}
        rows = sorted(by_row, key=lambda row: (speeds[row] is None, speeds[row] or 0.0))
        return [item for row in rows for item in by_row[row]]

    def _item(self, row: BenchRow, name: str, sample: Mapping[str, Sequence[int]]) -> Item:
        clip = row.clips[name]
        frames = frames_read(sample, clip.size.frames)
        computed = row.method.frames_computed(set(frames).difference(row.stored_frames(name)), clip.size.frames)
        if len(frames) == clip.size.frames and (output := row.readable_output(name)) and output.stored:
            computed = max(computed, 1)  # even if all frames are there, they are not yet the whole clip's output
        return Item(
            dataset=row.prepared.dataset,
            method=row.method.name,
            clip=name,
            size=clip.size,
            frames=frames,
            has_gt=clip.gt is not None,
            inference=replace(self.planner.inference(row, clip), frames=computed) if computed else None,
            metrics=tuple(metric for metric in sample if unit_of(metric) == "clip"),
            sample={metric: numbers for metric, numbers in sample.items() if unit_of(metric) != "clip"},
            lacks_previews=row.previewed_frames.get(name) in frames,
        )
