"""The settings that the probe gets, and the reports that it writes: a file of JSON lines per topic and process."""

from __future__ import annotations

import json
import os
from typing import Any

VARIABLE = "OASIS_PROBE"
"""The environment variable with the settings as JSON: `out`, `observers`, and whatever the observers need."""


def read_settings() -> dict[str, Any]:
    """Return the settings of the probe in this process."""
    return json.loads(os.environ.get(VARIABLE, "{}"))


def report(settings: dict[str, Any], topic: str, entry: dict[str, Any]) -> None:
    """Append an entry to a report at once, because a process may fork, or end without cleaning up."""
    with open(os.path.join(settings["out"], f"{topic}-{os.getpid()}.jsonl"), "a", encoding="ascii") as file:
        file.write(json.dumps(entry) + "\n")
