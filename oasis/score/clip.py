"""Score the outputs of one clip: `alignment` says which parts are compared, and `pipeline` measures them.

The metrics start at once, while other threads check the alignment: on the beginning of the clips, and in the end on all
frames. All of that shares one decoding. A clip is scored again only if the check changes what is compared.
"""

import contextlib
import threading
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, TypeAlias

from threadpoolctl import threadpool_limits

from oasis.core.runs.threads import thread_pool
from oasis.data.video.source import Info
from oasis.data.video.upright import Pixels
from oasis.errors import UserError
from oasis.score import alignment, bit_depth, pipeline, registry
from oasis.score.align import NOT_ALIGNED, check, policy
from oasis.score.align.policy import Matrix, Policy
from oasis.score.comparison import Comparison, JobClips
from oasis.score.decoded import Decoders
from oasis.score.devices import torch_threads
from oasis.score.metrics import sharing
from oasis.score.metrics.meter import Frame, Result, Setting
from oasis.score.request import ClipJob, Region
from oasis.score.results import capped, results_of_error

Steps: TypeAlias = Generator[alignment.Proposal, pipeline.Outcome, "ClipScores"]
"""The scoring of an output. It yields each comparison that it needs measured, and is sent the outcome."""
FrameUser: TypeAlias = Callable[[Path, int | None, Iterator[Pixels]], None]
_passing_gt = threading.Lock()


@dataclass(frozen=True, kw_only=True)
class ClipFacts:
    """Metadata of a scored clip: size ("WxH"), hashes of the decoded pixels, and the result of the alignment check.

    `compared` describes the part of the reference that was scored. `high_bit_depth` lists those of "output",
    "reference" and "lq" that were scored with more than 8 bits. `frame_numbers` lists the compared frames of a clip
    that lacks some. `matrix` has the colour matrices that were chosen for untagged videos, as --align would state them.
    """

    frames: int = 0
    size: str = ""
    decoder: str = ""
    rate: str = ""
    output_sha256: str = ""
    reference_sha256: str = ""
    lq_sha256: str = ""
    alignment: str = ""
    compared: str = ""
    high_bit_depth: str = ""
    frame_numbers: str = ""
    matrix: str = ""

    @property
    def fitted_matrices(self) -> Matrix:
        """The value of `matrix`."""
        return policy.parse_policy(self.matrix or "none").matrix


@dataclass(frozen=True, kw_only=True)
class ClipScores:
    """The outcome of a job. `mismatch` is the finding of the alignment check, if that failed the clip."""

    facts: ClipFacts = field(default_factory=ClipFacts)
    values: dict[str, Result] = field(default_factory=dict)
    mismatch: str = ""


class Scoring(NamedTuple):
    """A job, and how to run it.

    Attributes:
        job: The clip.
        is_strict: Whether an output that is only displaced also fails the metrics that need no reference.
        on_decoded: After scoring, it gets the path, the stated colour matrix and the frames of each whole clip.
    """

    job: ClipJob
    is_strict: bool = False
    on_decoded: FrameUser | None = None


def score_together(outputs: Sequence[Scoring]) -> list[ClipScores]:
    """Compute all metrics for several outputs of one clip. Each gets the values that it would get alone.

    Errors become the `reason` of results without a value. Only a lack of memory is raised, because the job may succeed
    when it runs alone.
    """
    job = outputs[0].job
    with (
        torch_threads(job.threads),
        threadpool_limits(job.threads, "blas"),  # its idle threads spin, and take the cores from the decoders
        sharing.between_outputs(len(outputs)),
        thread_pool(3 * len(outputs)) as pool,  # for the steps of each output, and for its two checks beside them
        Decoders(job.device, len(outputs)) as decoders,
    ):
        steps = [_score(output, decoders, pool) for output in outputs]
        states = list(pool.map(_advance, steps))
        while waiting := {number: state for number, state in enumerate(states) if not isinstance(state, ClipScores)}:
            outcomes = pipeline.measure_together(list(waiting.values()))
            for number, state in zip(waiting, pool.map(_advance, [steps[n] for n in waiting], outcomes), strict=True):
                states[number] = state
    return [state for state in states if isinstance(state, ClipScores)]


def _advance(steps: Steps, outcome: pipeline.Outcome | None = None) -> alignment.Proposal | ClipScores:
    try:
        return next(steps) if outcome is None else steps.send(outcome)
    except StopIteration as end:
        return end.value


def _score(scoring: Scoring, decoders: Decoders, pool: Executor) -> Steps:
    job = scoring.job
    try:
        comparison, values = yield from _measure(alignment.proposals(job, decoders, pool))
        scores = _with_facts(comparison, values)
    except Exception as error:  # whatever is wrong with one clip must not stop the others
        failed = results_of_error(job.measures, error)
        if not isinstance(error, check.Mismatch):
            return ClipScores(values=failed)
        if scoring.is_strict or not error.displaced:
            return ClipScores(values=failed, mismatch=error.finding)
        if not error.displaced.registered:
            failed = results_of_error(job.measures, UserError(f"{NOT_ALIGNED}; {error}"))
    else:
        if scoring.on_decoded:
            _pass_frames(comparison.opened, scoring.on_decoded)
        return scores
    # A displaced output still gets the metrics that need no reference.
    names = tuple(name for name in job.measures if registry.find(name).needs == "nothing")
    alone = Policy(unregistered=True, matrix=policy.parse_policy(job.policy).matrix)
    scores = yield from _score(Scoring(replace(job, measures=names, policy=str(alone)), is_strict=True), decoders, pool)
    return replace(
        scores, values=failed | {name: _noted(result, NOT_ALIGNED) for name, result in scores.values.items()}
    )


def _measure(
    proposals: Iterator[alignment.Proposal],
) -> Generator[alignment.Proposal, pipeline.Outcome, tuple[Comparison, dict[str, Result]]]:
    """Return the last comparison and its results. One that equals its predecessor is not measured again."""
    previous = next(proposals)
    outcome = yield previous
    for proposal in proposals:
        if proposal.comparison != previous.comparison or isinstance(outcome, pipeline.Refuted):
            outcome = yield proposal
        previous = proposal
    if isinstance(outcome, Exception):
        raise outcome
    return previous.comparison, outcome


def _noted(result: Result, note: str) -> Result:
    return replace(result, reason="; ".join(filter(None, (result.reason, note))))


def _with_facts(comparison: Comparison, measured: Mapping[str, Result]) -> ClipScores:
    """Return the results of the metrics with their notes, and the facts about the clips."""
    opened, size = comparison.opened, comparison.sizes[0]
    hashed = {name: clip.hashed() for name, clip in opened.clips.items()}
    deep = [name for name, frames in hashed.items() if frames.high_bit_depth]
    values = {
        name: _note_rounding(opened, name, capped(name, result, has_deep_gt="reference" in deep), deep)
        for name, result in measured.items()
    }
    for metric in (metric for metric in opened.job.own if metric.name in values):
        values[metric.name] = replace(values[metric.name], dependencies=metric.used)
    info = opened.clips["output"].info
    assert info  # it is a file
    facts = ClipFacts(
        frames=size.frames,
        size=f"{size.width}x{size.height}",
        decoder="OpenCV" if opened.job.opencv else info.decoder,
        rate=_describe_frame_rate(info),
        alignment="; ".join(filter(None, (opened.paired and str(opened.paired), comparison.finding))),
        compared=str(comparison.fit),
        high_bit_depth=" ".join(deep),
        frame_numbers=" ".join(map(str, comparison.numbering()[0])),
        matrix=str(Policy(matrix=fitted)) if (fitted := opened.fitted_matrices) else "",
        **{f"{name}_sha256": frames.content().sha256 for name, frames in hashed.items()},
    )
    return ClipScores(facts=facts, values=values)


def _note_rounding(opened: JobClips, name: str, result: Result, deep: Sequence[str]) -> Result:
    """Say in a result if the metric saw fewer bits than its clips have."""
    metric = registry.find(name)
    seen = {"output", "reference" if metric.needs_gt else "lq" if metric.needs == "input" else ""}
    if result.status != "ok":
        return result
    if any(clip.lost_depth for role, clip in opened.clips.items() if role in seen):
        return _noted(result, bit_depth.BY_DECODER)
    return _noted(result, bit_depth.BY_METRIC if metric.rounds and seen.intersection(deep) else "")


def _describe_frame_rate(info: Info) -> str:
    notes = ["" if info.constant_rate else "the mean of a variable rate", "interlaced" if info.interlaced else ""]
    return "; ".join(filter(None, [str(info.fps), *notes]))


def _pass_frames(opened: JobClips, user: FrameUser) -> None:
    """Give the frames of the output and of the ground truth to a function, if they are those of `frame_arrays`."""
    job, matrices = opened.job, opened.stated.matrix
    if job.output and not (opened.paired or job.opencv):
        user(job.output, matrices.output, opened.clips["output"]())
        if job.reference and opened.other == "reference":
            with _passing_gt:  # so that the other outputs find the work done
                user(job.reference, matrices.reference, opened.clips["reference"]())


@contextlib.contextmanager
def compared_frames(job: ClipJob) -> Iterator[tuple[Setting, Iterator[tuple[Frame, ...]]]]:
    """Provide a clip's `Setting` and the aligned frame pairs that scoring would compare.

    Raises:
        UserError: If the alignment check fails, or there is nothing to compare with.
    """
    with torch_threads(job.threads), threadpool_limits(job.threads, "blas"), Decoders(job.device) as decoders:
        comparison = alignment.align(job, decoders)
        output, other = comparison.part("output"), comparison.part(comparison.opened.other)
        if output is None or other is None or comparison.fit.reference_region is None:
            raise UserError("there is no ground truth for this clip")
        frames = (map(Frame, map(part.cut, part.read())) for part in (output, other))
        yield comparison.setting(), zip(*frames, strict=False)


def find_region(job: ClipJob) -> Region | None:
    """Return the region of the reference that a job's output covers, or None if they cannot be compared."""
    with Decoders("cpu") as decoders:
        return alignment.region_of(job, decoders)
