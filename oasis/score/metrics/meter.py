"""The metric interface: a meter receives a clip frame by frame and returns its results at the end.

Most metrics are the mean of a function over frames (`Framewise`) or over pairs of neighbouring frames (`Pairwise`).
A score that is returned as a tensor stays on its device until the clip ends, so that a GPU is never waited for.
"""

import contextlib
import math
import statistics
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple, Protocol, runtime_checkable

import numpy as np
import torch
from jaxtyping import Float32, Shaped, UInt8
from numpy import ndarray
from numpy.typing import NDArray
from torch import Tensor

from oasis.core import luma
from oasis.core.files.tables import Status
from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.precision import default_dtypes, disable_tf32, exact_float32
from oasis.data.video import pixels
from oasis.errors import UserError, one_line
from oasis.score import undefined_frames
from oasis.score.metrics import sharing
from oasis.score.metrics.batch import Batch, Pixels, as_images
from oasis.score.registry import split_frames, split_name

TrueFlow = Callable[[int], tuple[NDArray[np.float32], NDArray[np.bool_]]]
NO_USABLE_PAIR = "has no usable pair of frames"


class Unavailable(Exception):
    """A metric cannot be computed because weights, a program or a reference is missing.

    The message says what would help.
    """


class NoScore(UserError):
    """A metric is undefined for a readable clip. Retrying is pointless until the clip or the metric changes."""


class Frame:
    """One decoded frame, and conversions that several metrics share, each computed once.

    Attributes:
        rgb: The pixels in 0..255: uint8, or float32 for a frame of more than 8 bits.
        source: For an output, returns its ground truth or else its resized input, if either is known.
    """

    _device = "cpu"
    _index = 0

    def __init__(self, rgb: Shaped[ndarray, "h w 3"], source: "Callable[[], Frame] | None" = None) -> None:
        self.rgb = rgb / np.float32(257) if rgb.dtype == np.uint16 else rgb
        self.source = source

    @classmethod
    def batch(cls, images: Sequence[Shaped[ndarray, "h w 3"]], device: str) -> "list[Frame]":
        """Return frames of one size and type that go to a GPU in one copy, and that `batched` scores together.

        A CPU takes them one by one, which needs no copy, and makes each value independent of the others.
        """
        frames = [cls(rgb) for rgb in images]
        if device == "cpu":
            return frames
        batch = Batch([frame.rgb for frame in frames], device)
        for index, frame in enumerate(frames):
            frame._device, frame._batch, frame._index = device, batch, index
        return frames

    @cached_property
    def _batch(self) -> Batch:
        return Batch([self.rgb], self._device)

    def _derived(self, rgb: UInt8[ndarray, "h w 3"]) -> "Frame":
        frame = Frame(rgb, self.source)
        frame._device = self._device
        return frame

    @property
    def pixels(self) -> Shaped[Tensor, "1 h w 3"]:
        """`rgb` on the device of the metrics. It must not be modified."""
        return self._batch.pixels[self._index : self._index + 1]

    def itself(self) -> "Frame":
        """Return the frame. This makes it the `source` of another."""
        return self

    @property
    def rounded(self) -> "Frame":
        """The frame in 8 bits."""
        return self if self.rgb.dtype == np.uint8 else self._rounded  # caching `self` would be a reference cycle

    @cached_property
    def _rounded(self) -> "Frame":
        return self._derived(np.rint(self.rgb).astype(np.uint8))

    @property
    def signed(self) -> Shaped[ndarray, "h w 3"]:
        """RGB in a type that can hold differences."""
        return self.rgb.astype(np.promote_types(self.rgb.dtype, np.int16))

    @cached_property
    def y(self) -> Float32[ndarray, "h w"]:
        """Luma of BT.601 in limited range, 16..235, not rounded, as MATLAB's rgb2ycbcr and BasicSR compute it."""
        return self.rgb.astype(np.float32) @ luma.BT601_LIMITED.astype(np.float32) + 16

    @cached_property
    def y_full(self) -> Float32[ndarray, "h w"]:
        """Luma of BT.601 in full range, 0..255, not rounded: what pyiqa calls Y."""
        return self.rgb.astype(np.float32) @ luma.BT601.astype(np.float32)

    @cached_property
    def grey(self) -> UInt8[ndarray, "h w"]:
        """Grey as OpenCV's RGB2GRAY, rounded: the input of flow algorithms."""
        return pixels.rgb_to_grey(self.rounded.rgb)

    @property
    def is_flat(self) -> bool:
        """Whether the brightness is constant, up to rounding."""
        return bool(np.ptp(self.grey) <= 1)

    @cached_property
    def stored(self) -> "Frame":
        """The frame after a round trip through 8-bit YUV 4:4:4."""
        return self._derived(pixels.through_yuv444(self.rounded.rgb))

    @property
    def tensor(self) -> Float32[Tensor, "1 3 h w"]:
        """RGB in [0, 1] on the device of the metrics: the input of networks."""
        return as_images(self.pixels)


Score = Callable[[Frame, Frame | None], float | Tensor]


def batched(name: str, score: Callable[[Pixels, Frame | None], Shaped[Tensor, "n"]]) -> Score:
    """Return the score of a frame, given that of a batch of outputs with one reference. It runs once for each batch."""

    def of_frame(output: Frame, reference: Frame | None) -> Tensor:
        batch = output._batch
        values = sharing.once(f"{name} batch", (batch, reference), lambda: score(batch.pixels, reference))
        return values[output._index]

    return of_frame


@dataclass(frozen=True, kw_only=True)
class Setting:
    """What a meter needs to know about a clip before its first frame.

    Attributes:
        clip: Name of the clip, for messages.
        frames: Number of frames.
        height: Height of the scored region, in pixels.
        width: Width of the scored region, in pixels.
        cuts: Frames that start a new scene.
        true_flow: If the motion is known, maps t to the flow (H, W, 2) from frame t to t+1 as (dx, dy) in pixels, and
            to the mask (H, W) of pixels that are occluded in frame t+1.
        device: Where the metrics compute.
        sampled: For metrics that score only a sample, its frames; for a pair, the later one.
        numbers: If frames are missing, the number that each of the others has in the whole clip.
        length: In that case, the number of frames of the whole clip.
    """

    clip: str
    frames: int
    height: int
    width: int
    cuts: tuple[int, ...] = ()
    true_flow: TrueFlow | None = None
    device: str = "cpu"
    sampled: Mapping[str, Sequence[int]] = field(default_factory=dict, hash=False)
    numbers: tuple[int, ...] = ()
    length: int = 0


@dataclass(frozen=True, kw_only=True)
class Result:
    """The value of one metric on one clip, or the reason why there is none.

    Attributes:
        value: NaN unless `status` is "ok".
        series: The per-frame (or per-pair) values that were averaged. Empty for metrics of the whole clip.
        numbers: The positions of those frames among the compared ones (for a pair, of the later frame).
        reason: Why there is no value or, if there is one, a note on how it was found.
        lasting: Whether the failure will persist until the clip or the metric changes.
        dependencies: For a custom metric, the states of the files, variables and packages that it has used.
    """

    value: float = math.nan
    series: Sequence[float] = ()
    numbers: Sequence[int] = ()
    status: Status = "ok"
    reason: str = ""
    lasting: bool = False
    dependencies: Mapping[str, str] | None = field(default=None, compare=False)


@runtime_checkable  # jaxtyping's checker asks at run time
class Meter(Protocol):
    """One or more metrics of a clip, computed together because they share work."""

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Add the next frame; `reference` has the same size, and is None without ground truth.

        For metrics that compare with the LQ input, `reference` is the resized input frame.
        """

    def result(self) -> dict[str, Result]:
        """Return the values by full metric name, after the last frame."""


class Framewise:
    """A meter for metrics that are means of per-frame scores.

    A frame without a score is left out only if its ground truth or input has none either, and is then named in the
    result's `reason`. Otherwise the mean is withheld, because a method could win by ruining its hard frames.

    Args:
        scores: For each metric, a function of an output `Frame` and its reference. It returns the score, or a string
            that explains why the protocol does not count the frame. A tensor is read only after the last frame, so a
            score that can be undefined for a valid frame must be a float.
        setting: The clip.
        first: Number of frames to skip at the start of each metric's frame selection.
    """

    _allows_infinity = False

    def __init__(
        self, scores: Mapping[str, Callable[..., float | Tensor | str]], setting: Setting, first: int = 0
    ) -> None:
        self._scores = scores
        self._clip = setting.clip
        self._index = 0
        self._numbers = setting.numbers
        self._frames = {name: setting.sampled.get(name) or scored_frames(name, setting, first) for name in scores}
        self._values: dict[str, dict[int, float]] = {name: {} for name in scores}
        self._length = setting.frames
        self._on_device: dict[str, Tensor] = {}
        self._undefined: dict[str, dict[int, str]] = {name: {} for name in scores}
        self._ruined: dict[str, dict[int, str]] = {name: {} for name in scores}
        self._lacks_source = False
        self._errors: dict[str, str] = {}
        self._reasons = dict.fromkeys(scores, "none of the clip's frames is selected")

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Score the next frame."""
        self._add(FramePair(output, reference), output, reference)

    def _add(self, frames: "FramePair", *args: object) -> None:
        for name in self._scores:
            if self._index in self._frames[name] and (cause := self._score(name, frames, args)):
                causes = self._undefined if self._is_unavoidable(name, frames.output) else self._ruined
                causes[name][self._number_of(self._index)] = cause
        self._index += 1

    def _number_of(self, index: int) -> int:
        return self._numbers[index] if self._numbers else index

    def _is_valid(self, value: float) -> bool:
        return math.isfinite(value) or (self._allows_infinity and not math.isnan(value))

    def _is_unavoidable(self, name: str, output: Frame) -> bool:
        """Return whether the ground truth or input of a frame without a score has none either."""
        if output.source is None:
            self._lacks_source = True
            return False
        source = output.source().rounded
        return pixels.is_blank(source.rgb) or self._is_undefined_for(name, source)

    def _is_undefined_for(self, name: str, source: Frame) -> bool:
        try:
            with exact_inference():
                value = self._scores[name](source, source)
        except Exception as error:
            if not _means_undefined(error, FramePair(source, source)):
                raise
            return True
        return not isinstance(value, str) and math.isnan(value)

    def _score(self, name: str, frames: "FramePair", args: Sequence[object]) -> str:
        """Record the score of the current frame. Return why it is undefined, or "" if it is not."""
        try:
            with exact_inference():
                value = self._scores[name](*args)
        except Exception as error:
            if not _means_undefined(error, frames):
                raise
            self._errors[name] = f"; {type(error).__name__}: {one_line(error, 200)}"
            return frames.flatness() or type(error).__name__.lstrip("_")
        if isinstance(value, str):
            self._reasons[name] = value
        elif isinstance(value, Tensor):
            if name not in self._on_device:
                self._on_device[name] = torch.empty(self._length, dtype=torch.float64, device=value.device)
            self._on_device[name][self._index] = value
            self._values[name][self._index] = math.nan
        elif not self._is_valid(value):
            return frames.flatness() or f"the score is {value}"
        else:
            self._values[name][self._index] = value
        return ""

    def result(self) -> dict[str, Result]:
        """Return each metric's mean and per-frame values. Raises `NoScore` if no frame counts."""
        return {name: self._result(name) for name in self._scores}

    def _fetch_values(self, name: str) -> None:
        fetched = self._on_device.pop(name).tolist()
        for index in [index for index, value in self._values[name].items() if math.isnan(value)]:
            self._record_fetched(name, index, fetched[index])

    def _record_fetched(self, name: str, index: int, value: float) -> None:
        self._values[name][index] = value
        if not self._is_valid(value):
            self._ruined[name][self._number_of(index)] = f"the score is {value}"

    def _result(self, name: str) -> Result:
        if name in self._on_device:
            self._fetch_values(name)
        values = self._values[name]
        if ruined := self._ruined[name]:
            reason = undefined_frames.describe_ruined(name, ruined, has_source=not self._lacks_source)
            return Result(status="failed", reason=f"{reason}{self._errors.get(name, '')}", lasting=True)
        note = undefined_frames.describe(name, self._undefined[name], len(self._frames[name]))
        if not values:
            reason = note or f"{name} {NO_USABLE_PAIR}: {self._reasons[name]}"
            raise NoScore(f"{self._clip}: {reason}{self._errors.get(name, '')}")
        series = list(values.values())
        return Result(value=self._mean(series), series=tuple(series), numbers=tuple(values), reason=note)

    def _mean(self, values: list[float]) -> float:
        return statistics.fmean(values)


class FramePair(NamedTuple):
    """A frame of the output, and that of the reference."""

    output: Frame
    reference: Frame | None

    def flatness(self) -> str:
        """Say which of the two is flat, the usual cause of an undefined score; "" if neither is."""
        if self.output.is_flat:
            return "flat output"
        return "flat reference" if self.reference and self.reference.is_flat else ""


def _means_undefined(error: Exception, frames: FramePair) -> bool:
    """Return whether an error stands for an undefined score: a numerical one, or the rejection of a flat frame."""
    if isinstance(error, UserError) or is_out_of_memory(error):
        return False
    if isinstance(error, (ArithmeticError, np.linalg.LinAlgError, torch.linalg.LinAlgError)):  # type: ignore[attr-defined]
        return True
    if isinstance(error, ValueError) and str(error) == "math domain error":
        return True
    return isinstance(error, AssertionError | ValueError | IndexError | RuntimeError) and bool(frames.flatness())


PairScore = Callable[[int, FramePair, FramePair], float | Tensor | str]
"""Scores a pair of frames, given (number, previous, current); a string result says why the pair is skipped."""


class Pairwise(Framewise):
    """The mean over pairs of neighbouring frames."""

    def __init__(self, scores: Mapping[str, PairScore], setting: Setting) -> None:
        super().__init__(scores, setting, first=1)
        self._before: FramePair | None = None
        for name, numbers in self._frames.items():
            if not numbers:
                count = setting.frames
                few = f"{count} frames, of which only one is selected" if count > 1 else str(count)
                raise NoScore(f"{setting.clip}: {name} needs two consecutive frames, but the clip has {few}")

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Score the next frame with the one before it."""
        now = FramePair(output, reference)
        self._add(now, self._index, self._before, now)
        self._before = now

    def _is_undefined_for(self, name: str, source: Frame) -> bool:
        """Ask only whether the frame before was blank, because a score of pairs may keep state."""
        earlier = self._before and self._before.output.source
        return earlier is not None and pixels.is_blank(earlier().rgb)


def scored_frames(name: str, setting: Setting, first: int = 0) -> Sequence[int]:
    """Return the positions of the frames that a metric scores, without the `first` ones that it selects."""
    selected = _selected_numbers(name, setting.length or setting.frames)[first:]
    if not setting.numbers:
        return selected
    positions = [position for position, number in enumerate(setting.numbers) if number in selected]
    if not positions or (isinstance(selected, tuple) and len(positions) < len(selected)):
        missing = ", ".join([str(number) for number in selected if number not in setting.numbers][:3])
        raise NoScore(
            f"{setting.clip}: frames that {name} scores are missing, such as {missing} (counting from 0); to score "
            "the frames that exist, use a metric that does not select frames"
        )
    return [position for position in positions if position >= first]


def _selected_numbers(name: str, length: int) -> Sequence[int]:
    """Return the frames of a whole clip that a metric scores: by its suffix, by TecoGAN's protocol, or all."""
    base, _, _, numbers = split_name(name)
    if isinstance(numbers, tuple):
        if length <= max(numbers):
            listed = ", ".join(map(str, numbers))
            raise NoScore(
                f"the metric scores frames {listed}, but the clip has only {length} frames; to score all of them, "
                f"use {split_frames(name)[0]}"
            )
        return numbers
    if base.endswith("@tecogan"):
        if length < 5:
            rule = "TecoGAN's protocol skips the first and last 2 frames, so it needs at least 5"
            raise NoScore(f"{rule}, but the clip has {length}")
        numbers = slice(2, -2)
    selected = range(length)[numbers]
    if numbers.start and not selected:
        raise NoScore(f"{name} skips {2 * numbers.start} frames, but the clip has only {length}")
    return selected


def scored_region(name: str, setting: Setting) -> tuple[slice, slice]:
    """Return the rows and columns that a metric scores, centred: all but a border, or by TecoGAN's protocol.

    There each side is the largest multiple of 32 that is at least 16 pixels shorter (thunil/TecoGAN@bc747a4,
    `crop_8x8`).
    """
    base, border, *_ = split_name(name)
    spans = []
    for side in (setting.height, setting.width):
        size = (side - 16) // 32 * 32 if base.endswith("@tecogan") else side - 2 * border
        spans.append(slice((side - size) // 2, (side - size) // 2 + size))
    return spans[0], spans[1]


@contextlib.contextmanager
def exact_inference() -> Iterator[None]:
    """Run networks without gradients and in full float32; cuDNN's TF32, the default, changes LPIPS by up to 1e-3."""
    with torch.inference_mode(), exact_float32(), torch.backends.cudnn.flags(enabled=True, deterministic=True):
        disable_tf32()  # `flags` sets torch's default again
        yield


def known(reference: Frame | None) -> Frame:
    """Return the ground-truth frame, or raise UserError if there is none."""
    if reference is None:
        raise UserError("a full-reference metric was given no reference frame")
    return reference


@default_dtypes()
def measure_clip(
    make: Callable[[Sequence[str], Setting], Meter],
    names: Sequence[str],
    output: Iterable[UInt8[ndarray, "h w 3"]],
    reference: Iterable[UInt8[ndarray, "h w 3"]] | None = None,
    **facts: Any,
) -> dict[str, Result]:
    """Compute metrics for a clip in memory, with the meter factory `make`.

    `facts` are further fields of `Setting`, besides the frame count and size.
    """
    frames = list(output)
    height, width, _ = frames[0].shape
    setting = Setting(**{"clip": "clip"} | facts, frames=len(frames), height=height, width=width)
    meter = make(names, setting)
    for pair in zip(frames, [None] * len(frames) if reference is None else reference, strict=True):
        frame, other = (None if rgb is None else Frame.batch([rgb], setting.device)[0] for rgb in pair)
        assert frame
        frame.source = other.itself if other else None
        meter.add(frame, other)
    return meter.result()


def measure_frames(
    make: Callable[[Sequence[str], Setting], Meter],
    name: str,
    output: Iterable[UInt8[ndarray, "h w 3"]],
    reference: Iterable[UInt8[ndarray, "h w 3"]] | None = None,
) -> float:
    """Return the value of a metric for a clip in memory, as `measure_clip` does."""
    # The clip's name seeds DOVER's sampling.
    return measure_clip(make, [name], output, reference, clip="example")[name].value
