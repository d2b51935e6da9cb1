"""The clips of a job, and the parts of them that the metrics compare."""

import itertools
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar

from oasis.data import builtin
from oasis.data.video import cuts, pixels
from oasis.data.video.source import clip_info
from oasis.data.video.upright import Pixels
from oasis.errors import UserError
from oasis.score import pairing, registry
from oasis.score.align.policy import ClipSize, Fit, Matrix, Policy, parse_policy
from oasis.score.decoded import DecodedClip, Decoders, Grid
from oasis.score.metrics import sharing
from oasis.score.metrics.meter import Setting, Unavailable
from oasis.score.pairing import PairedFrames
from oasis.score.registry import Metric
from oasis.score.request import ClipJob

Item = TypeVar("Item")


class JobClips:
    """An output and its reference, restricted to the `paired` frames (None for all).

    Attributes:
        stated: The job's policy, and the colour matrix of an untagged video that fits better than the assumed one.
        clips: Those of "output", "reference" and "lq" that the job has.
        other: The name of the clip with which the output is aligned.
    """

    def __init__(self, job: ClipJob, stated: Policy, paired: PairedFrames | None, decoders: Decoders) -> None:
        if job.output is None:
            raise UserError("there is no output for this clip")
        self.job, self.stated, self.paired, self.decoders = job, stated, paired, decoders
        self.rendered: builtin.BuiltinClip | None = None
        matrices, by_opencv = stated.matrix, job.opencv
        output_mask, other_mask = paired or (None, None)
        self.clips = {"output": decoders.open(job.output, matrices.output, output_mask, Grid(), by_opencv=by_opencv)}
        if job.rendered:
            self.rendered, self.clips["reference"] = decoders.render(job.clip)
        elif job.has_reference:
            if job.reference is None:
                raise UserError("there is no ground truth for this clip")
            gt = decoders.open(job.reference, matrices.reference, other_mask, Grid(), by_opencv=by_opencv)
            self.clips["reference"] = gt
        if job.lq:
            has_gt = "reference" in self.clips
            number, grid = (None, Grid()) if has_gt else (matrices.reference, Grid(job.scale, job.native))
            # The input may have the frames of the output, and not those of the ground truth.
            is_like_output = paired and not job.sample and clip_info(job.lq).frames != len(paired.other)
            mask = output_mask if is_like_output else other_mask
            self.clips["lq"] = decoders.open(job.lq, number, mask, grid, by_opencv=by_opencv)
        self.other = next(name for name in ("reference", "lq", "output") if name in self.clips)
        self.own_numbers = pairing.frame_numbers(job.output)
        self.other_numbers = pairing.frame_numbers(job.reference if job.has_reference else job.lq)

    @property
    def aligned(self) -> tuple[DecodedClip, DecodedClip]:
        """The output, and the clip with which it is aligned."""
        return self.clips["output"], self.clips[self.other]

    @property
    def fitted_matrices(self) -> Matrix:
        """The matrices that the alignment check has chosen."""
        given, used = parse_policy(self.job.policy).matrix, self.stated.matrix
        return Matrix(
            output=None if given.output else used.output, reference=None if given.reference else used.reference
        )

    def check_frame_count(self, output: ClipSize, other: ClipSize) -> None:
        """Reject a clip whose length differs from the dataset card, unless a part of it was requested."""
        if self.other == "output":
            if not self.own_numbers or self.own_numbers[-1] >= max(self.job.lengths, default=0):
                self._check_length("the output", output.frames)
        elif not (self.stated.frames or self.stated.common):
            length = len(self.paired.other) if self.paired else other.frames
            self._check_length("the reference", length, "; to compare the frames that exist, use --align common")

    def _check_length(self, which: str, frames: int, remedy: str = "") -> None:
        if self.job.lengths and frames not in self.job.lengths:
            expected = f"{' or '.join(map(str, self.job.lengths))} (see `oasis datasets check`)"
            raise UserError(f"{which} has {frames} frames, but the dataset specifies {expected}{remedy}")


class ClipPart(NamedTuple):
    """Some frames of a clip, resized to `size` if that is given, and then cropped. Outputs share equal parts."""

    clip: DecodedClip
    frames: range
    size: ClipSize | None
    rows: range
    columns: range

    def read(self) -> Iterator[Pixels]:
        """Return the frames as they are decoded."""
        return _part(self.clip(), self.frames)

    def cut(self, frame: Pixels) -> Pixels:
        """Return the part of one of them."""
        whole = pixels.resize_like_opencv(frame, self.size.height, self.size.width) if self.size else frame
        return whole[self.rows.start : self.rows.stop, self.columns.start : self.columns.stop]


@dataclass(frozen=True)
class Comparison:
    """What the metrics compare. Equal comparisons give equal scores.

    Attributes:
        opened: The clips.
        allowed: The policy, with `common` resolved.
        sizes: Those of the output and of its reference.
        fit: Their compared parts.
        finding: What the alignment check has measured.
        is_final: Whether it has seen all frames.
    """

    opened: JobClips
    allowed: Policy
    sizes: tuple[ClipSize, ClipSize]
    fit: Fit
    finding: str = field(default="", compare=False)
    is_final: bool = field(default=False, compare=False)

    def part(self, name: str) -> ClipPart | None:
        """Return the compared part of "output", "reference" or "lq", or None if there is none."""
        fit = self.fit
        region = fit.output_region if name == "output" else fit.reference_region
        if region is None or name not in self.opened.clips:
            return None
        frames = fit.output_frames if name == "output" else fit.reference_frames
        size = {"output": fit.resize, "lq": self.sizes[1]}.get(name)
        return ClipPart(self.opened.clips[name], frames, size, *(range(span.start, span.stop) for span in region))

    def setting(self) -> Setting:
        """Return the properties of the clip that metrics need."""
        allowed, rendered, job = self.allowed, self.opened.rendered, self.opened.job
        whole = not (allowed.crop or allowed.shift or allowed.frames or allowed.resize or job.others)
        numbers, length = self.numbering()
        return Setting(
            clip=job.clip,
            frames=len(self.fit.output_frames),
            height=self.fit.height,
            width=self.fit.width,
            cuts=self._scene_starts(),
            true_flow=(lambda t: (rendered.flow[t], rendered.occluded[t])) if rendered and whole else None,
            device=job.device,
            sampled=job.sample.scored if job.sample else {},
            numbers=numbers,
            length=length,
        )

    def _scene_starts(self) -> tuple[int, ...]:
        """Return the numbers, among the compared frames, that start a scene; detected only if a metric needs them."""
        if self.opened.rendered:
            starts: Sequence[int] = self.opened.rendered.cut
        elif "boundary@cut" in self.opened.job.measures and (gt := self.opened.clips.get("reference")):
            starts = sharing.once("cuts", gt, lambda: cuts.find_scene_cuts(map(pixels.round_to_8_bits, gt())))
        else:
            return ()
        frames = self.fit.reference_frames
        return tuple(number - frames.start for number in starts if 0 < number - frames.start < len(frames))

    def numbering(self) -> tuple[tuple[int, ...], int]:
        """Return the numbers of the compared frames and the length of the whole clip, if it lacks some frames."""
        opened = self.opened
        if opened.job.sample or opened.stated.frames:  # these choose frames by their positions
            return (), 0
        if opened.paired:
            every = opened.other_numbers or tuple(range(len(opened.paired.other)))
            numbers = tuple(itertools.compress(every, opened.paired.other))
        else:
            fitting = (one for one in (opened.job.numbers, opened.own_numbers) if len(one) == self.sizes[0].frames)
            every = numbers = next(fitting, ())
        return tuple(_part(numbers, self.fit.output_frames)), every[-1] + 1 if every else 0

    def check_missing_frames(self, metric: Metric) -> None:
        """Raise `Unavailable` if a metric cannot bridge gaps, or UserError if it needs a dataset's whole reference."""
        job = self.opened.job
        numbers = job.numbers if job.sample else self.numbering()[0]  # the frames that a sample leaves out are no gaps
        if not metric.single_frames and any(later > earlier + 1 for earlier, later in itertools.pairwise(numbers)):
            raise Unavailable(
                "it needs consecutive frames, and some are missing; if the numbers in the file names do not count "
                "frames, use --align frames:start=0"
            )
        if self.opened.other_numbers and not registry.selects_frames(metric.name):
            self.opened.check_frame_count(*self.sizes)

    def check_needs(self, metric: Metric) -> None:
        """Raise `Unavailable` if a metric's requirements are not met, or UserError if the input's length is wrong."""
        clips = self.opened.clips
        if metric.needs_gt and "reference" not in clips:
            raise Unavailable("it needs a reference, and --gt was not given")
        if metric.needs == "input" and "lq" not in clips:
            raise Unavailable("it needs the low-quality input of this clip: pass it with --lq DIR")
        if metric.needs != "nothing" and self.fit.reference_region is None:
            what = "the input" if metric.needs == "input" else "a reference"
            raise Unavailable(f"it needs {what}, which --align unregistered does not use")
        if metric.needs == "input":
            lq, expected = clips["lq"], self.sizes[1].frames
            frames = expected if lq.frames == expected else sum(1 for _ in lq())  # a file may state a wrong number
            if frames != expected:
                raise UserError(f"the input has {frames} frames, but the ground truth has {expected}")


def _part(frames: Iterable[Item], numbers: range) -> Iterator[Item]:
    return itertools.islice(frames, numbers.start, numbers.stop)
