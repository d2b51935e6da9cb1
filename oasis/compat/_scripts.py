"""The former figure of a script's costs, which is now that of every model."""

from importlib import import_module
from pathlib import Path
from typing import Any


def save_shares(cost: Any, path: Path) -> None:
    """Write the figure of a timed script as PNG."""
    import_module("oasis.profiling.figure").save_figure(cost.costs, path)


def draw_shares(cost: Any) -> Any:
    """Return the figure of a timed script."""
    return import_module("oasis.profiling.figure").draw_costs(cost.costs)
