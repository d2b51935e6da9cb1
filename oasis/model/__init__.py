"""The OASIS network. `configs` and `tiling` can be imported without torch; `loading` needs it.

Pitfalls:

- Wan normalises queries and keys across all heads, so reordering heads must also reorder the norm's weights.
- diffusers silently initialises missing tensors at random, and its UniPC scheduler uses the last noise level for an
  unknown timestep.
"""

from typing import Any

__all__ = ["MODELS", "TRAINED", "LoadedWeights", "Oasis", "build", "load_model", "route"]


def __getattr__(name: str) -> Any:
    """Return a name of `oasis.model.loading`, which imports torch, when it is asked for."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from oasis.model import loading

    return getattr(loading, name)
