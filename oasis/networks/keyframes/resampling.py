"""Resize and warp full-size frames with few passes over memory, in torch operators that every device has.

Frames are stored as (y, x, 3). On a CPU, `F.interpolate` and `F.grid_sample` would take as long as a small network.
"""

import functools

import torch
import torch.nn.functional as F
from jaxtyping import Float, Int
from torch import Tensor

from oasis.networks.keyframes.device import Scalar
from oasis.networks.keyframes.flow import blur

PHASES = 2
"""Positions per pixel, in each direction, at which a key frame is sampled."""
_OUTER_TAP = -3 / 32
"""The weight of each outer tap of the cubic filter (a = -0.75) that interpolates halfway between pixels."""
_eye = functools.partial(torch.eye, dtype=torch.float32, device="cpu")


def downscale(frame: Float[Tensor, "y x 3"], scale: int) -> Float[Tensor, "1 3 h w"]:
    """Downscale as `F.interpolate` does with antialiased bicubic interpolation."""
    height, width = frame.shape[0] // scale, frame.shape[1] // scale
    columns = _resize_rows(frame.flatten(1), height).T.contiguous().view(frame.shape[1], -1)
    return _resize_rows(columns, width).view(width, 3, height).permute(1, 2, 0).contiguous()[None]


def add_upscaled(frame: Float[Tensor, "y x 3"], gain: Scalar, small: Float[Tensor, "1 3 h w"]) -> None:
    """Multiply a frame by a gain and add a bicubically upscaled one, in place and in one pass."""
    height, scale = small.shape[2], len(frame) // small.shape[2]
    taps, filters = _upscaling_taps(scale, small.device)
    padded = F.pad(small, (2, 2, 2, 2), mode="replicate").contiguous(memory_format=torch.channels_last)
    rows = F.conv2d(padded, filters).permute(0, 2, 3, 1).reshape(height + 4, -1)
    if isinstance(gain, Tensor):
        frame, gain = frame.mul_(gain), 1
    frame.view(height, scale, -1).baddbmm_(taps.expand(height, -1, -1), rows.unfold(0, 5, 1).mT, beta=gain)


def mix(frame: Float[Tensor, "y x 3"], other: Float[Tensor, "y x 3"], share: Float[Tensor, "... h w"]) -> None:
    """Mix a share of another frame into a frame. Whole rows of weights let torch vectorise that."""
    height, width = share.shape[-2:]
    weights = share.view(height, 1, width, 1).expand(-1, -1, -1, frame[0].numel() // width).flatten(2)
    frame.view(height, -1, weights.shape[2]).lerp_(other.view(height, -1, weights.shape[2]), weights)


def mix_smoothly(frame: Float[Tensor, "y x 3"], other: Float[Tensor, "y x 3"], share: Float[Tensor, "... h w"]) -> None:
    """Mix as `mix` does, but interpolate the share linearly, so that it has no steps between blocks."""
    height, width = share.shape[-2:]
    scale = len(frame) // height
    taps = _linear_taps(scale, frame.device).repeat_interleave(3, dim=1)
    padded = F.pad(share.view(1, height, width), (1, 1, 1, 1), mode="replicate")[0]
    rows = (padded.unfold(1, 3, 1).reshape(-1, 3) @ taps).view(height + 2, -1)
    for phase in range(scale):
        offset = (phase + 0.5) / scale - 0.5
        weights = rows[1:-1].lerp(rows[2:] if offset > 0 else rows[:-2], abs(offset))
        frame[phase::scale].flatten(1).lerp_(other[phase::scale].flatten(1), weights)


def mix_upscaled(
    frame: Float[Tensor, "y x 3"], small: Float[Tensor, "1 3 h w"], share: Float[Tensor, "h w"], smooth: bool = False
) -> None:
    """Mix a share of a bicubically upscaled frame into a frame, in place. Only blocks with a share cost time."""
    if not frame.is_cpu:  # finding those blocks would stall the device
        add_upscaled(upscaled := torch.empty_like(frame), 0, small)
        return (mix_smoothly if smooth else mix)(frame, upscaled, share)
    width, scale = share.shape[1], len(frame) // len(share)
    taps, _ = _upscaling_taps(scale, small.device)
    pixels = (blur(share[None, None]) if smooth else share).flatten().nonzero()
    rows, padded = pixels // width, F.pad(small, (2, 2, 2, 2), mode="replicate")[0].permute(1, 2, 0).contiguous()
    # As in `Sampler.warp`, runs of pixels are rows of a view.
    starts = pixels + 4 * rows + (width + 4) * torch.arange(5, device=small.device)
    patches = padded.view(-1).unfold(0, 15, 3).index_select(0, starts.flatten()).view(-1, 75)
    weights = torch.kron(taps, torch.kron(taps, _eye(3)))
    runs = _block_rows(pixels, width, scale)
    blocks = frame.view(-1, 3 * scale).index_select(0, runs).view(-1, len(weights))
    shares = _within_blocks(share, pixels, scale).repeat_interleave(3, dim=1) if smooth else share.flatten()[pixels]
    blocks.lerp_(patches @ weights.T, shares)
    frame.view(-1, 3 * scale).index_copy_(0, runs, blocks.view(-1, 3 * scale))


def _block_rows(pixels: Int[Tensor, "n 1"], width: int, scale: int) -> Int[Tensor, "n*scale"]:
    """Return where the blocks of some LQ pixels lie in `frame.view(-1, 3 * scale)`."""
    first = pixels + (scale - 1) * width * (pixels // width)
    return (first + width * torch.arange(scale, device=pixels.device)).flatten()


def _within_blocks(field: Float[Tensor, "h w"], pixels: Int[Tensor, "n 1"], scale: int) -> Float[Tensor, "n block"]:
    """Interpolate a field linearly at every full-size pixel in the blocks of some LQ pixels."""
    width = field.shape[1]
    padded = F.pad(field[None], (1, 1, 1, 1), mode="replicate").flatten()
    sides = torch.arange(3, device=field.device)
    neighbours = pixels + 2 * (pixels // width) + ((width + 2) * sides[:, None] + sides).flatten()
    taps = _linear_taps(scale, field.device)
    return padded.index_select(0, neighbours.flatten()).view(-1, 9) @ torch.kron(taps, taps)


def _linear_taps(scale: int, device: torch.device) -> Float[Tensor, "3 scale"]:
    """Return the weights of three LQ pixels for each phase."""
    offsets = (torch.arange(scale, dtype=torch.float32, device=device) + 0.5) / scale - 0.5
    return torch.stack([(-offsets).relu(), 1 - offsets.abs(), offsets.relu()])


@functools.lru_cache(maxsize=8)
@torch.inference_mode(False)
def _upscaling_taps(scale: int, device: torch.device) -> tuple[Float[Tensor, "scale 5"], Tensor]:
    """Return the weights of five LQ pixels for each phase (a = -0.5), and the same as filters of a convolution."""
    impulses = F.interpolate(_eye(5)[None, None], (5, 5 * scale), mode="bicubic", antialias=True)[0, 0]
    taps = impulses[:, 2 * scale : 3 * scale].T.contiguous()
    filters = torch.einsum("pt,oi->poit", taps, _eye(3)).reshape(3 * scale, 3, 1, 5)
    return taps.to(device), filters.contiguous(memory_format=torch.channels_last).to(device)


def _resize_rows(rows: Float[Tensor, "length n"], length: int) -> Float[Tensor, "new_length n"]:
    indices, offsets, weights = _filters(len(rows), length, rows.device)
    return F.embedding_bag(indices, rows, offsets, mode="sum", per_sample_weights=weights)


@functools.lru_cache(maxsize=32)
@torch.inference_mode(False)
def _filters(length: int, new_length: int, device: torch.device) -> tuple[Tensor, Tensor, Tensor]:
    """Return the rows that each new row is a weighted sum of, in the form that `F.embedding_bag` takes."""
    matrix = F.interpolate(_eye(length)[None, None], (length, new_length), mode="bicubic", antialias=True)[0, 0].T
    new_rows, rows = matrix.nonzero(as_tuple=True)
    offsets = torch.searchsorted(new_rows.contiguous(), torch.arange(new_length, device="cpu"))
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
        self._planes = torch.zeros(PHASES, PHASES, height, width, 3, dtype=torch.float32, device=device)
        rows, columns = (self.margin + scale * torch.arange(side, device=device) for side in size)
        self._origins = PHASES * torch.stack(torch.meshgrid(columns, rows, indexing="xy")).int()
        self._last = self._origins[:, -1:, -1:] + PHASES * scale
        self._taps = self._planes.new_full((4,), _OUTER_TAP)
        self._taps[1:3].fill_(0.5 - _OUTER_TAP)
        self._warped = self._planes.new_empty(scale * size[0], scale * size[1], 3)
        self._rows = width * torch.arange(scale, dtype=torch.int32, device=device)[:, None]
        ramps = _linear_taps(scale, device)[::2, None].expand(2, scale, scale)
        self._fades = torch.cat([ramps, ramps.mT]).repeat_interleave(3, dim=2).flatten(1)
        self._kept = 1 - self._fades.sum(0)

    def load(self, frame: Float[Tensor, "y x 3"]) -> None:
        """Take another frame; the memory is reused."""
        margin, padded = self.margin, self._planes[0, 0]
        padded[margin:-margin, margin:-margin] = frame
        padded[:, :margin], padded[:, -margin:] = padded[:, margin, None], padded[:, -margin - 1, None]
        padded[:margin], padded[-margin:] = padded[margin], padded[-margin - 1]
        # What lies to the right of each pixel; the outer taps are mixed in one at a time, which needs no buffer.
        before, left, right, after = (padded.view(-1)[3 * tap : padded.numel() - 3 * (3 - tap)] for tap in range(4))
        halfway = torch.lerp(left, right, 0.5, out=self._planes[0, 1].view(-1)[3:-6])
        halfway.lerp_(before, _OUTER_TAP / (1 - _OUTER_TAP)).lerp_(after, _OUTER_TAP)
        for above, below in zip(*self._planes.flatten(3), strict=True):
            torch.bmm(self._taps.expand(len(above) - 3, 1, 4), above.unfold(0, 4, 1).mT, out=below[1:-2, None])

    def warp(self, steps: Float[Tensor, "2 h w"], out: Float[Tensor, "y x 3"] | None = None) -> Float[Tensor, "y x 3"]:
        """Return the frame with the block of each LQ pixel taken from an offset (x, y), a whole number of phases.

        Without `out`, the next call overwrites the result.
        """
        out = self._warped if out is None else out
        self._copy(self._corners(self._origins + steps.int())[:, None] + self._rows, out.view(-1, 3 * self.scale))
        return out

    def join_blocks(self, steps: Float[Tensor, "2 h w"], warped: Float[Tensor, "y x 3"]) -> None:
        """Cross-fade the blocks of `warp` whose offsets differ by a pixel or more (overlapped block compensation).

        Interpolating the offsets instead would show whatever lies between the two sources.
        """
        scale, width = self.scale, steps.shape[2]
        padded = F.pad(steps, (1, 1, 1, 1), mode="replicate")
        jumps = padded[:, 1:-1].diff(dim=2).abs_(), padded[..., 1:-1].diff(dim=1).abs_()
        across, down = (torch.maximum(*jump) for jump in jumps)
        largest = torch.maximum(across[:, :-1], across[:, 1:]).clamp_(min=torch.maximum(down[:-1], down[1:]))
        is_torn = (largest >= PHASES).flatten()
        # Finding the torn blocks would stall other devices, so they blend the intact ones with themselves.
        chosen = is_torn.nonzero()[:, 0] if steps.is_cpu else torch.arange(len(is_torn), device=steps.device)
        beside = torch.stack([padded[:, 1:-1, :-2], padded[:, 1:-1, 2:], padded[:, :-2, 1:-1], padded[:, 2:, 1:-1]])
        beside = beside if steps.is_cpu else beside.where(is_torn.view(-1, width), steps)
        for pixels in chosen.split(len(is_torn) // 3 + 1):  # bounds the memory
            runs = _block_rows(pixels[:, None], width, scale)
            blocks = warped.view(-1, 3 * scale).index_select(0, runs).view(-1, 3 * scale**2)
            blocks *= self._kept
            origins, offsets = (values.flatten(-2)[..., pixels, None] for values in (self._origins, beside))
            for corners, weight in zip(self._corners(origins + offsets.int()), self._fades, strict=True):
                blocks.addcmul_(self._copy(corners + self._rows.T).view_as(blocks), weight)
            warped.view(-1, 3 * scale).index_copy_(0, runs, blocks.view(-1, 3 * scale))

    def _corners(self, positions: Int[Tensor, "... 2 h w"]) -> Int[Tensor, "... h w"]:
        """Return where the blocks at some positions (x, y), counted in phases, start in the planes."""
        x, y = torch.minimum(positions, self._last).clamp_(min=PHASES).unbind(-3)
        height, width = self._planes.shape[2:4]
        return ((PHASES * (y & 1) + (x & 1)) * height + (y >> 1)) * width + (x >> 1)

    def _copy(self, starts: Int[Tensor, "..."], out: Tensor | None = None) -> Float[Tensor, "n 3*scale"]:
        # Every run of `scale` pixels is one row of this view, so that each is copied in one piece.
        runs = self._planes.as_strided((self._planes.numel() // 3 - self.scale + 1, 3 * self.scale), (3, 1))
        return torch.index_select(runs, 0, starts.flatten(), out=out)
