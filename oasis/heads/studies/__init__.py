"""Experiments on attention heads, one per subpackage; `report` runs all of them on one model."""

from importlib import import_module
from types import ModuleType

STORED_NAMES = {"locality": "profile", "similarity": "redundancy"}
"""The name of a study in reports and commands, where it is not that of its subpackage."""


def import_study(name: str, module: str) -> ModuleType:
    """Return the module `measure` or `page` of the study with this name."""
    if (name, module) == ("profile", "page"):
        return import_module("oasis.heads.profile.page")
    packages = {stored: package for package, stored in STORED_NAMES.items()}
    return import_module(f"{__name__}.{packages.get(name, name)}.{module}")
