"""Tell parts by their names: those that the user excludes or includes, and known metrics."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

LOOSE = "outside modules"
"""The part for what a script computes between the calls of its modules."""
METRIC_PACKAGES = ("lpips", "pyiqa", "piq", "piqa", "torchmetrics", "pytorch_msssim", "DISTS_pytorch", "dover")
METRIC_CLASSES = ("LPIPS", "DISTS", "SSIM", "MS_SSIM")


def is_metric(python_module: str, class_name: str = "") -> bool:
    """Return whether code belongs to a known metric."""
    return python_module.partition(".")[0] in METRIC_PACKAGES or class_name in METRIC_CLASSES


def matches(wanted: str, name: str, *classes: str) -> bool:
    """Return whether what a user typed is a class of a module, or whole components of its dotted name."""
    return wanted in classes or f".{wanted.rstrip('()')}." in f".{name.rstrip('()')}."


class PartChoice(NamedTuple):
    """The parts or modules that the user adds to a script's model, and those that are taken from it."""

    exclude: Sequence[str] = ()
    include: Sequence[str] = ()

    def excludes(self, name: str, *classes: str) -> bool:
        """Return whether a module is excluded."""
        return any(matches(wanted, name, *classes) for wanted in self.exclude)

    def includes(self, name: str, *classes: str) -> bool:
        """Return whether a module is included."""
        return any(matches(wanted, name, *classes) for wanted in self.include)

    def leaves_out(self, name: str, kind: type) -> bool:
        """Return whether a submodule is not part of the model: it is excluded, or a metric that is not included."""
        if self.excludes(name, kind.__name__):
            return True
        return is_metric(kind.__module__, kind.__name__) and not self.includes(name, kind.__name__)
