"""Resume a run of `oasis harm` that began under earlier defaults."""

import json
from collections.abc import Sequence
from pathlib import Path

from oasis.core.runs import legacy
from oasis.core.runs.store import SETTINGS_FILE
from oasis.model.configs import with_stored_window


def patterns_to_resume(defaults: Sequence[str], work: Path) -> tuple[str, ...]:
    """Return a model's default patterns, with fixed cells for the sliding window if the run in `work` used cells."""
    try:
        path = legacy.find_settings_file(work / "chunks" / SETTINGS_FILE)
        record = json.loads(path.read_text(encoding="utf-8"))
        return with_stored_window(defaults, record.get("settings", record)["patterns"])
    except (OSError, ValueError, KeyError, TypeError, AttributeError):  # the store itself reports a damaged file
        return tuple(defaults)
