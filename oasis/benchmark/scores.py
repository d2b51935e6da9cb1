"""Score the outputs of the methods of a benchmark, with the code behind `oasis score`."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from oasis.benchmark.datasets import BUILTIN, BenchedSet
from oasis.benchmark.inputs import Clip, Material
from oasis.benchmark.method_types import Entrant, Output
from oasis.benchmark.request import BenchRequest, Say
from oasis.files import tables
from oasis.report.board.columns import measures_of_set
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


def measures_for(benched: BenchedSet, request: BenchRequest) -> tuple[str, ...]:
    """Return a dataset's standard metrics, or those of the requested metrics that apply to it (possibly none)."""
    if request.metrics is None:
        return measures_of_set(benched.card)
    asked = registry.parse_names(request.metrics)
    return tuple(name for name in asked if benched.card.has_gt or not registry.find(name).needs_truth)


def score_outputs(
    entrant: Entrant, material: Material, outputs: Sequence[Output], request: BenchRequest, workers: int, say: Say
) -> Scored:
    """Score the outputs of one method, in the order of the clips, reusing cached values.

    If the benchmark ran the method, no files can have been mixed up, so a shift or a colour change is the method's own:
    it is reported and scored uncorrected. Outputs that the user supplied fail the alignment check instead.
    """
    plan = _plan(entrant, material, outputs, request, request.allowed)
    scored = score_plan(plan, material, workers)
    failed = {row.clip for row in scored.rows if row.status == "failed"}
    if _is_misaligned(entrant, [job for job in plan.jobs if job.clip in failed], say):
        uncorrected = _plan(entrant, material, outputs, request, replace(request.allowed, as_is=True))
        return score_plan(uncorrected, material, workers)
    return scored


def plans_on_common_region(
    outputs: Mapping[Entrant, Sequence[Output]], material: Material, request: BenchRequest, say: Say
) -> dict[Entrant, Plan]:
    """Plan the scoring of several methods on the pixels and frames that all of their outputs show (--align common)."""
    plans = {}
    for entrant, own in outputs.items():
        plans[entrant] = _plan(entrant, material, own, request, request.allowed)
        if _is_misaligned(entrant, plans[entrant].jobs, say):
            plans[entrant] = _plan(entrant, material, own, request, replace(request.allowed, as_is=True))
    jobs = [job for plan in plans.values() for job in plan.jobs if job.output]
    regions = [(job.clip, job.output, find_region(job)) for job in jobs]

    def with_others(job: ClipJob) -> ClipJob:
        others = [(path, shown) for clip, path, shown in regions if clip == job.clip and path and path != job.output]
        return replace(job, others=tuple(path for path, _ in others), regions=tuple(shown for _, shown in others))

    return {entrant: replace(plan, jobs=tuple(map(with_others, plan.jobs))) for entrant, plan in plans.items()}


def score_plan(plan: Plan, material: Material, workers: int) -> Scored:
    """Score one method on one dataset, with a cache in the work folder."""
    pixels = sum(size.frames * size.height * size.width * size.scale**2 for size in material.sizes.values())
    out = material.work / "scores" / material.dataset / plan.method
    outcome = score_method(plan, out, workers=workers if pixels > PIXELS_FOR_A_WORKER else 1)
    return Scored(list(outcome.scores), outcome.fingerprint)


def _plan(
    entrant: Entrant, material: Material, outputs: Sequence[Output], request: BenchRequest, allowed: Policy
) -> Plan:
    if material.benched.name == BUILTIN and not allowed.unregistered:
        allowed = replace(allowed, as_is=True)
    known = [_known_clip(entrant, clip, output) for clip, output in zip(material.clips, outputs, strict=True)]
    card = replace(material.benched.card, name=material.dataset)
    names = measures_for(material.benched, request)
    return plan_known_clips(entrant.name, card, known, names, align=str(allowed), device=request.device)


def _is_misaligned(entrant: Entrant, jobs: Sequence[ClipJob], say: Say) -> bool:
    """Return whether a method that the benchmark ran fails the alignment check in a way that `as-is` accepts."""
    for job in jobs if entrant.gets_input else ():
        allowed = parse_policy(job.policy)
        mismatch = None if allowed.as_is or allowed.unregistered else _mismatch(job)
        if mismatch and not _mismatch(replace(job, policy=str(replace(allowed, as_is=True)))):
            say(f"{entrant.title} on {job.clip}: {mismatch.finding}; it is scored without correction")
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


def _known_clip(entrant: Entrant, clip: Clip, output: Output) -> KnownClip:
    """Return the files of a clip; supplied outputs are checked against our input only without ground truth."""
    lq = clip.lq if entrant.gets_input or clip.truth is None else None
    return KnownClip(
        name=clip.name, output=output.path, truth=clip.truth, lq=lq, scale=clip.size.scale, frames=clip.size.frames
    )


def with_reasons(scored: Scored, by_clip: Mapping[str, str], by_measure: Mapping[str, str]) -> Scored:
    """Return scores with better reasons: why a method failed on a clip, and why a metric has no weights."""

    def explained(row: tables.Score) -> tables.Score:
        reason = by_clip.get(row.clip) if row.status == "failed" else by_measure.get(row.measure)
        return replace(row, reason=reason) if reason and row.status != "ok" else row

    return replace(scored, rows=[explained(row) for row in scored.rows])
