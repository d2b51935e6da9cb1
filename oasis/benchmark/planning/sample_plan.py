"""Decide how a sample grows. Each cell of the table takes the same random steps, at the pace that its cost allows."""

import heapq
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from statistics import fmean
from typing import NamedTuple, TypeAlias

from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.planning.plan import FILE_SECONDS, JOB_SECONDS, Item, frame_area, scored_size
from oasis.benchmark.planning.planner import Planner, needs_input
from oasis.benchmark.planning.rows import BenchRow, Wanted
from oasis.benchmark.store.aggregate import FrameDraw
from oasis.score import sampled_metrics
from oasis.score.sampled_metrics import frames_read, unit_of
from oasis.score.sampling import clip_order
from oasis.score.sampling_error import UNBOUNDED, ClipSample, sampling_error, smallest_sample

FIRST_SIZE = 2
"""The fewest frames per clip that show how much frames differ."""
MAX_SIZE = 4096
"""The scores of a clip must fit into one field of a CSV file."""
MIN_WHOLE_CLIPS = 8
"""Without a budget, what needs whole clips gets the sample's share of the clips, but at least so many."""
REFINEMENT = 16
"""A cell tightens its error bound only before cells whose first bound costs this many times as much."""
WITHOUT_BOUND = 4
"""A metric that never gets a bound counts as so many times as costly."""
FIRST_OF_ROW = 3
"""The cheapest cell of a row is worth so many others, because it brings the method into the table."""
SIMILAR_COST = 4
"""Cells of a column grow together, clip by clip, if their costs are within this factor."""
NEGLIGIBLE_COST = 0.15
"""A metric is scored with another one if it adds less than this share to the time of a step."""
INPUT_SECONDS = 0.15
"""Seconds to generate the LQ input of a 1280x720 frame."""
Draws: TypeAlias = Mapping[tuple[str, str], FrameDraw | str | None]
"""The sample of a row by clip and metric. None is the whole clip, and a text says why a clip is not in it."""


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

    @property
    def can_be_bounded(self) -> bool:
        """Whether a sample of its metric can have an error bound."""
        return self.metric.partition("@")[0] not in UNBOUNDED

    @cached_property
    def goal(self) -> int:
        """The number of steps after which the sample is large enough for an error bound."""
        clips, frames = smallest_sample(self.metric, len(self.row.clips))
        sizes = {}
        for count, step in enumerate(self.steps, start=1):
            sizes[step.clip] = step.size
            if len(sizes) >= clips and sum(sizes.values()) >= frames:
                return count
        return len(self.steps)

    @property
    def column(self) -> tuple[str, str]:
        """Its dataset and metric."""
        return self.row.prepared.dataset, self.metric

    @cached_property
    def goal_sample(self) -> list[SampleStep]:
        """The last step of each clip up to the `goal`."""
        return list({step.clip: step for step in self.steps[: self.goal]}.values())

    def price_factor(self, index: int) -> float:
        """Return the price of a step, relative to that of the steps up to the `goal`.

        Beyond the goal, it is the time per unit of variance that a step removes. That grows with the sample's square.
        """
        if index < self.goal:
            return 1.0
        frames = self.steps[index].size * min(index + 1, len(self.row.clips))
        return REFINEMENT * (frames / sum(step.size for step in self.goal_sample)) ** 2

    def draw(self, step: SampleStep) -> FrameDraw | None:
        """Return the clip's whole sample after a step."""
        return self.row.draw(step.clip, self.metric, step.size)

    def wanted(self, step: SampleStep) -> Wanted:
        """Return all that is scored for a step."""
        draw = self.draw(step)
        return {self.metric: draw and [*draw.frames, *draw.blank]}

    def missing(self, step: SampleStep) -> Wanted:
        """Return what is still to be scored for a step."""
        return self.row.missing(step.clip, self.wanted(step))

    def advance(self) -> None:
        """Count the steps that are scored. They get fewer if an output was replaced."""
        self.done = next((index for index, step in enumerate(self.steps) if self.missing(step)), len(self.steps))

    @property
    def draws(self) -> dict[str, FrameDraw | None]:
        """The sample so far, by clip, in the order in which the clips were drawn."""
        latest = {step.clip: step for step in self.steps[: self.done]}
        return {clip: self.draw(step) for clip, step in latest.items()}

    @property
    def lacks_bound(self) -> bool:
        """Whether it has a value, but none with an error bound."""
        values = [self.row.known(clip, self.metric).clip_value(draw) for clip, draw in self.draws.items()]
        if not values or any(value.status == "failed" for value in values):
            return False
        clips = [ClipSample(value.sample, value.population) for value in values]
        return sampling_error(clips, len(self.row.clips), self.metric).error is None


def cells_of(row: BenchRow, size: int | None, skipped_metrics: Collection[str]) -> Iterator[SampleCell]:
    """Yield the cells of a row for a sample of at most `size` frames per clip, or of any size."""
    skipped = set(map(sampled_metrics.sampled_name, skipped_metrics))
    order = clip_order(row.clips, row.request.seed)
    is_fixed = _has_fixed_size(row)
    largest = size or min(MAX_SIZE, max(clip.size.frames for clip in row.clips.values()))
    between = [] if is_fixed else [start * 2**times for start in (4, 6) for times in range(largest.bit_length())]
    sizes = sorted({min(step_size, largest) for step_size in (FIRST_SIZE, *between, largest)})
    whole_clips = max(MIN_WHOLE_CLIPS, math.ceil(len(order) ** 2 * largest / row.prepared.frames))
    for metric in dict.fromkeys(map(sampled_metrics.sampled_name, row.scoring.plan.measures)):
        applicable = (clip for clip in order if metric in map(sampled_metrics.sampled_name, row.jobs[clip].measures))
        clips = [] if metric in skipped else list(applicable)
        if is_fixed and (row.method.needs_whole_clips or unit_of(metric) == "clip"):
            clips = clips[:whole_clips]
        yield SampleCell(row, metric, [SampleStep(clip, step_size) for step_size in sizes for clip in clips])


def _has_fixed_size(row: BenchRow) -> bool:
    return row.request.sample is not None and row.request.budget is None


def _column_prices(seconds: Mapping[SampleCell, float]) -> dict[SampleCell, float]:
    """Return one price for the cells of a column whose goals take similar `seconds`.

    They then give a comparison at any time, and share the work on the ground truth. A cell that would be alone in its
    column compares nothing, and waits longer.
    """
    groups: list[list[SampleCell]] = []
    for cell in sorted(seconds, key=seconds.__getitem__):
        if groups and seconds[cell] <= SIMILAR_COST * seconds[groups[-1][0]]:
            groups[-1].append(cell)
        else:
            groups.append([cell])
    prices = {cell: fmean(seconds[member] for member in group) for group in groups for cell in group}
    if len(groups[0]) == 1:
        prices[groups[0][0]] *= SIMILAR_COST
    return prices


@dataclass
class SampleRound:
    """The steps that run together before the tables are updated.

    Attributes:
        planner: Knows the speed of the methods and metrics.
        scoring_pace: Wall-clock seconds for each second that is expected of one worker.
        samples: What is to be scored, by row and clip, and then by metric.
        seconds: The estimated time of all that.
        workers: How many jobs run at a time.
    """

    planner: Planner
    scoring_pace: float
    samples: dict[tuple[BenchRow, str], Wanted] = field(default_factory=dict)
    seconds: float = 0.0
    workers: int = 1

    def fill(
        self, cells: Sequence[SampleCell], seconds: float, admits: Callable[[SampleCell, SampleStep, float], bool]
    ) -> None:
        """Add the most useful steps until they take `seconds`. A cell ends at a step that `admits` rejects.

        If one job takes longer than that, the other workers get steps for as long.
        """
        prices = self._prices(cells)
        queue = [(prices[cell] * cell.price_factor(cell.done), cell.done, number) for number, cell in enumerate(cells)]
        heapq.heapify(queue)
        while queue and self.seconds < seconds:
            _, index, number = heapq.heappop(queue)
            cell = cells[number]
            step = cell.steps[index]
            cost = self.cost(cell, step)
            if cost and not admits(cell, step, cost):
                continue
            self.add(cell, step)
            for companion in self._companions(cell, step, cost, cells):
                self.add(companion, step)
            seconds = max(seconds, self.job_seconds(cell, step))
            if index + 1 < len(cell.steps):
                heapq.heappush(queue, (prices[cell] * cell.price_factor(index + 1), index + 1, number))

    def _companions(
        self, cell: SampleCell, step: SampleStep, cost: float, cells: Sequence[SampleCell]
    ) -> Iterator[SampleCell]:
        """Yield the other cells that take a step with a cell, because a job of their own would cost more.

        Without a budget, all metrics of a row take the step sooner or later. Together, they need only one run of the
        method, which would otherwise compute the start of a chunk again.
        """
        for other in cells:
            is_in_row = other.row is cell.row and other is not cell
            if not is_in_row or unit_of(other.metric) == "clip" or step not in other.steps:
                continue
            reads_same_frames = unit_of(other.metric) == unit_of(cell.metric)
            if _has_fixed_size(cell.row) or (reads_same_frames and self.cost(other, step) < NEGLIGIBLE_COST * cost):
                yield other

    @property
    def is_predictable(self) -> bool:
        """Whether the speed of all its methods is known."""
        return all(self.planner.seconds_per_frame(row.method) is not None for row, _ in self.samples)

    def add(self, cell: SampleCell, step: SampleStep) -> None:
        """Add a step."""
        self.seconds += self.cost(cell, step)
        if missing := cell.missing(step):
            self.samples[cell.row, step.clip] = {**self.samples.get((cell.row, step.clip), {}), **missing}

    def cost(self, cell: SampleCell, step: SampleStep) -> float:
        """Return the seconds that a step would add. The metrics of a row share its inference."""
        before = self.samples.get((cell.row, step.clip), {})
        after = {**before, **cell.missing(step)}
        stored = cell.row.stored_frames(step.clip)
        return self._seconds(cell.row, step.clip, after, stored) - self._seconds(cell.row, step.clip, before, stored)

    def job_seconds(self, cell: SampleCell, step: SampleStep) -> float:
        """Return the time of the job that scores a step. More workers do not shorten it."""
        sample = {**self.samples.get((cell.row, step.clip), {}), **cell.missing(step)}
        return self.workers * self._scoring_seconds(cell.row.clips[step.clip].size, sample)

    def _scoring_seconds(self, size: InputSize, sample: Wanted) -> float:
        seconds = JOB_SECONDS + len(frames_read(sample, size.frames)) * frame_area(size) * FILE_SECONDS
        for metric, numbers in sample.items():
            count = size.frames if numbers is None else len(numbers)
            seconds += self.planner.speeds.seconds(metric, scored_size(size, count))
        return self.scoring_pace * seconds

    def _prices(self, cells: Sequence[SampleCell]) -> dict[SampleCell, float]:
        """Rank cells by the time of their goals, so that cheap columns get error bounds before a costly one starts."""
        rows = defaultdict[BenchRow, dict[SampleCell, float]](dict)
        for cell in cells:
            seconds = sum(self._seconds(cell.row, step.clip, cell.wanted(step), ()) for step in cell.goal_sample)
            rows[cell.row][cell] = seconds * (1 if cell.can_be_bounded else WITHOUT_BOUND)
        for row in rows.values():
            row[min(row, key=row.__getitem__)] /= FIRST_OF_ROW
        columns = defaultdict[tuple[str, str], dict[SampleCell, float]](dict)
        for cell in cells:
            columns[cell.column][cell] = rows[cell.row][cell]
        return {cell: price for column in columns.values() for cell, price in _column_prices(column).items()}

    def _seconds(self, row: BenchRow, name: str, sample: Wanted, stored: Collection[int]) -> float:
        if not sample:
            return 0.0
        size = row.clips[name].size
        frames = frames_read(sample, size.frames)
        computed = row.method.frames_computed(set(frames).difference(stored), size.frames)
        inference = self.planner.overheads.get(row.method, 0.0) + computed * self.planner.frame_seconds(
            row.method, size
        )
        if row.prepared.original.recipe and name not in row.prepared.generated:
            generated = size.frames if needs_input(row, row.clips[name], sample) else computed
            inference += generated * frame_area(size) * INPUT_SECONDS
        return self._scoring_seconds(size, sample) + (inference if computed else 0.0)

    def items(self) -> list[Item]:
        """Return the items of its plan: row by row, so that each network is loaded once, and the safest first."""
        by_row = defaultdict[BenchRow, list[Item]](list)
        for (row, clip), sample in self.samples.items():
            by_row[row].append(self.planner.item(row, clip, sample, is_sample=True))
        speeds = {row: self.planner.seconds_per_frame(row.method) for row in by_row}
        rows = sorted(by_row, key=lambda row: (speeds[row] is None, speeds[row] or 0.0))
        return [item for row in rows for item in by_row[row]]
