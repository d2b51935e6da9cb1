"""Predict how far a network would amplify the mismatch in each cell, from the detail that it added to the key frames.

A mismatch of the LQ frames shows where the network turns soft edges into hard ones, and hardly where it leaves the
image soft. The prediction is a product of powers. `benchmarks/experiments/key_frame_artefacts.py --fit` gives the
exponents, from Real-ESRGAN on clips that belong to no test set.
"""

import math
from collections.abc import Sequence

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.networks.keyframes.cells import cell_means, halved
from oasis.networks.keyframes.device import pick
from oasis.networks.keyframes.matching import Match
from oasis.networks.keyframes.transfer import KeyFrame

EXPONENTS = {
    "mismatch": 0.52,
    "better key frame's error": 0.48,
    "invented detail": 0.74,
    "key frames' output detail": 0.68,
    "key frames' input detail": -0.75,
    "frame's detail": -0.25,
}
"""The power of each energy that `Amplification.energies` returns."""
LIMIT = 10.0
"""A cell gets the network if its product is larger."""


class Amplification:
    """Follows the detail of a short clip's first and last frame to the frames between them.

    Args:
        detail: The energy of the finest band of the frames' luma.
        keys: The first frame, and the last one if the network has run on it.
    """

    def __init__(self, detail: Float[Tensor, "t 1 h w"], keys: Sequence[KeyFrame]) -> None:
        self.detail = cell_means(detail)
        self.invented_detail = keys[0].invented_detail
        input_detail = halved(pick(detail, (0, -1)))
        ends = [torch.cat([key.output_detail, input_detail[end]]) for end, key in enumerate(keys)]
        self._known = {0: ends[0], len(detail) - 1: ends[-1]}

    def energies(
        self, index: int, keys: tuple[int, int], match: Match, mismatch: Float[Tensor, "1 1 rows columns"]
    ) -> list[Float[Tensor, "1 1 rows columns"]]:
        """Return the energies in each cell of a frame, in squared levels and in the order of `EXPONENTS`.

        Args:
            index: The frame.
            keys: Its key frames. Each is an end of the clip, or was the middle frame of an earlier call.
            match: How the frame follows from them.
            mismatch: The energy of the second finest band of `match.error`.
        """
        followed = match.follow_at_half_size(torch.stack([self._known[key] for key in keys]))
        if index == sum(keys) // 2:
            self._known[index] = followed[0]
        output_detail, input_detail = cell_means(followed, 2).split(1, dim=1)
        first_error, second_error = (cell_means(error[None].square()) for error in match.key_errors)
        return [
            mismatch + 0.05,
            torch.minimum(first_error, second_error) + 1,
            torch.ones_like(mismatch) + self.invented_detail,
            output_detail + 1,
            input_detail + 1,
            self.detail[index, None] + 2,
        ]

    def risk(
        self, index: int, keys: tuple[int, int], match: Match, mismatch: Float[Tensor, "1 1 rows columns"]
    ) -> Float[Tensor, "1 1 rows columns"]:
        """Return the share of the limit that each cell uses. The arguments are those of `energies`."""
        logarithm = torch.full_like(mismatch, -math.log(LIMIT))
        for energy, exponent in zip(self.energies(index, keys, match, mismatch), EXPONENTS.values(), strict=True):
            logarithm.add_(energy.log(), alpha=exponent)
        return logarithm.exp_()
