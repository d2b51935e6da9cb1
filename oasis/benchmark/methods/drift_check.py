"""Find drift in a network's output after it was timed. The benchmark never restarts a state, as papers do not."""

from collections.abc import Iterable, Iterator
from pathlib import Path

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.data.video.reading import frame_tensors
from oasis.data.video.tensors import from_network, to_network
from oasis.networks.stack import drift
from oasis.networks.stack.build import build_stack, isolated
from oasis.networks.stack.interface import Frame, Output, as_stepper, numbered
from oasis.networks.stack.restarts import with_restarts
from oasis.networks.upscaler import Network
from oasis.upscaling.worker import downscale

TOLERANCE = 4 * drift.TOLERANCE
"""The excess that is worth a warning: from there on, BasicVSR lost more than 1 dB on training clips."""


def record_drift(model: Network, clip: BenchClip, out: Path) -> int | None:
    """Return the frame from which an output drifts, for its record, or None."""
    if not drift.can_drift(model, clip.size.frames):
        return None
    stack = isolated(build_stack(model, None, restarts=False, check=False), model)

    def afresh(frames: Iterable[Frame]) -> Iterator[Output]:
        for output in stack(Frame(frame.pixels.to(model.dtype), frame.number) for frame in frames):
            smaller = downscale(output.pixels[None], max(model.scale // clip.size.scale, 1))[0].nan_to_num()
            yield Output(output.source, to_network(from_network(smaller)).cpu())  # as it would be stored

    def stored(frames: Iterable[Frame]) -> Iterator[Output]:
        return map(Output, frames, map(to_network, frame_tensors(out)))

    outputs = with_restarts(as_stepper(stored), afresh, clip.name, TOLERANCE)(
        numbered(map(to_network, frame_tensors(clip.lq)))
    )
    return next((output.source.number for output in outputs if output.made == "restarted"), None)
