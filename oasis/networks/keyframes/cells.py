"""Average values over the cells in which key frames are judged."""

import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.data.video.regions import CELL
from oasis.networks.keyframes.flow import halve


def cell_means(values: Float[Tensor, "n c h w"], step: int = 1) -> Float[Tensor, "n c rows columns"]:
    """Return the mean of each cell, from one value for every `step` pixels in both directions."""
    return F.avg_pool2d(values, CELL // step, ceil_mode=True)


def halved(planes: Float[Tensor, "n c h w"]) -> Float[Tensor, "n c rows columns"]:
    """Return the means of 2x2 pixels. Unlike `halve`, keep an odd last row or column, which can be a whole cell."""
    rows, columns = (side % 2 for side in planes.shape[2:])
    return halve(F.pad(planes, (0, columns, 0, rows), mode="replicate") if rows or columns else planes)
