"""Upscale frames in memory."""

import warnings
from collections.abc import Iterable, Iterator

from jaxtyping import UInt8
from torch import Tensor

from oasis.data.video.tensors import from_network
from oasis.model.tiling import Tiling
from oasis.networks.stack import drift
from oasis.networks.stack.build import build_stack
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.stack.interface import numbered
from oasis.networks.upscaler import Network


def upscale(
    model: Network, frames: Iterable[UInt8[Tensor, "3 h w"]], tiling: Tiling, *, find_cuts: bool | None = None
) -> Iterator[UInt8[Tensor, "3 y x"]]:
    """Upscale frames in memory, one chunk at a time (one frame at a time for single-image networks).

    If memory runs out, it logs that and retries with smaller tiles. Where a recurrent network drifts within a chunk,
    it restarts the state, and warns once.

    Args:
        model: The network.
        frames: RGB frames, 0..255.
        tiling: The size and overlap of chunks and tiles.
        find_cuts: Never let a chunk cross a scene cut, as `oasis upscale` does. By default only with key frames.

    Yields:
        Each frame, upscaled by the model's scale.

    Raises:
        UserError: If no tile size fits in memory, or an output is not finite or has a single colour.
    """
    find_cuts = bool(capabilities_of(model).key_frames) if find_cuts is None else find_cuts
    stack = build_stack(model, tiling, find_cuts=find_cuts, retries=True)
    has_warned = False
    last = None
    for output in stack(numbered(frames)):
        if output.made == "restarted" and not has_warned:
            has_warned = True
            number = output.source.number
            message = drift.describe_restarts([(number, number + drift.STRIDE)])
            warnings.warn(f"{message}; later drift is handled in the same way", stacklevel=2)
        if last is None or output.pixels is not last:
            last = output.pixels
            levels = from_network(output.pixels)
        yield levels.clone()  # the caller may modify it
