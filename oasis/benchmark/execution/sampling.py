"""Enlarge a sample round by round, until it has its size or the time is spent."""

import math
import time
from collections import defaultdict
from collections.abc import Sequence
from operator import attrgetter

from oasis.benchmark.execution.jobs import Execution
from oasis.benchmark.leaderboard.estimates import NOT_SAMPLED
from oasis.benchmark.planning.planner import Planner
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.planning.sample_plan import Draws, SampleCell, SampleRound, SampleStep, cells_of
from oasis.benchmark.progress import logger
from oasis.core.runs import limits
from oasis.core.runs.executor import Executor
from oasis.core.runs.formatting import format_duration
from oasis.core.runs.placement import Resources
from oasis.score import sampled_metrics

FIRST_ROUND_SECONDS = 25.0
ROUND_GROWTH = 6
MAX_ROUND_SECONDS = 1800.0
MIN_ROUND_SECONDS = 5.0
QUICK_ROUNDS = 2
"""The first rounds take no step that is longer than the round, or that needs a whole clip at an unknown speed."""


class Sampling:
    """The growing sample of some rows.

    Args:
        rows: The rows.
        size: The most frames per clip, or None for all.
        planner: Plans each round.
        resources: The machine.
    """

    def __init__(self, rows: Sequence[BenchRow], size: int | None, planner: Planner, resources: Resources) -> None:
        self.rows = rows
        self.planner = planner
        self.resources = resources
        self.cells = [cell for row in rows for cell in cells_of(row, size, planner.skipped_metrics)]
        self._rounds = 0
        self._pace = 1.0
        self._scoring_pace = 1 / resources.parallel_jobs
        self.update()

    @property
    def is_finished(self) -> bool:
        """Whether the sample has its full size."""
        return all(cell.is_finished for cell in self.cells)

    def update(self) -> None:
        """Take note of all new scores and outputs."""
        self.planner.observe(self.rows)
        for cell in self.cells:
            cell.advance()

    def rest(self, cells: Sequence[SampleCell]) -> SampleRound:
        """Return all steps that are left of some cells, as one round."""
        rest = self._new_round()
        for cell in cells:
            for step in cell.steps[cell.done :]:
                rest.add(cell, step)
        return rest

    @property
    def has_scores(self) -> bool:
        """Whether any cell has an estimate."""
        return any(cell.done for cell in self.cells)

    def next_round(self, deadline: float) -> SampleRound | None:
        """Plan a round that ends before a `time.monotonic`, if any step fits.

        It takes only a part of the time that is left, so that the next one can correct its errors.
        """
        left = self._extended(deadline) - time.monotonic()
        seconds = min(FIRST_ROUND_SECONDS * ROUND_GROWTH ** min(self._rounds, 10), MAX_ROUND_SECONDS)
        is_predictable = all(self.planner.seconds_per_frame(row.method) is not None for row in self.rows)
        share = 1 / 2 if is_predictable else 1 / 4  # a method's first clip may take any time
        seconds = min(seconds, max(share * left, MIN_ROUND_SECONDS), left)
        is_quick = self._rounds < QUICK_ROUNDS
        chosen = self._fill(seconds, min(1.5 * seconds, left) if is_quick else 2 / 3 * left, is_quick=is_quick)
        if not chosen.samples:
            chosen = self._fill(seconds, left, is_quick=False)
        if not chosen.samples and left > 0:
            chosen = self.rest([cell for cell in self.cells if self._runs_once(cell)])
        return chosen if chosen.samples else None

    def _extended(self, deadline: float) -> float:
        """Return a deadline with which even the smallest budget gets a value."""
        return deadline if self._rounds or self.has_scores else max(deadline, time.monotonic() + MIN_ROUND_SECONDS)

    def _runs_once(self, cell: SampleCell) -> bool:
        return cell.row.method.takes_many_clips and self.planner.request.budget is None

    def run_round(self, chosen: SampleRound, executor: Executor, deadline: float) -> bool:
        """Run a round until the deadline. Return False if it does not fit into memory or onto the disk."""
        start = time.monotonic()
        deadline = self._extended(deadline)
        was_predictable = chosen.is_predictable
        planned = self.planner.forecast_items(chosen.items(), self.resources)
        if obstacle := next(planned.obstacles(limits.free_disk(self.rows[0].prepared.work)), None):
            logger.info(f"warning: the sample grows no further: {obstacle}")
            return False
        Execution(planned, self.rows, executor, deadline=deadline, is_round=True).run()
        self._rounds += 1
        if was_predictable:  # only an overrun counts, because the speeds below already correct for a quick round
            self._pace = max(1.0, (time.monotonic() - start) / chosen.seconds)
        if pace := planned.scoring_pace():
            self._scoring_pace = pace / (planned.resources.parallel_jobs * planned.resources.machines)
        self.update()
        for row in self.rows:
            self.planner.observe_overhead(row.method, planned)
        self._delete_finished_outputs()
        return True

    def _new_round(self) -> SampleRound:
        return SampleRound(self.planner, self._scoring_pace, workers=self.resources.parallel_jobs)

    def _fill(self, seconds: float, limit: float, *, is_quick: bool) -> SampleRound:
        chosen = self._new_round()

        def admits(cell: SampleCell, step: SampleStep, cost: float) -> bool:
            method = cell.row.method
            if self.planner.seconds_per_frame(method) is None:  # one clip shows its speed
                is_long = method.needs_whole_clips or sampled_metrics.unit_of(cell.metric) == "clip"
                if step != cell.steps[cell.done] or (is_quick and is_long):
                    return False
            return max(self._pace * chosen.seconds + cost, chosen.job_seconds(cell, step)) <= limit

        cells = [cell for cell in self.cells if not (cell.is_finished or self._runs_once(cell))]
        chosen.fill(cells, seconds / self._pace, admits)
        return chosen

    def _delete_finished_outputs(self) -> None:
        """Under --delete-outputs, delete those that no later step or exact score needs."""
        request = self.planner.request
        if not (request.delete_outputs and request.sample):
            return
        later = (cell.row.outputs.get(step.clip) for cell in self.cells for step in cell.steps[cell.done :])
        needed = {output.path for output in later if output}
        for row in self.rows:
            for name in [name for name, output in row.outputs.items() if output.path not in needed]:
                row.delete_output(name)

    def draws(self) -> dict[BenchRow, Draws]:
        """Return the sample of each row. The values of a column that have no bound get the same clips."""
        reached = {cell: cell.draws for cell in self.cells}
        unbounded = defaultdict[tuple[str, str], list[SampleCell]](list)
        for cell in filter(attrgetter("lacks_bound"), self.cells):
            unbounded[cell.column].append(cell)
        for column in unbounded.values():
            shared = min((reached[cell] for cell in column), key=len)
            reached |= {cell: {clip: reached[cell][clip] for clip in shared} for cell in column}
        by_row: dict[BenchRow, Draws] = {row: {} for row in self.rows}
        for cell, draws in reached.items():
            absent = self._why_absent(cell)
            of_cell = {(clip, cell.metric): draws.get(clip, absent) for clip in cell.row.clips}
            by_row[cell.row] = {**by_row[cell.row], **of_cell}
        return by_row

    def seconds_until_bounds(self) -> dict[BenchRow, float]:
        """Estimate when each row that has no sample for an error bound gets its first one."""
        cells = [cell for cell in self.cells if not cell.is_finished]
        bounded = [cell for cell in self.cells if cell.can_be_bounded and cell.steps]
        waiting = {cell.row for cell in bounded} - {cell.row for cell in bounded if cell.done >= cell.goal}
        rehearsal = self._new_round()
        seconds: dict[BenchRow, float] = {}

        def admits(cell: SampleCell, step: SampleStep, cost: float) -> bool:
            if cell.row in waiting and cell.can_be_bounded and step == cell.steps[cell.goal - 1]:
                seconds.setdefault(cell.row, rehearsal.seconds + cost)
            return len(seconds) < len(waiting)

        rehearsal.fill(cells, math.inf, admits)
        return seconds

    def _why_absent(self, cell: SampleCell) -> str:
        if cell.is_finished:
            return NOT_SAMPLED
        if self.planner.seconds_per_frame(cell.row.method) is None:
            return f"{NOT_SAMPLED}; its speed is unknown, because it has not run yet"
        step = cell.steps[cell.done]
        together = self._new_round()
        for other in self.cells:
            if other.row is cell.row and not other.is_finished and other.steps[other.done] == step:
                together.add(other, step)
        return f"{NOT_SAMPLED}; one clip needs about {format_duration(math.ceil(together.seconds))}"
