"""Start `oasis.profiling.scripts.inside`, which observes a script's torch modules, once torch is imported."""

from __future__ import annotations

import functools
import importlib
import importlib.util
import os
import platform
import sys
from types import ModuleType
from typing import Any

from ..versions import MODULES, OPERATORS, PACKAGE
from .file_access import unobserved
from .imports import after_import
from .reports import report

TOPIC = "models"
FLOORS = (
    f"time and parameters need {MODULES}; FLOPs, GPU estimates, heads and routing need {OPERATORS}; `oasis bench` "
    "scores the outputs of any environment"
)


def install(settings: dict[str, Any]) -> None:
    """Report that a Python process began, and wait for torch."""
    report(settings, TOPIC, {"kind": "python"})
    after_import("torch", functools.partial(_start, settings))


def _start(settings: dict[str, Any], torch: ModuleType) -> None:
    """Start the job. If that fails, the script continues unobserved, unless it runs only for the sake of the job."""
    version = str(torch.__version__)
    found = f"Python {platform.python_version()} and torch {version}"
    needs_operators = settings["job"] not in ("time", "count") or settings["routing"] or settings["gpu"]
    problem = "" if (OPERATORS if needs_operators else MODULES).is_met(version) else f"it runs with {found} ({FLOORS})"
    try:
        if not problem:
            with unobserved():
                if OPERATORS.is_met(version):
                    _lend_einops(settings["einops"])
                importlib.import_module(f"{PACKAGE}.profiling.scripts.inside.start").start(settings)
    except Exception as error:  # it must not look like an error of the script
        problem = f"the probe could not start with {found} ({type(error).__name__}: {error})"
    if not problem:
        report(settings, TOPIC, {"kind": "torch", "found": found, "sees_operators": OPERATORS.is_met(version)})
        return
    report(settings, TOPIC, {"kind": "unsupported", "reason": problem})
    if settings["is_required"]:
        os._exit(1)


def _lend_einops(file: str) -> None:
    """Import einops from our own environment if that of the script has none. It is pure Python."""
    if "einops" in sys.modules or importlib.util.find_spec("einops"):
        return
    spec = importlib.util.spec_from_file_location("einops", file)
    assert spec is not None and spec.loader is not None
    sys.modules["einops"] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(sys.modules["einops"])
