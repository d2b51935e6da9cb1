"""Input files for the examples of docs/benchmarking.md."""

import functools
import sys
from pathlib import Path

from user_files import clips, copy_of_set

ENLARGE = """import pathlib, sys
from PIL import Image
for path in pathlib.Path(sys.argv[1]).iterdir():
    small = Image.open(path)
    small.resize((4 * small.width, 4 * small.height)).save(pathlib.Path(sys.argv[2], path.name))
"""


def script(path: Path) -> None:
    path.write_text(f"#!/bin/sh\nexec '{sys.executable}' -c '{ENLARGE}' \"$@\"\n")
    path.chmod(0o755)


def sets(folder: Path) -> None:
    for name in ("reds4", "udm10"):
        copy_of_set(name)(folder / name / "GT")


FILES = {"infer.sh": script, "outputs/theirs": functools.partial(clips, noise=1), "SETS": sets}
