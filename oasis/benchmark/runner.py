"""`oasis bench`: run methods on datasets, and measure their quality, time and FLOPs.

Outputs, scores and times are stored in the work folder, by identity. An interrupted run resumes, and a run
with more methods, datasets or weights computes only what is missing.

Start reading at `Bench._run_steps`. The steps stand below it in the order in which they run.
"""

import errno
import itertools
import math
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from oasis.benchmark.costs.jobs import CostJobs
from oasis.benchmark.datasets import pair_checks
from oasis.benchmark.datasets.discovery import Dataset
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.execution import jobs
from oasis.benchmark.execution.cluster import check_cluster
from oasis.benchmark.execution.code_check import CodeCheck
from oasis.benchmark.execution.metric_speeds import time_metrics
from oasis.benchmark.execution.sampling import Sampling
from oasis.benchmark.experiment.datasets import listed_datasets
from oasis.benchmark.experiment.record import RunRecord
from oasis.benchmark.experiment.storing import StoredExperiment
from oasis.benchmark.folder_checks import check_folders, using_folders
from oasis.benchmark.leaderboard.rows import load as load_rows
from oasis.benchmark.leaderboard.writing import write_leaderboard
from oasis.benchmark.legacy_outputs import adopt_legacy_results
from oasis.benchmark.method_selection import choose_methods, with_added_methods_shown, with_all_methods
from oasis.benchmark.methods import exclusive_gpus
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.model import COUNTING_SECONDS
from oasis.benchmark.methods.network import NetworkMethod, release_models
from oasis.benchmark.paper.contents import Paper
from oasis.benchmark.paper.regions import parse_regions
from oasis.benchmark.paper.writing import checked_selection, write_paper, write_tables
from oasis.benchmark.planning import forecast, plan_summary, required_weights
from oasis.benchmark.planning.changes import describe_changes
from oasis.benchmark.planning.planner import Planner, needs_workers
from oasis.benchmark.planning.rows import BenchRow, table_rows
from oasis.benchmark.planning.sample_plan import FIRST_SIZE, MAX_SIZE
from oasis.benchmark.planning.scores import metrics_for
from oasis.benchmark.progress import logger, step
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.result import BenchResult
from oasis.benchmark.store.output_files import replace_symbolic_links
from oasis.benchmark.store.store import ResultStore
from oasis.benchmark.tables import run_record
from oasis.benchmark.tables.output_folder import ResultsFolder
from oasis.benchmark.tables.tabulation import Tabulation
from oasis.core import files
from oasis.core.files.manifest import keeping_edits
from oasis.core.provenance import code_version
from oasis.core.runs import allocator, dist, limits
from oasis.core.runs.executor import Executor, local_resources
from oasis.core.runs.formatting import format_duration
from oasis.core.runs.placement import Resources
from oasis.core.runs.store import log_cached
from oasis.core.runs.timing.machine import describe_processor
from oasis.errors import UserError
from oasis.score.align.policy import Matrix

FIRST_LOOK = 0.05
"""The most of its forecast time that a run without --sample or --budget spends on estimates."""
PUBLISHING_SECONDS = 30
"""The tables are updated before work that would leave them older than this, unless that takes over 5 % of the time."""
TABLE_SECONDS = 1.5
"""What the tables and figures of a dataset take."""
EARLY_COSTS = 0.1
"""The share of --budget within which costs are measured before the sample, which takes all the rest."""
LEADERBOARD_SECONDS = 300
"""While a budget runs, the leaderboard is updated at most this often. No job runs while its plots are drawn."""


@dataclass(frozen=True)
class RunPlan:
    """What a run computes, given the weights that are there.

    Attributes:
        rows: One for each method and dataset: within a table the user's methods, then the fastest.
        planner: Finds the jobs that rows lack, and estimates their time.
        costs: Measures the costs of the methods.
        tabulation: Writes the rows that are scored.
        skipped_metrics: For each metric that is skipped, the reason.
        sample_size: The frames per clip at which the run ends, or None if it may score all.
    """

    rows: list[BenchRow]
    planner: Planner
    costs: CostJobs
    tabulation: Tabulation
    skipped_metrics: dict[str, str]
    sample_size: int | None


@dataclass
class Bench:
    """A benchmark run in the working directory."""

    request: BenchRequest
    started: float = field(default_factory=time.monotonic)
    _publishing_seconds: float = field(default=2.0, init=False)
    _published: float = field(default_factory=time.monotonic, init=False)
    _leaderboard_time: float = field(default_factory=time.monotonic, init=False)

    def __post_init__(self) -> None:
        """Resolve datasets and methods, so that invalid ones are rejected before anything is written."""
        asked = with_all_methods(self.request)
        request = self.request = replace(asked, timing=asked.timing and not asked.budget)  # it could take all of that
        self.out, self.work, self.workers = request.out, request.work or request.out / "work", request.workers
        self.results = ResultsFolder(self.out)
        check_folders(self.out, self.work)
        code_version.current()  # reads the code of OASIS, before anyone can edit it during the run
        self.store = ResultStore(self.work)
        self.store.load_hashes()
        self.heads = _heads_folder(request.model, self.work)
        has_objects = bool(request.functions) or any(entry.kind == "object" for entry in request.methods)
        if exclusive_gpus.keep_for_caller(request.chosen_device, has_objects=has_objects):
            self.workers = 1
        with step("loading the methods"):
            self.variants = choose_methods(request, self.heads, self.store)
            with step("looking for datasets"):
                listed, found = listed_datasets(request, [self.out, self.work, *self._method_folders()])
            self.datasets, self.remarks = _with_metrics(found, request)
            self.remarks += [remark for method in self.methods for remark in method.prepare(self.datasets)]
            self.prepared_datasets = [  # their files are generated when a job needs them
                PreparedDataset(dataset, request.limit, self.work, _matrices(dataset, request), generates=False)
                for dataset in self.datasets
            ]
            shown = with_added_methods_shown(asked, self.variants.values())
            self.experiment = StoredExperiment.of(replace(shown, data=listed))
            outline = run_record.outline(self.experiment.request, self.variants, self.prepared_datasets)
            self.selection = checked_selection(self.experiment.request, outline, self.out, request.reported)

    @property
    def methods(self) -> list[Method]:
        """The rows of the tables."""
        return list(self.variants)

    def _method_folders(self) -> list[Path]:
        sources = (variant.base.source for variant in self.variants.values())
        return [Path(source) for source in sources if isinstance(source, str) and os.path.isdir(source)]

    @property
    def networks(self) -> list[NetworkMethod]:
        """The methods that OASIS loads without user code."""
        return [method for method in self.methods if isinstance(method, NetworkMethod)]

    @property
    def metrics(self) -> list[str]:
        """The metrics of all datasets."""
        return list(dict.fromkeys(name for dataset in self.datasets for name in metrics_for(dataset, self.request)))

    @property
    def has_only_read_files(self) -> bool:
        """Whether its results follow from files alone: no method runs, and no metric waits for its weights."""
        runs_a_method = any(method.gets_input for method in self.methods)
        return not (runs_a_method or any(map(required_weights.missing_weights, self.metrics)))

    @property
    def deadline(self) -> float:
        """The `time.monotonic` after which only the tables and figures are written."""
        return self.started + (self.request.budget or math.inf) - 1.5 * self._publishing_seconds

    def dry_run(self) -> None:
        """Print the plan for this machine and its estimated cost, without scoring or writing anything."""
        with step("planning the jobs"):
            self._drop_unavailable(failed_downloads=set())
            self._read_datasets()
            plan = self._plan(failed_downloads=set())
            for line in itertools.chain(*(CodeCheck(method, plan.rows).describe() for method in self.methods)):
                logger.info(f"{line}; this plan assumes that they are not")
            time_metrics(plan.planner, plan.rows, Executor(local_resources(1, self.request.chosen_device)))
            if obstacle := self._log_plan(
                plan, local_resources(self.workers, self.request.chosen_device), in_detail=True
            ):
                logger.info(f"warning: the run would be rejected here: {obstacle}")
        release_models()

    def run(self) -> BenchResult:
        """Plan, execute and tabulate.

        Raises:
            UserError: If the folder is locked, a job cannot fit, or a method fails on its first clip.
            OSError: If the disk is full. The run resumes when space has been freed.
        """
        resources = local_resources(self.workers, self.request.chosen_device)
        try:
            with (
                using_folders(self.out, self.work),
                self.store.opened(),
                step("planning the jobs"),
                dist.open_executor(self.request.engine, resources) as executor,
            ):
                return self._run_steps(executor)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            advice = "free some space or add --delete-outputs, and repeat the command to resume"
            raise OSError(error.errno, f"{error.strerror}; {advice}", error.filename) from error
        finally:
            release_models()

    def _run_steps(self, executor: Executor) -> BenchResult:
        failed_downloads = self._download_weights()
        self._drop_unavailable(failed_downloads)
        self._read_datasets()
        self._prepare_workers(executor)
        self._prepare_work_folder()
        plan = self._plan(failed_downloads)
        confirmed = self._check_stored_results(plan, executor)
        time_metrics(plan.planner, plan.rows, executor)
        if obstacle := self._log_plan(plan, executor.resources, in_detail=not plan.sample_size):
            raise UserError(obstacle)
        self._claim_results(plan, confirmed)
        with step("running the jobs", is_planning=False):
            finished = self._score(plan, executor)
            self._measure_costs(plan, self.deadline)
            return self._finish(plan, finished)

    def _download_weights(self) -> set[str]:
        """Download the missing weights, if the request allows it. Return the metrics and networks that lack theirs."""
        if not self.request.fetch:
            return set()
        with step("downloading weights", is_planning=False):
            return required_weights.download_weights([*self.metrics, *(one.choice.model for one in self.networks)])

    def _drop_unavailable(self, failed_downloads: set[str]) -> None:
        """Drop the networks whose weights are missing."""
        for method in self.networks:
            if required_weights.missing_weights(model := method.choice.model):
                reason = required_weights.why_missing(model, model in failed_downloads)
                if len(self.methods) == 1:
                    raise UserError(f"{model} cannot run: {reason}")
                logger.info(f"{model} is skipped: {reason}")
                del self.variants[method]

    def _read_datasets(self) -> None:
        """Read the sizes and hashes of all clips, which takes long on the first run, and describe the datasets."""
        for prepared in self.prepared_datasets:
            logger.info(plan_summary.describe_dataset(prepared))
        for prepared in self.prepared_datasets:
            with step(f"reading the files of {prepared.original.card.title} to identify them"):
                _ = prepared.content

    def _prepare_workers(self, executor: Executor) -> None:
        """Check that a cluster sees the files. With a budget, start local workers early, as that takes seconds."""
        if isinstance(executor, dist.RayExecutor):
            inputs = [path for dataset in self.datasets for path in dataset.paths]
            inputs += [path for method in self.methods for path in method.input_files()]
            check_cluster(executor, self.work, inputs)
        elif self.request.budget and needs_workers(self.prepared_datasets):
            executor.start_workers(jobs.warm_up)

    def _prepare_work_folder(self) -> None:
        """Write the routing if a method needs one, and replace the links that earlier versions left."""
        if any(network.choice.routing == self.heads / "routing.json" for network in self.networks):
            with step("profiling the attention heads", is_planning=False):
                self._profile_heads()
        replace_symbolic_links(self.work)

    def _plan(self, failed_downloads: set[str]) -> RunPlan:
        """Make the rows of the tables, which look up what is stored."""
        missing = filter(required_weights.missing_weights, self.metrics)
        skipped = {name: required_weights.why_missing(name, name in failed_downloads) for name in missing}
        planner = Planner(self.request, skipped)
        custom = [method for method in self.methods if not isinstance(method, NetworkMethod)]
        methods = [*custom, *sorted(self.networks, key=lambda network: planner.seconds_per_frame(network) or 0.0)]
        rows = [row for data in self.prepared_datasets for row in table_rows(methods, data, self.request, self.store)]
        costs = CostJobs(self.request, self.store, self.prepared_datasets, planner.expected_seconds)
        sample_size = _sample_size(self.request, self.prepared_datasets)
        return RunPlan(rows, planner, costs, Tabulation(self.results, skipped), skipped, sample_size)

    def _check_stored_results(self, plan: RunPlan, executor: Executor) -> dict[Method, set[str]]:
        """Bring the results of other code of OASIS up to date. Return on which datasets each method's are the same."""
        for row in plan.rows:
            adopt_legacy_results(row)
        checks = [CodeCheck(method, plan.rows) for method in self.methods]
        with step("checking stored results against the changed code of OASIS", is_planning=False):
            return {check.method: check.run(plan.planner, executor, self.deadline) for check in checks}

    def _log_plan(self, plan: RunPlan, resources: Resources, *, in_detail: bool) -> str | None:
        """Print what affects the table, and the estimated time. Return why the plan cannot fit, if so.

        `in_detail` adds the methods with their protocols, the device, and the jobs with their memory and disk space.
        """
        if in_detail:
            logger.info(f"methods: {'; '.join(method.title for method in self.methods)}")
        skipped = required_weights.describe_skipped_metrics(plan.skipped_metrics, in_detail=in_detail)
        for line in (*self.remarks, *skipped):
            logger.info(line)
        rows = plan.rows
        for line in itertools.chain(*map(describe_changes, rows)):
            logger.info(line)
        planned = plan.planner.forecast(rows, resources)
        if in_detail:
            logger.info(plan_summary.describe_resources(self.request.chosen_device, planned.resources))
        is_sampled = self.request.asks_for_estimates
        for line in plan_summary.describe_protocols(self.methods, is_sampled=is_sampled, in_detail=in_detail):
            logger.info(line)
        free = limits.free_disk(self.work)
        extra = forecast.HEADS_SECONDS if self.request.studies_heads else 0
        extra += sum(map(plan.costs.seconds, self.methods)) + TABLE_SECONDS * (1 + len(self.datasets))
        for line in plan.costs.describe(self.methods):
            logger.info(line)
        if plan.sample_size:
            whole = planned
            sampling = Sampling(rows, plan.sample_size, plan.planner, resources)
            planned = plan.planner.forecast_items(sampling.rest(sampling.cells).items(), resources)
            logger.info(plan_summary.describe_sample(planned, whole))
        details = planned.describe(extra_seconds=extra, free_bytes=free) if in_detail else ()
        for line in (*details, *plan_summary.describe_duration(planned, plan.planner, self.methods)):
            logger.info(line)
        if budget := self.request.budget:
            seconds = Sampling(rows, plan.sample_size, plan.planner, resources).seconds_until_bounds()
            for line in plan_summary.describe_misfits(seconds, budget, time.monotonic() - self.started):
                logger.info(line)
        return next(planned.obstacles(sys.maxsize if self.request.budget else free), None)

    def _claim_results(self, plan: RunPlan, confirmed: dict[Method, set[str]]) -> None:
        """Store the experiment, take over its rows in the results folder, and drop those that other code computed."""
        self.experiment.store(self._record(), lambda: self.results.replaced)
        for method in self.methods:
            self.results.claim(method, {"", self.request.align})
            self.results.drop_outdated(method.name, code_version.is_outdated, confirmed[method])
        for row in plan.rows:
            row.link_outputs()

    def _score(self, plan: RunPlan, executor: Executor) -> list[BenchRow]:
        """Score a sample and then all frames, as far as the request asks. Return the rows that have exact scores."""
        allocator.keep_freed_memory()  # as in the jobs
        resources = executor.resources
        planned = plan.planner.forecast(plan.rows, resources)
        for row in plan.rows:
            folder = next(iter(row.clips.values())).output_path(row.method.name).parent
            log_cached(folder, sum(output.cached for output in row.outputs.values()), len(row.clips))
        if self.request.budget:
            self._measure_costs(plan, time.monotonic() + max(EARLY_COSTS * self.request.budget, 2 * COUNTING_SECONDS))
        sampling = self._sampling(plan, planned, resources)
        goes_on = not sampling.rows or self._estimate(plan, sampling, planned, executor)
        finished = self._score_exactly(plan, resources, executor) if goes_on else []
        executor.close()
        sampling.update()
        for row, draws in sampling.draws().items():
            if row not in finished:
                plan.tabulation.add(row, draws)
        return finished

    def _measure_costs(self, plan: RunPlan, deadline: float) -> None:
        """Run the cost jobs while no other job runs, the quickest first. The scores do not wait for them."""
        has_failed = {row.method for row in plan.rows} - {row.method for row in plan.rows if not row.has_only_errors}
        methods = [method for method in self.methods if method.gets_input and method not in has_failed]
        seconds = {method: plan.costs.seconds(method) for method in methods}
        can_publish = bool(self.results.written) and not self.request.budget
        if can_publish and max(seconds.values(), default=0) > COUNTING_SECONDS:  # a real run may outlast its estimate
            self._publish(plan, leaderboard=self._is_publishing_due(sum(seconds.values())))
            logger.info(f"The scores are in {self.out / 'table.md'}. The costs follow; a small --cost-size is faster.")
        for method in sorted(methods, key=seconds.__getitem__):
            identity = method.identity
            self.results.put_costs(method.name, plan.costs.record_of(method, deadline))
            self.results.extend_identity(method.name, identity, method.identity)
            self.results.put_card(method.card())
            if can_publish and seconds[method] < max(seconds.values()) and self._is_publishing_due(0):
                self._publish(plan, leaderboard=False)

    def _is_publishing_due(self, next_seconds: float) -> bool:
        """Return whether the tables would be too old after work of so many seconds."""
        interval = max(PUBLISHING_SECONDS, 20 * self._publishing_seconds)
        return time.monotonic() + next_seconds > self._published + interval

    def _sampling(self, plan: RunPlan, planned: forecast.PlanForecast, resources: Resources) -> Sampling:
        """Return the sample that was asked for, or else a first one of a long run's unfinished, long datasets."""
        unfinished = {job.item.dataset for job in planned.jobs if job.kind == "score"}
        if plan.sample_size or (self.request.budget and unfinished):
            return Sampling(plan.rows, plan.sample_size, plan.planner, resources)
        long = [row for row in plan.rows if row.prepared.is_long and row.prepared.dataset in unfinished]
        is_predictable = all(plan.planner.seconds_per_frame(row.method) is not None for row in long)
        is_short = is_predictable and FIRST_LOOK * planned.estimate().seconds < PUBLISHING_SECONDS
        return Sampling(long if self.request.can_sample and not is_short else [], FIRST_SIZE, plan.planner, resources)

    def _estimate(self, plan: RunPlan, sampling: Sampling, planned: forecast.PlanForecast, executor: Executor) -> bool:
        """Enlarge a sample and publish its tables. Return whether all frames are to be scored next."""
        is_first_look = not (plan.sample_size or self.request.budget)
        published = time.monotonic()
        until = published + max(PUBLISHING_SECONDS, FIRST_LOOK * planned.estimate().seconds)
        while chosen := sampling.next_round(deadline := until if is_first_look else self.deadline):
            interval = max(PUBLISHING_SECONDS, 20 * self._publishing_seconds)
            is_due = time.monotonic() + chosen.seconds > published + interval
            if sampling.has_scores and (is_due or not chosen.is_predictable):
                self._publish_estimates(plan, sampling)
                published = time.monotonic()
            if not sampling.run_round(chosen, executor, deadline):
                break
            if self._all_frames_fit(plan, sampling):
                self._publish_estimates(plan, sampling)
                return True
        if is_first_look or self.request.timing:
            self._publish_estimates(plan, sampling)
        return is_first_look or (not plan.sample_size and sampling.is_finished and time.monotonic() < self.deadline)

    def _all_frames_fit(self, plan: RunPlan, sampling: Sampling) -> bool:
        """Return whether the rest of a budget suffices for the exact scores."""
        if plan.sample_size or not self.request.budget:
            return False
        if any(plan.planner.seconds_per_frame(row.method) is None for row in sampling.rows):
            return False
        planned = plan.planner.forecast(sampling.rows, sampling.resources)
        has_time = time.monotonic() + 1.3 * planned.estimate().seconds < self.deadline
        return has_time and not any(planned.obstacles(limits.free_disk(self.work)))

    def _publish_estimates(self, plan: RunPlan, sampling: Sampling) -> None:
        start = time.monotonic()
        for row, draws in sampling.draws().items():
            plan.tabulation.add(row, draws)
        is_due = not self.request.budget or start > self._leaderboard_time + LEADERBOARD_SECONDS
        self._publish(plan, leaderboard=is_due)
        logger.info(f"The estimates after {format_duration(start - self.started)} are in {self.out / 'table.md'}")

    def _score_exactly(self, plan: RunPlan, resources: Resources, executor: Executor) -> list[BenchRow]:
        """Score all frames, and update the tables from time to time. Return the rows of the complete tables."""
        rows = plan.rows
        planned = plan.planner.forecast(rows, resources)
        running = jobs.Execution(planned, rows, executor, self._kept_clips(), deadline=self.deadline)
        open_rows = Counter(row.prepared.dataset for row in rows)
        is_unpublished = False
        try:
            for row in running.finished_rows():
                is_unpublished |= plan.tabulation.add(row)
                open_rows[dataset := row.prepared.dataset] -= 1
                if not open_rows[dataset]:
                    self.results.drop_estimates(dataset, [one.name for one in self.methods], row.prepared.content)
                is_pending = is_unpublished and open_rows.total() and self.request.budget is None
                if is_pending and self._is_publishing_due(planned.remaining_seconds() / open_rows.total()):
                    self._publish(plan)
                    is_unpublished = False
        except (UserError, KeyboardInterrupt):
            if is_unpublished:
                self._publish(plan)
            raise
        return [row for row in rows if not open_rows[row.prepared.dataset]]

    def _finish(self, plan: RunPlan, finished: Sequence[BenchRow]) -> BenchResult:
        """Study the heads, and write the final tables and figures."""
        for method in self.methods:  # a command's identity gains the files that it turned out to read
            self.results.label(method.name, identity=method.identity)
            self.store.note(["method", method.name], method.version.parts)
        if self.request.studies_heads:
            self._publish(plan)
            self._study_heads()
        result = self._publish(plan, finished=finished)
        for row, (dataset, clip) in itertools.product(finished, self._kept_clips()):
            if self.request.delete_outputs and row.prepared.dataset == dataset:
                jobs.delete_if_scored(row, clip)
        for row in plan.rows:
            row.delete_old_versions()
        return result

    def _kept_clips(self) -> set[tuple[str, str]]:
        """Return the datasets and clips whose outputs the figures or an ablation need, even if outputs are deleted."""
        sizes, figures = self.selection.record.sizes, self.request.figures
        if run_record.dense_partners(self._record()):
            return {(dataset, clip) for dataset in sizes for clip in sizes[dataset]}
        first = () if figures.comparison else ((dataset, next(iter(clips))) for dataset, clips in sizes.items())
        return {*first, *(region[:2] for region in parse_regions([*figures.comparison, *figures.temporal], sizes))}

    def _profile_heads(self) -> Path:
        from oasis.benchmark.costs import routing_fidelity

        return self._call_on_device(routing_fidelity.profile_heads, self.heads)

    def _study_heads(self) -> None:
        from oasis.benchmark.costs import head_study, routing_fidelity

        logger.info(f"The tables are in {self.out / 'leaderboard.md'}. Now comparing KL-based and random head routing.")
        heads_csv = self._profile_heads()
        path = self._call_on_device(routing_fidelity.measure_fidelity, heads_csv, self.work)
        self.results.put_fidelity(path, device := self.request.chosen_device)
        self.results.put_study(head_study.flops_by_component(self.networks, self.store), {})
        if self.request.timing:
            times = head_study.attention_times(device, self.store)
            self.results.put_study(times, {"processor": describe_processor(device)})

    def _call_on_device(self, study: Callable[..., Path], *paths: Path) -> Path:
        model, device = self.request.model, self.request.chosen_device
        return exclusive_gpus.call_on(device, f"the heads of {model} cannot be studied", study, model, device, *paths)

    def _record(self) -> RunRecord:
        """Return the record of the run so far, without what needs its outputs."""
        record = run_record.with_plan(self.selection.record, self.request, self.variants, self.prepared_datasets)
        return replace(record, metrics=self.results.shown_metrics())

    def _publish(
        self, plan: RunPlan, *, leaderboard: bool = True, finished: Sequence[BenchRow] | None = None
    ) -> BenchResult:
        """Write the record and the tables, with the `leaderboard` of all runs; at the end also the figures."""
        start, record = time.monotonic(), self._record()
        if finished is not None:
            errors, clips = run_record.errors_to_dense(record, plan.rows), run_record.recorded_clips(finished, self.out)
            record = replace(record, errors=errors, clips=clips)
        record.save(self.out)
        selection = replace(self.selection, request=self.experiment.request, record=record)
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
        self._publishing_seconds = max(self._publishing_seconds, self._published - start)
        problems = tuple(itertools.chain(*plan.tabulation.problems.values()))
        return BenchResult(paper, self.out, problems, tuple(path for path in written if path.suffix == ".pdf"))


def _heads_folder(model: str, work: Path) -> Path:
    """Return the folder of the OASIS model's head profile, which depends on its weights."""
    config = Path(model, "config.json")  # it has the hash of the weights
    return work / "heads" / (files.sha256(config)[:16] if config.is_file() else Path(model).name)


def _with_metrics(found: Sequence[Dataset], request: BenchRequest) -> tuple[list[Dataset], list[str]]:
    """Return the datasets that can be scored, and a sentence on the others."""
    datasets = [dataset for dataset in found if metrics_for(dataset, request)]
    if not (skipped := [dataset for dataset in found if not metrics_for(dataset, request)]):
        return datasets, []
    titles, metrics = ", ".join(one.card.title for one in skipped), ",".join(skipped[0].metrics or request.metrics)
    reason = f"--metrics {metrics} needs ground truth. Add a no-reference metric such as niqe."
    if not datasets:
        raise UserError(f"{titles} cannot be scored: {reason}")
    return datasets, [f"Skipping {titles}: {reason}"]


def _matrices(dataset: Dataset, request: BenchRequest) -> Matrix:
    return pair_checks.with_matrix_of_gt(dataset.gt_paths, dataset.inputs, request.allowed.matrix)


def _sample_size(request: BenchRequest, datasets: Sequence[PreparedDataset]) -> int | None:
    longest = max(size.frames for prepared in datasets for size in prepared.sizes.values())
    size = request.sample or longest
    if MAX_SIZE < size < longest:
        raise UserError(f"--sample is {size}; pass at most {MAX_SIZE}, or leave it out to score all frames")
    return size if size < longest else None
