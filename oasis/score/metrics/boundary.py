"""Ratio of the error at chunk, tile and scene boundaries to the error elsewhere; 1 means no visible boundary."""

import math
import statistics
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import torch
from jaxtyping import Bool, Float
from numpy import ndarray
from torch import Tensor

from oasis.score.metrics.meter import Frame, Result, Setting, Unavailable, known
from oasis.score.registry import boundary_sizes


class BoundaryMasks(NamedTuple):
    """Masks of n errors: those at a boundary, and those in the interior; some may be neither."""

    boundary: Bool[ndarray, " n"]
    interior: Bool[ndarray, " n"]


class BoundaryMeter:
    """Errors of the change between neighbouring frames, rows and columns.

    With e = output - reference, in grey levels, they are |e(t) - e(t-1)|, |e(y) - e(y-1)| and |e(x) - e(x-1)|.
    Raises `Unavailable` if a clip has no such boundary, or no interior.
    """

    def __init__(self, names: Sequence[str], setting: Setting) -> None:
        self._masks = {
            name: _seam_masks(name, setting) if len(boundary_sizes(name)) == 2 else _frame_pair_masks(name, setting)
            for name in names
        }
        self._axes = {axis for masks in self._masks.values() for axis in masks}
        lengths = setting.frames, setting.height, setting.width
        self._errors = [torch.zeros(length - 1, dtype=torch.float64, device=setting.device) for length in lengths]
        self._before: Float[Tensor, "h w 3"] | None = None
        self._index = 0

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Add the next frame. Raises ValueError if there is no reference."""
        error = output.pixels[0].float() - known(reference).pixels[0]
        if 0 in self._axes and self._before is not None:
            self._errors[0][self._index - 1] = (error - self._before).abs_().mean(dtype=torch.float64)
        for axis in self._axes - {0}:
            self._errors[axis] += error.diff(dim=axis - 1).abs_().mean(dim=(2 - axis, 2), dtype=torch.float64)
        self._before = error
        self._index += 1

    def result(self) -> dict[str, Result]:
        """Return the ratios; for tile seams, the mean over both directions."""
        results = {}
        for name, masks_by_axis in self._masks.items():
            ratios = (
                boundary_ratio(self._errors[axis].numpy(force=True), masks) for axis, masks in masks_by_axis.items()
            )
            results[name] = Result(value=statistics.fmean(ratios))
        return results


make = BoundaryMeter


def boundary_ratio(errors: Float[ndarray, " n"], masks: BoundaryMasks) -> float:
    """Return the ratio of mean errors at boundaries and in the interior: 1 for 0 / 0, and infinite for x / 0."""
    boundary, interior = float(errors[masks.boundary].mean()), float(errors[masks.interior].mean())
    if interior == 0:
        return 1.0 if boundary == 0 else math.inf
    return boundary / interior


def _frame_pair_masks(name: str, setting: Setting) -> dict[int, BoundaryMasks]:
    """Return the boundary masks of consecutive frame pairs, indexed by the later frame: 1, 2, ..."""
    later = np.arange(1, setting.frames)
    across = np.isin(later, setting.cuts)
    chunk = boundary_sizes(name)
    near = later % chunk[0] == 0 if chunk else np.isin(later, [t + side for t in setting.cuts for side in (-1, 1)])
    masks = BoundaryMasks(near & ~across, ~near & ~across)
    wrong = {
        "none of its {} pairs of frames is at such a boundary": masks.boundary,
        "all of its {} pairs of frames are at boundaries": masks.interior,
    }
    for text, mask in wrong.items():
        if not mask.any():
            cuts = ", ".join(map(str, setting.cuts)) or "none"
            raise Unavailable(f"{setting.clip}: {name}: {text.format(len(later))}; scene cuts: {cuts}")
    return {0: masks}


def _seam_masks(name: str, setting: Setting) -> dict[int, BoundaryMasks]:
    """Return the seam masks for steps between rows (axis 1) and columns (axis 2), indexed by the later one."""
    masks_by_axis = {}
    for axis, (side, size) in enumerate(zip((setting.height, setting.width), boundary_sizes(name), strict=True), 1):
        seams = np.arange(1, side) % size == 0
        if seams.any():
            masks_by_axis[axis] = BoundaryMasks(seams, ~seams)
    if not masks_by_axis:
        sides = f"{setting.height}x{setting.width}"
        raise Unavailable(f"{setting.clip}: {name}: no seam lies within frames of {sides} pixels")
    return masks_by_axis
