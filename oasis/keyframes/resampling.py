"""Resize and warp full-size frames with few passes over memory, in torch operators that every device has.

Frames are stored as (y, x, 3). On a CPU, `F.interpolate` and `F.grid_sample` would take as long as a small network.
"""

import functools

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

PHASES = 2
"""Positions per pixel, in each direction, at which a key frame is sampled."""
_OUTER_TAPS = -3 / 16
"""The weight of the two outer taps of the cubic filter (a = -0.75) that interpolates halfway between pixels."""


def downscale(frame: Float[Tensor, "y x 3"], scale: int) -> Float[Tensor, "1 3 h w"]:
    """Downscale as `F.interpolate` does with antialiased bicubic interpolation."""
    height, width = frame.shape[0] // scale, frame.shape[1] // scale
    columns = _resize_rows(frame.flatten(1), height).T.contiguous().view(frame.shape[1], -1)
    return _resize_rows(columns, width).view(width, 3, height).permute(1, 2, 0).contiguous()[None]


def upscale(frame: Float[Tensor, "1 3 h w"], scale: int) -> Float[Tensor, "y x 3"]:
    """Upscale as `F.interpolate` does with antialiased bicubic interpolation (a = -0.5)."""
    height, width = frame.shape[2:]
    columns = _resize_rows(frame[0].permute(2, 0, 1).reshape(width, -1), scale * width)
    return _resize_rows(columns.view(-1, height).T.contiguous(), scale * height).view(scale * height, -1, 3)


def _resize_rows(rows: Float[Tensor, "length n"], length: int) -> Float[Tensor, "new_length n"]:
    indices, offsets, weights = _filters(len(rows), length, rows.device)
    return F.embedding_bag(indices, rows, offsets, mode="sum", per_sample_weights=weights)


@functools.lru_cache(maxsize=32)
@torch.inference_mode(False)
def _filters(length: int, new_length: int, device: torch.device) -> tuple[Tensor, Tensor, Tensor]:
    """Return the rows that each new row is a weighted sum of, in the form that `F.embedding_bag` takes."""
    matrix = F.interpolate(torch.eye(length)[None, None], (length, new_length), mode="bicubic", antialias=True)[0, 0].T
    new_rows, rows = matrix.nonzero(as_tuple=True)
    offsets = torch.searchsorted(new_rows.contiguous(), torch.arange(new_length))
    return rows.contiguous().to(device), offsets.to(device), matrix[new_rows, rows].to(device)


class Sampler:
    """A full-size frame, interpolated once at all half-pixel positions, so that warping it only copies.

    Args:
        size: Height and width in LQ pixels.
        scale: Full-size pixels per LQ pixel.
        device: The device of the frames.
    """

    def __init__(self, size: tuple[int, int], scale: int, device: torch.device) -> None:
        self.scale, self.margin = scale, scale + 2
        height, width = (scale * side + 2 * self.margin for side in size)
        self._planes = torch.zeros(PHASES, PHASES, height, width, 3, device=device)
        rows, columns = (self.margin + scale * torch.arange(side, device=device) for side in size)
        self._origins = PHASES * torch.stack(torch.meshgrid(columns, rows, indexing="xy")).int()
        self._last = PHASES * torch.tensor([width, height], dtype=torch.int32, device=device)[:, None, None]
        self._last -= PHASES * self.margin
        self._rows = width * torch.arange(scale, dtype=torch.int32, device=device)[:, None]

    def load(self, frame: Float[Tensor, "y x 3"]) -> None:
        """Take another frame; the memory is reused."""
        margin, padded = self.margin, self._planes[0, 0]
        padded[margin:-margin, margin:-margin] = frame
        padded[:, :margin], padded[:, -margin:] = padded[:, margin, None], padded[:, -margin - 1, None]
        padded[:margin], padded[-margin:] = padded[margin], padded[-margin - 1]
        _interpolate_halfway(padded.view(-1), 3, self._planes[0, 1].view(-1))
        for column in range(PHASES):
            _interpolate_halfway(self._planes[0, column].view(-1), padded.stride(0), self._planes[1, column].view(-1))

    def warp(self, steps: Float[Tensor, "2 h w"]) -> Float[Tensor, "y x 3"]:
        """Return the frame with the block of each LQ pixel taken from an offset (x, y), a whole number of phases."""
        positions = torch.minimum(self._origins + steps.int(), self._last).clamp_(min=PHASES)
        (x, y), (x_phase, y_phase) = positions >> 1, positions & 1
        height, width = self._planes.shape[2:4]
        corners = ((PHASES * y_phase + x_phase) * height + y) * width + x
        # Every run of `scale` pixels is one row of this view, so that each is copied in one piece.
        runs = self._planes.as_strided((self._planes.numel() // 3 - self.scale + 1, 3 * self.scale), (3, 1))
        return runs.index_select(0, (corners[:, None] + self._rows).flatten()).view(len(corners) * self.scale, -1, 3)


def _interpolate_halfway(values: Float[Tensor, "n"], step: int, out: Float[Tensor, "n"]) -> None:
    """Write what lies between each value and the one `step` further; the ends of `out` are left as they are."""
    before, left, right, after = (values[start * step : len(values) - (3 - start) * step] for start in range(4))
    torch.lerp(left, right, 0.5, out=out[step : -2 * step]).lerp_(torch.lerp(before, after, 0.5), _OUTER_TAPS)
