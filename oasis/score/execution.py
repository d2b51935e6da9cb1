"""Execute a scoring plan: reuse cached results, compute the rest in workers, and cache each clip as it finishes."""

import contextlib
import functools
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any

from tqdm import tqdm

import oasis
from oasis.core import files
from oasis.core.files import cells, tables
from oasis.core.files.redaction import clean_text
from oasis.core.files.tables import Score
from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.core.runs.store import log_cached
from oasis.data.video import containers, folders
from oasis.score import bit_depth, clip, legacy, listing, pairing, provenance, registry, summary, workload
from oasis.score.align.matrix import describe_matrices
from oasis.score.cache import ScoreCache
from oasis.score.clip import ClipFacts, ClipScores
from oasis.score.comparability import shorten_list
from oasis.score.custom_metrics import CustomMetric
from oasis.score.metrics.meter import Result
from oasis.score.request import ClipJob, Plan, Region


@dataclass(frozen=True, kw_only=True)
class ScoreOutcome:
    """The files that a run wrote and the lines that it prints.

    `complete` is True if every metric has a value for every clip. `scores` are the rows of scores.csv, and `means`
    those of summary.csv with confidence intervals. `fingerprint` is the provenance stored in scores.csv.
    """

    lines: tuple[str, ...]
    paths: tuple[Path, ...]
    complete: bool
    scores: tuple[Score, ...] = ()
    means: tuple[summary.MetricMean, ...] = field(default=(), compare=False)  # NaN equals nothing
    fingerprint: dict[str, Any] = field(default_factory=dict, compare=False)


def run(
    plan: Plan, out: Path, *, workers: int = 1, engine: dist.Engine = "local", per_frame: bool = False
) -> ScoreOutcome:
    """Score a plan into `out`: scores.csv, clips.csv, summary.csv, frames.csv if `per_frame`, and rows/ to resume from.

    On a CPU, a run that was stopped and started again writes the same bytes as one that was not; neither the number of
    workers nor the engine changes them.
    """
    return run_together([(plan, out)], workers=workers, engine=engine, per_frame=per_frame)[0]


def run_together(
    planned: Sequence[tuple[Plan, Path]], *, workers: int, engine: dist.Engine, per_frame: bool
) -> list[ScoreOutcome]:
    """Score each plan into its folder, as `run` does. The outputs of a clip share the work on their reference."""
    states = [ScoreRun(plan, out, per_frame) for plan, out in planned]
    unscored: list[tuple[ScoreRun, ClipJob]] = []
    hash_once = functools.cache(folders.hash_clip_files)
    for state in states:
        jobs = state.load_cached(hash_once)
        state.cache.adopt_legacy_records()
        total = sum(len(job.measures) for job in state.plan.jobs)
        log_cached(state.out, total - sum(len(job.measures) for job in jobs), total)
        _warn_of_several_videos(jobs)
        unscored += [(state, job) for job in _with_regions(jobs, state.hashes, workers, engine)]
    try:
        _score_jobs(unscored, workers, engine, planned[0][0].device)
    finally:
        for state in states:
            state.write()
    return [state.done() for state in states]


def _warn_of_several_videos(jobs: Sequence[ClipJob]) -> None:
    paths = {path for job in jobs for path in _paths_of_job(job).values() if path is not None and path.is_file()}
    for path in filter(containers.has_several_videos, paths):
        warnings.warn(f"{path} has several video streams; using the default one", stacklevel=3)


def _score_jobs(unscored: Sequence[tuple["ScoreRun", ClipJob]], workers: int, engine: dist.Engine, device: str) -> None:
    """Store results as they arrive, show progress, and rewrite the tables periodically."""
    jobs = [job for _, job in unscored]
    total = sum(max(job.lengths, default=1) for job in jobs)
    unit = "frame" if all(job.lengths for job in jobs) else "clip"
    written = {state: 0 for state, _ in unscored}
    methods = shorten_list([state.plan.method for state in written])
    with tqdm(total=total, desc=f"scoring {methods}", unit=unit, disable=None, dynamic_ncols=True) as bar:
        for number, scores in workload.score_clips(jobs, workers, engine, device):
            state, job = unscored[number]
            state.add(job, scores)
            if len(state.results) >= 2 * written[state]:  # rewrite at every doubling, to keep the cost linear
                state.write()
                written[state] = len(state.results)
            if state.results[job.clip].values.keys() >= set(job.measures):  # its CPU and GPU metrics arrive apart
                bar.update(max(job.lengths, default=1))


_regions: dict[str, Region | None] = {}
"""Cache of the reference region that each output covers, keyed by file hashes and shared by all methods."""


def _with_regions(
    jobs: Sequence[ClipJob], hashes: Mapping[str, Mapping[str, str]], workers: int, engine: dist.Engine
) -> list[ClipJob]:
    """Add to each job the regions that the other methods' outputs cover, computing each region only once."""
    others = [_jobs_of_others(job, hashes.get(job.clip)) if job.regions is None else [] for job in jobs]
    missing = {key: other for pairs in others for key, other in pairs if key not in _regions}
    keys, workers = list(missing), max(1, min(workers, len(missing)))
    results = dist.run_jobs(clip.find_region, list(missing.values()), workers=workers, engine=engine)
    progress = tqdm(results, desc="finding the common region", total=len(keys), unit="clip", delay=1, disable=None)
    for number, region in progress:
        _regions[keys[number]] = None if isinstance(region, LostJob) else region
    return [
        replace(job, regions=tuple(_regions[key] for key, _ in pairs)) if pairs else job
        for job, pairs in zip(jobs, others, strict=True)
    ]


def _jobs_of_others(job: ClipJob, hashes: Mapping[str, str] | None) -> list[tuple[str, ClipJob]]:
    """Return a job for the output of each other method, with its key in `_regions`; none for unreadable files."""
    if hashes is None:
        return []
    same = repr(replace(job, output=None, others=(), measures=()))
    shared = f"{hashes['reference']} {hashes['lq']}"
    return [
        (f"{same} {hashes[f'other {index}']} {shared}", replace(job, output=path, others=()))
        for index, path in enumerate(job.others)
    ]


FILES = ("scores.csv", "summary.csv", "clips.csv", "frames.csv")


def check_overwrite(plan: Plan, out: Path, table: Path | None = None, *, any_scores: bool = False) -> None:
    """Raise ValueError if the run would replace a file that no earlier run of this method on this dataset wrote.

    With `any_scores`, the score files of other runs may be replaced too.
    """

    def ours(path: Path) -> bool:
        try:
            fingerprint = tables.read_texts(path if path == table else out / FILES[0], Score)[0]
        except (OSError, ValueError):
            return False
        return any_scores or (fingerprint.get("method"), fingerprint.get("dataset")) == (plan.method, plan.card.name)

    files.check_overwrite([*(out / name for name in FILES), *([table] if table else [])], may_replace=ours)


def preview(plan: Plan, out: Path) -> list[str]:
    """Describe what a run would do."""
    remaining = ScoreRun(plan, out, per_frame=False).load_cached()
    missing_values = sum(len(job.measures) for job in remaining)
    without_output = [job.clip for job in plan.jobs if job.output is None]
    return [
        f"{plan.method} on {plan.card.name}: {len(plan.jobs)} clips ({plan.clips}), {len(plan.measures)} metrics",
        f"{missing_values} of {len(plan.jobs) * len(plan.measures)} values need to be computed; the others are cached "
        f"in {out}",
        *([f"no output for: {', '.join(without_output)}"] if without_output else []),
        *(f"{name}: {listing.weights_state(registry.find(name))}" for name in plan.measures),
    ]


class ScoreRun:
    """The results of a plan so far, with their cache and their tables in the folder `out`."""

    def __init__(self, plan: Plan, out: Path, per_frame: bool) -> None:
        self.plan = plan
        self.out = out
        self.per_frame = per_frame
        self.machine = provenance.environment(plan.device, plan.threads)
        self.origin = {"oasis": oasis.__version__, "source_sha256": provenance.hash_of_all_code()}
        self.protocol = provenance.metric_versions(plan.measures)
        self.cache = ScoreCache(out / "rows", self.machine, self.protocol["weights"])
        self.results: dict[str, ClipScores] = {}
        self.hashes: dict[str, dict[str, str]] = {}

    def load_cached(self, hash_of: Callable[[Path], str] = folders.hash_clip_files) -> list[ClipJob]:
        """Load the cached results, and return jobs for the metrics that are still missing."""
        jobs = [replace(job, measures=self.load_clip(job, hash_of)) for job in self.plan.jobs]
        if not any(job.measures for job in jobs):
            self.keep_origin()
        return [job for job in jobs if job.measures]

    def keep_origin(self) -> None:
        """Let a finished table keep naming the code that computed it."""
        with contextlib.suppress(OSError, ValueError, KeyError):
            rows, fingerprint = tables.read_rows(self.out / "scores.csv", Score)
            if rows == [replace(score, reason=clean_text(score.reason)) for score in self.scores()]:
                self.origin = {name: fingerprint["environment"][name] for name in self.origin}

    def load_clip(self, job: ClipJob, hash_of: Callable[[Path], str] = folders.hash_clip_files) -> tuple[str, ...]:
        """Load the cached results of a job, and return its other metrics. `hash_of` identifies its files."""
        self.results.pop(job.clip, None)
        try:
            self.hashes[job.clip] = {name: hash_of(path) if path else "" for name, path in _paths_of_job(job).items()}
        except (OSError, ValueError):  # unreadable; scoring reports the reason
            return job.measures
        values: dict[str, Result] = {}
        for name in job.measures:
            record = self.cache.get(job, name, self.hashes[job.clip])
            if record is None:
                continue
            result = Result(**record["result"])
            if self.cache.is_stale(job, name, result.reason, record["facts"], result.dependencies):
                continue
            if not (self.per_frame and legacy.lacks_frame_numbers(job, record["facts"])):
                values[name] = result
                self.results[job.clip] = ClipScores(facts=ClipFacts(**record["facts"]), values=values)
        return tuple(name for name in job.measures if name not in values)

    def add(self, job: ClipJob, answer: ClipScores) -> None:
        """Record the results of a job, and cache them.

        A result without a value is cached only if a rerun would fail too: if the clip is the cause, or if weights are
        missing (their hash is part of the key).
        """
        before = self.results.get(job.clip, ClipScores())
        facts = answer.facts if answer.facts.frames else before.facts  # a lost job has no facts
        self.results[job.clip] = ClipScores(facts=facts, values=before.values | answer.values)
        if job.clip not in self.hashes:
            return
        for name, result in answer.values.items():
            lacks_weights = None in (self.protocol["weights"][weight] for weight in registry.find(name).weights)
            if result.status == "ok" or result.lasting or (answer.facts.frames and lacks_weights):
                self.cache.put(job, name, self.hashes[job.clip], {"result": asdict(result), "facts": asdict(facts)})

    def write(self) -> None:
        """Write all tables, each atomically."""
        self.out.mkdir(parents=True, exist_ok=True)
        scores = list(self.scores())
        shareable = [replace(score, reason=clean_text(score.reason)) for score in scores]
        tables.write_rows(self.out / "scores.csv", Score, shareable, self.fingerprint())
        means = [vars(registry.find(mean.measure)) | vars(mean) for mean in self._metric_means(scores)]
        columns = ("measure", "mean", "n_ok", "n_expected", "unit", "better")
        self._write_csv("summary.csv", columns, ([mean[name] for name in columns] for mean in means))
        rows = ((name, *asdict(facts).values()) for name, facts in self._facts_by_clip().items())
        self._write_csv("clips.csv", ("clip", *(fact.name for fact in fields(ClipFacts))), rows)
        if self.per_frame:
            self._write_csv("frames.csv", ("method", "dataset", "clip", "measure", "frame", "value"), self._frames())

    def _write_csv(self, name: str, columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
        files.write_text(self.out / name, cells.csv_of_rows(columns, rows))

    def scores(self) -> Iterator[Score]:
        """Yield the rows so far, in the order of the plan."""
        for name, metric, result in self._results_in_order():
            facts = self.results[name].facts
            yield Score(
                method=self.plan.method,
                dataset=self.plan.card.name,
                clip=name,
                measure=metric,
                version=registry.find(metric).version,
                status=result.status,
                value=result.value if result.status == "ok" else None,
                frames=len(result.series),
                align=self.plan.jobs[0].policy,
                output_sha256=facts.output_sha256,
                reference_sha256=facts.reference_sha256,
                reason=" ".join(result.reason.split()),  # one line
            )

    def fingerprint(self) -> dict[str, Any]:
        """Return what determines the values: data, code, packages, metrics and weights."""
        facts = self._facts_by_clip()
        deep = ", ".join(sorted({role for fact in facts.values() for role in fact.high_bit_depth.split()}))
        return {
            "method": self.plan.method,
            "dataset": self.plan.card.name,
            "card_sha256": files.sha256_of_text(repr(self.plan.card)),
            "clips": self.plan.clips,
            **({"read_by": "opencv"} if self.plan.jobs and self.plan.jobs[0].opencv else {}),
            **({"high_bit_depth": deep} if deep else {}),
            "lq_sha256": {name: fact.lq_sha256 for name, fact in facts.items() if fact.lq_sha256},
            "compared": {name: fact.compared for name, fact in facts.items() if fact.compared},
            "environment": self.origin | self.machine,
            **self.protocol,
            **({"own": {metric.name: self._version_of(metric) for metric in self.plan.own}} if self.plan.own else {}),
        }

    def _version_of(self, metric: CustomMetric) -> str:
        results = (scores.values[metric.name] for scores in self.results.values() if metric.name in scores.values)
        return metric.version_with({name: state for one in results for name, state in (one.dependencies or {}).items()})

    def done(self) -> ScoreOutcome:
        """Return the outcome for the user."""
        scores = list(self.scores())
        facts = self._facts_by_clip()
        parts = [(name, one.alignment.partition("; ")[0]) for name, one in facts.items()]
        noted = [score for score in scores if score.status == "ok" and score.reason not in ("", *bit_depth.NOTES)]
        means = self._metric_means(scores)
        if self.plan.mean == "clips":
            means = summary.with_intervals(means, scores)
        return ScoreOutcome(
            scores=tuple(scores),
            means=tuple(means),
            fingerprint=self.fingerprint(),
            lines=(
                *summary.format_means(means),
                *(f"{name}: {compared}" for name, compared in parts if compared.endswith(pairing.BY_NAME)),
                *(f"{name}: {describe_matrices(one.fitted_matrices)}" for name, one in facts.items() if one.matrix),
                *(f"{score.clip}: {score.reason}" for score in noted),
                *bit_depth.describe(scores, self.fingerprint()),
                *_describe_gt_copies(scores),
                *self.plan.caveats,
            ),
            paths=tuple(self.out / name for name in FILES if self.per_frame or name != "frames.csv"),
            complete=all(score.status == "ok" for score in scores),
        )

    def _metric_means(self, scores: list[Score]) -> list[summary.MetricMean]:
        profile = self.plan.profile
        by_frames = self.plan.mean == "frames"
        means = summary.metric_means(scores, profile.clip_digits if profile else None, by_frames=by_frames)
        count = len(self.plan.jobs)  # an unfinished run has fewer rows
        return [replace(mean, mean=mean.mean if mean.n_ok == count else None, n_expected=count) for mean in means]

    def _facts_by_clip(self) -> dict[str, ClipFacts]:
        return {job.clip: self.results[job.clip].facts for job in self.plan.jobs if job.clip in self.results}

    def _results_in_order(self) -> Iterator[tuple[str, str, Result]]:
        """Yield the clip, metric and result of all values so far, in the order of the plan."""
        for name in self._facts_by_clip():
            values = self.results[name].values
            yield from ((name, metric, values[metric]) for metric in self.plan.measures if metric in values)

    def _frames(self) -> Iterator[tuple[object, ...]]:
        for name, metric, result in self._results_in_order():
            numbers = self.results[name].facts.frame_numbers.split()
            for position, value in zip(result.numbers, result.series, strict=True):
                frame = int(numbers[position]) if numbers else position
                yield self.plan.method, self.plan.card.name, name, metric, frame, value


def _describe_gt_copies(scores: Sequence[Score]) -> Iterator[str]:
    copies = {row.clip for row in scores if row.output_sha256 and row.output_sha256 == row.reference_sha256}
    if copies:
        yield f"{shorten_list(copies)}: the output is a pixel-identical copy of its ground truth"


def _paths_of_job(job: ClipJob) -> dict[str, Path | None]:
    others = {f"other {number}": path for number, path in enumerate(job.others)}
    return {"output": job.output, "reference": job.reference, "lq": job.lq, **others}
