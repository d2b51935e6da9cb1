"""Estimate the memory that upscaling takes, before computing the first frame."""

from collections import deque
from typing import NamedTuple

from torch import Tensor, nn

from oasis.errors import UserError
from oasis.model.memory import free_bytes
from oasis.model.tiling import Tiling
from oasis.networks.keyframes import stream
from oasis.networks.spilling import memory_budget
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.stack.interface import numbered
from oasis.networks.stack.network import network
from oasis.networks.upscaler import Network
from oasis.profiling.memory import peak_bytes

_BYTES_PER_PIXEL = 28
"""Bytes per output pixel during tile blending and rounding: two copies and a weight."""
_TRACED_LENGTHS = (9, 17)  # the memory for longer clips is extrapolated from these
_ASSUMED_CHANNELS = 4 * 64  # of a network that cannot be traced: four feature maps at the input size
_KERNEL_BYTES = 2**27  # code and workspaces that the first call loads
_ALLOCATOR_FACTOR = 1.5  # resident memory per byte of short-lived tensors


class Requirements(NamedTuple):
    """Estimated peak bytes of `memory` above an idle process with the model, and of `disk` in the temporary folder."""

    memory: int
    disk: int


def requirements(model: Network, tiling: Tiling | None, frames: int, height: int, width: int) -> Requirements:
    """Estimate what `build_stack` needs for a clip without restarts, from shapes alone.

    Args:
        model: Any loaded model. The memory is that of its device.
        tiling: The chunks and tiles; None for whole clips and frames.
        frames: The length of the clip.
        height: The rows of an input frame.
        width: Its columns.
    """
    capabilities = capabilities_of(model)
    input_bytes = 3 * 4 * height * width
    output_bytes = input_bytes * model.scale**2
    length = min(frames, tiling.frames) if tiling else frames
    size = (min(height, tiling.height), min(width, tiling.width)) if tiling else (height, width)
    per_call = min(length, capabilities.max_frames or length)
    features = length * stored_bytes(model, *size)
    disk = max(features - memory_budget(model.device), 0)
    held = features - disk + _BYTES_PER_PIXEL * height * width * model.scale**2
    held += input_bytes * (length if tiling or features else per_call + 2 * sum(capabilities.window))
    if tiling and not capabilities.gives_single_frames:  # a chunk, its parts, and the overlap with its neighbours
        held += output_bytes * (length + 2 * tiling.overlap_frames)
        held += output_bytes * (length - per_call) * size[0] * size[1] // (height * width)
    if capabilities.key_frames:
        held += stream.peak_bytes(height, width, model.scale, (tiling or model.tiling(*size)).frames)
    traced = max(per_call, 2) if capabilities.context == "recurrent" else per_call  # the first frame has no state
    called = _Streamed(model) if tiling is None and capabilities.upscale_lazily else model
    return Requirements(_KERNEL_BYTES + held + _call_bytes(called, model.scale, size, traced), disk)


def stored_bytes(model: Network, height: int, width: int) -> int:
    """Return the bytes of features that a model stores per frame until that frame is upscaled."""
    recurrence = capabilities_of(model).recurrence
    return 0 if recurrence is None else recurrence.stored_channels * height * width * model.dtype.itemsize


class _Streamed(nn.Module):
    """Runs a model as the stack does without a tiling, where each output frame is dropped before the next one."""

    def __init__(self, model: Network) -> None:
        super().__init__()
        self.model = model

    def forward(self, lq: Tensor) -> None:
        deque(network(self.model, lazily=True)(numbered(lq[0].unbind(1))), maxlen=0)


def _call_bytes(model: nn.Module, scale: int, size: tuple[int, int], frames: int) -> int:
    def peak(length: int) -> int:
        assumed = 4 * size[0] * size[1] * (_ASSUMED_CHANNELS + 3 * length * (2 + scale**2))
        return max(network_bytes(model, size, length), assumed)

    short, long = _TRACED_LENGTHS
    traced = peak(min(frames, long))
    growth = (traced - peak(short)) * (frames - long) // (long - short) if frames > long else 0
    return int(_ALLOCATOR_FACTOR * traced) + max(growth, 0)


def tiles_that_fit(model: Network, name: object, size: tuple[int, int], tiling: Tiling) -> Tiling:
    """Return a tiling for frames of this size (rows, columns), halved until there is memory for a network of frames.

    Raises UserError if the output frame, or what key frames hold, does not fit by itself. A GPU keeps the tiling,
    because torch raises a recoverable error there; on a CPU, Linux would kill the process.
    """
    if model.device.type != "cpu":
        return tiling
    has_key_frames = capabilities_of(model).key_frames is not None
    held = stream.peak_bytes(*size, model.scale, tiling.frames) if has_key_frames else 0
    free, output = free_bytes(model.device), max(held, _BYTES_PER_PIXEL * size[0] * size[1] * model.scale**2)
    if output > free:
        remedy = "smaller frames or --no-key-frames" if has_key_frames else "smaller frames"
        raise UserError(
            f"{name}: a {size[1]}x{size[0]} frame needs {output / 1e9:.1f} GB after {model.scale}x upscaling, but "
            f"only {free / 1e9:.1f} GB are free; use {remedy}"
        )
    while network_bytes(model, (min(tiling.height, size[0]), min(tiling.width, size[1]))) > free - held:
        smaller = tiling.halved()
        if smaller is None:
            break
        tiling = smaller
    return tiling


def network_bytes(model: nn.Module, size: tuple[int, int], frames: int = 1) -> int:
    """Return the network's peak memory for frames of this size, or 0 if it cannot be traced from shapes alone."""
    try:
        return peak_bytes(model, 1, 3, frames, *size)
    except Exception:  # it needs values; a user's code may raise anything
        return 0
