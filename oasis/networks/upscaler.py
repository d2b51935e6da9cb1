"""Load a network to upscale with, in its default precision."""

from typing import TypeAlias

import torch

from oasis.model.oasis import Oasis
from oasis.networks import loader
from oasis.networks.base import PublishedNetwork
from oasis.networks.loaded import LoadedModel
from oasis.networks.loading.sources import kind_of

Network: TypeAlias = Oasis | PublishedNetwork
"""Takes a clip of any length and size, RGB in [-1, 1], and returns it `scale` times as large."""


def load_network(
    name: loader.Model, device: str, dtype: str | None = None, routing: loader.Routing | None = None
) -> LoadedModel:
    """Load anything that `oasis.networks.loader` takes.

    A model that was trained with a routing defaults to it. On CUDA, OASIS models, also reduced, default to bfloat16.
    """
    loaded = loader.load_observed(name, device=device, dtype=dtype, routing=routing)
    is_named = not isinstance(name, LoadedModel)
    is_stored = is_named and loaded.spec and kind_of(loaded.spec.source) in ("oasis", "reduced")
    if dtype is None and is_stored and (default := default_dtype(loaded.model, device)):
        loaded.model.to(default)
    return loaded


def default_dtype(model: torch.nn.Module, device: str) -> torch.dtype | None:
    """Return the type in which an OASIS model or a reduced one upscales; None for others, which keep their own."""
    if not any(isinstance(module, Oasis) for module in model.modules()):
        return None
    return torch.float32 if device == "cpu" else torch.bfloat16
