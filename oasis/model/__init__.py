"""The OASIS network. `configs` and `tiling` can be imported without torch; `loading` needs it."""

from typing import Any

__all__ = ["MODELS", "TRAINED", "LoadedWeights", "Oasis", "build", "load_model", "route"]


def __getattr__(name: str) -> Any:
    """Return a name of `oasis.model.loading`, which imports torch, when it is asked for."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from oasis.model import loading

    return getattr(loading, name)
