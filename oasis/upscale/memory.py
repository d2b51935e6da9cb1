"""Check that upscaled frames fit in memory before computing the first one."""

import torch

from oasis.errors import UserError
from oasis.keyframes import stream
from oasis.model.memory import peak_bytes
from oasis.model.tiling import Tiling
from oasis.runs import limits
from oasis.stack.capabilities import capabilities_of
from oasis.upscale.network import Network

_BYTES_PER_PIXEL = 28
"""Bytes per output pixel during tile blending and rounding: two copies and a weight."""


def free_bytes(device: torch.device) -> int:
    """Return the free memory of a device, including what torch has reserved there but not allocated."""
    if device.type != "cuda":
        return limits.available_memory()
    return torch.cuda.mem_get_info(device)[0] + torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)


def tiles_that_fit(model: Network, name: object, size: tuple[int, int], tiling: Tiling) -> Tiling:
    """Return a tiling for frames of this size (rows, columns), halved until there is memory for a network of frames.

    Raises UserError if the output frame, or what key frames hold, does not fit by itself. Without key frames, CUDA
    keeps the tiling, because torch raises a recoverable error there; on a CPU, Linux would kill the process.
    """
    has_key_frames = capabilities_of(model).key_frames is not None
    if model.device.type != "cpu" and not has_key_frames:
        return tiling
    held = stream.peak_bytes(*size, model.scale, tiling.frames) if has_key_frames else 0
    free, output = free_bytes(model.device), max(held, _BYTES_PER_PIXEL * size[0] * size[1] * model.scale**2)
    if output > free:
        raise UserError(
            f"{name}: a {size[1]}x{size[0]} frame needs {output / 1e9:.1f} GB after {model.scale}x upscaling, but "
            f"only {free / 1e9:.1f} GB are free; use smaller frames{' or --no-key-frames' * has_key_frames}"
        )
    while network_bytes(model, (min(tiling.height, size[0]), min(tiling.width, size[1]))) > free - held:
        smaller = tiling.halved()
        if smaller is None:
            break
        tiling = smaller
    return tiling


def network_bytes(model: Network, size: tuple[int, int], frames: int = 1) -> int:
    """Return the network's peak memory for frames of this size, or 0 if it cannot be traced from shapes alone."""
    try:
        return peak_bytes(model, 1, 3, frames, *size)
    except Exception:  # it needs values; a user's code may raise anything
        return 0
