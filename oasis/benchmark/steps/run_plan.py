"""Find what a run has to compute, and tell the user."""

import itertools
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Self

from oasis.benchmark.costs.jobs import CostJobs
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.execution.code_check import CodeCheck
from oasis.benchmark.execution.sampling import Sampling
from oasis.benchmark.legacy_outputs import adopt_legacy_results
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.planning import forecast, plan_summary, required_weights
from oasis.benchmark.planning.changes import describe_changes
from oasis.benchmark.planning.planner import Planner
from oasis.benchmark.planning.rows import BenchRow, table_rows
from oasis.benchmark.planning.sample_plan import MAX_SIZE
from oasis.benchmark.progress import logger, step
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.steps.setup import Setup
from oasis.benchmark.tables.tabulation import Tabulation
from oasis.core.runs import limits
from oasis.core.runs.executor import Executor
from oasis.core.runs.placement import Resources
from oasis.errors import UserError

TABLE_SECONDS = 1.5
"""What the tables and figures of a dataset take."""


@dataclass(frozen=True)
class RunPlan:
    """What a run computes, given the weights that are there.

    Attributes:
        setup: The methods and datasets.
        rows: One for each method and dataset: within a table the user's methods, then the fastest.
        planner: Finds the jobs that rows lack, and estimates their time.
        costs: Measures the costs of the methods.
        tabulation: Writes the rows that are scored.
        sample_size: The frames per clip at which the run ends, or None if it may score all.
    """

    setup: Setup
    rows: list[BenchRow]
    planner: Planner
    costs: CostJobs
    tabulation: Tabulation
    sample_size: int | None

    @classmethod
    def of(cls, setup: Setup) -> Self:
        """Make the rows of the tables, which look up what is stored."""
        missing = filter(required_weights.missing_weights, setup.metrics)
        skipped = {name: required_weights.why_missing(name, name in setup.failed_downloads) for name in missing}
        planner = Planner(setup.request, skipped)
        custom = [method for method in setup.methods if not isinstance(method, NetworkMethod)]
        methods = [*custom, *sorted(setup.networks, key=lambda network: planner.seconds_per_frame(network) or 0.0)]
        rows = [
            row for data in setup.prepared_datasets for row in table_rows(methods, data, setup.request, setup.store)
        ]
        costs = CostJobs(setup.request, setup.store, setup.prepared_datasets, planner.expected_seconds)
        sample_size = _sample_size(setup.request, setup.prepared_datasets)
        return cls(setup, rows, planner, costs, Tabulation(setup.results, skipped), sample_size)

    def check_stored_results(self, executor: Executor, deadline: float) -> dict[Method, set[str]]:
        """Bring the results of other code of OASIS up to date. Return on which datasets each method's are the same."""
        for row in self.rows:
            adopt_legacy_results(row)
        checks = [CodeCheck(method, self.rows) for method in self.setup.methods]
        with step("checking stored results against the changed code of OASIS", is_planning=False):
            return {check.method: check.run(self.planner, executor, deadline) for check in checks}

    def announce(self, resources: Resources, *, in_detail: bool) -> str | None:
        """Print what affects the table, and the estimated time. Return why the plan cannot fit, if so.

        `in_detail` adds the methods with their protocols, the device, and the jobs with their memory and disk space.
        """
        planned = self.planner.forecast(self.rows, resources)
        for line in self._describe_methods(planned, in_detail=in_detail):
            logger.info(line)
        request, free = self.setup.request, limits.free_disk(self.setup.work)
        if self.sample_size:
            whole = planned
            sampling = Sampling(self.rows, self.sample_size, self.planner, resources)
            planned = self.planner.forecast_items(sampling.rest(sampling.cells).items(), resources)
            logger.info(plan_summary.describe_sample(planned, whole))
        for line in self._describe_time(planned, resources, free, in_detail=in_detail):
            logger.info(line)
        return next(planned.obstacles(sys.maxsize if request.budget else free), None)

    def _describe_methods(self, planned: forecast.PlanForecast, *, in_detail: bool) -> Iterator[str]:
        request, methods = self.setup.request, self.setup.methods
        if in_detail:
            yield f"methods: {'; '.join(method.title for method in methods)}"
        yield from self.setup.remarks
        yield from required_weights.describe_skipped_metrics(self.tabulation.skipped_metrics, in_detail=in_detail)
        yield from itertools.chain(*map(describe_changes, self.rows))
        if in_detail:
            yield plan_summary.describe_resources(request.chosen_device, planned.resources)
        yield from plan_summary.describe_protocols(methods, is_sampled=request.asks_for_estimates, in_detail=in_detail)
        yield from self.costs.describe(methods)

    def _describe_time(
        self, planned: forecast.PlanForecast, resources: Resources, free_bytes: int, *, in_detail: bool
    ) -> Iterator[str]:
        setup = self.setup
        if in_detail:
            extra = forecast.HEADS_SECONDS if setup.request.studies_heads else 0
            extra += sum(map(self.costs.seconds, setup.methods)) + TABLE_SECONDS * (1 + len(setup.datasets))
            yield from planned.describe(extra_seconds=extra, free_bytes=free_bytes)
        yield from plan_summary.describe_duration(planned, self.planner, setup.methods)
        if budget := setup.request.budget:
            seconds = Sampling(self.rows, self.sample_size, self.planner, resources).seconds_until_bounds()
            yield from plan_summary.describe_misfits(seconds, budget, time.monotonic() - setup.started)


def _sample_size(request: BenchRequest, datasets: Sequence[PreparedDataset]) -> int | None:
    longest = max(size.frames for prepared in datasets for size in prepared.sizes.values())
    size = request.sample or longest
    if MAX_SIZE < size < longest:
        raise UserError(f"--sample is {size}; pass at most {MAX_SIZE}, or leave it out to score all frames")
    return size if size < longest else None
