"""Run the jobs of a plan: a growing sample, the exact scores, and the costs."""

import time
from collections import Counter

from oasis.benchmark.execution import jobs
from oasis.benchmark.execution.sampling import Sampling
from oasis.benchmark.methods.model import COUNTING_SECONDS
from oasis.benchmark.planning import forecast
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.planning.sample_plan import FIRST_SIZE
from oasis.benchmark.progress import logger
from oasis.benchmark.steps import publishing
from oasis.benchmark.steps.publishing import Publisher
from oasis.benchmark.steps.run_plan import RunPlan
from oasis.core.runs import allocator, limits
from oasis.core.runs.executor import Executor
from oasis.core.runs.store import log_cached
from oasis.errors import UserError

FIRST_LOOK = 0.05
"""The most of its forecast time that a run without --sample or --budget spends on estimates."""
EARLY_COSTS = 0.1
"""The share of --budget within which costs are measured before the sample, which takes all the rest."""


class Scorer:
    """Runs the jobs of a plan, and lets a publisher write their results."""

    def __init__(self, plan: RunPlan, executor: Executor, publisher: Publisher) -> None:
        self.plan, self.executor, self.publisher = plan, executor, publisher
        self.setup, self.request, self.results = plan.setup, plan.setup.request, plan.setup.results

    def score(self) -> list[BenchRow]:
        """Score a sample and then all frames, as far as the request asks. Return the rows that have exact scores."""
        allocator.keep_freed_memory()  # as in the jobs
        planned = self.plan.planner.forecast(self.plan.rows, self.executor.resources)
        for row in self.plan.rows:
            folder = next(iter(row.clips.values())).output_path(row.method.name).parent
            log_cached(folder, sum(output.cached for output in row.outputs.values()), len(row.clips))
        if self.request.budget:
            self.measure_costs(time.monotonic() + max(EARLY_COSTS * self.request.budget, 2 * COUNTING_SECONDS))
        sampling = self._sampling(planned)
        goes_on = not sampling.rows or self._estimate(sampling, planned)
        finished = self._score_exactly() if goes_on else []
        self.executor.close()
        sampling.update()
        for row, draws in sampling.draws().items():
            if row not in finished:
                self.plan.tabulation.add(row, draws)
        return finished

    def measure_costs(self, deadline: float) -> None:
        """Run the cost jobs while no other job runs, the quickest first. The scores do not wait for them."""
        rows = self.plan.rows
        has_failed = {row.method for row in rows} - {row.method for row in rows if not row.has_only_errors}
        methods = [method for method in self.setup.methods if method.gets_input and method not in has_failed]
        seconds = {method: self.plan.costs.seconds(method) for method in methods}
        can_publish = bool(self.results.written) and not self.request.budget
        if can_publish and max(seconds.values(), default=0) > COUNTING_SECONDS:  # a real run may outlast its estimate
            self.publisher.publish(leaderboard=self.publisher.is_due(sum(seconds.values())))
            table = self.setup.out / "table.md"
            logger.info(f"The scores are in {table}. The costs follow; a small --cost-size is faster.")
        for method in sorted(methods, key=seconds.__getitem__):
            identity = method.identity
            self.results.put_costs(method.name, self.plan.costs.record_of(method, deadline))
            self.results.extend_identity(method.name, identity, method.identity)
            self.results.put_card(method.card())
            if can_publish and seconds[method] < max(seconds.values()) and self.publisher.is_due(0):
                self.publisher.publish(leaderboard=False)

    def _sampling(self, planned: forecast.PlanForecast) -> Sampling:
        """Return the sample that was asked for, or else a first one of a long run's unfinished, long datasets."""
        unfinished = {job.item.dataset for job in planned.jobs if job.kind == "score"}
        if self.plan.sample_size or (self.request.budget and unfinished):
            return Sampling(self.plan.rows, self.plan.sample_size, self.plan.planner, self.executor.resources)
        long = [row for row in self.plan.rows if row.prepared.is_long and row.prepared.dataset in unfinished]
        is_predictable = all(self.plan.planner.seconds_per_frame(row.method) is not None for row in long)
        is_short = is_predictable and FIRST_LOOK * planned.estimate().seconds < publishing.PUBLISHING_SECONDS
        rows = long if self.request.can_sample and not is_short else []
        return Sampling(rows, FIRST_SIZE, self.plan.planner, self.executor.resources)

    def _estimate(self, sampling: Sampling, planned: forecast.PlanForecast) -> bool:
        """Enlarge a sample and publish its tables. Return whether all frames are to be scored next."""
        is_first_look = not (self.plan.sample_size or self.request.budget)
        published = time.monotonic()
        until = published + max(publishing.PUBLISHING_SECONDS, FIRST_LOOK * planned.estimate().seconds)
        while chosen := sampling.next_round(deadline := until if is_first_look else self.publisher.deadline):
            is_due = time.monotonic() + chosen.seconds > published + self.publisher.interval
            if sampling.has_scores and (is_due or not chosen.is_predictable):
                self.publisher.publish_estimates(sampling)
                published = time.monotonic()
            if not sampling.run_round(chosen, self.executor, deadline):
                break
            if self._all_frames_fit(sampling):
                self.publisher.publish_estimates(sampling)
                return True
        if is_first_look or self.request.timing:
            self.publisher.publish_estimates(sampling)
        has_time = time.monotonic() < self.publisher.deadline
        return is_first_look or (not self.plan.sample_size and sampling.is_finished and has_time)

    def _all_frames_fit(self, sampling: Sampling) -> bool:
        """Return whether the rest of a budget suffices for the exact scores."""
        if self.plan.sample_size or not self.request.budget:
            return False
        if any(self.plan.planner.seconds_per_frame(row.method) is None for row in sampling.rows):
            return False
        planned = self.plan.planner.forecast(sampling.rows, sampling.resources)
        has_time = time.monotonic() + 1.3 * planned.estimate().seconds < self.publisher.deadline
        return has_time and not any(planned.obstacles(limits.free_disk(self.setup.work)))

    def _score_exactly(self) -> list[BenchRow]:
        """Score all frames, and update the tables from time to time. Return the rows of the complete tables."""
        rows, publisher = self.plan.rows, self.publisher
        planned = self.plan.planner.forecast(rows, self.executor.resources)
        running = jobs.Execution(planned, rows, self.executor, publisher.kept_clips(), deadline=publisher.deadline)
        open_rows = Counter(row.prepared.dataset for row in rows)
        is_unpublished = False
        try:
            for row in running.finished_rows():
                is_unpublished |= self.plan.tabulation.add(row)
                open_rows[dataset := row.prepared.dataset] -= 1
                if not open_rows[dataset]:
                    self.results.drop_estimates(dataset, [one.name for one in self.setup.methods], row.prepared.content)
                is_pending = is_unpublished and open_rows.total() and self.request.budget is None
                if is_pending and publisher.is_due(planned.remaining_seconds() / open_rows.total()):
                    publisher.publish()
                    is_unpublished = False
        except (UserError, KeyboardInterrupt):
            if is_unpublished:
                publisher.publish()
            raise
        return [row for row in rows if not open_rows[row.prepared.dataset]]
