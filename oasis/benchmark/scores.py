"""Score the outputs of the methods of a benchmark, with the code behind `oasis score`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from oasis.benchmark.datasets import BUILTIN, Dataset
from oasis.benchmark.inputs import Clip, PreparedDataset
from oasis.benchmark.method_types import Method, Output
from oasis.benchmark.request import BenchRequest, Log
from oasis.files import tables
from oasis.report.board.columns import dataset_metrics
from oasis.score import registry
from oasis.score.align.check import Mismatch
from oasis.score.align.policy import Policy, parse_policy
from oasis.score.clip import compared_frames, find_region
from oasis.score.request import ClipJob, KnownClip, Plan, plan_known_clips
from oasis.score.scoring import score_method

PIXELS_FOR_A_WORKER = 20e6
"""Fewer output pixels than this are scored faster than a worker process starts."""


@dataclass(frozen=True)
class Scored:
    """The rows of one method on one dataset, with their fingerprint."""

    rows: list[tables.Score]
    fingerprint: dict[str, Any]


def metrics_for(dataset: Dataset, request: BenchRequest) -> tuple[str, ...]:
    """Return a dataset's standard metrics, or those of the requested metrics that apply to it (possibly none)."""
    if request.metrics is None:
        return dataset_metrics(dataset.card)
    requested = registry.parse_names(request.metrics)
    return tuple(name for name in requested if dataset.card.has_gt or not registry.find(name).needs_gt)


def score_outputs(
    method: Method, prepared: PreparedDataset, outputs: Sequence[Output], request: BenchRequest, workers: int, log: Log
) -> Scored:
    """Score the outputs of one method, in the order of the clips, reusing cached values.

    If the benchmark ran the method, no files can have been mixed up, so a shift or a colour change is the method's own:
    it is reported and scored uncorrected. Outputs that the user supplied fail the alignment check instead.
    """
    plan = _plan(method, prepared, outputs, request, request.allowed)
    scored = score_plan(plan, prepared, workers)
    failed = {row.clip for row in scored.rows if row.status == "failed"}
    if _is_misaligned(method, [job for job in plan.jobs if job.clip in failed], log):
        uncorrected = _plan(method, prepared, outputs, request, replace(request.allowed, as_is=True))
        return score_plan(uncorrected, prepared, workers)
    return scored


def plans_on_common_region(
    outputs: Mapping[Method, Sequence[Output]], prepared: PreparedDataset, request: BenchRequest, log: Log
) -> dict[Method, Plan]:
    """Plan the scoring of several methods on the pixels and frames that all of their outputs show (--align common)."""
    plans = {}
    for method, method_outputs in outputs.items():
        plans[method] = _plan(method, prepared, method_outputs, request, request.allowed)
        if _is_misaligned(method, plans[method].jobs, log):
            plans[method] = _plan(method, prepared, method_outputs, request, replace(request.allowed, as_is=True))
    jobs = [job for plan in plans.values() for job in plan.jobs if job.output]
    regions = [(job.clip, job.output, find_region(job)) for job in jobs]

    def with_others(job: ClipJob) -> ClipJob:
        others = [(path, region) for clip, path, region in regions if clip == job.clip and path and path != job.output]
        return replace(job, others=tuple(path for path, _ in others), regions=tuple(region for _, region in others))

    return {method: replace(plan, jobs=tuple(map(with_others, plan.jobs))) for method, plan in plans.items()}


def score_plan(plan: Plan, prepared: PreparedDataset, workers: int) -> Scored:
    """Score one method on one dataset, with a cache in the work folder."""
    pixels = sum(size.frames * size.height * size.width * size.scale**2 for size in prepared.sizes.values())
    out = prepared.work / "scores" / prepared.dataset / plan.method
    outcome = score_method(plan, out, workers=workers if pixels > PIXELS_FOR_A_WORKER else 1)
    return Scored(list(outcome.scores), outcome.fingerprint)


def _plan(
    method: Method, prepared: PreparedDataset, outputs: Sequence[Output], request: BenchRequest, allowed: Policy
) -> Plan:
    if prepared.original.name == BUILTIN and not allowed.unregistered:
        allowed = replace(allowed, as_is=True)
    known = [_known_clip(method, clip, output) for clip, output in zip(prepared.clips, outputs, strict=True)]
    card = replace(prepared.original.card, name=prepared.dataset)
    names = metrics_for(prepared.original, request)
    return plan_known_clips(method.name, card, known, names, align=str(allowed), device=request.device)


def _is_misaligned(method: Method, jobs: Sequence[ClipJob], log: Log) -> bool:
    """Return whether a method that the benchmark ran fails the alignment check in a way that `as-is` accepts."""
    for job in jobs if method.gets_input else ():
        allowed = parse_policy(job.policy)
        mismatch = None if allowed.as_is or allowed.unregistered else _mismatch(job)
        if mismatch and not _mismatch(replace(job, policy=str(replace(allowed, as_is=True)))):
            log(f"{method.title} on {job.clip}: {mismatch.finding}; it is scored without correction")
            return True
    return False


def _mismatch(job: ClipJob) -> Mismatch | None:
    try:
        with compared_frames(job):
            return None
    except Mismatch as error:
        return error
    except Exception:  # any other failure is reported in the rows of the clip
        return None


def _known_clip(method: Method, clip: Clip, output: Output) -> KnownClip:
    """Return the files of a clip; supplied outputs are checked against our input only without ground truth."""
    lq = clip.lq if method.gets_input or clip.gt is None else None
    return KnownClip(
        name=clip.name, output=output.path, truth=clip.gt, lq=lq, scale=clip.size.scale, frames=clip.size.frames
    )


def with_reasons(scored: Scored, by_clip: Mapping[str, str], by_metric: Mapping[str, str]) -> Scored:
    """Return scores with better reasons: why a method failed on a clip, and why a metric has no weights."""

    def explained(row: tables.Score) -> tables.Score:
        reason = by_clip.get(row.clip) if row.status == "failed" else by_metric.get(row.measure)
        return replace(row, reason=reason) if reason and row.status != "ok" else row

    return replace(scored, rows=[explained(row) for row in scored.rows])
