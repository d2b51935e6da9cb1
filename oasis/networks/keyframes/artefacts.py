"""Find the cells in which a transferred frame would show an artefact, each from its own content.

The constants were chosen on training clips, on real footage other than VideoLQ, and on generated cels.
"""

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.data.video.regions import CELL
from oasis.networks.keyframes.cells import cell_means, halved
from oasis.networks.keyframes.device import Scalar, pick
from oasis.networks.keyframes.flow import blur, enlarge
from oasis.networks.keyframes.matching import Match, Matcher, colour_planes
from oasis.networks.keyframes.transfer import INVENTED

MAX_TEARING = 6.0
"""Without `local_gain`, the limit for a cell's mismatch at edges, times the strain of the flow, times how much the
network sharpens."""
TEXTURE = 10.0
"""Texture of so many squared levels all around a cell masks as much again of that mismatch's energy."""
MIN_STRAIN, MIN_DRAWN_STRAIN = 0.02, 0.005
"""The squared gradient of the flow that even rigid motion counts as, in that limit and in the next."""
MAX_REDRAWN = 0.04
"""The limit for the largest squared mismatch at a drawn outline, times the strain, as a share of the cell's detail."""
DRAWN_SHARES, FLAT = (0.4, 0.7), 0.002
"""Content counts as drawn between these shares of its detail that lie next to something `FLAT` times as weak."""
LOCALLY_FLAT = 0.0002
"""The same for a single cell, which meets the other limit by chance too often."""
INEXACT = 3.0
"""A network that invents texture is not exact on outlines either, so its limit is higher by this multiple."""
MAX_COLOUR_MISMATCH = 0.2
"""The limit for the energy that is missed of the colour's detail, as a share of the cell's detail."""
MAX_ALIASING = 70.0
"""A network that invents texture turns aliasing into lines, which differ from frame to frame. Without `local_gain`,
this limits the missed energy of the finest band, times the energy that the network adds, over the cell's amplitude."""
_MIN_DETAIL = 2.0  # squared levels
_INVISIBLE = 4.0  # squared levels
_MAX_SHARPENING = 4.0


class ArtefactDetector:
    """Rates the matches of a short clip.

    Args:
        frames: RGB in [-1, 1].
        matcher: Has matched them.
        detail: The energy of the finest band of their luma.
        noise: The energy of the detail that the network changed in the first frame.
        floor: The energy that hides a mismatch anywhere.
        added_detail: The energy of the detail that the network added to the first frame. With None, tearing and
            aliasing are left to `Amplification`.
    """

    def __init__(
        self,
        frames: Float[Tensor, "t 3 h w"],
        matcher: Matcher,
        detail: Tensor,
        noise: Scalar,
        floor: Scalar,
        added_detail: Scalar | None,
    ) -> None:
        self.grey = matcher.grey
        # A black bar is no flat colour of a drawing, and its edge is no occlusion.
        bars = torch.ones_like(detail[:1])
        bars[(..., *matcher.area.slices())] = 0
        self.inside = _minimum_nearby(1 - bars, 2)
        self.detail = cell_means(detail) + floor
        self.colour = torch.cat([blur(colour_planes(frame[None])[:, 1:]) for frame in frames])
        energy = halved(detail)
        drawn = cell_means(outlines(energy + halved(bars), LOCALLY_FLAT), 2) / (cell_means(energy, 2) + 0.1)
        self.drawn = drawn_degree(drawn) / (1 + INEXACT * noise / (noise + INVENTED))
        self.aliasing_gain: Tensor | None = None
        if added_detail is not None:
            self.aliasing_gain = added_detail / (cell_means(detail) + _MIN_DETAIL).sqrt()
            sharpening = (noise / (detail[0].mean() + 1)).clamp(max=_MAX_SHARPENING)
            self.visibility = sharpening / (1 + cell_means(_minimum_nearby(blur(energy), 3), 2) / TEXTURE)

    def risk(self, index: int, keys: tuple[int, int], match: Match) -> Float[Tensor, "1 1 rows columns"]:
        """Return the largest share of a limit that each cell of a frame uses."""
        # Where one thing moves in front of another or changes its shape, the flow tears or stretches.
        first, second = _gradient_energy(match.flows).clamp_(max=1).split(1)
        strain = cell_means(second.lerp(first, match.share) * self.inside)
        peak = F.max_pool2d(match.error.square().mul_(self.inside), CELL, ceil_mode=True) - _INVISIBLE
        redrawn = self.drawn[index] * peak * (strain + MIN_DRAWN_STRAIN).sqrt() / self.detail[index]
        shares = [redrawn / MAX_REDRAWN, self._colour_mismatch(index, keys, match) / MAX_COLOUR_MISMATCH]
        if self.aliasing_gain is not None:
            smooth = blur(match.error)
            aliasing = cell_means((match.error - smooth).square_().mul_(self.inside)) * self.aliasing_gain[index]
            at_edges = cell_means(smooth.square_().mul_(self.inside) * _gradient_energy(blur(self.grey[index, None])))
            tearing = (at_edges * (strain + MIN_STRAIN) * self.visibility[index]).sqrt_()
            shares += [tearing / MAX_TEARING, aliasing / MAX_ALIASING]
        return torch.stack(shares).amax(0)

    def _colour_mismatch(self, index: int, keys: tuple[int, int], match: Match) -> Float[Tensor, "1 1 rows columns"]:
        """The flow follows luma, so it misses what differs in colour alone. Half the size is enough to see that."""
        blend = match.follow_at_half_size(pick(self.colour, keys))
        wanted = enlarge(self.colour[index, None], blend.shape[2:])
        planes = torch.cat([wanted, wanted - blend])
        detail, missed = cell_means((planes - blur(planes)).square_().sum(1, keepdim=True), 2).split(1)
        return missed / (detail + self.detail[index])


def outlines(energy: Float[Tensor, "n 1 h w"], flat: float = FLAT) -> Float[Tensor, "n 1 h w"]:
    """Return the part of the detail's energy, at half size, that lies next to a flat colour."""
    return energy * (_minimum_nearby(energy, 2) < flat * energy)


def drawn_degree(share: Tensor) -> Tensor:
    """Return 0 for filmed content and 1 for drawn content, given the share of its detail in `outlines`."""
    return ((share - DRAWN_SHARES[0]) / (DRAWN_SHARES[1] - DRAWN_SHARES[0])).clamp(0, 1)


def _minimum_nearby(values: Tensor, radius: int) -> Tensor:
    """Slices are several times as fast as `F.max_pool2d` on a CPU."""
    values = F.pad(values, (radius,) * 4, mode="replicate")
    for _ in range(2 * radius):
        rows = torch.minimum(values[..., 1:, :], values[..., :-1, :])
        values = torch.minimum(rows[..., 1:], rows[..., :-1])
    return values


def _gradient_energy(planes: Float[Tensor, "n c h w"]) -> Float[Tensor, "n 1 h w"]:
    energy = F.pad(planes.diff(dim=2).square_(), (0, 0, 0, 1))
    energy[..., :-1] += planes.diff(dim=3).square_()
    return energy.sum(1, keepdim=True)
