"""Read the routings of earlier versions."""

from collections.abc import Sequence

from oasis.routing import RoutingTable


def numbers_of_layers(table: RoutingTable) -> Sequence[int] | None:
    """Return the layers of a script's model to which a routing was limited before layers had names, or None."""
    return table.probe.get("layers")
