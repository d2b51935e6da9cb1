"""Remember on which devices a metric has reproduced the value of its official code, so that each is checked once."""

import contextlib
from importlib.metadata import version
from pathlib import Path

from oasis.core import files
from oasis.core.files import weights_folder
from oasis.score.registry import Example, Metric


def input_path(example: Example) -> Path | None:
    """Return where the downloaded input of a self-check is kept; None if the input is built in."""
    return weights_folder() / example.address.rpartition("/")[2] if example.address else None


def has_passed(metric: Metric, hardware: str = "cpu") -> bool:
    """Return whether a metric has passed its self-check with this version of torch, on the CPU or on a named GPU."""
    return _record_path(metric, hardware).exists()


def record(metric: Metric, hardware: str = "cpu") -> None:
    """Store that a metric has passed its self-check, unless the weights folder is read-only."""
    path = _record_path(metric, hardware)
    with contextlib.suppress(OSError):
        path.parent.mkdir(exist_ok=True)
        path.touch()


def _record_path(metric: Metric, hardware: str) -> Path:
    key = files.sha256_of_text(f"{metric.version} {metric.example} {version('torch')} {hardware}")[:12]
    return weights_folder() / ".passed-checks" / f"{metric.name}.{key}"
