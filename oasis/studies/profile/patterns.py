"""Default attention patterns for resuming a legacy run that used fixed windows instead of the sliding one."""

import json
from collections.abc import Sequence
from pathlib import Path

from oasis import compat
from oasis.model.configs import with_stored_window
from oasis.runs import SETTINGS_FILE


def patterns_to_resume(defaults: Sequence[str], store: Path) -> tuple[str, ...]:
    """Return the default patterns for a run that resumes from cached measurements.

    Args:
        defaults: Names of the model's default patterns.
        store: The folder of the cached measurements; it need not exist.

    Returns:
        `defaults`, with fixed cells in place of the sliding window if the stored run used cells.
    """
    try:
        record = json.loads(compat.find_settings_file(store / SETTINGS_FILE).read_text(encoding="utf-8"))
        return with_stored_window(defaults, record.get("settings", record)["patterns"])
    except (OSError, ValueError, KeyError, TypeError, AttributeError):  # the store itself reports a damaged file
        return tuple(defaults)
