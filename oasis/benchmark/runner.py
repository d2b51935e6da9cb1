"""`oasis bench`: run methods on datasets, and measure their quality, time and FLOPs.

Outputs, scores and times are cached in the work folder, keyed on what they depend on. An interrupted run resumes, and a
run with more methods, datasets or weights computes only what is missing.
"""

import contextlib
import itertools
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from statistics import fmean

from tqdm import tqdm

from oasis import files, runs
from oasis.benchmark import previews, required_weights, timing
from oasis.benchmark.datasets import find_datasets, unused_folders
from oasis.benchmark.drift_check import recorded_drift
from oasis.benchmark.folder_checks import check_folders, using_folders
from oasis.benchmark.forecast import Forecast, Step
from oasis.benchmark.inputs import PreparedDataset
from oasis.benchmark.method_selection import choose_methods
from oasis.benchmark.method_types import Method, NetworkMethod, Output
from oasis.benchmark.network_choices import RECOMMENDED
from oasis.benchmark.output_folder import ResultsFolder
from oasis.benchmark.paper_outputs import Paper
from oasis.benchmark.request import BenchRequest, Log
from oasis.benchmark.result import BenchResult
from oasis.benchmark.scores import Scored, metrics_for, plans_on_common_region, score_outputs, score_plan, with_reasons
from oasis.benchmark.stopwatch import Elapsed
from oasis.data.clips import summarise_names
from oasis.errors import UserError, one_line
from oasis.files import tables
from oasis.report.board.columns import describe_protocol
from oasis.report.board.conditions import Conditions
from oasis.report.board.datasets import input_name, title
from oasis.report.board.site import GT_NAME
from oasis.runs import limits
from oasis.runs.formatting import format_duration
from oasis.score import bit_depth
from oasis.score.metrics.feature_cache import caching_features


@dataclass
class Bench:
    """A benchmark run. `out` receives results/, methods/, frames/ and the report; `work` holds the caches."""

    request: BenchRequest
    out: Path
    work: Path
    workers: int
    log: Log
    problems: dict[str, list[str]] = field(default_factory=dict, init=False)
    failed_downloads: set[str] = field(default_factory=set, init=False)
    working_methods: set[Method] = field(default_factory=set, init=False)

    def __post_init__(self) -> None:
        """Resolve datasets and methods, so that invalid ones are rejected before anything is written."""
        request = self.request
        self.results = ResultsFolder(self.out, self.log)
        self.forecast = Forecast(request.device, self.workers)
        check_folders(self.out, self.work)
        self.methods = choose_methods(request, self.heads)
        output_folders = [
            Path(source) for _, source in request.named if isinstance(source, str | Path) and os.path.isdir(source)
        ]
        self.remarks = list(self._choose_datasets([self.out, self.work, *output_folders]))
        self.remarks += [remark for method in self.methods for remark in method.prepare(self.datasets)]
        self.paper = Paper(request, self.prepared_datasets, self.log)

    def _choose_datasets(self, ignored: Sequence[Path]) -> Iterator[str]:
        """Set `datasets` and `metrics`, and yield a sentence on everything in the data folder that is skipped."""
        request = self.request
        datasets = find_datasets(
            request.data, names=request.sets, inputs=request.inputs, count=request.clips, ignored=ignored
        )
        self.metrics = {dataset.name: names for dataset in datasets if (names := metrics_for(dataset, request))}
        self.datasets = [dataset for dataset in datasets if dataset.name in self.metrics]
        if skipped := ", ".join(dataset.card.title for dataset in datasets if dataset.name not in self.metrics):
            reason = f"--metrics {request.metrics} needs ground truth. Add a no-reference metric such as niqe."
            if not self.datasets:
                raise UserError(f"{skipped} cannot be scored: {reason}")
            yield f"Skipping {skipped}: {reason}"
        is_subset = request.sets or request.clips
        if request.data and not is_subset and (unused := unused_folders(request.data, datasets, ignored)):
            yield f"Not recognised as a dataset, so skipped: {summarise_names(unused)}. Pass one as --data to use it."

    def dry_run(self) -> None:
        """Print the plan and its estimated cost, without computing or writing anything."""
        self._select_available_and_log_plan()

    def run(self) -> BenchResult:
        """Run all steps. Raises UserError if the folder is locked, or if a method fails on its first clip."""
        with using_folders(self.out, self.work):
            if self.request.may_download:
                self._download_weights()
            self._select_available_and_log_plan()
            self.results.order = tuple(method.name for method in self.methods)
            self.results.reported = self.paper.reported
            self._time_networks()
            steps = self._steps()
            for prepared, dataset_steps in itertools.groupby(steps, key=lambda step: step.prepared):
                self._fill_table(prepared, list(dataset_steps), steps)
            self._profile_methods()
            if self.request.studies_heads:
                self._publish()
                self._study_heads()
            return self.paper.with_figures(self._publish(), self.work)

    @cached_property
    def heads(self) -> Path:
        """The folder of the OASIS model's head profile, which depends on its weights."""
        config = Path(self.request.model, "config.json")  # it has the hash of the weights
        return self.work / "heads" / (files.sha256(config)[:16] if config.is_file() else Path(self.request.model).name)

    @property
    def networks(self) -> list[NetworkMethod]:
        """The methods that are networks of `oasis upscale`."""
        return [method for method in self.methods if isinstance(method, NetworkMethod)]

    def _download_weights(self) -> None:
        is_default = self.request.methods is None and not self.request.named
        networks = RECOMMENDED if is_default else [network.choice.model for network in self.networks]
        metrics = itertools.chain(*self.metrics.values())
        self.failed_downloads = required_weights.download_weights([*metrics, *networks], self.log)
        if is_default:
            self.methods = choose_methods(self.request, self.heads)
            for name in self.failed_downloads.intersection(RECOMMENDED):
                self.log(f"{name} is skipped: {required_weights.why_missing(name, was_tried=True)}")

    @cached_property
    def skipped_metrics(self) -> dict[str, str]:
        """For each metric that will be skipped, the reason."""
        missing = filter(required_weights.missing_weights, dict.fromkeys(itertools.chain(*self.metrics.values())))
        return {name: required_weights.why_missing(name, name in self.failed_downloads) for name in missing}

    def _select_available_and_log_plan(self) -> None:
        """Print the datasets, methods and estimated cost, and drop the networks whose weights are missing."""
        for method in self.networks:
            if required_weights.missing_weights(model := method.choice.model):
                reason = required_weights.why_missing(model, model in self.failed_downloads)
                if len(self.methods) == 1:
                    raise UserError(f"{model} cannot run: {reason}")
                self.log(f"{model} is skipped: {reason}")
                self.methods.remove(method)
        for prepared in self.prepared_datasets:
            self.log(_describe(prepared))
        self.log(f"methods: {'; '.join(method.title for method in self.methods)}")
        for line in (*self.remarks, *required_weights.describe_skipped_metrics(self.skipped_metrics)):
            self.log(line)
        steps = self._with_provisional(self.prepared_datasets)
        free = limits.free_disk(self.work)
        for line in self.forecast.describe(steps, studies_heads=self.request.studies_heads, free_bytes=free):
            self.log(line)

    @cached_property
    def prepared_datasets(self) -> list[PreparedDataset]:
        """The datasets, cut to the requested length."""
        return [
            PreparedDataset(dataset, self.request.frames, self.work, self.request.allowed.matrix)
            for dataset in self.datasets
        ]

    def _with_provisional(self, unfinished: Sequence[PreparedDataset]) -> list[Step]:
        """Return the steps on the first frames of the unfinished datasets, for provisional tables, then all others."""
        first_frames = filter(None, (prepared.provisional_subset() for prepared in unfinished))
        return [step for prepared in (*first_frames, *self.prepared_datasets) for step in self._steps_of(prepared)]

    def _steps_of(self, prepared: PreparedDataset) -> list[Step]:
        names = tuple(name for name in self.metrics[prepared.original.name] if name not in self.skipped_metrics)
        return [Step(method, prepared, names) for method in self.methods if method.applies_to(prepared.original)]

    def _steps(self) -> list[Step]:
        """Order the steps: provisional tables first, and within a table the user's methods, then the fastest."""
        custom = [method for method in self.methods if not isinstance(method, NetworkMethod)]
        networks = sorted(self.networks, key=lambda network: self.forecast.seconds_for_frame(network) or 0.0)
        self.methods = [*custom, *networks]
        unfinished = [
            prepared
            for prepared in self.prepared_datasets
            if not all(map(self._is_published, self._steps_of(prepared)))
        ]
        return self._with_provisional(unfinished)

    def _made_by(self, step: Step) -> str:
        """Return a hash of the method, the metrics and the alignment policy behind a step's scores."""
        dataset = step.prepared.original
        method = step.method.identity_on(dataset)
        if self.request.allowed.common:  # the scored region depends on the other methods
            method += "".join(sorted(other.method.identity_on(dataset) for other in self._steps_of(step.prepared)))
        return runs.hash_of_values(method=method, measures=self.metrics[dataset.name], align=self.request.align)

    def _is_published(self, step: Step) -> bool:
        return self.results.has(step.method.name, step.prepared.dataset, step.prepared.content, self._made_by(step))

    def _time_networks(self) -> None:
        """Time the networks. If a network's routing comes from a head profile, that is computed first."""
        if any(network.choice.routing == self.heads / "routing.json" for network in self.networks):
            self._profile_heads()
        networks = [one for one in self.networks if self.request.timed and not one.loaded.capabilities.key_frames]
        if not networks:
            return
        names = ", ".join(network.name for network in networks)
        self.log(f"timing {names} for a clip of {timing.describe_size()}{timing.HOW_TO_SKIP}")
        path = timing.time_networks(networks, self.request.device, self.work, attention=self.request.studies_heads)
        rows, fingerprint = tables.read_rows(path, tables.Timing)
        self.results.put_rows(rows, fingerprint, tables.Timing, self.request.device, self.results.order)
        self.forecast.measured |= timing.seconds_per_frame(rows)

    def _fill_table(self, prepared: PreparedDataset, steps: Sequence[Step], all_steps: list[Step]) -> None:
        """Run and score every method on a dataset, updating the tables after each."""
        with caching_features(self.work) if len(steps) > 1 else contextlib.nullcontext():
            for step, outputs, scored in self._scored_steps(prepared, steps, all_steps):
                has_changed = self._record_step(step, outputs, scored)
                if step is steps[-1] and not prepared.provisional:
                    self.results.drop_provisional(prepared.dataset)
                if has_changed and step is not all_steps[-1]:
                    self._publish()
        if prepared.provisional:
            self.log(f"A provisional table of {title(prepared.dataset)} is in {self.out / 'leaderboard.md'}")

    def _scored_steps(
        self, prepared: PreparedDataset, steps: Sequence[Step], all_steps: list[Step]
    ) -> Iterator[tuple[Step, list[Output], Scored]]:
        """Run and score one method after another; under --align common, run all of them before any is scored."""
        if not self.request.allowed.common or len(steps) == 1:
            for step in steps:
                outputs = self._run_method(step, all_steps)
                scored = score_outputs(step.method, prepared, outputs, self.request, self.workers, self.log)
                yield step, outputs, scored
            return
        by_method = {step.method: self._run_method(step, all_steps) for step in steps}
        plans = plans_on_common_region(by_method, prepared, self.request, self.log)
        for step in steps:
            yield step, by_method[step.method], score_plan(plans[step.method], prepared, self.workers)

    def _run_method(self, step: Step, all_steps: list[Step]) -> list[Output]:
        """Return the outputs of all clips. A failure on the method's first clip is raised, and others are recorded."""
        method, prepared = step.method, step.prepared
        remaining = [later for later in all_steps[all_steps.index(step) :] if not self._is_published(later)]
        if step in remaining:
            what = ", ".join(filter(None, (title(prepared.dataset), prepared.part, method.title)))
            self.log(f"{what}: about {format_duration(self.forecast.seconds(remaining))} left in total")
        outputs = []
        for clip in tqdm(prepared.clips, desc=method.title, unit="clip", disable=None, leave=False):
            try:
                outputs.append(method.output(clip, self.log))
                self.working_methods.add(method)
            except ValueError as error:
                if method not in self.working_methods and method.gets_input:
                    raise
                outputs.append(Output(None, error=one_line(error)))
        method.release()
        folder = prepared.clips[0].output_path(method.name).parent
        runs.log_cached(folder, sum(output.cached for output in outputs), len(outputs))
        return outputs

    def _record_step(self, step: Step, outputs: Sequence[Output], scored: Scored) -> bool:
        """Write the rows and sample frames of a method on a dataset; return whether the rows changed."""
        method, prepared = step.method, step.prepared
        errors = {clip.name: output.error for clip, output in zip(prepared.clips, outputs, strict=True)}
        protocol = describe_protocol(prepared.original.card, self.metrics[prepared.original.name])
        scored = with_reasons(scored, errors, self.skipped_metrics)
        self._note_failures(step, scored)
        elapsed = _total_time(outputs)
        if elapsed and method not in self.networks:
            self.forecast.measured[method.name] = elapsed.seconds / step.frames
        conditions = Conditions(
            part=prepared.part,
            caveats=(
                *filter(None, [protocol]),
                *prepared.caveats(),
                *method.caveats(prepared.original),
                *self._warn_of_drift(step, outputs),
                *bit_depth.describe(scored.rows, scored.fingerprint),
            ),
            seconds=float(f"{elapsed.seconds / prepared.frames:.4g}") if elapsed else None,
            busy=elapsed is not None and elapsed.busy,
            computed=_computed_share(prepared, outputs),
            material=prepared.content,
            made_by=self._made_by(step),
        )
        self.results.put_card(method.card())
        has_changed = self.results.put_scores(scored, conditions)
        self._record_images(step, outputs, {row.clip for row in scored.rows if row.status == "ok"})
        return has_changed

    def _warn_of_drift(self, step: Step, outputs: Sequence[Output]) -> list[str]:
        """Warn of the clips on which a method's output drifts, and return a caveat for the table."""
        places = [
            f"{clip.name} (from frame {frame})"
            for clip, output in zip(step.prepared.clips, outputs, strict=True)
            if step.method.gets_input and output.path and (frame := recorded_drift(clip, output.path)) is not None
        ]
        if not places:
            return []
        caveat = f"The output of {step.method.title} drifts from its input on {', '.join(places)}"
        self.log(f"warning: {caveat}. It is scored as it is; `oasis upscale` would restart the network's state.")
        return [caveat]

    def _note_failures(self, step: Step, scored: Scored) -> None:
        """Print each distinct failure. Those of full clips replace those of the provisional table."""
        failed = dict.fromkeys((row.clip, row.reason) for row in scored.rows if row.status == "failed")
        where = f"{step.prepared.original.name}, {step.method.name}"
        self.problems[where] = [f"FAILED {where}, {clip}: {reason}" for clip, reason in failed]
        for problem in self.problems[where]:
            self.log(problem)

    def _record_images(self, step: Step, outputs: Sequence[Output], scored_clips: set[str]) -> None:
        """Write previews of the clips that have a score, and note their outputs for the qualitative figure."""
        checked = runs.Store(self.work / "pictures")
        for clip, output in zip(step.prepared.clips, outputs, strict=True):
            if output.path is None or clip.name not in scored_clips:
                continue
            self.paper.outputs[step.prepared.dataset, clip.name][step.method] = output.path
            folder = self.results.frames_folder(step.prepared.dataset) / clip.name
            if clip.gt is not None:
                previews.write_previews(clip.gt, folder, GT_NAME, checked)
            previews.write_previews(output.path, folder, step.method.name, checked)

    def _profile_methods(self) -> None:
        from oasis.benchmark import method_profiling

        method_profiling.profile_methods(self.methods, self.request, self.results, self.work)

    def _profile_heads(self) -> Path:
        from oasis.benchmark import routing_fidelity

        return routing_fidelity.profile_heads(self.request.model, self.request.device, self.heads)

    def _study_heads(self) -> None:
        from oasis.benchmark import routing_fidelity

        self.log(f"The tables are in {self.out / 'leaderboard.md'}. Now comparing KL-based and random head routing.")
        heads_csv = self._profile_heads()
        path = routing_fidelity.measure_fidelity(self.request.model, self.request.device, heads_csv, self.work)
        self.results.put_fidelity(path, self.request.device)

    def _publish(self) -> BenchResult:
        problems = list(itertools.chain(*self.problems.values()))
        return self.results.publish(problems, all_metrics=self.request.metrics is not None)


def _describe(prepared: PreparedDataset) -> str:
    dataset = prepared.original
    name = ", ".join(filter(None, (dataset.card.title, input_name(dataset.name))))
    count = f"{len(dataset.clips)} of {dataset.card.clips.count} clips"
    return f"{name}: {' '.join(filter(None, (count, dataset.description)))}; {prepared.frames} frames"


def _computed_share(prepared: PreparedDataset, outputs: Sequence[Output]) -> float | None:
    """Return the share of all input pixels that key frames left to the network, or None without key frames."""
    shares = [output.computed for output in outputs if output.computed is not None]
    pixels = [clip.size.frames * clip.size.height * clip.size.width for clip in prepared.clips]
    return round(fmean(shares, pixels), 4) if len(shares) == len(outputs) else None


def _total_time(outputs: Sequence[Output]) -> Elapsed | None:
    """Return the total time of all outputs, or None if any is unknown."""
    durations = [output.elapsed for output in outputs if output.elapsed]
    if len(durations) < len(outputs):
        return None
    seconds = sum(duration.seconds for duration in durations)
    return Elapsed(seconds, sum(duration.other_cpu_seconds for duration in durations))
