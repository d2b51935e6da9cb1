"""Check that upscaled frames fit in memory before computing the first one."""

from oasis.errors import UserError
from oasis.model.memory import peak_bytes
from oasis.model.tiling import Tiling
from oasis.networks.base import PublishedNetwork, SingleImage
from oasis.runs import limits

_BYTES_PER_PIXEL = 28
"""Bytes per output pixel during tile blending and rounding: two copies and a weight."""


def tiles_that_fit(model: SingleImage, name: object, size: tuple[int, int], tiling: Tiling) -> Tiling:
    """Return a tiling for frames of this size (rows, columns), halved until there is memory for the network.

    Raises UserError if the output frame alone does not fit. On CUDA the tiling is returned unchanged, because torch
    raises a recoverable error there; on a CPU, Linux would kill the process.
    """
    if model.device.type != "cpu":
        return tiling
    free = limits.available_memory()
    output = _BYTES_PER_PIXEL * size[0] * size[1] * model.scale**2
    if output > free:
        raise UserError(
            f"{name}: a {size[1]}x{size[0]} frame needs {output / 1e9:.1f} GB after {model.scale}x upscaling, but "
            f"only {free / 1e9:.1f} GB are free; use smaller frames"
        )
    while network_bytes(model, (min(tiling.height, size[0]), min(tiling.width, size[1]))) > free:
        smaller = tiling.halved()
        if smaller is None:
            break
        tiling = smaller
    return tiling


def network_bytes(model: PublishedNetwork, size: tuple[int, int], frames: int = 1) -> int:
    """Return the network's peak memory for frames of this size, or 0 if it cannot be traced from shapes alone."""
    try:
        return peak_bytes(model, 1, 3, frames, *size)
    except (AttributeError, NotImplementedError, RuntimeError, TypeError, ValueError):  # it needs values
        return 0
