"""Split frames into overlapping tiles, and blend the results linearly."""

import itertools
from collections.abc import Callable, Iterable

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.errors import UserError
from oasis.model.tiling import tile_starts


def tile_spans(length: int, size: int, overlap: int) -> list[slice]:
    """Return tiles of `size` that cover `length` and share at least `overlap`, which must be less than half."""
    if overlap < 0 or size < 2 * overlap + 1:
        raise UserError(
            f"tiles of size {size} cannot overlap by {overlap}; the overlap must be non-negative and less than half "
            "the size"
        )
    return [slice(start, min(start + size, length)) for start in tile_starts(length, size, overlap)]


def blending_weights(span: slice, length: int, overlap: int, factor: int) -> Float[Tensor, "s"]:
    """Return a tile's weights along an axis of `length`, with `factor` pixels for each position.

    They rise and fall linearly over `overlap` positions, except at the ends of the axis, and are never zero.
    """
    weights = torch.ones((span.stop - span.start) * factor)
    overlapping = overlap * factor
    if overlapping and span.start > 0:
        weights[:overlapping] = linear_ramp(overlapping)
    if overlapping and span.stop < length:
        weights[-overlapping:] = linear_ramp(overlapping).flip(0)
    return weights


def linear_ramp(length: int) -> Float[Tensor, "s"]:
    """Return weights that rise linearly and reach neither 0 nor 1."""
    return (torch.arange(length) + 1) / (length + 1)


def run_in_tiles(
    run: Callable[[Tensor], Iterable[Tensor]],
    x: Float[Tensor, "b c t h w"],
    size: tuple[int, int],
    overlap: int,
    scale: int,
    frames: int,
) -> Float[Tensor, "b 3 frames y x"]:
    """Apply `run` to `x` tile by tile, and blend the results in at least float32.

    Tiles have `size` (rows, columns) and overlap by at least `overlap`. `run` yields consecutive parts of a tile's
    `frames` frames, upscaled by `scale`. A single tile with a single part is returned without a copy.
    """
    b, _, _, h, w = x.shape
    dtype = torch.promote_types(x.dtype, torch.float32)
    all_rows, all_columns = tile_spans(h, size[0], overlap), tile_spans(w, size[1], overlap)
    if len(all_rows) == len(all_columns) == 1:
        return _join_parts(run(x), frames).to(dtype)
    total = x.new_zeros(b, 3, frames, h * scale, w * scale, dtype=dtype)
    weight = x.new_zeros(h * scale, w * scale, dtype=dtype)
    for rows, columns in itertools.product(all_rows, all_columns):
        row_weights = blending_weights(rows, h, overlap, scale)[:, None]
        mask = (row_weights * blending_weights(columns, w, overlap, scale)).to(total)
        pixel_rows, pixel_columns = (slice(side.start * scale, side.stop * scale) for side in (rows, columns))
        start = 0
        for frames_of_tile in run(x[..., rows, columns]):
            total[:, :, start : start + frames_of_tile.shape[2], pixel_rows, pixel_columns] += frames_of_tile * mask
            start += frames_of_tile.shape[2]
        weight[pixel_rows, pixel_columns] += mask
    return total.div_(weight)  # in place: a chunk of a large clip is a large part of all memory


def _join_parts(parts: Iterable[Tensor], frames: int) -> Float[Tensor, "b 3 frames y x"]:
    """Join consecutive parts of a clip as they come: all of them at once would take twice the memory."""
    clip, start = None, 0
    for part in parts:
        if part.shape[2] == frames:
            return part
        if clip is None:
            clip = part.new_empty(*part.shape[:2], frames, *part.shape[3:])
        clip[:, :, start : start + part.shape[2]] = part
        start += part.shape[2]
    assert clip is not None and start == frames
    return clip
