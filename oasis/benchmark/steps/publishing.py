"""Write the tables of a run: from time to time while it scores, and with the figures at its end."""

import itertools
import math
import time
from collections.abc import Sequence
from dataclasses import replace

from oasis.benchmark.execution import jobs
from oasis.benchmark.execution.sampling import Sampling
from oasis.benchmark.experiment.record import RunRecord
from oasis.benchmark.leaderboard.rows import load as load_rows
from oasis.benchmark.leaderboard.writing import write_leaderboard
from oasis.benchmark.methods.base import Method
from oasis.benchmark.paper.contents import Paper
from oasis.benchmark.paper.regions import parse_regions
from oasis.benchmark.paper.writing import write_paper, write_tables
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.progress import logger
from oasis.benchmark.result import BenchResult
from oasis.benchmark.steps.heads import study_heads
from oasis.benchmark.steps.run_plan import RunPlan
from oasis.benchmark.tables import run_record
from oasis.core.files.manifest import keeping_edits
from oasis.core.provenance import code_version
from oasis.core.runs.formatting import format_duration

PUBLISHING_SECONDS = 30
"""The tables are updated before work that would leave them older than this, unless that takes over 5 % of the time."""
LEADERBOARD_SECONDS = 300
"""While a budget runs, the leaderboard is updated at most this often. No job runs while its plots are drawn."""


class Publisher:
    """Writes the results of a plan into the output folder, and knows how long that takes."""

    def __init__(self, plan: RunPlan) -> None:
        self.plan, self.setup = plan, plan.setup
        self.request, self.out, self.results = plan.setup.request, plan.setup.out, plan.setup.results
        self._seconds = 2.0
        self._published = self._leaderboard_time = self.setup.started

    @property
    def deadline(self) -> float:
        """The `time.monotonic` after which only the tables and figures are written."""
        return self.setup.started + (self.request.budget or math.inf) - 1.5 * self._seconds

    @property
    def interval(self) -> float:
        """The seconds after which the tables are too old."""
        return max(PUBLISHING_SECONDS, 20 * self._seconds)

    def is_due(self, next_seconds: float) -> bool:
        """Return whether the tables would be too old after work of so many seconds."""
        return time.monotonic() + next_seconds > self._published + self.interval

    def claim(self, confirmed: dict[Method, set[str]]) -> None:
        """Store the experiment, take over its rows in the results folder, and drop those that other code computed."""
        self.setup.experiment.store(self._record(), lambda: self.results.replaced)
        for method in self.setup.methods:
            self.results.claim(method, self.request.align)
            self.results.drop_outdated(method.name, code_version.is_outdated, confirmed[method])
        for row in self.plan.rows:
            row.link_outputs()

    def publish_estimates(self, sampling: Sampling) -> None:
        """Write the tables of a sample."""
        start = time.monotonic()
        for row, draws in sampling.draws().items():
            self.plan.tabulation.add(row, draws)
        is_due = not self.request.budget or start > self._leaderboard_time + LEADERBOARD_SECONDS
        self.publish(leaderboard=is_due)
        logger.info(f"The estimates after {format_duration(start - self.setup.started)} are in {self.out / 'table.md'}")

    def finish(self, finished: Sequence[BenchRow]) -> BenchResult:
        """Study the heads, and write the final tables and figures."""
        for method in self.setup.methods:  # a command's identity gains the files that it turned out to read
            self.results.label(method.name, identity=method.identity)
            self.setup.store.note(["method", method.name], method.version.parts)
        if self.request.studies_heads:
            self.publish()
            study_heads(self.setup)
        result = self.publish(finished=finished)
        for row, (dataset, clip) in itertools.product(finished, self.kept_clips()):
            if self.request.delete_outputs and row.prepared.dataset == dataset:
                jobs.delete_if_scored(row, clip)
        for row in self.plan.rows:
            row.delete_old_versions()
        return result

    def kept_clips(self) -> set[tuple[str, str]]:
        """Return the datasets and clips whose outputs the figures or an ablation need, even if outputs are deleted."""
        sizes, figures = self.setup.selection.record.sizes, self.request.figures
        if run_record.dense_partners(self._record()):
            return {(dataset, clip) for dataset in sizes for clip in sizes[dataset]}
        first = () if figures.comparison else ((dataset, next(iter(clips))) for dataset, clips in sizes.items())
        return {*first, *(region[:2] for region in parse_regions([*figures.comparison, *figures.temporal], sizes))}

    def _record(self) -> RunRecord:
        """Return the record of the run so far, without what needs its outputs."""
        setup = self.setup
        record = run_record.with_plan(setup.selection.record, self.request, setup.variants, setup.prepared_datasets)
        return replace(record, metrics=self.results.shown_metrics())

    def publish(self, *, leaderboard: bool = True, finished: Sequence[BenchRow] | None = None) -> BenchResult:
        """Write the record and the tables, with the `leaderboard` of all runs; at the end also the figures."""
        start, record = time.monotonic(), self._record()
        if finished is not None:
            errors = run_record.errors_to_dense(record, self.plan.rows)
            record = replace(record, errors=errors, clips=run_record.recorded_clips(finished, self.out))
        record.save(self.out)
        selection = replace(self.setup.selection, request=self.setup.experiment.request, record=record)
        paper = Paper(selection, selection.with_titles(load_rows(self.out / "results", self.out / "methods")))
        with keeping_edits(self.out):
            if leaderboard:
                self._leaderboard_time = time.monotonic()
                write_leaderboard(paper.stored, self.out, self.out / "frames")
            if finished is None:
                written, _ = write_tables(paper, self.out)
            else:
                written = write_paper(paper, self.out, self.out, keeps_crops=not record.clips)
        self._published = time.monotonic()
        self._seconds = max(self._seconds, self._published - start)
        problems = tuple(itertools.chain(*self.plan.tabulation.problems.values()))
        return BenchResult(paper, self.out, problems, tuple(path for path in written if path.suffix == ".pdf"))
