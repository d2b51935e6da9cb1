"""Score one clip: check its alignment, then pass each frame once through all metrics.

Both steps share one decoding pass. If a clip does not fit into memory, the alignment is first estimated on its
beginning and confirmed after the metrics have run. The clip is decoded again only if the two results differ.
Several outputs of one clip take turns frame by frame, so that they share the work on the reference.
"""

import contextlib
import functools
import itertools
import math
import statistics
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, TypeAlias, TypeVar

from tqdm import tqdm

from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.user_code import describe_bug
from oasis.data import builtin, opencv, weights
from oasis.data.video import cuts, pixels
from oasis.data.video.source import Info, clip_info, frame_arrays
from oasis.errors import UserError
from oasis.score import bit_depth, custom_meter, pairing, registry
from oasis.score.align import NOT_ALIGNED, check, matrix, policy
from oasis.score.align.inspection import Inspection, measure_alignment
from oasis.score.align.policy import MATRICES, Matrix, Policy
from oasis.score.decoded import DecodedClip, Grid, Rgb
from oasis.score.devices import torch_threads
from oasis.score.metrics import sharing
from oasis.score.metrics.groups import MeterGroup, make_meters
from oasis.score.metrics.meter import Frame, NoScore, Result, Setting, Unavailable
from oasis.score.metrics.psnr import MAX_PSNR, MAX_PSNR_OF_16_BITS
from oasis.score.pairing import PairedFrames
from oasis.score.registry import Metric
from oasis.score.request import ClipJob, Region, has_untagged_video

Item = TypeVar("Item")
Steps: TypeAlias = Generator[int, None, Item]
"""A computation that pauses after each frame, where it yields the number of frames of the clip."""
FrameUser: TypeAlias = Callable[[Path, int | None, Iterator[Rgb]], None]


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


def score_clip(job: ClipJob) -> ClipScores:
    """Compute all metrics of a clip, as `score_together` does."""
    return score_together([Scoring(job)])[0]


def score_together(outputs: Sequence[Scoring]) -> list[ClipScores]:
    """Compute all metrics for several outputs of one clip. Each gets the values that it would get alone.

    Errors become the `reason` of results without a value. Only a lack of memory is raised, because the job may succeed
    when it runs alone.
    """
    job = outputs[0].job
    running = dict(enumerate(map(_score, outputs)))
    scores: dict[int, ClipScores] = {}
    progress = tqdm(desc=job.clip, unit="frame", leave=False, delay=2, disable=None)
    with torch_threads(job.threads), _keeping_references(), sharing.between_outputs(len(outputs)), progress:
        while running:
            for number, steps in list(running.items()):
                try:
                    progress.total = next(steps)
                except StopIteration as end:
                    scores[number] = end.value
                    del running[number]
            progress.update()
    return [scores[number] for number in range(len(outputs))]


def _score(scoring: Scoring) -> Steps[ClipScores]:
    job = scoring.job
    try:
        clips = _align_output(job)
        scores = yield from clips.scores()
    except Exception as error:  # whatever is wrong with one clip must not stop the others
        failed = _results_of_error(job.measures, error)
        if not isinstance(error, check.Mismatch):
            return ClipScores(values=failed)
        if scoring.is_strict or not error.displaced:
            return ClipScores(values=failed, mismatch=error.finding)
        if not error.displaced.registered:
            failed = _results_of_error(job.measures, UserError(f"{NOT_ALIGNED}; {error}"))
    else:
        if scoring.on_decoded:
            clips.pass_frames_to(scoring.on_decoded)
        return scores
    return (yield from _score_without_reference(job, failed))


def _score_without_reference(job: ClipJob, failed: Mapping[str, Result]) -> Steps[ClipScores]:
    """Return the `failed` results, with scores for the metrics that need only the output."""
    names = tuple(name for name in job.measures if registry.find(name).needs == "nothing")
    alone = Policy(unregistered=True, matrix=policy.parse_policy(job.policy).matrix)
    scores = yield from _score(Scoring(replace(job, measures=names, policy=str(alone)), is_strict=True))
    noted = {
        name: replace(result, reason="; ".join(filter(None, (result.reason, NOT_ALIGNED))))
        for name, result in scores.values.items()
    }
    return replace(scores, values={**failed, **noted})


@contextlib.contextmanager
def compared_frames(job: ClipJob) -> Iterator[tuple[Setting, Iterator[tuple[Frame, Frame]]]]:
    """Provide a clip's `Setting` and the aligned frame pairs that scoring would compare.

    Raises:
        UserError: If the alignment check fails, or there is nothing to compare with.
    """
    with torch_threads(job.threads), _keeping_references():
        clips = _align_output(job)
        clips.settle_by_all_frames()
        if clips.fit.reference_region is None:
            raise UserError("there is no ground truth for this clip")
        yield clips.setting(), clips.pairs()


@contextlib.contextmanager
def _keeping_references() -> Iterator[None]:
    try:
        yield
    finally:
        _decoded_reference.cache_clear()


def find_region(job: ClipJob) -> Region | None:
    """Return the region of the reference that a job's output covers, or None if they cannot be compared."""
    with _keeping_references():
        return _find_region(job)


def _find_region(job: ClipJob) -> Region | None:
    try:
        aligned = _align_output(replace(job, others=()))
        aligned.settle_by_all_frames()
    except Exception:  # reported when that output is scored
        return None
    return Region(aligned.paired, aligned.fit)


def _decoded_clip(
    path: Path, number: int | None, mask: tuple[bool, ...] | None, by_opencv: bool, grid: Grid | None
) -> DecodedClip:
    """Open a clip with the frames in `mask`, or all if that is None. `number` names the matrix of an untagged one."""
    untagged = None if number is None else MATRICES[number]

    def read() -> Iterator[Rgb]:
        if by_opencv:
            return itertools.compress(opencv.read_frames(path), mask or itertools.repeat(True))
        return frame_arrays(path, untagged=untagged, keep_depth=True, mask=mask)

    return DecodedClip(read, grid, path, None if mask is None else sum(mask))


_decoded_reference = functools.lru_cache(maxsize=4)(_decoded_clip)  # ground truth and input, whole and sampled


def _render(name: str) -> tuple[builtin.BuiltinClip, DecodedClip]:
    rendered = builtin.render_clip(name, degraded=False)
    return rendered, DecodedClip(lambda: iter(rendered.hr), Grid())


def _align_output(job: ClipJob) -> "_AlignedClips":
    """Align an output with its reference, using the first pairing of frames that passes the check."""
    if (output := job.output) is None:
        raise UserError("there is no output for this clip")
    allowed = policy.parse_policy(job.policy)
    if job.sample:
        if job.sample.checks_alignment or has_untagged_video(job):
            allowed = _check_sample(replace(job, sample=None), output, job.sample.paired).stated
        return _AlignedClips(job, output, replace(allowed, as_is=not allowed.unregistered), job.sample.paired)
    compared = job.reference if job.has_reference else job.lq
    by_name: Sequence[PairedFrames | None] = []
    if compared is not None and not (allowed.frames or allowed.unregistered):
        by_name = pairing.pair_frames_by_name(_named_like(job, output), compared)
        by_name = pairing.closest_first(output, compared, by_name)
    mismatch = None
    for paired in by_name or (None,):
        try:
            return _AlignedClips(job, output, allowed, paired)
        except check.Mismatch as error:
            mismatch = mismatch or error
    assert mismatch
    raise mismatch


def _named_like(job: ClipJob, output: Path) -> Path:
    """Return the clip whose file names number an output's frames: its input, if only that shows the gaps."""
    if job.reference and job.lq and pairing.frame_numbers(job.lq) and not pairing.frame_numbers(output):
        return job.lq if clip_info(output).frames == clip_info(job.lq).frames else output
    return output


def _check_sample(job: ClipJob, output: Path, sampled: PairedFrames) -> "_AlignedClips":
    """Run the alignment check on the beginning of a whole output, or on the frames of one that has only a sample."""
    if job.reference and job.reference.is_dir() and clip_info(job.reference).frames != len(sampled.other):
        raise UserError("the ground truth and the input have different frames; leave out --sample and --budget")
    if len(sampled.output) < len(sampled.other):
        return _AlignedClips(job, output, policy.parse_policy(job.policy), sampled)
    if (aligned := _align_output(job)).paired:
        raise UserError("the output lacks some frames, so it cannot be sampled; leave out --sample and --budget")
    return aligned


class _AlignedClips:
    """An output and its reference, restricted to the `paired` frames (None for all).

    Raises `check.Mismatch` if the policy `stated` does not cover their differences. Clips that do not fit into memory
    are checked on their beginnings first, and are `settled` only after a full pass together with the metrics. `stated`
    gains the colour matrix of an untagged video that fits better than the assumed one.
    """

    def __init__(self, job: ClipJob, path: Path, stated: Policy, paired: PairedFrames | None) -> None:
        self.job = job
        self.path = path
        self.stated = stated
        self.paired = paired
        self.rendered: builtin.BuiltinClip | None = None
        if job.rendered:
            self.rendered, self._rendered_frames = sharing.once("rendered", job.clip, lambda: _render(job.clip))
        self.clips = self._open_clips()
        self.other = next(name for name in ("reference", "lq", "output") if name in self.clips)
        self.own_numbers = pairing.frame_numbers(path)
        self.other_numbers = pairing.frame_numbers(job.reference if job.has_reference else job.lq)
        self.settled = self.clips["output"].whole and self.clips[self.other].whole
        try:
            self._settle()
        except ValueError:
            if self.settled:
                raise
            self.settle_by_all_frames()

    def _open_clips(self) -> dict[str, DecodedClip]:
        """Open those of the clips "output", "reference" and "lq" that the job has."""
        job, matrices = self.job, self.stated.matrix
        output_mask, other_mask = self.paired or (None, None)
        clips = {"output": _decoded_clip(self.path, matrices.output, output_mask, job.opencv, Grid())}
        if job.rendered:
            clips["reference"] = self._rendered_frames
        elif job.has_reference:
            if job.reference is None:
                raise UserError("there is no ground truth for this clip")
            clips["reference"] = _decoded_reference(job.reference, matrices.reference, other_mask, job.opencv, Grid())
        if job.lq:
            number, grid = (None, None) if "reference" in clips else (matrices.reference, Grid(job.scale, job.native))
            # The input may have the frames of the output, and not those of the ground truth.
            is_like_output = self.paired and not job.sample and clip_info(job.lq).frames != len(self.paired.other)
            mask = output_mask if is_like_output else other_mask
            clips["lq"] = _decoded_reference(job.lq, number, mask, job.opencv, grid)
        return clips

    def settle_by_all_frames(self) -> None:
        """Run the alignment check on the complete clips, unless that was done."""
        if not self.settled:
            self.settled = True
            self._settle()

    def scores(self) -> Steps[ClipScores]:
        """Return the results of all metrics."""
        values = yield from self._measure_all()
        hashed = {name: clip.hashed() for name, clip in self.clips.items()}
        deep = [name for name, frames in hashed.items() if frames.high_bit_depth]
        values = {name: self._note_rounding(registry.find(name), result, deep) for name, result in values.items()}
        for metric in (metric for metric in self.job.own if metric.name in values):
            values[metric.name] = replace(values[metric.name], dependencies=metric.used)
        size = self.sizes[0]
        info = self.clips["output"].info
        assert info  # it is a file
        facts = ClipFacts(
            frames=size.frames,
            size=f"{size.width}x{size.height}",
            decoder="OpenCV" if self.job.opencv else info.decoder,
            rate=_describe_frame_rate(info),
            alignment="; ".join(filter(None, (self.paired and str(self.paired), self.alignment))),
            compared=str(self.fit),
            high_bit_depth=" ".join(deep),
            frame_numbers=" ".join(map(str, self._numbering()[0])),
            matrix=str(Policy(matrix=fitted)) if (fitted := self._fitted_matrices()) else "",
            **{f"{name}_sha256": frames.content().sha256 for name, frames in hashed.items()},
        )
        return ClipScores(facts=facts, values=values)

    def pass_frames_to(self, user: FrameUser) -> None:
        """Give the frames of the output and of the ground truth to a function, if they are those of `frame_arrays`."""
        if not (self.paired or self.job.opencv):
            user(self.path, self.stated.matrix.output, self.clips["output"]())
            if self.job.reference and self.other == "reference":
                user(self.job.reference, self.stated.matrix.reference, self.clips["reference"]())

    def _note_rounding(self, metric: Metric, result: Result, deep: Sequence[str]) -> Result:
        """Say in a result if the metric saw fewer bits than its clips have."""
        seen = {"output", "reference" if metric.needs_gt else "lq" if metric.needs == "input" else ""}
        if result.status != "ok":
            return result
        if any(clip.lost_depth for name, clip in self.clips.items() if name in seen):
            note = bit_depth.BY_DECODER
        else:
            note = bit_depth.BY_METRIC if metric.rounds and seen.intersection(deep) else ""
        return replace(result, reason="; ".join(filter(None, (result.reason, note))))

    def _settle(self) -> None:
        """Decide which parts are compared: by all frames once the clips count as `settled`, else by the beginnings."""
        clip, other_clip = self.clips["output"], self.clips[self.other]
        output, other = (one.sketch(of_all_frames=self.settled) for one in (clip, other_clip))
        sizes = output.size, other.size
        if not self.settled:  # these are the beginnings
            sizes = replace(output.size, frames=clip.frames), replace(other.size, frames=other_clip.frames)
        if not self.other_numbers:  # otherwise it depends on the metric
            self._check_frame_count(sizes[0].frames, sizes[1].frames)
        inspection = Inspection(output=sizes[0], reference=sizes[1])
        if skipped := self._why_unchecked():
            self.alignment = f"not checked{skipped}"
        else:
            read_reference = other_clip if self.settled else (lambda: iter(other_clip.beginning))
            inspection = measure_alignment(output, other, read_reference, degraded=self.other == "lq")
            inspection = replace(inspection, output=sizes[0], reference=sizes[1])
            self.alignment = str(inspection)
            if self._adopt_fitting_matrices(inspection):
                return self._settle()
        self._check(inspection, is_measured=not skipped)

    def _why_unchecked(self) -> str:
        if self.job.generated:
            return ": generated videos drift apart"
        if self.job.sample:
            return " on sampled frames"
        return ": neither --gt nor --lq was given" if self.other == "output" else ""

    def _check(self, inspection: Inspection, *, is_measured: bool) -> None:
        """Choose the compared parts. Raises UserError if the policy does not cover the differences."""
        sizes = inspection.output, inspection.reference
        allowed = Policy(unregistered=True) if self.other == "output" else self.stated
        if is_measured and not (allowed.as_is or allowed.unregistered):
            infos = self.clips["output"].info, self.clips[self.other].info
            _check_frame_rates(infos, (sizes[0].frames, sizes[1].frames))
        allowed = check.check_alignment(inspection, allowed)
        uses_gt = is_measured and self.other == "reference" and not allowed.unregistered
        if uses_gt and (doubt := matrix.describe_doubt(inspection.colour, self._guessed_matrices())):
            raise UserError(doubt)
        if allowed.resize and self.other == "lq" and not (allowed.crop or allowed.shift):
            # Without ground truth, the output keeps its size and the input is upscaled to match.
            allowed = replace(allowed, resize=None)
            sizes = sizes[0], replace(sizes[0], frames=sizes[1].frames)
        self.allowed = allowed
        self.sizes = sizes
        self.fit = self._restrict_to_common(allowed.fit(*sizes))

    def _guessed_matrices(self) -> Matrix:
        """Return the matrices of the untagged videos that nothing but their size has decided."""
        known = self.stated.matrix
        if self.job.opencv or self._fitted_matrices():
            return Matrix()
        is_reference_known = known.reference or self.job.trusts_reference
        return Matrix(
            output=None if known.output else matrix.assumed_matrix(self.clips["output"].info),
            reference=None if is_reference_known else matrix.assumed_matrix(self.clips[self.other].info),
        )

    def _fitted_matrices(self) -> Matrix:
        given, used = policy.parse_policy(self.job.policy).matrix, self.stated.matrix
        return Matrix(
            output=None if given.output else used.output, reference=None if given.reference else used.reference
        )

    def _adopt_fitting_matrices(self, inspection: Inspection) -> bool:
        """Open the clips again if another matrix fits their colours. Return whether that was so."""
        fitting = matrix.fitting_matrices(inspection.colour, self._guessed_matrices(), self.stated.matrix)
        if fitting == self.stated.matrix:
            return False
        self.stated = replace(self.stated, matrix=fitting)
        self.clips = self._open_clips()
        return True

    def _check_frame_count(self, output_frames: int, other_frames: int) -> None:
        """Reject a clip whose length differs from the dataset card, unless a part of it was requested."""
        if self.other == "output":
            if not self.own_numbers or self.own_numbers[-1] >= max(self.job.lengths, default=0):
                _check_length(self.job, "the output", output_frames)
        elif not (self.stated.frames or self.stated.common):
            length = len(self.paired.other) if self.paired else other_frames
            _check_length(self.job, "the reference", length, "; to compare the frames that exist, use --align common")

    def _restrict_to_common(self, fit: policy.Fit) -> policy.Fit:
        """Restrict a fit to the region that the outputs of the other methods also cover."""
        job = self.job
        if not (job.others and fit.reference_region):
            return fit
        regions = job.regions or tuple(_find_region(replace(job, output=path)) for path in job.others)
        for path, region in zip(job.others, regions, strict=True):
            if region is None:
                continue
            if region.paired != self.paired:
                raise UserError(
                    f"{path} lacks different frames than this output, so their common frames cannot be determined"
                )
            fit = fit.within(region.fit)
        return fit

    def _scene_starts(self) -> tuple[int, ...]:
        """Return the numbers, among the compared frames, that start a scene; detected only if a metric needs them."""
        if self.rendered:
            starts: Sequence[int] = self.rendered.cut
        elif "boundary@cut" in self.job.measures and "reference" in self.clips:
            gt = self.clips["reference"]
            starts = sharing.once("cuts", gt, lambda: cuts.find_scene_cuts(map(pixels.round_to_8_bits, gt())))
        else:
            return ()
        frames = self.fit.reference_frames
        return tuple(number - frames.start for number in starts if 0 < number - frames.start < len(frames))

    def pairs(self) -> Iterator[tuple[Frame, Frame]]:
        """Yield the aligned frame pairs of the output and its reference."""
        return zip(self._outputs(), self._references(self.clips[self.other]), strict=False)

    def _outputs(self) -> Iterator[Frame]:
        return (Frame(self.fit.output(frame)) for frame in _part(self.clips["output"](), self.fit.output_frames))

    def _references(self, clip: DecodedClip) -> Iterator[Frame]:
        """Yield the compared parts. Outputs that are scored together get the same objects."""
        fit = self.fit
        for number, rgb in zip(fit.reference_frames, _part(clip(), fit.reference_frames), strict=False):
            yield sharing.once("reference", (clip, number, fit.reference_region), functools.partial(self._cut, rgb))

    def _cut(self, reference: Rgb) -> Frame:
        return Frame(self.fit.reference(reference))

    def setting(self) -> Setting:
        """Return the properties of the clip that metrics need."""
        allowed, rendered = self.allowed, self.rendered
        whole = not (allowed.crop or allowed.shift or allowed.frames or allowed.resize or self.job.others)
        numbers, length = self._numbering()
        return Setting(
            clip=self.job.clip,
            frames=len(self.fit.output_frames),
            height=self.fit.height,
            width=self.fit.width,
            cuts=self._scene_starts(),
            true_flow=(lambda t: (rendered.flow[t], rendered.occluded[t])) if rendered and whole else None,
            device=self.job.device,
            sampled=self.job.sample.scored if self.job.sample else {},
            numbers=numbers,
            length=length,
        )

    def _numbering(self) -> tuple[tuple[int, ...], int]:
        """Return the numbers of the compared frames and the length of the whole clip, if it lacks some frames."""
        if self.job.sample or self.stated.frames:  # these choose frames by their positions
            return (), 0
        if self.paired:
            every = self.other_numbers or tuple(range(len(self.paired.other)))
            numbers = tuple(itertools.compress(every, self.paired.other))
        else:
            fitting = (one for one in (self.job.numbers, self.own_numbers) if len(one) == self.sizes[0].frames)
            every = numbers = next(fitting, ())
        return tuple(_part(numbers, self.fit.output_frames)), every[-1] + 1 if every else 0

    def _has_gaps(self, setting: Setting) -> bool:
        """Return whether frames are missing between the compared ones, other than those that a sample leaves out."""
        numbers = self.job.numbers if self.job.sample else setting.numbers
        return any(later > earlier + 1 for earlier, later in itertools.pairwise(numbers))

    def _check_missing_frames(self, metric: Metric, setting: Setting) -> None:
        """Raise `Unavailable` if a metric cannot bridge gaps, or UserError if it needs a dataset's whole reference."""
        if not metric.single_frames and self._has_gaps(setting):
            raise Unavailable(
                "it needs consecutive frames, and some are missing; if the numbers in the file names do not count "
                "frames, use --align frames:start=0"
            )
        if self.other_numbers and not registry.selects_frames(metric.name):
            self._check_frame_count(self.sizes[0].frames, self.sizes[1].frames)

    def _check_needs(self, metric: Metric) -> None:
        """Raise `Unavailable` if a metric's requirements are not met, or UserError if the input's length is wrong."""
        if metric.needs_gt and "reference" not in self.clips:
            raise Unavailable("it needs a reference, and --gt was not given")
        if metric.needs == "input" and "lq" not in self.clips:
            raise Unavailable("it needs the low-quality input of this clip: pass it with --lq DIR")
        if metric.needs != "nothing" and self.fit.reference_region is None:
            what = "the input" if metric.needs == "input" else "a reference"
            raise Unavailable(f"it needs {what}, which --align unregistered does not use")
        if metric.needs == "input":
            lq = self.clips["lq"]
            expected = self.sizes[1].frames
            frames = expected if lq.frames == expected else sum(1 for _ in lq())  # a file may state a wrong number
            if frames != expected:
                raise UserError(f"the input has {frames} frames, but the ground truth has {expected}")

    def _make_meters(self, setting: Setting) -> tuple[list[MeterGroup], dict[str, Result]]:
        """Return the meters of the job's metrics, and error results for the metrics that cannot run."""
        values: dict[str, Result] = {}
        custom_groups = []
        for name in self.job.measures:
            with _errors_as_results([name], values):
                self._check_missing_frames(registry.find(name), setting)
                self._check_needs(registry.find(name))
                if registry.find_custom(name):
                    custom_groups.append(MeterGroup((name,), custom_meter.make_meter(name, self.job.own, setting)))
        builtin_names = [name for name in self.job.measures if name not in values and not registry.find_custom(name)]
        groups, errors = make_meters(builtin_names, setting)
        return groups + custom_groups, values | {name: _result_of_error(error) for name, error in errors.items()}

    def _measure_all(self) -> Steps[dict[str, Result]]:
        """Return the results by metric."""
        fit, stated = self.fit, self.stated
        setting = self.setting()
        groups, values = self._make_meters(setting)
        for _ in self._feed_meters(groups, values):
            yield setting.frames
        deep = [name for name, clip in self.clips.items() if clip.hashed().high_bit_depth]
        self.settle_by_all_frames()
        if (self.fit, self.stated) != (fit, stated):
            return (yield from self._measure_all())
        # DOVER does its work now, so it comes after the other meters have been freed.
        groups = sorted(_without_failed(groups, values), key=lambda group: group.names[0].startswith("dover@"))
        while groups:
            names, meter = groups.pop(0)
            with _errors_as_results(names, values):
                values |= _limit_frame_values(meter.result(), has_deep_gt="reference" in deep)
        return values

    def _feed_meters(self, groups: Sequence[MeterGroup], failed: dict[str, Result]) -> Iterator[None]:
        """Pass every frame to all meters. A meter that raises an error is recorded in `failed` and gets no more."""
        lq_groups = {names for names, _ in groups if registry.find(names[0]).needs == "input"}
        rounding_groups = {names for names, _ in groups if registry.find(names[0]).rounds}
        for output, gt, lq in self._frames_to_measure(with_input=bool(lq_groups)):
            for names, meter in _without_failed(groups, failed):
                with _errors_as_results(names, failed):
                    meter.add(*_as_defined(output, lq if names in lq_groups else gt, names in rounding_groups))
            yield

    def _frames_to_measure(self, *, with_input: bool) -> Iterator[tuple[Frame, Frame | None, Frame | None]]:
        """Yield the compared parts of the output, the ground truth, and the input at the size of the output."""
        fit, clips = self.fit, self.clips
        has_gt = fit.reference_region and "reference" in clips
        gts: Iterator[Frame | None] = self._references(clips["reference"]) if has_gt else itertools.repeat(None)
        inputs: Iterator[Callable[[], Frame] | None] = itertools.repeat(None)
        if fit.reference_region and "lq" in clips and (with_input or not has_gt):
            numbered = _part(enumerate(clips["lq"]()), fit.reference_frames)
            inputs = (functools.partial(self._resized, number, frame) for number, frame in numbered)
        for output, gt, resized in zip(self._outputs(), gts, inputs, strict=False):  # the counts are checked later
            output.source = gt.itself if gt else resized
            yield output, gt, resized() if resized and with_input else None

    def _resized(self, number: int, lq: Rgb) -> Frame:
        size, region = (self.sizes[1].height, self.sizes[1].width), self.fit.reference_region
        inputs = self.clips["lq"], number, size, region
        return sharing.once("input", inputs, lambda: Frame(pixels.resize_like_opencv(lq, *size)[region]))


def _as_defined(output: Frame, other: Frame | None, rounds: bool) -> tuple[Frame, Frame | None]:
    return (output.rounded, other and other.rounded) if rounds else (output, other)


def _without_failed(groups: Sequence[MeterGroup], failed: Mapping[str, Result]) -> list[MeterGroup]:
    return [group for group in groups if group.names[0] not in failed]


def _part(frames: Iterable[Item], numbers: range) -> Iterator[Item]:
    return itertools.islice(frames, numbers.start, numbers.stop)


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


def _check_length(job: ClipJob, which: str, frames: int, remedy: str = "") -> None:
    """Reject a clip whose length differs from the dataset card, even if output and reference agree."""
    if job.lengths and frames not in job.lengths:
        expected = f"{' or '.join(map(str, job.lengths))} (see `oasis datasets check`)"
        raise UserError(f"{which} has {frames} frames, but the dataset specifies {expected}{remedy}")


@contextlib.contextmanager
def _errors_as_results(names: Sequence[str], values: dict[str, Result]) -> Iterator[None]:
    """Record an exception as the result of these metrics. Networks and libraries raise exceptions of any type."""
    try:
        yield
    except Exception as error:
        values |= _results_of_error(names, error)


def _results_of_error(names: Sequence[str], error: Exception) -> dict[str, Result]:
    result = _result_of_error(error)
    # In a group, only one metric may be at fault, so do not cache the failure for all of them.
    return dict.fromkeys(names, replace(result, lasting=result.lasting and len(names) == 1))


def _limit_frame_values(results: dict[str, Result], has_deep_gt: bool = False) -> dict[str, Result]:
    """Cap per-frame values at the metric's `most`, because the PSNR of an identical frame is infinite."""
    values = {}
    for name, result in results.items():
        metric = registry.find(name)
        cap = MAX_PSNR_OF_16_BITS if metric.most == MAX_PSNR and has_deep_gt and not metric.rounds else metric.most
        if any(value > cap for value in result.series):
            series = tuple(min(value, cap) for value in result.series)
            result = replace(result, value=statistics.fmean(series), series=series)
        if result.status == "ok" and not math.isfinite(result.value):
            result = _result_of_error(NoScore(f"{name} is {result.value} for this clip, which cannot be averaged"))
        values[name] = result
    return values


def _result_of_error(error: Exception) -> Result:
    """Return the result that explains an error, or raise the lack of memory that caused it."""
    cause = error.__cause__ if isinstance(error, UserError | Unavailable) else error
    if cause and is_out_of_memory(cause):
        raise cause from None
    if isinstance(error, ImportError) and error.name == "cv2":  # imported by pyiqa
        error = opencv.explain_import_error(error)
    is_explained = isinstance(error, Unavailable | ValueError | OSError)
    text = str(error) if is_explained and str(error) else f"{type(error).__name__}: {error}"
    if bug := describe_bug(error):
        text = f"unexpected {bug}; this may be a bug in OASIS"
    missing = (Unavailable, weights.MissingWeights, opencv.OpenCVMissing, ModuleNotFoundError)
    lasting = isinstance(error, Unavailable | NoScore)
    return Result(status="unavailable" if isinstance(error, missing) else "failed", reason=text, lasting=lasting)


def _describe_frame_rate(info: Info) -> str:
    notes = ["" if info.constant_rate else "the mean of a variable rate", "interlaced" if info.interlaced else ""]
    return "; ".join(filter(None, [str(info.fps), *notes]))
