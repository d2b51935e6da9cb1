"""Align an output with its reference, with growing certainty, so that the metrics need not wait for the check."""

import contextlib
import itertools
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import Executor, Future
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from oasis.data.video.source import Info, clip_info
from oasis.errors import UserError
from oasis.score import pairing
from oasis.score.align import check, matrix
from oasis.score.align.inspection import Inspection, measure_alignment
from oasis.score.align.policy import Fit, Matrix, Policy, parse_policy
from oasis.score.comparison import Comparison, JobClips
from oasis.score.decoded import Decoders
from oasis.score.pairing import PairedFrames
from oasis.score.request import ClipJob, Region, has_untagged_video


class Proposal(NamedTuple):
    """A comparison that may be scored. If it rests only on the sizes of the clips, `check` is still running."""

    comparison: Comparison
    check: Future[Comparison] | None = None

    def is_refuted(self, *, wait: bool) -> bool:
        """Return whether the check has come to another result."""
        if self.check is None or not (wait or self.check.done()):
            return False
        return self.check.exception() is not None or self.check.result() != self.comparison


def proposals(job: ClipJob, decoders: Decoders, pool: Executor) -> Iterator[Proposal]:
    """Yield the comparison that a job's sizes suggest, the one that its beginning confirms, and that of all frames.

    They are usually equal. Asking for the last one decodes the frames that nobody has read yet.

    Raises:
        check.Mismatch: If the job's policy does not cover the differences between its clips.
    """
    candidates = _candidates(job, decoders)
    first = next(candidates)
    checked = pool.submit(_check_beginning, first)
    confirmed = pool.submit(_confirmed_when_decoded, checked)
    guess = None
    with contextlib.suppress(ValueError, OSError):  # the check reports it
        output, other = (clip.stated_size for clip in first.aligned)
        guess = _choose_parts(first, Inspection(output=output, reference=other), is_measured=False)
    if guess:
        yield Proposal(guess, checked)
    has_passed = checked.exception() is None
    comparison = checked.result() if has_passed else _first_that_passes(itertools.chain([first], candidates))
    yield Proposal(comparison)
    for clip in comparison.opened.aligned:
        clip.hashed()
    yield Proposal(confirmed.result() if has_passed else _confirmed(comparison))


def align(job: ClipJob, decoders: Decoders) -> Comparison:
    """Return the last of the `proposals`."""
    return _confirmed(_first_that_passes(_candidates(job, decoders)))


def region_of(job: ClipJob, decoders: Decoders) -> Region | None:
    """Return the region of the reference that a job's output covers, or None if they cannot be compared."""
    try:
        comparison = align(replace(job, others=()), decoders)
    except Exception:  # reported when that output is scored
        return None
    return Region(comparison.opened.paired, comparison.fit)


def _candidates(job: ClipJob, decoders: Decoders) -> Iterator[JobClips]:
    """Open a job's clips with each pairing of their frames, in the order in which they are tried."""
    stated = parse_policy(job.policy)
    if job.output and job.sample:
        if job.sample.checks_alignment or has_untagged_video(job):
            stated = _check_sample(replace(job, sample=None), job.sample.paired, decoders).opened.stated
        yield JobClips(job, replace(stated, as_is=not stated.unregistered), job.sample.paired, decoders)
        return
    if job.others and job.regions is None:
        job = replace(job, regions=tuple(region_of(replace(job, output=path), decoders) for path in job.others))
    compared = job.reference if job.has_reference else job.lq
    by_name: Sequence[PairedFrames | None] = []
    if job.output and compared and not (stated.frames or stated.unregistered):
        by_name = pairing.pair_frames_by_name(_named_like(job, job.output), compared)
        by_name = pairing.closest_first(job.output, compared, by_name)
    for paired in by_name or (None,):
        yield JobClips(job, stated, paired, decoders)


def _named_like(job: ClipJob, output: Path) -> Path:
    """Return the clip whose file names number an output's frames: its input, if only that shows the gaps."""
    if job.reference and job.lq and pairing.frame_numbers(job.lq) and not pairing.frame_numbers(output):
        return job.lq if clip_info(output).frames == clip_info(job.lq).frames else output
    return output


def _check_sample(job: ClipJob, sampled: PairedFrames, decoders: Decoders) -> Comparison:
    """Run the alignment check on the beginning of a whole output, or on the frames of one that has only a sample."""
    if job.reference and job.reference.is_dir() and clip_info(job.reference).frames != len(sampled.other):
        raise UserError("the ground truth and the input have different frames; leave out --sample and --budget")
    if len(sampled.output) < len(sampled.other):
        return _first_that_passes([JobClips(job, parse_policy(job.policy), sampled, decoders)])
    if (comparison := _first_that_passes(_candidates(job, decoders))).opened.paired:
        raise UserError("the output lacks some frames, so it cannot be sampled; leave out --sample and --budget")
    return comparison


def _first_that_passes(candidates: Iterable[JobClips]) -> Comparison:
    """Return the first comparison that the beginning of its clips allows, or else all their frames."""
    mismatches = []
    for opened in candidates:
        if not all(clip.whole for clip in opened.aligned):
            with contextlib.suppress(ValueError):
                return _compare(opened, of_all_frames=False)
        try:
            return _compare(opened, of_all_frames=True)
        except check.Mismatch as error:
            mismatches.append(error)
    raise mismatches[0]


def _check_beginning(opened: JobClips) -> Comparison:
    """Check whether the metrics may continue. One registered frame can allow that, but cannot forbid it."""
    decides = _guessed_matrices(opened) or all(clip.whole for clip in opened.aligned)
    if not decides:
        with contextlib.suppress(ValueError):
            return _compare(opened, of_all_frames=False, is_quick=True)
    return _compare(opened, of_all_frames=False)


def _confirmed(comparison: Comparison) -> Comparison:
    return comparison if comparison.is_final else _compare(comparison.opened, of_all_frames=True)


def _confirmed_when_decoded(checked: Future[Comparison]) -> Comparison:
    """Check all frames as soon as they are decoded, while the metrics still work on the last ones."""
    for clip in checked.result().opened.aligned:
        clip.wait_for_end()
    return _confirmed(checked.result())


def _compare(opened: JobClips, *, of_all_frames: bool, is_quick: bool = False) -> Comparison:
    """Run the alignment check. The clips are opened again if another colour matrix fits them."""
    clips = opened.aligned
    is_final = of_all_frames or all(clip.whole for clip in clips)
    sketches = [clip.sketch(of_all_frames=is_final) for clip in clips]
    output, other = (sketch.size for sketch in sketches)
    if not is_final:
        output, other = replace(output, frames=clips[0].frames), replace(other, frames=clips[1].frames)
    if not opened.other_numbers:  # otherwise it depends on the metric
        opened.check_frame_count(output, other)
    inspection = Inspection(output=output, reference=other)
    if not (finding := _why_unchecked(opened)):
        read_reference = clips[1] if is_final else clips[1].beginning
        sketch = sketches[0].with_one_sample() if is_quick else sketches[0]
        with opened.decoders.checking:
            inspection = measure_alignment(sketch, sketches[1], read_reference, degraded=opened.other == "lq")
        inspection = replace(inspection, output=output, reference=other)
        fitting = matrix.fitting_matrices(inspection.colour, _guessed_matrices(opened), opened.stated.matrix)
        if fitting != opened.stated.matrix:
            again = JobClips(opened.job, replace(opened.stated, matrix=fitting), opened.paired, opened.decoders)
            return _compare(again, of_all_frames=of_all_frames)
    comparison = _choose_parts(opened, inspection, is_measured=not finding)
    return replace(comparison, finding=finding or str(inspection), is_final=is_final)


def _why_unchecked(opened: JobClips) -> str:
    if opened.job.generated:
        return "not checked: generated videos drift apart"
    if opened.job.sample:
        return "not checked on sampled frames"
    return "not checked: neither --gt nor --lq was given" if opened.other == "output" else ""


def _guessed_matrices(opened: JobClips) -> Matrix:
    """Return the matrices of the untagged videos that nothing but their size has decided."""
    if opened.job.opencv or opened.fitted_matrices:
        return Matrix()
    known, (output, other) = opened.stated.matrix, opened.aligned
    return Matrix(
        output=None if known.output else matrix.assumed_matrix(output.info),
        reference=None if known.reference or opened.job.trusts_reference else matrix.assumed_matrix(other.info),
    )


def _choose_parts(opened: JobClips, inspection: Inspection, *, is_measured: bool) -> Comparison:
    """Return what an inspection lets the metrics compare. Raises UserError if the policy does not cover it."""
    sizes = inspection.output, inspection.reference
    allowed = Policy(unregistered=True) if opened.other == "output" else opened.stated
    if is_measured and not (allowed.as_is or allowed.unregistered):
        _check_frame_rates([clip.info for clip in opened.aligned], [size.frames for size in sizes])
    allowed = check.check_alignment(inspection, allowed)
    uses_gt = is_measured and opened.other == "reference" and not allowed.unregistered
    if uses_gt and (doubt := matrix.describe_doubt(inspection.colour, _guessed_matrices(opened))):
        raise UserError(doubt)
    if allowed.resize and opened.other == "lq" and not (allowed.crop or allowed.shift):
        # Without ground truth, the output keeps its size and the input is upscaled to match.
        allowed = replace(allowed, resize=None)
        sizes = sizes[0], replace(sizes[0], frames=sizes[1].frames)
    return Comparison(opened, allowed, sizes, _restrict_to_common(opened, allowed.fit(*sizes)))


def _restrict_to_common(opened: JobClips, fit: Fit) -> Fit:
    """Restrict a fit to the region that the outputs of the other methods also cover."""
    for path, region in zip(opened.job.others, opened.job.regions or (), strict=False):
        if region is None or not fit.reference_region:
            continue
        if region.paired != opened.paired:
            raise UserError(
                f"{path} lacks different frames than this output, so their common frames cannot be determined"
            )
        fit = fit.within(region.fit)
    return fit


def _check_frame_rates(clips: Sequence[Info | None], counts: Sequence[int]) -> None:
    """Reject clips whose frame rates differ by an integer factor, so that equal indices show different moments.

    Registration can miss this: with little motion, the wrong frames may even score better.
    """
    rates = [info.fps for info in clips if info]
    if len(rates) < 2:
        return
    slow, fast = (0, 1) if rates[0] < rates[1] else (1, 0)
    times = rates[fast] / rates[slow]
    if times > 1 and times.denominator == 1 and 0 <= times * counts[slow] - counts[fast] < times:
        names = "output", "reference"
        raise check.Mismatch(
            f"the {names[fast]} has {times} frames for each frame of the {names[slow]} ({float(rates[fast]):.6g} and "
            f"{float(rates[slow]):.6g} frames per second); keep one frame in {times}, for example with `ffmpeg -vf "
            f"framestep={times}`"
        )
