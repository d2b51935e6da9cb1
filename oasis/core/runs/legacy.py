"""Read the settings of a run where version 0.1.0 stored them."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from oasis.core import files
from oasis.core.files import first_lines
from oasis.core.runs.settings import read_matching

SETTINGS_FILES = ("study.json", "request.json", "bench.json")
"""The files in which version 0.1.0 stored the settings of a run."""
SETTINGS_BESIDE_FOLDERS = {"chunks": "request.json", "frontier-chunks": "frontier.json"}
"""The same for folders of chunks, by name; 0.1.0 put their settings beside them."""


def find_settings_file(path: Path) -> Path:
    """Return the settings file of the folder that contains `path`: that run.json, or a legacy file.

    A legacy file next to the folder takes precedence, because a version that did not know such files may have written
    its own settings over the results of another run.
    """
    folder = path.parent
    beside = folder.parent / SETTINGS_BESIDE_FOLDERS.get(folder.name, "")
    legacy = [beside] if '"weights_sha256"' in first_lines(beside, 50) else []  # else the file is the user's
    if legacy and not folder.exists():  # the results that it describes have been removed
        beside.replace(f"{beside}.old")
    candidates = (*legacy, path, *(folder / name for name in SETTINGS_FILES))
    return next((candidate for candidate in candidates if candidate.is_file()), path)


def upgrade_settings(path: Path, settings: Mapping[str, Any], as_stored: Mapping[str, Any] | None = None) -> None:
    """Write the run.json at `path` from a legacy file. `as_stored` are the settings under the names of 0.1.0.

    Raises:
        UserError: If the file has other settings. It then stays as it is.
    """
    if (found := find_settings_file(path)) != path:
        read_matching(found, path.parent, as_stored or settings, key=None)
        files.write_text(path, json.dumps({"settings": settings}, indent=1) + "\n")
        if found.parent != path.parent:  # it would still take precedence
            found.replace(f"{found}.old")
