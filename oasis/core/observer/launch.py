"""Start a command with the probe in all its Python processes, and read what they report."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .reports import VARIABLE

STARTUP = Path(__file__).absolute().with_name("startup")


def environment(base: Mapping[str, str], out: Path, observers: Sequence[str], **settings: Any) -> dict[str, str]:
    """Return the environment variables `base`, with those that start the probe.

    The probe does not start in Python before 3.8, under `python -I`, `-E` or `-S`, or if a shell script replaces
    PYTHONPATH. There are no reports then.

    Args:
        base: The environment of the command.
        out: The folder for the reports, which is created.
        observers: The names of modules of this package.
        **settings: JSON values for the observers.
    """
    out.mkdir(parents=True, exist_ok=True)
    search_path = os.pathsep.join(filter(None, (str(STARTUP), base.get("PYTHONPATH"))))
    settings = {**settings, "out": str(out.absolute()), "observers": list(observers)}
    return {**base, "PYTHONPATH": search_path, VARIABLE: json.dumps(settings)}


def read_reports(out: Path, topic: str) -> list[dict[str, Any]]:
    """Return the entries of all processes on a topic."""
    entries = []
    for path in sorted(out.glob(f"{topic}-*.jsonl")):
        for line in path.read_text(encoding="ascii", errors="replace").splitlines():
            with contextlib.suppress(ValueError):  # the process was killed within this line
                entries.append(json.loads(line))
    return entries
