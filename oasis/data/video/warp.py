"""Warp frames or features by an optical flow."""

import torch
from jaxtyping import Float
from torch import Tensor
from torch.nn import functional


def sample_along_flow(
    image: Float[Tensor, "n c h w"],
    flow_maps: Float[Tensor, "n h w 2"],
    mode: str = "bilinear",
    outside: str = "border",
) -> Float[Tensor, "n c h w"]:
    """Return images sampled along their flows `flow_maps` (dx, dy in pixels, of the same type).

    `mode` is "bilinear", or "bicubic", which keeps more detail. `outside` is the padding mode, "border" or "zeros".
    """
    height, width = flow_maps.shape[1:3]
    rows, columns = (torch.arange(length, dtype=flow_maps.dtype, device=flow_maps.device) for length in (height, width))
    points = flow_maps + torch.stack(torch.meshgrid(columns, rows, indexing="xy"), dim=-1)
    grid = 2 * points / flow_maps.new_tensor([max(width - 1, 1), max(height - 1, 1)]) - 1
    return functional.grid_sample(image, grid, mode=mode, padding_mode=outside, align_corners=True)
