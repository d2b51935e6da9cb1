"""Run a model by its protocol. This is the benchmark's only route for networks, both for scoring and for timing."""

import contextlib
import itertools
import tempfile
from collections.abc import Generator, Iterable, Iterator
from pathlib import Path
from statistics import fmean
from typing import NamedTuple
from unittest import mock

import torch
from jaxtyping import Float, UInt
from torch import Tensor
from tqdm import tqdm

from oasis import video
from oasis.benchmark.drift_check import record_drift
from oasis.benchmark.inputs import Clip, pick
from oasis.benchmark.protocol import Protocol
from oasis.benchmark.stopwatch import Elapsed, Stopwatch
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel
from oasis.networks.state import preserved_state, seeded
from oasis.runs import user_code
from oasis.runs.precision import exact_float32
from oasis.stack.build import build_stack
from oasis.stack.interface import numbered
from oasis.upscale.worker import downscale

PLAUSIBLE_MEAN = (-0.25, 1.5)
"""Networks overshoot, but frames with a mean outside these bounds are not in 0..1."""


class Written(NamedTuple):
    """A new output, its run time and, with key frames, the share of its pixels that went through the network."""

    path: Path
    elapsed: Elapsed | None = None
    computed: float | None = None


@torch.no_grad()
def upscale(
    loaded: LoadedModel, protocol: Protocol, frames: Iterable[UInt[Tensor, "3 h w"]], *, shrink: int = 1
) -> Generator[tuple[UInt[Tensor, "3 y x"], float], None, None]:
    """Yield each output frame, on the CPU and in the input's bit depth, with the share that the network computed.

    Args:
        loaded: The model.
        protocol: How it runs.
        frames: A clip, which is read only as far ahead as the model needs.
        shrink: The factor by which the model's output is downscaled.

    Raises:
        UserError: If an output is not finite, or clearly in another value range.
    """
    capabilities = loaded.capabilities
    frames = iter(frames)
    first = next(frames)
    frames = itertools.chain([first], frames)
    white = torch.iinfo(first.dtype).max
    stack = build_stack(loaded.model, protocol.tiling, find_cuts=protocol.cuts, restarts=False, check=False)
    with seeded(protocol.seed), contextlib.ExitStack() as cleanup:
        if capabilities.is_user_code and not capabilities.key_frames:
            cleanup.enter_context(preserved_state(loaded.model.network))  # also state that the trial did not reveal
            # In float64, the way to [-1, 1] and back changes no bit of what the model gets and gives.
            frames = (frame.double() / (white / 2) - 1 for frame in frames)
        for output in stack(numbered(frames)):
            doubled = (downscale(output.pixels[None], shrink)[0] + 1).float()
            _check(doubled, has_known_range=not capabilities.is_user_code)
            yield doubled.mul_(white / 2).clamp_(0, white).round_().to(first.dtype).cpu(), output.computed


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


@exact_float32()
def write_output(loaded: LoadedModel, protocol: Protocol, clip: Clip, out: Path, title: str) -> Written:
    """Upscale a clip into the lossless video `out`. Raises UserError, which names `title`, if the model fails."""
    shares = []

    def frames() -> Generator[UInt[Tensor, "3 y x"], None, None]:
        lq = map(video.frames_to_tensor, video.frame_arrays(clip.whole.lq, keep_depth=True))
        outputs = upscale(loaded, protocol, lq, shrink=max(1, loaded.model.scale // clip.size.scale))
        with user_code.reporting_errors(f"{title} failed on {clip.name}"), contextlib.closing(outputs):
            wanted = pick(outputs, clip.selection.frames) if clip.selection else outputs
            for frame, computed in _with_progress(wanted, clip, title):
                shares.append(computed)
                yield frame

    fps = video.clip_info(clip.lq).fps
    stopwatch = Stopwatch()
    # Features are spilled to the work folder, because /tmp is often small, or in RAM.
    with mock.patch.object(tempfile, "tempdir", str(out.parent.absolute())), contextlib.closing(frames()) as outputs:
        video.write_clip(out, outputs, fps)
    elapsed = stopwatch.elapsed()
    if clip.selection is None:
        record_drift(loaded.model, clip, out)
    return Written(out, elapsed, fmean(shares) if loaded.capabilities.key_frames else None)


def _with_progress(outputs: Iterable[tuple[Tensor, float]], clip: Clip, title: str) -> Iterator[tuple[Tensor, float]]:
    label = f"{title}, {clip.name}"
    yield from tqdm(outputs, label, clip.size.frames, unit="frame", leave=False, delay=2, disable=None)
