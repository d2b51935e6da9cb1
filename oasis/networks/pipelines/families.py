"""The architectures of diffusers that can be loaded."""

from collections.abc import Mapping

from oasis.errors import UserError
from oasis.networks.pipelines.cogvideox import CogVideoX
from oasis.networks.pipelines.wan import Wan

Family = Wan | CogVideoX
"""Adapter for a transformer: what its forward reads, and what its prediction means."""
FAMILIES: Mapping[str, type[Family]] = {
    "WanTransformer3DModel": Wan,
    "WanVACETransformer3DModel": Wan,
    "CogVideoXTransformer3DModel": CogVideoX,
}
"""Adapters by the class names of diffusers."""


def find_family(name: str, where: str) -> type[Family]:
    """Return the adapter for a transformer's class; UserError lists the known classes."""
    if name not in FAMILIES:
        raise UserError(
            f"{where}: the transformer class {name!r} is not supported; supported classes are {', '.join(FAMILIES)}"
        )
    return FAMILIES[name]
