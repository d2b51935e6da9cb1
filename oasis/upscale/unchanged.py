"""Run single-image networks frame by frame, recomputing only the regions that changed since the previous frame."""

from collections.abc import Sequence
from functools import cached_property
from itertools import pairwise
from statistics import fmean

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.deploy.runtime import running_crops
from oasis.model.feather import run_in_tiles
from oasis.model.tiling import Tiling
from oasis.networks.base import SingleImage
from oasis.networks.receptive_field import measure_receptive_field
from oasis.video.regions import CELL as CELL
from oasis.video.regions import WORTHWHILE, Box, boxes_to_compute
from oasis.video.source import Pixels


class FrameUpscaler:
    """Upscales consecutive frames with a single-image network.

    If the network has a bounded receptive field and runs in float32, only the receptive field around changed pixels is
    recomputed. Otherwise an output is reused only if the whole frame is unchanged. The result equals that of whole
    frames, up to rounding.
    """

    def __init__(self, model: SingleImage) -> None:
        self.model = model
        self.reset()

    def reset(self) -> None:
        """Reset the state, so that the next frame is computed in full."""
        self._previous: tuple[Tensor, Tensor] | None = None  # the last frame and its output
        self._computed = self._total = 0  # pixels

    @property
    def computed_share(self) -> float:
        """The fraction of all input pixels that went through the network."""
        return self._computed / max(self._total, 1)

    @torch.no_grad()
    def upscale(self, lq: Float[Tensor, "1 3 h w"], tiling: Tiling) -> Float[Tensor, "1 3 y x"] | None:
        """Upscale a frame in [-1, 1]; return None if it equals the previous frame.

        The next call may modify the returned tensor in place. Only the spatial sizes of `tiling` are used.
        """
        height, width = lq.shape[2:]
        self._total += height * width
        boxes = None
        if self._previous is not None and self._previous[0].shape == lq.shape:
            changed = (lq != self._previous[0]).any(dim=1)[0]
            if not changed.any():
                return None
            is_whole = tiling.height >= height and tiling.width >= width
            # With camera motion, skip even measuring the receptive field.
            if is_whole and changed.float().mean() <= WORTHWHILE / 2 and self._radius is not None:
                boxes = boxes_to_compute(changed.cpu().numpy(), self._radius)
        if boxes is None:
            self._previous = None  # free its memory
            size = (tiling.height, tiling.width)
            output = run_in_tiles(
                lambda tile: [self.model(tile)], lq[:, :, None], size, tiling.overlap, self.model.scale, frames=1
            )[:, :, 0]
            self._computed += height * width
        else:
            assert self._previous is not None
            output = self._previous[1]
            for changed_box in boxes:
                self._recompute(output, lq, changed_box)
        self._previous = lq, output
        return output

    @cached_property
    def _radius(self) -> int | None:
        return usable_receptive_field(self.model)

    def _recompute(self, output: Float[Tensor, "1 3 y x"], lq: Float[Tensor, "1 3 h w"], changed: Box) -> None:
        assert self._radius is not None
        height, width = lq.shape[2:]
        affected = changed.grown(self._radius, height, width)
        context = affected.grown(self._radius, height, width)
        with running_crops():
            part = self.model(lq[:, :, None, *context.slices()])[:, :, 0]
        top, left = context.top, context.left
        inner = Box(affected.top - top, affected.bottom - top, affected.left - left, affected.right - left)
        output[:, :, *affected.slices(self.model.scale)] = part[:, :, *inner.slices(self.model.scale)]
        self._computed += context.area


def usable_receptive_field(model: SingleImage) -> int | None:
    """Return the receptive field's radius, or None if it is unbounded or half precision would make crops differ."""
    return measure_receptive_field(model) if model.dtype == torch.float32 else None


def share_to_compute(frames: Sequence[Pixels], radius: int | None) -> float:
    """Return the fraction that `FrameUpscaler` computes after the first frame, for a receptive field of this radius."""
    shares = []
    for previous, frame in pairwise(frames):
        changed = (frame != previous).any(axis=2)
        boxes = boxes_to_compute(changed, radius) if radius is not None and changed.any() else None
        areas = [box.grown(2 * (radius or 0), *changed.shape).area for box in boxes or ()]
        shares.append(sum(areas) / changed.size if boxes else float(changed.any()))
    return fmean(shares)
