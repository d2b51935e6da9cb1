"""Provide the stand-ins of a job, and report which other attention kernels a script looks for in vain."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from importlib.metadata import Distribution
from types import ModuleType
from typing import Any

from ....attention.capture.fused import PACKAGES, helpers
from ....attention.capture.fused.stand_ins import StandInFinder
from .reporting import Settings, report


class _XformersMetadata(Distribution):
    def read_text(self, filename: str) -> str | None:
        version = helpers.BY_MODULE["xformers"]["__version__"]
        return f"Name: xformers\nVersion: {version}\n" if filename == "METADATA" else None

    def locate_file(self, path: Any) -> Any:
        return path


class JobStandIns(StandInFinder):
    """It is the last finder, so it is asked only for what is not installed."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings["stand_ins"])
        self._settings = settings

    def find_distributions(self, context: Any = None) -> list[Distribution]:
        """Let the stand-in of xformers count as installed, as diffusers requires."""
        is_xformers = getattr(context, "name", "") == "xformers"
        if is_xformers:
            self._report_if_missing("xformers", is_import=False)
        return [_XformersMetadata()] if is_xformers and "xformers" in self.packages else []

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return the stand-in of a module, if the job has it."""
        asker = sys._getframe(2).f_code.co_name  # libraries probe for many packages with `importlib.util.find_spec`
        self._report_if_missing(name, is_import=asker != "find_spec")
        return super().find_spec(name, path, target)

    def _report_if_missing(self, name: str, *, is_import: bool) -> None:
        if name in PACKAGES and name not in self.packages:
            report(self._settings, "missing kernels", package=name, is_import=is_import)
