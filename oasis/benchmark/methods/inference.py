"""Run a model by its protocol. This is the benchmark's only route for networks."""

import contextlib
import heapq
import itertools
import tempfile
import time
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from operator import attrgetter
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import torch
from jaxtyping import Float, UInt
from torch import Tensor
from tqdm import tqdm

from oasis.attention.kernels import sdpa
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods.drift_check import record_drift
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.store.records import OutputRecord
from oasis.core.observer.patching import patched
from oasis.core.runs import user_code
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.seeding import seeded
from oasis.core.runs.threads import read_ahead
from oasis.data.video.source import clip_info, frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.data.video.timestamps import FPS
from oasis.errors import UserError
from oasis.networks.base import Bicubic, SingleImage
from oasis.networks.loader import LoadedModel
from oasis.networks.stack.build import build_stack
from oasis.networks.stack.interface import numbered
from oasis.networks.state import preserved_state
from oasis.upscaling.worker import downscale

BUFFERED_FRAMES = 4
"""So many sampled frames are computed before the encoder starts, which takes far more memory than they do."""
FRAMES_AHEAD = 4
PLAUSIBLE_MEAN = (-0.25, 1.5)
"""Networks overshoot, but frames with a mean outside these bounds are not in 0..1."""


class StoredFrames(NamedTuple):
    """An output that has only some frames.

    Attributes:
        shares: For the number of each frame, the share of its pixels that went through the network.
        seconds: The time that computing them took, without start-up and file I/O.
    """

    path: Path
    shares: Mapping[int, float]
    seconds: float


class Written(NamedTuple):
    """A new output, and what its writer knows of its record."""

    path: Path
    record: OutputRecord = OutputRecord()


class Upscaled(NamedTuple):
    """An output frame, and the share of its pixels that the network computed."""

    number: int
    pixels: Tensor
    computed: float


def for_scale(loaded: LoadedModel, scale: int) -> LoadedModel:
    """Return the model for a dataset. Only bicubic interpolation takes on its scale; at x1, it is the input itself."""
    if not isinstance(getattr(loaded.model, "network", None), Bicubic):
        return loaded
    model = SingleImage(loaded.model.name, scale, Bicubic(scale))
    return replace(loaded, model=model.to(loaded.model.device, loaded.model.dtype))


@contextlib.contextmanager
def running(loaded: LoadedModel, protocol: InferenceProtocol) -> Iterator[None]:
    """Return the block in which a model upscales one clip, with the same kernels for its scores and for its costs."""
    with seeded(protocol.seed), sdpa.use_backends({}), contextlib.ExitStack() as cleanup:
        if loaded.capabilities.is_user_code and not loaded.capabilities.key_frames:
            cleanup.enter_context(preserved_state(loaded.model.network))  # also state that the trial did not reveal
        yield


@torch.no_grad()
def upscale(
    loaded: LoadedModel,
    protocol: InferenceProtocol,
    frames: Iterable[UInt[Tensor, "3 h w"]],
    shrink: int = 1,
    wanted: set[int] | None = None,
) -> Generator[Upscaled, None, None]:
    """Yield each output frame, on the CPU and in the input's bit depth.

    Args:
        loaded: The model.
        protocol: How it runs.
        frames: A clip, which is read only as far ahead as the model needs.
        shrink: The factor by which the model's output is downscaled.
        wanted: The numbers of the frames that are needed, if not all.

    Raises:
        UserError: If an output is not finite, or clearly in another value range.
    """
    capabilities = loaded.capabilities
    frames = iter(frames)
    first = next(frames)
    frames = itertools.chain([first], frames)
    white = torch.iinfo(first.dtype).max
    stack = build_stack(
        loaded.model, protocol.tiling, find_cuts=protocol.cuts, restarts=False, check=False, wanted=wanted
    )
    with running(loaded, protocol):
        if capabilities.is_user_code and not capabilities.key_frames:
            # In float64, the way to [-1, 1] and back changes no bit of what the model gets and gives.
            frames = (frame.double() / (white / 2) - 1 for frame in frames)
        for output in stack(numbered(frames)):
            doubled = (downscale(output.pixels[None], shrink)[0] + 1).float()
            _check(doubled, has_known_range=not capabilities.is_user_code)
            levels = doubled.mul_(white / 2).clamp_(0, white).round_().to(first.dtype).cpu()
            yield Upscaled(output.source.number, levels, output.computed)


def _check(doubled: Float[Tensor, "3 y x"], *, has_known_range: bool) -> None:
    """Check a frame that should be in 0..2."""
    mean = doubled.mean() / 2
    if not mean.isfinite():
        raise UserError("it returned NaN or infinity; if it runs in half precision, try --dtype float32")
    if not (has_known_range or PLAUSIBLE_MEAN[0] < mean < PLAUSIBLE_MEAN[1]):
        raise UserError(
            f"it returned values from {doubled.min() / 2:.3g} to {doubled.max() / 2:.3g} where 0..1 was expected; "
            "check its weights, or declare --value-range and --output-range"
        )


def can_skip_frames(loaded: LoadedModel, protocol: InferenceProtocol) -> bool:
    """Return whether frames or chunks are independent. Noise is not: it depends on how much was drawn before."""
    capabilities = loaded.capabilities
    has_chunks = protocol.tiling is not None and capabilities.context != "recurrent"
    return (capabilities.gives_single_frames or has_chunks) and bool(
        capabilities.is_oasis or capabilities.is_deterministic()
    )


@exact_float32()
def write_output(
    loaded: LoadedModel,
    protocol: InferenceProtocol,
    clip: BenchClip,
    out: Path,
    title: str,
    frames: Sequence[int] | None = None,
    earlier: StoredFrames | None = None,
) -> Written:
    """Upscale a clip into a lossless video. Other threads read and write while the model runs.

    Args:
        loaded: The model.
        protocol: How it runs.
        clip: The clip.
        out: The video.
        title: The method's name in messages.
        frames: The frames that it must have, if not all. This needs `can_skip_frames`.
        earlier: Frames that are copied into it instead of being computed. Their time is added.

    Raises:
        UserError: If the model fails.
    """
    earlier = earlier or StoredFrames(out, {}, 0.0)
    wanted = set(frames or range(clip.size.frames)).difference(earlier.shares) if frames or earlier.shares else None
    shares: dict[int, float] = {}
    is_frame_wise = loaded.capabilities.gives_single_frames and protocol.tiling is None
    clock = _ModelClock(is_frame_wise, [earlier.seconds / len(earlier.shares) for _ in earlier.shares])

    def computed() -> Generator[Upscaled, None, None]:
        outputs = _upscale_clip(loaded, protocol, clip, wanted, clock)
        with user_code.reporting_errors(f"{title} failed on {clip.name}"), contextlib.closing(outputs):
            total = None if frames else clip.size.frames
            label = f"{title}, {clip.name}"
            yield from tqdm(clock.timing(outputs), label, total, unit="frame", leave=False, delay=2, disable=None)

    fps = FPS if clip.recipe else clip_info(clip.lq, frames=2 if frames else None).fps
    started = time.perf_counter()
    # Features are spilled to the work folder, because /tmp is often small, or in RAM.
    with patched(tempfile, {"tempdir": str(out.parent.absolute())}), contextlib.closing(computed()) as outputs:
        rest = _merged(outputs, earlier, shares)
        first = list(itertools.islice(rest, BUFFERED_FRAMES if frames else 0))
        write_clip(out, itertools.chain(first, rest), fps, fast=True)
    copied_seconds = sum(clock.earlier[: max(0, len(shares) - len(clock.seconds))])
    is_whole = len(shares) == clip.size.frames or frames is None
    record = OutputRecord(
        frames=None if is_whole else list(shares),
        shares=list(shares.values()),
        seconds=time.perf_counter() - started + copied_seconds,
        frame_seconds=clock.frame_seconds(),
        computed=fmean(shares.values()) if loaded.capabilities.key_frames else None,
        drift=record_drift(loaded.model, clip, out) if frames is None else None,
    )
    return Written(out, record)


@dataclass
class _ModelClock:
    """Takes the time of each output frame without that of the files, from which the planner forecasts later jobs."""

    is_frame_wise: bool
    earlier: list[float]
    seconds: list[float] = field(default_factory=list)
    _start: float = 0.0

    def timing(self, outputs: Iterable[Upscaled]) -> Iterator[Upscaled]:
        self._start = time.perf_counter()
        for output in outputs:
            self.seconds.append(time.perf_counter() - self._start)
            yield output
            self._start = time.perf_counter()

    def reading(self, frames: Iterable[Tensor]) -> Iterator[Tensor]:
        start = time.perf_counter()
        for frame in frames:
            self._start += time.perf_counter() - start
            yield frame
            start = time.perf_counter()

    def frame_seconds(self) -> float:
        """Return the mean time. A frame-wise model starts up during its first frame, which therefore does not count."""
        warm = self.seconds[1:] if self.is_frame_wise else self.seconds
        return fmean(self.earlier + warm or self.seconds)


def _merged(outputs: Iterable[Upscaled], earlier: StoredFrames, shares: dict[int, float]) -> Iterator[Tensor]:
    """Yield new and earlier frames in order, each once, and record their numbers and computed shares in `shares`."""
    copied = map(Upscaled, earlier.shares, _read(earlier.path), earlier.shares.values())
    for output in heapq.merge(copied, outputs, key=attrgetter("number")):
        if output.number not in shares:
            shares[output.number] = output.computed
            yield output.pixels


def _upscale_clip(
    loaded: LoadedModel, protocol: InferenceProtocol, clip: BenchClip, wanted: set[int] | None, clock: _ModelClock
) -> Generator[Upscaled, None, None]:
    loaded = for_scale(loaded, clip.size.scale)
    shrink = max(1, loaded.model.scale // clip.size.scale)
    if wanted is None or loaded.capabilities.key_frames or not loaded.capabilities.is_frame_wise:
        with contextlib.closing(read_ahead(_read(clip.lq), FRAMES_AHEAD)) as ahead:
            yield from upscale(loaded, protocol, clock.reading(ahead), shrink, wanted)
    elif wanted:  # no other frame is even decoded
        numbers = sorted(wanted)
        frames = clock.reading(map(frames_to_tensor, clip.input_frames(numbers)))
        if len(numbers) == 1 and not clock.earlier:  # the second run has no start-up
            numbers, frames = numbers * 2, iter(list(frames) * 2)
        with contextlib.closing(upscale(loaded, protocol, frames, shrink)) as outputs:
            yield from (output._replace(number=numbers[output.number]) for output in outputs)


def _read(path: Path) -> Iterator[UInt[Tensor, "3 h w"]]:
    yield from map(frames_to_tensor, frame_arrays(path, keep_depth=True))
