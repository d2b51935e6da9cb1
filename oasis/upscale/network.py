"""Load the network for `oasis upscale`, and call it on a whole clip."""

from typing import TypeAlias

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.model.checkpoint import Loaded
from oasis.model.oasis import Oasis
from oasis.networks import LoadedPublishedNetwork, loader
from oasis.networks.base import PublishedNetwork
from oasis.networks.loader import LoadedModel
from oasis.networks.state import seeded
from oasis.routing import RoutingTable

Network: TypeAlias = Oasis | PublishedNetwork
"""Takes a clip of any length and size, RGB in [-1, 1], and returns it `scale` times as large."""
LoadedNetwork: TypeAlias = LoadedModel | Loaded | LoadedPublishedNetwork
"""The result of `oasis.load_model`, or the bare weights that it builds on."""


def load_network(
    name: loader.Model, device: str, dtype: str | None = None, routing: RoutingTable | None = None
) -> LoadedModel:
    """Load anything that `oasis.networks.loader` takes. On CUDA, OASIS models, also reduced, default to bfloat16."""
    loaded = loader.load(name, device=device, dtype=dtype, routing=routing)
    is_named = not isinstance(name, LoadedModel)
    is_stored = is_named and loaded.spec and loader.kind_of(loaded.spec.source) in ("oasis", "reduced")
    if dtype is None and is_stored and (default := default_dtype(loaded.model, device)):
        loaded.model.to(default)
    return loaded


def default_dtype(model: torch.nn.Module, device: str) -> torch.dtype | None:
    """Return the type in which an OASIS model or a reduced one upscales; None for others, which keep their own."""
    if not any(isinstance(module, Oasis) for module in model.modules()):
        return None
    return torch.float32 if device == "cpu" else torch.bfloat16


def forward_clip(model: torch.nn.Module, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
    """Run a model on a whole clip in one call, without gradients, and with the same random seed every time.

    Unlike `oasis.upscale.upscale`, it does not tile, check, clamp or round the output, which is in float32.
    """
    with torch.no_grad(), seeded():
        return model(lq).float()
