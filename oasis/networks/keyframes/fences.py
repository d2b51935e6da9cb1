"""Find fences, railings and other thin structures that repeat, in any colour.

The flow confuses their bars, and their strong detail would hide the mismatch, which looks like aliasing.
"""

import torch
import torch.nn.functional as F
from jaxtyping import Bool, Float
from torch import Tensor

from oasis.data.video.regions import CELL
from oasis.networks.keyframes.device import pick
from oasis.networks.keyframes.matching import colour_planes

MAX_PERIOD, MIN_ENERGY, MIN_SHARE = 16, 20.0, 0.45
"""In a fence, within so many pixels, so many squared levels and this share of the gradient's energy recur."""
MAX_MISSED, MAX_LOCALLY_MISSED = 0.14, 0.15
"""What may be missed of a fence in 5x5 cells, as a share of the mean detail of the rest of the frame, and there."""
_LINE_STEP, _CHROMA_RATIO = 4, 2


class Fences:
    """The fences in the middle one of some frames; `detail` is that frame's energy in each cell."""

    def __init__(self, frames: Float[Tensor, "t 3 h w"], detail: Float[Tensor, "1 rows columns"]) -> None:
        planes = colour_planes(frames[len(frames) // 2, None]).transpose(0, 1)
        energy = torch.maximum(_recurring_energy(planes), _recurring_energy(planes.mT).mT)
        self.cells = energy.amax(0) > MIN_ENERGY
        self.near = F.max_pool2d(self.cells.float(), 3, 1, 1) > 0
        elsewhere = ((detail * ~self.near).sum() + detail.min()) / ((~self.near).sum() + 1)
        self.limit = torch.minimum(MAX_MISSED * elsewhere, MAX_LOCALLY_MISSED * _window_means(detail, 5))
        # The flow does not see a fence of colour alone, so whatever changes there is missed.
        changes = colour_planes(frames[:, :, ::_LINE_STEP])[:, 1:].diff(dim=0).square_().mean(1, keepdim=True)
        self.changes = _line_means(changes) * (energy[1:].amax(0) > _CHROMA_RATIO * energy[0])

    def failing(
        self, indices: list[int], missed: Float[Tensor, "n 1 rows columns"], tolerance: float
    ) -> Bool[Tensor, "n 1 rows columns"]:
        """Return the cells that need the network, given what the key frames miss of some frames between them."""
        missed = (missed + pick(self.changes, indices)) * self.cells
        return self.near & (F.avg_pool2d(F.pad(missed, (2, 2, 2, 2)), 5, 1) > tolerance * self.limit)


def _window_means(cells: Float[Tensor, "... rows columns"], side: int) -> Float[Tensor, "... rows columns"]:
    return F.avg_pool2d(F.pad(cells, (side // 2,) * 4, mode="replicate"), side, 1)


def _line_means(lines: Float[Tensor, "n c lines w"]) -> Float[Tensor, "n c rows columns"]:
    return F.avg_pool2d(lines, (CELL // _LINE_STEP, CELL), ceil_mode=True)


def _recurring_energy(planes: Float[Tensor, "n 1 h w"]) -> Float[Tensor, "n 1 rows columns"]:
    """Return how far the autocorrelation along rows rises again, in 3x3 cells. At a single edge it only falls."""
    gradient = F.pad(planes[:, 0, ::_LINE_STEP].diff(), (0, MAX_PERIOD + 1))
    shifted = gradient.unfold(2, planes.shape[3], 1).transpose(1, 2)
    correlation = _window_means(_line_means(shifted * shifted[:, :1]), 3)
    energy = (correlation - correlation.cummin(1).values.relu_()).amax(1, keepdim=True)
    return energy * (energy > MIN_SHARE * correlation[:, :1])
