"""A tolerance without ground truth, in units of a network's distance to itself.

Flip the input, and flip the output back: the result is as good as the original output, but differs from it. That
difference grows with what the network invents, so it is the unit in which a variant's difference is judged.
benchmarks/experiments/self_distance.py compares the verdicts with the ground truth.

Example:
    >>> unit = measure(original[some], flipped_output(upscale, lq[some]), lpips)  # doctest: +SKIP
    >>> max(shares(compare(variant, original, unit, some, lpips)).values()) <= 1  # doctest: +SKIP
"""

import math
import statistics
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor

from oasis.redundancy.inputs.samples import Frames
from oasis.redundancy.options import Tolerance

Distance = Callable[[Tensor, Tensor], Tensor]
"""LPIPS between two frames `(1, 3, y, x)` in 0..1."""
UNITS = {"lpips": (0.003, 0.06), "pixels": (0.5, 400.0), "colour": (1.0, 12.0)}
"""What is added to each self-distance, for a symmetric network, and its largest value, for a very asymmetric one.

`pixels` is the mean squared error of RGB levels, and `colour` the same between the means of blocks.
"""
LIMITS = {"lpips": 2.0, "pixels": 2.0, "colour": 0.75, "blur": 0.05, "tile": 12.0}
"""What a variant may have at the default tolerance: three self-distances, a share of the sharpness, and decibels."""
WORST_CLIP = 1.5
"""A single clip may have this multiple of the LPIPS that their mean may have."""
REGION = 2.0
"""The flattest and the darkest region of all footage, which are extremes, may have this multiple of every limit."""
COLUMNS = tuple(f"self_{name}" for name in LIMITS)
BLOCK, TILE = 16, 32
MAX_SHIFT = 8
"""The largest misalignment that is undone, in output pixels. Training on subsampled input gives `scale - 1`."""
_MISALIGNED = 0.9  # a shift must leave less than this share of the squared error
_ALIGNED_ROWS = 64
_SHARPNESS_FLOOR = 8.0
_BLOCKS = {"pixels": 1, "colour": BLOCK}
_TILE_FLOORS = {"pixels": 16.0, "colour": 4.0}


def flipped_output(upscale: Callable[[Frames], Frames], lq: Frames) -> Frames:
    """Return a network's output for frames whose left and right are swapped, swapped back."""
    return upscale(lq.flip(3)).flip(3)


def measure(original: Frames, flipped: Frames, lpips: Distance) -> dict[str, float]:
    """Return the self-distances, from a few frames of a clip's output and the same frames of `flipped_output`."""
    flipped = _aligned(flipped, original)
    errors = _tile_errors(flipped, original)
    unit = {"lpips": _mean_lpips(flipped, original, lpips), **{name: float(errors[name].mean()) for name in _BLOCKS}}
    capped = {name: min(value, UNITS[name][1]) for name, value in unit.items()}
    return capped | {"detail": float(errors["detail"].mean())}


def compare(
    variant: Frames, original: Frames, unit: Mapping[str, float], some: Sequence[int], lpips: Distance
) -> dict[str, float]:
    """Return the `COLUMNS` of a variant's output for one clip.

    LPIPS and sharpness are scored on `some` frames, and the rest on all.
    """
    errors, few = _tile_errors(variant, original), list(some)
    distances = {name: float(errors[name].mean()) for name in _BLOCKS}
    distances["lpips"] = _mean_lpips(variant[few], original[few], lpips)
    row = {f"self_{name}": value / (unit[name] + UNITS[name][0]) for name, value in distances.items()}
    ours, theirs = (statistics.fmean(map(_sharpness, clip[few])) for clip in (variant, original))
    # The self-distance of a tile follows its detail, so a smooth tile is not excused by a detailed one beside it.
    detail = errors["detail"] / unit["detail"]
    worst = max(float((errors[name] / (unit[name] * detail + floor)).max()) for name, floor in _TILE_FLOORS.items())
    return row | {"self_blur": 1 - ours / theirs, "self_tile": 10 * math.log10(max(worst, 1.0))}


def pool(rows: Sequence[Mapping[str, Any]]) -> dict[str, float]:
    """Return the means of several clips' rows, with the worst tile and the LPIPS of the worst clip; NaN without any."""
    values = {name: [row[name] for row in rows if name in row] or [math.nan] for name in COLUMNS}
    worst = {"self_tile": max(values["self_tile"]), "self_worst_clip": max(values["self_lpips"])}
    return {name: statistics.fmean(column) for name, column in values.items()} | worst


def shares(means: Mapping[str, Any], max_distance: float = Tolerance.max_distance) -> dict[str, float]:
    """Return the share of each limit that a row of `compare` uses, or what `pool` gives for several."""
    factor = max(max_distance / LIMITS["lpips"], 1e-9)
    limits = {name: factor * limit for name, limit in LIMITS.items()}
    limits["tile"] = max(LIMITS["tile"] + 10 * math.log10(factor), 1e-9)
    used = {name: max(0.0, means[f"self_{name}"]) / limit for name, limit in limits.items()}
    return used | {"clip": means.get("self_worst_clip", 0.0) / (WORST_CLIP * limits["lpips"])}


def _aligned(flipped: Frames, original: Frames) -> Frames:
    """Undo a horizontal shift. Flipping moves the output of an off-centre network by twice its offset."""
    width = original.shape[3]

    def shifted(rows: Tensor, shift: Tensor) -> Tensor:
        spectrum = torch.fft.rfft(torch.cat([rows, rows.flip(-1)], -1).float())
        return torch.fft.irfft(spectrum * torch.exp(1j * math.pi / width * shift * torch.arange(width + 1)))[
            ..., :width
        ]

    step = max(1, original.shape[2] // _ALIGNED_ROWS)
    moved, fixed = flipped[:, 1, ::step], original[:, 1, ::step]

    def error(shift: Tensor) -> float:
        return float((shifted(moved, shift) - fixed)[..., MAX_SHIFT:-MAX_SHIFT].square().mean())

    shift = min(torch.arange(-MAX_SHIFT, MAX_SHIFT + 0.5, 0.5), key=error)
    shift = min(shift + torch.arange(-8, 9) / 32, key=error)
    if not error(shift) < _MISALIGNED * error(torch.zeros(())):
        return flipped
    aligned = torch.stack([shifted(frame, shift).round_().clamp_(0, 255).byte() for frame in flipped])
    border = math.ceil(abs(shift))  # only one of the two outputs shows these columns
    aligned[..., :border] = original[..., :border]
    aligned[..., -border:] = original[..., -border:]
    return aligned


def _mean_lpips(frames: Frames, others: Frames, lpips: Distance) -> float:
    with torch.no_grad():
        return statistics.fmean(float(lpips(a[None] / 255, b[None] / 255)) for a, b in zip(frames, others, strict=True))


def _sharpness(frame: Tensor) -> float:
    """Return the RMS of the Laplacian of green. The floor hides a texture of a level or less, which nobody sees."""
    green = frame[1].float()
    laplacian = green[:-2, 1:-1] + green[2:, 1:-1] + green[1:-1, :-2] + green[1:-1, 2:] - 4 * green[1:-1, 1:-1]
    return math.sqrt(float(laplacian.square().mean()) + _SHARPNESS_FLOOR**2)


def _tile_errors(frames: Frames, original: Frames) -> dict[str, Tensor]:
    """Return the squared errors of each tile of each frame, and the original's `detail`: its variance within 4x4."""

    def energy(image: Tensor, block: int) -> Tensor:
        blocks = F.avg_pool2d(image, block, ceil_mode=True) if block > 1 else image
        return F.avg_pool2d(blocks.square().mean(0, keepdim=True), TILE // block, ceil_mode=True)

    rows = []
    for frame, other in zip(frames, original, strict=True):
        reference = other.float()
        difference, detail = frame - reference, (energy(reference, 1) - energy(reference, 4)).clamp(min=0) + 1
        rows.append({name: energy(difference, block) for name, block in _BLOCKS.items()} | {"detail": detail})
    return {name: torch.cat([row[name] for row in rows]) for name in rows[0]}
