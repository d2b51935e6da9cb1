"""Count the attention pairs, FLOPs, parameters and bytes of OASIS from shapes. Only `operations()` needs torch."""

from oasis.attention.patterns.axes import Tile
from oasis.attention.patterns.pairs import EXACT
from oasis.model.configs import OasisConfig
from oasis.model.cost.operations import Operation
from oasis.model.tiling import Tiling
from oasis.routing import RoutingTable


def operations(
    config: OasisConfig,
    size: tuple[int, int, int],
    table: RoutingTable | None = None,
    *,
    backend: str = "folded",
    tile: Tile = EXACT,
    tiling: Tiling | None = None,
) -> list[Operation]:
    """Return the operations on an LQ clip of `size` (frames, rows, columns), and those of the set-up at load.

    The clip is one call of the network, or with `tiling` all calls that `oasis upscale` makes, overlaps computed twice
    included. Dense without a table. `tile` is that of fused attention kernels, whose padding then counts as executed:
    an estimate, because kernels choose their tiles by device and shape.
    """
    from oasis.model.cost.network import count_operations  # imports torch, which those who only read costs do without

    return count_operations(config, size, table, backend, tile, tiling)
