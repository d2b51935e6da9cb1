"""Match LQ frames to the key frames on both sides of them. The network's outputs are not needed for that."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.data.video.regions import Box
from oasis.networks.keyframes import flow as optical_flow
from oasis.networks.keyframes.cells import halved
from oasis.networks.keyframes.device import Scalar, pick
from oasis.networks.keyframes.flow import enlarge, window_means

FLOOR = 2.0
"""Squared grey levels below which a difference is rounding."""
STILL, STILL_FLOOR = 0.5, 0.05
"""A window does not move if the flow does not even halve its squared error."""
BAR_LEVEL, BAR_NOISE, BAR_CONTRAST = 32, 4, 0.75
"""A black bar stays below this grey level. Unlike a shadow, it ends in a step: along most of it, its level plus the
noise is below this share of the level beside it."""
_LUMA = (0.299, 0.587, 0.114)
_CHROMA_WEIGHT = 0.6


@dataclass(frozen=True)
class Match:
    """How one frame follows from two key frames.

    Attributes:
        flows: Where each pixel lies in each key frame.
        share: The weight of the first key frame.
        error: What their blend misses, in grey levels.
        key_errors: What each of them misses alone.
    """

    flows: Float[Tensor, "2 2 h w"]
    share: Float[Tensor, "1 1 h w"]
    error: Float[Tensor, "1 1 h w"]
    key_errors: tuple[Float[Tensor, "1 h w"], Float[Tensor, "1 h w"]]

    def follow_at_half_size(self, planes: Float[Tensor, "2 c y x"]) -> Float[Tensor, "1 c rows columns"]:
        """Warp and blend planes of the two key frames, of any size, into half of the frame's size."""
        flows, share = self._at_half_size
        warped = optical_flow.warp(planes, flows)
        return warped[1:].lerp(warped[:1], share)

    @cached_property
    def _at_half_size(self) -> tuple[Float[Tensor, "2 2 rows columns"], Float[Tensor, "1 1 rows columns"]]:
        return halved(self.flows) / 2, halved(self.share)


class _Warped(NamedTuple):
    flow: Float[Tensor, "2 h w"]
    error: Float[Tensor, "1 h w"]
    energy: Float[Tensor, "1 rows columns"]


def grey_levels(frames: Float[Tensor, "n 3 h w"]) -> Float[Tensor, "n 1 h w"]:
    """Return the luma of RGB in [-1, 1], or of a difference of such frames, in levels of 8 bits."""
    red, green, blue = frames.split(1, dim=1)
    return (127.5 * _LUMA[0] * red).add_(green, alpha=127.5 * _LUMA[1]).add_(blue, alpha=127.5 * _LUMA[2])


def colour_planes(frames: Float[Tensor, "n 3 h w"]) -> Float[Tensor, "n 3 h w"]:
    """Return luma and two colour differences, in levels."""
    grey = grey_levels(frames)
    return torch.cat([grey, _CHROMA_WEIGHT * (127.5 * frames[:, ::2] - grey)], 1)


def active_area(grey: Float[Tensor, "t 1 h w"]) -> Box:
    """Return the part of some frames that lies between black bars; `grey` is from `grey_levels`."""
    height, width = grey.shape[2:]
    rows = pick(grey[:, 0], (0, -1)).numpy(force=True) + 127.5
    top, bottom, left, right = (
        _bar_width(lines[:, ::step]) for lines in (rows, rows.swapaxes(1, 2)) for step in (1, -1)
    )
    if min(height - top - bottom, width - left - right) < optical_flow.MIN_SIDE:
        return Box(0, height, 0, width)
    return Box(top, height - bottom, left, width - right)


def _bar_width(lines: Float[np.ndarray, "t lines length"]) -> int:
    """Return how many of the first lines are a black bar, or hold its edge. A bar can be thinner than one line."""
    edge = min(int((lines.max((0, 2)) > BAR_LEVEL).argmax()), lines.shape[1] - 2)
    is_step = lines[:, max(edge - 1, 0)] + BAR_NOISE < BAR_CONTRAST * lines[:, edge + 1]
    return edge + 1 if is_step.mean(1).min() > 0.5 else 0


class Matcher:
    """Matches the frames of a short clip, and remembers the flow of every pair.

    The flow is estimated in the `area` between black bars, whose strong, still edges would hold back what moves.
    """

    def __init__(self, frames: Float[Tensor, "t 3 h w"], area: Box | None = None) -> None:
        self.grey = grey_levels(frames)
        self.area = area or active_area(self.grey)
        self._levels = optical_flow.pyramid(self.grey[(..., *self.area.slices())])
        self._warped: dict[tuple[int, int], _Warped] = {}

    def match(self, wanted: Sequence[tuple[int, int, int]], noise: Scalar) -> list[Match]:
        """Match frames, each followed by its key frames. Differences up to `noise` squared levels favour neither."""
        pairs = list(dict.fromkeys((number, key) for number, *keys in wanted for key in keys))
        if pairs := [pair for pair in pairs if pair not in self._warped]:
            self._warped |= zip(pairs, self._warp(*zip(*pairs, strict=True)), strict=True)
        matches = []
        for number, *keys in wanted:
            first, second = (self._warped[number, key] for key in keys)
            share = (second.energy + (FLOOR + noise)) / (first.energy + second.energy + 2 * (FLOOR + noise))
            share = enlarge(share[None], self.grey.shape[2:])
            flows = torch.stack([first.flow, second.flow])
            matches.append(Match(flows, share, second.error.lerp(first.error, share), (first.error, second.error)))
        return matches

    def _extended(self, flow: Float[Tensor, "n 2 rows columns"]) -> Float[Tensor, "n 2 h w"]:
        """Extend a flow over the bars. At their edge, content moves along them, and nothing moves into them."""
        (top, bottom, left, right), (height, width) = self.area, self.grey.shape[2:]
        if flow.shape[2:] == (height, width):
            return flow
        flow = F.pad(flow, (left, width - right, top, height - bottom), mode="replicate")
        for offsets, start, stop in ((flow[:, 0], left, right), (flow[:, 1].mT, top, bottom)):
            positions = torch.arange(start, stop, device=flow.device)
            offsets[..., :start], offsets[..., stop:] = 0, 0
            offsets[..., start:stop].clamp_(start - positions, stop - 1 - positions)
        return flow

    def _warp(self, numbers: Sequence[int], keys: Sequence[int]) -> list[_Warped]:
        frames, references = pick(self.grey, numbers), pick(self.grey, keys)
        flow = self._extended(optical_flow.estimate_flow(self._levels, numbers, keys))
        moved, still = frames - optical_flow.warp(references, flow, "bicubic"), frames - references
        moved_energy, still_energy = window_means(moved.square()), window_means(still.square())
        is_still = still_energy <= STILL * moved_energy + STILL_FLOOR  # so that still content stays exact
        energy = torch.where(is_still, still_energy, moved_energy)
        moves = enlarge((~is_still).float(), frames.shape[2:]).round_()
        return [_Warped(*values) for values in zip(flow.mul_(moves), still.lerp_(moved, moves), energy, strict=True)]
