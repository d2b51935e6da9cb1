"""Score the outputs of the methods of a benchmark, with the code behind `oasis score`."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from oasis.benchmark.datasets.discovery import BUILTIN, Dataset
from oasis.benchmark.datasets.inputs import BenchClip, PreparedDataset
from oasis.benchmark.methods.base import Method
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.records import ScoreRecord
from oasis.core.files import tables
from oasis.score import registry, undefined_frames, workload
from oasis.score.align import NOT_ALIGNED
from oasis.score.align.colour import AS_IF
from oasis.score.align.policy import parse_policy
from oasis.score.clip import ClipScores, Scoring, find_region
from oasis.score.metrics.meter import NO_USABLE_PAIR, Result
from oasis.score.pairing import PairedFrames, frame_numbers
from oasis.score.request import ClipJob, FrameSample, KnownClip, Plan, Region, plan_known_clips
from oasis.score.sampled_metrics import frames_read, unit_of


class CheckedScores(NamedTuple):
    """The scores of a clip, and the misalignment in spite of which it was scored, if any."""

    scores: ClipScores
    mismatch: str = ""


@dataclass(frozen=True)
class Scored:
    """The rows of one method on one dataset, with their fingerprint."""

    rows: Sequence[tables.Score]
    fingerprint: dict[str, Any]


def metrics_for(dataset: Dataset, request: BenchRequest) -> tuple[str, ...]:
    """Return a dataset's standard metrics, or those of the requested metrics that apply to it (possibly none)."""
    requested = request.metrics_on(dataset.card, dataset.metrics)
    return tuple(name for name in requested if dataset.card.has_gt or not registry.find(name).needs_gt)


def plan_scoring(method: Method, prepared: PreparedDataset, clips: Sequence[BenchClip], request: BenchRequest) -> Plan:
    """Return the scoring plan of a method on a dataset, still without the outputs."""
    allowed = request.allowed
    if prepared.original.name == BUILTIN and not allowed.unregistered:
        allowed = replace(allowed, as_is=True)
    known = [_known_clip(method, clip, prepared.original) for clip in clips]
    card = prepared.original.card
    names = metrics_for(prepared.original, request)
    functions = request.resolved_metrics.functions
    return plan_known_clips(
        method.name, card, known, names, align=str(allowed), device=request.chosen_device, functions=functions
    )


def uncorrected(job: ClipJob) -> ClipJob:
    """Return a job that accepts a shift or a colour change, and scores it as it is."""
    allowed = parse_policy(job.policy)
    return job if allowed.unregistered else replace(job, policy=str(replace(allowed, as_is=True)))


def sampled_job(
    job: ClipJob, sample: Mapping[str, Sequence[int]], length: int, stored: Sequence[int] | None, is_checked: bool
) -> ClipJob:
    """Restrict a job to a sample of a clip of `length` frames, of which the output has those in `stored`, or all."""
    positions = {number: index for index, number in enumerate(frames_read(sample, length))}
    masks = (tuple(number in positions for number in frames) for frames in (stored or range(length), range(length)))
    scored = {name: [positions[number] + _lag(name) for number in numbers] for name, numbers in sample.items()}
    lq = job.lq if job.reference is None or reads_input(sample) else None
    return replace(job, lq=lq, sample=FrameSample(PairedFrames(*masks), scored, checks_alignment=not is_checked))


def reads_input(metrics: Iterable[str]) -> bool:
    """Return whether any metric compares with the LQ input."""
    return any(registry.find(name).needs == "input" for name in metrics)


def records_of(
    outcome: CheckedScores, wanted: Mapping[str, Sequence[int] | None], length: int
) -> Iterator[tuple[str, ScoreRecord]]:
    """Yield each metric of a job with its record, in which frames have their numbers in the clip."""
    frames = frames_read({name: numbers or () for name, numbers in wanted.items()}, length)
    for name, result in outcome.scores.values.items():
        drawn = wanted[name]
        numbers = (frames[position] if drawn else position for position in result.numbers)
        values = {number - _lag(name): value for number, value in zip(numbers, result.series, strict=True)}
        is_undefined = undefined_frames.count(result.reason) or NO_USABLE_PAIR in result.reason
        status = "ok" if drawn and is_undefined and name in result.reason else result.status
        scored = list(drawn or values) if status == "ok" else []
        record = ScoreRecord(
            is_whole=drawn is None,
            status=status,
            value=result.value if status == "ok" and drawn is None else None,
            frames=scored,
            values=list(map(values.get, scored)),
            reason=result.reason,
            misalignment=outcome.mismatch,
            facts=vars(outcome.scores.facts),
            dependencies=result.dependencies,
        )
        yield name, record


def _lag(metric: str) -> int:
    """Return 1 for pairs, which records number by their first frame and a meter by their second."""
    return int(unit_of(metric) == "pair")


def score(outputs: Sequence[Scoring]) -> list[CheckedScores]:
    """Score several outputs of one clip, with the metrics of one device.

    An output `is_strict` if the benchmark ran the method. No files can then have been mixed up, so a shift or a colour
    change is scored uncorrected, unless it is a known mistake of conversion. Outputs that the user supplied fail the
    alignment check instead, except for the metrics that need no reference.
    """
    first = workload.score_together(outputs)
    checked = [
        CheckedScores(replace(scores, values={name: _excused(result) for name, result in scores.values.items()}))
        for scores in first
    ]
    repeated = {
        number: output._replace(job=uncorrected(output.job))
        for number, (output, scores) in enumerate(zip(outputs, first, strict=True))
        if output.is_strict and scores.mismatch and not is_conversion_mistake(scores.mismatch)
        if uncorrected(output.job) != output.job
    }
    second = workload.score_together(list(repeated.values())) if repeated else []
    for number, again in zip(repeated, second, strict=True):
        if not again.mismatch:
            checked[number] = CheckedScores(again, first[number].mismatch)
    return checked


def _excused(result: Result) -> Result:
    """Let a metric be unavailable, and not fail, for a method whose output no --align can register."""
    if result.status == "failed" and result.reason.startswith(NOT_ALIGNED):
        return Result(status="unavailable", reason=NOT_ALIGNED, lasting=True)
    return result


def is_conversion_mistake(finding: str) -> bool:
    """Return whether the alignment check has found swapped channels, or a wrong colour matrix or range."""
    return AS_IF in finding


def find_output_region(job: ClipJob, *, was_run: bool) -> Region | None:
    """Return the part of the reference that an output covers, under the policy by which `score` will accept it."""
    return find_region(job) or (find_region(uncorrected(job)) if was_run else None)


def _known_clip(method: Method, clip: BenchClip, dataset: Dataset) -> KnownClip:
    """Return the files of a clip; supplied outputs are checked against our input only without ground truth."""
    lq = clip.lq if method.gets_input or clip.gt is None else None
    # The files that the benchmark derives from the dataset's own are numbered without gaps.
    originals = dataset.gt_paths.get(clip.name), dataset.inputs.get(clip.name), method.supplied_output(clip)
    numbers = frame_numbers(*originals)[: clip.size.frames if clip.is_truncated else None]
    return KnownClip(
        name=clip.name,
        output=None,
        truth=clip.gt,
        lq=lq,
        scale=clip.size.scale,
        frames=clip.size.frames,
        numbers=numbers,
        trusts_reference=method.gets_input or bool(dataset.inputs),  # see `pair_checks.with_matrix_of_gt`
    )
