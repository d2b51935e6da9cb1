"""Upscale frames in overlapping tiles, which get smaller if memory runs out."""

import itertools
import logging
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import TypeVar

import torch
from torch import Tensor

from oasis.core.progress import logger
from oasis.core.runs.failures import is_out_of_memory
from oasis.errors import UserError
from oasis.model import cuda_graphs
from oasis.model.feather import run_in_tiles, tile_spans
from oasis.model.tiling import Tiling
from oasis.networks.stack.capabilities import Model, capabilities_of
from oasis.networks.stack.interface import Frame, Output, Stream, as_clip, clips_of

_Result = TypeVar("_Result")
MAX_BATCH = 16
BATCH_PIXELS = MAX_BATCH * 17 * 48 * 80
"""The LQ pixels of a batch of tiles: about as many as in a chunk of 320x180 frames."""


def in_tiles(inner: Stream, model: Model, tiling: Tiling, *, retries: bool = False) -> Stream:
    """Call `inner` for each tile, and blend the overlaps linearly.

    With `retries`, a lack of memory is logged, and this and all later calls use smaller tiles.
    """
    capabilities = capabilities_of(model)

    def upscale_tile(clip: Sequence[Frame], tile: Tensor) -> Iterator[Tensor]:
        crops = tile[0].unbind(1)
        if capabilities.sliding_window:
            frames = [replace(clip[0], pixels=crops[capabilities.window[0]], window=crops)]
        else:
            frames = [replace(frame, pixels=crop) for frame, crop in zip(clip, crops, strict=True)]
        return (output.pixels[None, :, None] for output in inner(frames))

    def upscale(clip: Sequence[Frame], tiling: Tiling) -> list[Output]:
        height, width = clip[0].pixels.shape[1:]
        if height <= tiling.height and width <= tiling.width:
            return list(inner(clip))
        lq = torch.stack(list(clip[0].window), dim=1)[None] if capabilities.sliding_window else as_clip(clip)
        size = (tiling.height, tiling.width)
        spans = itertools.product(*map(tile_spans, (height, width), size, [tiling.overlap] * 2))
        tiles = [lq[..., rows, columns] for rows, columns in spans]  # in the order of `run_in_tiles`
        if (count := tiles_per_call(model, tiles[0].shape[2:].numel(), len(tiles))) > 1:
            upscaled: Iterator[Iterable[Tensor]] = ([tile] for tile in _in_batches(model, tiles, count))
        else:
            upscaled = (upscale_tile(clip, tile) for tile in tiles)
        blended = run_in_tiles(lambda _: next(upscaled), lq, size, tiling.overlap, capabilities.scale, len(clip))
        return list(map(Output, clip, blended[0].unbind(1)))

    def retrying(clip: Sequence[Frame]) -> list[Output]:
        nonlocal tiling
        if not retries:
            return upscale(clip, tiling)
        failed_at = f"out of memory at frame {clip[0].number}"
        outputs, tiling = retry_in_smaller_tiles(partial(upscale, clip), tiling, model, failed_at)
        return outputs

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        for clip in clips_of(frames, one_by_one=capabilities.gives_single_frames):
            yield from retrying(clip)

    return stream


def tiles_per_call(model: Model, pixels: int, tiles: int) -> int:
    """Return how many of a chunk's `tiles`, each of so many LQ pixels, form a batch. Only OASIS on a GPU gains by that.

    The batches do not depend on the free memory, because their size may change the rounding.
    """
    if not capabilities_of(model).is_oasis or model.device.type == "cpu":
        return 1
    most = max(1, min(MAX_BATCH, BATCH_PIXELS // pixels))
    return math.ceil(tiles / math.ceil(tiles / most))


def _in_batches(model: Model, tiles: Sequence[Tensor], count: int) -> Iterator[Tensor]:
    """Yield the output of each tile. If a batch does not fit into memory, the rest run one by one."""
    while tiles:
        try:
            outputs = model(torch.cat(list(tiles[:count])))
        except (MemoryError, RuntimeError) as error:
            # Other processes that share the tiles would not know of it.
            if count == 1 or not is_out_of_memory(error) or torch.distributed.is_initialized():
                raise
            count = 1
        else:
            yield from outputs.split(1)
            tiles = tiles[count:]


def retry_in_smaller_tiles(
    attempt: Callable[[Tiling], _Result],
    tiling: Tiling,
    model: Model,
    failed_at: str,
    *,
    level: int = logging.INFO,
    can_tile: bool = True,
) -> tuple[_Result, Tiling]:
    """Call `attempt` with a tiling, and with smaller ones while memory runs out; return its result and the tiling.

    `failed_at` names the clip and the frame for messages, which are logged at `level`. Raises UserError if there is no
    smaller tiling, or at the first failure without `can_tile`.
    """
    while True:
        try:
            return attempt(tiling), tiling
        except (MemoryError, RuntimeError) as error:
            if not is_out_of_memory(error):
                raise
        # Outside the except block, where the error no longer keeps tensors alive.
        failure = f"{failed_at} with tiles of {tiling}"
        smaller_tiling = tiling.halved() if can_tile else None
        if smaller_tiling is None:
            raise UserError(
                f"{failure}, and the tiles cannot be made smaller automatically; try fewer frames, such as --tile "
                "9x16x16"
            )
        logger.log(level, f"{failure}; retrying with tiles of {smaller_tiling}")
        tiling = smaller_tiling
        if isinstance(model, torch.nn.Module):
            cuda_graphs.release_graphs(model)
        if torch.cuda.is_available():
            torch.cuda.empty_cache()
