"""The keys and records of earlier versions, which stored results under the names of methods."""

import contextlib
import os
from dataclasses import fields
from pathlib import Path
from typing import Any

from oasis.core.runs.store import Store

CODE_PART = "the code of OASIS"
"""The part of a model's identity in which earlier commits had a hash of some folders of OASIS."""


def current_fields(kind: type[Any], stored: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a stored record. Up to 0.7.0, an output had costs, and its time was a pair of numbers."""
    if elapsed := stored.get("elapsed"):
        stored = stored | {"seconds": elapsed[0]}
    return {field.name: stored[field.name] for field in fields(kind) if field.name in stored}


def current_run(stored: dict[str, Any]) -> dict[str, Any]:
    """Return the record of a run. Format 1 listed the timed rows apart, and up to 2, settings had other names."""
    if stored.get("format") not in (1, 2):
        return stored
    return {name: value for name, value in stored.items() if name != "timed"} | {"format": 3, "settings": ""}


def has_size_and_time(path: str, state: str) -> bool:
    """Return whether a file has the size and modification time by which earlier versions knew a large file."""
    with contextlib.suppress(OSError):
        status = os.stat(path)
        return state == f"{status.st_size} {status.st_mtime_ns}"
    return False


def output_record(folder: Path, stem: str) -> dict[str, Any]:
    """Return the record of a clip in a method's folder of outputs, with the frame from which it drifts."""
    records = Store(folder / "checked")
    drift = records.get(f"{stem}.drift") or {}
    return {"drift": drift.get("frame")} | (records.get(stem) or {})
