"""Choose a default output folder that does not overwrite the results of other inputs."""

import itertools
import json
import os
from collections.abc import Sequence
from pathlib import Path

MADE_OF = ".made-of.json"
"""The marker file that lists a folder's inputs, as paths relative to the folder."""


def default_folder(name: str, made_of: Sequence[Path | str], *, claim: bool = True) -> Path:
    """Return runs/NAME, or runs/NAME-2 and so on if that folder holds the results of other inputs.

    Different inputs can have the same name, such as "out" or "model". With `claim`, the folder is created and its
    inputs are recorded atomically, so that concurrent runs get separate folders. A folder without that record is
    reused.
    """
    for number in itertools.count(1):
        folder = Path("runs") / (name if number == 1 else f"{name}-{number}")
        paths = [os.path.relpath(os.path.realpath(path), os.path.realpath(folder)) for path in made_of]
        marker = folder / MADE_OF
        if claim and not (folder.exists() and not folder.is_dir()):
            folder.mkdir(parents=True, exist_ok=True)
            try:
                with marker.open("x", encoding="utf-8") as file:
                    file.write(json.dumps(paths))
                return folder
            except FileExistsError:
                pass
        if not marker.exists() or _read(marker) == paths:
            return folder
    raise AssertionError("there is always another number")


def _read(marker: Path) -> object:
    try:
        return json.loads(marker.read_text(encoding="utf-8"))
    except ValueError:  # another program has just made it
        return None
