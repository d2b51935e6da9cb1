"""Compare a dataset's own LQ input with its ground truth, on the first frames of a few clips."""

import contextlib
import itertools
import statistics
from collections.abc import Iterator, Mapping
from pathlib import Path

import numpy as np
from einops import reduce
from jaxtyping import Float, UInt8
from numpy import ndarray

from oasis.data.video import pixels
from oasis.data.video.source import clip_info, frame_arrays
from oasis.errors import UserError
from oasis.score.align import matrix
from oasis.score.align.colour import compare_colours
from oasis.score.align.policy import Matrix
from oasis.score.align.registration import register

MAX_CLIPS = 3
MAX_SIDE = 512
"""The side of the central part of a frame in which a shift is measured, in pixels of the ground truth."""
TOLERANCE = 0.3
"""How far a measured shift may be from that of sampling at a corner, in pixels of the ground truth."""
BLOCK = 4
"""The side of the blocks whose mean colours are compared, in pixels of the input."""


def input_shift(gt_paths: Mapping[str, Path], inputs: Mapping[str, Path]) -> float:
    """Return by how many pixels of the ground truth an input is shifted because it was sampled at a corner, or 0.

    Networks expect an input pixel at the centre of its block. At x4, sampling the top left pixel shifts it by 1.5.
    """
    shifts = []
    for gt, lq, scale in _first_frames(gt_paths, inputs):
        height, width = gt.shape[:2]
        centre = tuple(slice(max(0, side - MAX_SIDE) // 2, (side + MAX_SIDE) // 2) for side in (height, width))
        enlarged = pixels.resize_like_opencv(lq, height, width)
        lumas = ([pixels.rgb_to_grey(frame[centre])] for frame in (enlarged, gt))
        if (placement := register(*lumas)) and placement.registered:
            corner = (scale - 1) / 2
            is_at_corner = all(abs(abs(shift) - corner) < TOLERANCE for shift in (placement.x, placement.y))
            shifts.append(corner if is_at_corner else 0.0)
    return statistics.median_low(shifts or [0.0])


def with_matrix_of_gt(gt_paths: Mapping[str, Path], inputs: Mapping[str, Path], stated: Matrix) -> Matrix:
    """Return the `stated` matrices, with BT.601 for an untagged ground truth if only that fits its input.

    Raises:
        UserError: If the matrix matters, and the colours do not show which one is right.
    """
    disputed = {name: gt_paths[name] for name in inputs if _is_disputed(gt_paths.get(name))}
    disputed = {name: path for name, path in disputed.items() if not _is_disputed(inputs[name])}
    if stated.reference or not (frames := list(_first_frames(disputed, inputs))):
        return stated
    colour = compare_colours(
        np.concatenate([_block_means(lq, BLOCK) for _, lq, _ in frames]),
        np.concatenate([_block_means(gt, BLOCK * scale) for gt, _, scale in frames]),
    )
    guessed = Matrix(reference=matrix.DISPUTED)
    fitting = matrix.fitting_matrices(colour, guessed, stated)
    if fitting == stated and (doubt := matrix.describe_doubt(colour, guessed)):
        raise UserError(f"{next(iter(disputed.values()))}: {doubt}")
    return fitting


def _is_disputed(path: Path | None) -> bool:
    if path is None or not matrix.is_untagged_video(path):
        return False
    return matrix.assumed_matrix(clip_info(path, frames=1)) == matrix.DISPUTED


def _first_frames(
    gt_paths: Mapping[str, Path], inputs: Mapping[str, Path]
) -> Iterator[tuple[UInt8[ndarray, "y x 3"], UInt8[ndarray, "h w 3"], int]]:
    """Yield the ground truth, the input and their scale, cropped to the part that they share."""
    for name in itertools.islice((name for name in inputs if name in gt_paths), MAX_CLIPS):
        with contextlib.suppress(OSError, ValueError):  # scoring reports an unreadable clip
            gt, lq = (next(frame_arrays(paths[name])) for paths in (gt_paths, inputs))
            scale = max(1, round(gt.shape[1] / lq.shape[1]))
            height, width = (min(gt.shape[axis] // scale, lq.shape[axis]) for axis in (0, 1))
            yield gt[: scale * height, : scale * width], lq[:height, :width], scale


def _block_means(frame: UInt8[ndarray, "h w 3"], side: int) -> Float[ndarray, "n 3"]:
    whole = frame[: frame.shape[0] // side * side, : frame.shape[1] // side * side].astype(np.float64)
    return reduce(whole, "(y h) (x w) c -> (y x) c", "mean", h=side, w=side)
