"""Measure the spatial, temporal and colour alignment of two clips."""

import itertools
import math
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np
from einops import rearrange
from jaxtyping import Float, UInt8
from numpy import ndarray

from oasis.score.align import colour, lag
from oasis.score.align.colour import ColourFit
from oasis.score.align.lag import Lag, Run
from oasis.score.align.policy import ClipSize
from oasis.score.align.registration import Placement, register, track_placement
from oasis.score.align.sketches import Sketch, sample_frames

FrameReader = Callable[[], Iterator[UInt8[ndarray, "h w 3"]]]
"""Every call decodes the clip from its first frame on."""
PLACED = "registration places the output"
"""Starts the description of an output's position."""
_REGISTERED_FRAMES = 5
_BLOCK_SIDES = (16, 8)  # pixels; the smaller is used if there are too few large blocks
_MIN_BLOCKS = 64  # per frame, needed for comparing colours
_MIN_COVERAGE = 0.9  # the share of a block that must lie inside the reference
_MAX_MOVE = {False: 0.5, True: 2.0}
"""Tolerated shift over time, in pixels. Correct pairs reach 0.13 against ground truth and 1.5 against LQ input."""
_SAME_ERROR = 1.5  # MSE ratio up to which two positions fit equally well
_LAG_COST_RATIO = 0.6  # a temporal offset is accepted if its cost is below this share of that without one


class Move(NamedTuple):
    """From about output frame `frame` on, the content is shifted by `x` and `y` pixels."""

    frame: int
    x: float
    y: float


@dataclass(frozen=True, kw_only=True)
class Inspection:
    """The measured alignment of an output and its reference.

    Attributes:
        reference: The size of the grid on which they are compared.
        degraded: Whether the reference is a low-quality input.
        placement: The output's position in the reference, or None if the frames have too little texture.
        resized: Whether the output was resized to that grid first.
        lag: Output frame i shows reference frame i + lag. None if there is too little motion to tell.
        colour: The colour fit, or None if the clips are not registered or too small.
        runs: The segments with a constant lag, if there are several.
        move: A change of the spatial shift over time, or None.
        rate: The output frames per reference frame, if the clips span the same time at different frame rates.
    """

    output: ClipSize
    reference: ClipSize
    degraded: bool = False
    placement: Placement | None = None
    resized: bool = False
    lag: int | None = None
    colour: ColourFit | None = None
    runs: tuple[Run, ...] = ()
    move: Move | None = None
    rate: float | None = None

    @property
    def registered(self) -> bool:
        """Whether the output was found in the reference."""
        return self.placement is not None and self.placement.registered

    def __str__(self) -> str:
        where = self.where or "the frames have too little texture to be registered"
        when = "temporal offset " + ("unknown" if self.lag is None else f"{self.lag} frames")
        parts = [where, when, self.jumps, self.moved, str(self.colour) if self.colour else ""]
        return "; ".join(filter(None, parts))

    @property
    def jumps(self) -> str:
        """A description of the changes in temporal offset, or "" if there are none."""
        return " and ".join(
            f"output frames {run.first} to {run.last} show reference frames {run.first + run.lag} to "
            f"{run.last + run.lag}"
            for run in self.runs[:3]
        )

    @property
    def moved(self) -> str:
        """A description of the change in spatial shift, or "" if there is none."""
        if self.move is None:
            return ""
        frame, x, y = self.move
        shift = f"{x:+z.2f}, {y:+z.2f} px"
        return f"from about frame {frame} on, the output is shifted by {shift} relative to its earlier frames"

    @property
    def where(self) -> str | None:
        """A description of the output's position, or None if the frames have too little texture."""
        if self.placement is None:
            return None
        placement = self.placement
        support = f"{placement.matched} of {placement.regions} regions, scatter {placement.scatter:.2f} px"
        if not self.registered:
            return f"the content cannot be registered ({support})"
        whole = ", resized as a whole," if self.resized else ""
        drift = f"drift to the borders {placement.drift_x:+z.2f}, {placement.drift_y:+z.2f} px"
        corner = f"left {placement.x:z.2f}, top {placement.y:z.2f}"
        return f"{PLACED}{whole} at {corner} ({drift}; {support})"


def measure_alignment(first: Sketch, second: Sketch, reference: FrameReader, *, degraded: bool = False) -> Inspection:
    """Measure how two clips are aligned, from the sketches of the output and of its reference.

    `reference` is decoded again if there may be a temporal offset. `degraded` says that it is an LQ input.
    """
    best = unshifted = _register_sketches(first, second, 0)
    likely = unshifted.lags([*([unshifted.placement] if unshifted.placement else []), *unshifted.usual])
    offsets = sorted({guess.lag for guess in likely if guess.error <= 4 * likely[0].error + 1})
    if any(offsets) and unshifted.placement:
        # A wrong temporal offset misregisters moving content, so try all likely offsets.
        frames = range(second.size.frames)
        numbers = {number + offset for offset in offsets for number in _frames_to_register(first, frames, offset)}
        later_reference = replace(second, samples=sample_frames(reference(), numbers, second.size))
        candidates = (_register_sketches(first, later_reference, offset) for offset in offsets if offset)
        shifted = min(candidates, key=lambda candidate: candidate.cost)
        best = shifted if shifted.cost < _LAG_COST_RATIO * unshifted.cost else unshifted
    lags = best.lags([best.placement] if best.placement else best.usual)
    best, runs = _find_runs(best, degraded)
    return Inspection(
        output=first.size,
        reference=second.size,
        degraded=degraded,
        placement=best.placement,
        resized=best.resized,
        lag=lags[0].lag if lags and lags[0].is_certain else None,
        colour=_compare_colours(best, degraded),
        runs=tuple(runs) if len(runs) > 1 else (),
        move=_find_move(best, degraded) if len(runs) < 2 else None,
        rate=lag.find_rate(best.output, best.reference, best.placement or best.usual[0]),
    )


@dataclass(frozen=True, kw_only=True)
class _Registration:
    """The position of an output, resized if that fits better, in a reference that is `lag` frames ahead."""

    output: Sketch
    reference: Sketch
    lag: int
    placement: Placement | None
    resized: bool

    @property
    def usual(self) -> list[Placement]:
        """The typical crop positions, as far as they differ: top left, centre and bottom right."""
        output, reference = self.output.size, self.reference.size
        x, y = reference.width - output.width, reference.height - output.height
        return list(dict.fromkeys(Placement(x=part * x, y=part * y) for part in (0.0, 0.5, 1.0)))

    @property
    def cost(self) -> float:
        """A penalty in pixels for disagreement between regions and for distance from the typical positions."""
        if self.placement is None or not self.placement.mostly_matched:
            return math.inf
        distance = min(math.dist((usual.x, usual.y), (self.placement.x, self.placement.y)) for usual in self.usual)
        return _disagreement(self.placement) + min(0.5, distance) + 0.1

    def lags(self, placements: list[Placement]) -> list[Lag]:
        """Return the best lag for each candidate position, sorted by error."""
        lags = [best for placement in placements if (best := lag.find_lag(self.output, self.reference, placement))]
        return sorted(lags, key=lambda match: match.error)


def _register_sketches(output: Sketch, reference: Sketch, lag_tried: int) -> _Registration:
    """Register the output. If its size differs, try it both as a crop and as a resized full frame."""
    numbers = _frames_to_register(output, reference.samples, lag_tried)
    references = [reference.samples[number + lag_tried].luma for number in numbers]

    def placed(sketch: Sketch, *, resized: bool) -> _Registration:
        placement = register([sketch.samples[number].luma for number in numbers], references) if numbers else None
        return _Registration(output=sketch, reference=reference, lag=lag_tried, placement=placement, resized=resized)

    part = placed(output, resized=False)
    if part.placement is None or _same_size(output.size, reference.size):
        return part
    whole = placed(output.resized(reference.size), resized=True)
    if whole.placement is None or not whole.placement.mostly_matched:
        return part
    fits_better = _disagreement(whole.placement) < _disagreement(part.placement)
    return whole if fits_better or not part.placement.mostly_matched else part


def _frames_to_register(output: Sketch, references: Container[int], lag_tried: int) -> list[int]:
    """Choose a few frames common to both clips, avoiding the first and last, which methods restore from padding."""
    numbers = sorted(number for number in output.samples if number + lag_tried in references)
    inner = numbers[1:-1] if len(numbers) > _REGISTERED_FRAMES else numbers
    chosen = np.linspace(0, len(inner) - 1, min(_REGISTERED_FRAMES, len(inner))).round().astype(int)
    return [inner[i] for i in chosen]


def _find_runs(best: _Registration, degraded: bool) -> tuple[_Registration, list[Run]]:
    """Return the segments of the output with a constant lag, and the registration under which they fit.

    In a panning shot, delayed frames look like a spatial shift. In that case the shift is reset to zero.
    """
    placement, usual = best.placement, best.usual[0]
    result = lag.find_runs(best.output, best.reference, placement or usual, degraded=degraded)
    if len(result.runs) > 1 and placement and _same_size(best.output.size, best.reference.size):
        other = lag.find_runs(best.output, best.reference, usual, degraded=degraded)
        if len(other.runs) > 1 and other.error <= _SAME_ERROR * result.error:
            return replace(best, placement=replace(placement, x=0.0, y=0.0, drift_x=0.0, drift_y=0.0)), other.runs
    return best, result.runs


def _find_move(best: _Registration, degraded: bool) -> Move | None:
    """Return how the spatial shift changes over time, as when the crop changes halfway or frames are delayed.

    A single deviating frame does not count, because the method may have distorted it.
    """
    numbers = sorted(number for number in best.output.samples if number + best.lag in best.reference.samples)
    if best.placement is None or not best.placement.mostly_matched or len(numbers) < 2:
        return None
    shifts = track_placement(
        [best.output.samples[number].luma for number in numbers],
        [best.reference.samples[number + best.lag].luma for number in numbers],
        best.placement,
    )
    is_valid = np.isfinite(shifts[:, 0])
    shifts, numbers = shifts[is_valid], list(itertools.compress(numbers, is_valid))
    if len(numbers) < 2:
        return None
    # Split at the frame that minimises the sum of squared deviations on both sides.
    parts = [(shifts[:split], shifts[split:]) for split in range(1, len(numbers))]
    spreads = [sum(float(((side - side.mean(0)) ** 2).sum()) for side in part) for part in parts]
    spread, (before, after) = min(zip(spreads, parts, strict=True), key=lambda item: item[0])
    x, y = (np.median(after, axis=0) - np.median(before, axis=0)).tolist()
    is_single_frame = min(len(before), len(after)) == 1 < len(numbers) - 2
    if is_single_frame or math.hypot(x, y) <= max(_MAX_MOVE[degraded], 4 * math.sqrt(spread / len(numbers))):
        return None
    return Move(numbers[len(before)], x, y)


def _disagreement(placement: Placement) -> float:
    return abs(placement.drift_x) + abs(placement.drift_y) + placement.scatter


def _same_size(output: ClipSize, reference: ClipSize) -> bool:
    return (output.width, output.height) == (reference.width, reference.height)


def _compare_colours(best: _Registration, degraded: bool) -> ColourFit | None:
    output, reference, placement = best.output, best.reference, best.placement
    numbers = _frames_to_register(output, reference.samples, best.lag)
    if placement is None and _same_size(output.size, reference.size):
        placement = Placement(x=0.0, y=0.0)
    if placement is None or not numbers or not placement.registered:
        return None
    for side in _BLOCK_SIDES:
        x, y = _block_edges(output, side)
        output_means = _block_means(output, numbers, x, y)
        x = x + placement.x + placement.drift_x * (2 * x / output.size.width - 1)
        y = y + placement.y + placement.drift_y * (2 * y / output.size.height - 1)
        reference_means = _block_means(reference, [number + best.lag for number in numbers], x, y)
        common = np.isfinite(reference_means[:, 0])
        if np.count_nonzero(common) >= _MIN_BLOCKS * len(numbers):
            break
    else:
        return None
    fit = colour.compare_colours(output_means[common], reference_means[common])
    # Restored contrast and compression of the input look like such mistakes; only swapped channels are certain.
    return replace(fit, mistake=None) if degraded and fit.mistake != colour.SWAPPED else fit


def _block_edges(output: Sketch, block_side: int) -> list[Float[ndarray, "edges"]]:
    """Return the edges of blocks in x and y, in pixels. Blocks are so large that blur does not lower their contrast."""
    rows, columns = next(iter(output.samples.values())).colour.shape[:2]
    edges = []
    for cells, pitch, colour_pitch in zip((columns, rows), output.pitch, output.colour_pitch, strict=True):
        side = pitch * math.ceil(block_side / pitch)
        edges.append(colour_pitch * np.arange(0, cells + 1, round(side / colour_pitch)))
    return edges


def _block_means(
    clip: Sketch, numbers: list[int], x: Float[ndarray, "columns"], y: Float[ndarray, "rows"]
) -> Float[ndarray, "n 3"]:
    """Return the mean colours of some frames in the blocks between the edges `x` and `y`; NaN outside the frame.

    Both clips get this one box filter. Interpolating only one of them would blur it, which looks like a gain.
    """
    colours = np.stack([clip.samples[number].colour for number in numbers]).astype(np.float32)
    across = _area_weights(x / clip.colour_pitch[0], colours.shape[2])
    down = _area_weights(y / clip.colour_pitch[1], colours.shape[1])
    means = np.einsum("yv,tvuc,xu->tyxc", down, colours, across, optimize=True)
    return rearrange(means, "t y x c -> (t y x) c").astype(np.float64)


def _area_weights(edges: Float[ndarray, "edges"], cells: int) -> Float[ndarray, "blocks cells"]:
    """Return the share that each cell has in each block, whose `edges` are given in cells."""
    starts = np.arange(cells)
    overlaps = np.diff(np.clip(edges[:, None], starts, starts + 1), axis=0)
    covered = overlaps.sum(axis=1)
    covered[covered < _MIN_COVERAGE * np.diff(edges)] = np.nan
    return (overlaps / covered[:, None]).astype(np.float32)
