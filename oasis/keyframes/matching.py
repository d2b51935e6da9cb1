"""Match LQ frames to the key frames on both sides of them. The network's outputs are not needed for that."""

from collections.abc import Sequence
from typing import NamedTuple

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.keyframes import flow as optical_flow
from oasis.keyframes.flow import enlarge, window_means

FLOOR = 2.0
"""Squared grey levels below which a difference is rounding."""
STILL, STILL_FLOOR = 0.5, 0.05
"""A window does not move if the flow does not even halve its squared error."""
_LUMA = (0.299, 0.587, 0.114)


class Match(NamedTuple):
    """How one frame follows from two key frames.

    Attributes:
        flows: Where each pixel lies in each key frame.
        share: The weight of the first key frame.
        error: What their blend misses, in grey levels.
    """

    flows: Float[Tensor, "2 2 h w"]
    share: Float[Tensor, "1 1 h w"]
    error: Float[Tensor, "1 1 h w"]


class _Warped(NamedTuple):
    flow: Float[Tensor, "2 h w"]
    error: Float[Tensor, "1 h w"]
    energy: Float[Tensor, "1 rows columns"]


def grey_levels(frames: Float[Tensor, "n 3 h w"]) -> Float[Tensor, "n 1 h w"]:
    """Return the luma of RGB in [-1, 1], or of a difference of such frames, in levels of 8 bits."""
    red, green, blue = frames.split(1, dim=1)
    return (127.5 * _LUMA[0] * red).add_(green, alpha=127.5 * _LUMA[1]).add_(blue, alpha=127.5 * _LUMA[2])


class Matcher:
    """Matches the frames of a short clip, and remembers the flow of every pair."""

    def __init__(self, frames: Float[Tensor, "t 3 h w"]) -> None:
        self.grey = grey_levels(frames)
        self._levels = optical_flow.pyramid(self.grey)
        self._warped: dict[tuple[int, int], _Warped] = {}

    def match(self, numbers: Sequence[int], keys: tuple[int, int], noise: float) -> list[Match]:
        """Match frames to two key frames. Differences up to `noise` squared levels favour neither of them."""
        if pairs := [(number, key) for number in numbers for key in keys if (number, key) not in self._warped]:
            self._warped |= zip(pairs, self._warp(*zip(*pairs, strict=True)), strict=True)
        matches = []
        for number in numbers:
            first, second = (self._warped[number, key] for key in keys)
            share = (second.energy + (FLOOR + noise)) / (first.energy + second.energy + 2 * (FLOOR + noise))
            share = enlarge(share[None], self.grey.shape[2:])
            matches.append(Match(torch.stack([first.flow, second.flow]), share, second.error.lerp(first.error, share)))
        return matches

    def _warp(self, numbers: Sequence[int], keys: Sequence[int]) -> list[_Warped]:
        frames, references = self.grey[list(numbers)], self.grey[list(keys)]
        flow = optical_flow.estimate_flow(self._levels, numbers, keys)
        moved, still = frames - optical_flow.warp(references, flow, "bicubic"), frames - references
        moved_energy, still_energy = window_means(moved.square()), window_means(still.square())
        is_still = still_energy <= STILL * moved_energy + STILL_FLOOR  # so that still content stays exact
        energy = torch.where(is_still, still_energy, moved_energy)
        moves = enlarge((~is_still).float(), frames.shape[2:]).round_()
        return [_Warped(*values) for values in zip(flow.mul_(moves), still.lerp_(moved, moves), energy, strict=True)]
