"""Skip the drawing of files whose data, and the code that draws them, are as they were."""

import contextlib
import json
from collections.abc import Callable, Iterable
from pathlib import Path

from oasis.core import files
from oasis.core.provenance import code_version

FOLDER = ".oasis-drawn"


def drawn_once(out: Path, name: str, data: str, draw: Callable[[], Iterable[Path]]) -> list[Path]:
    """Return the files below `out` that `draw` writes. It is called only if they or their `data` have changed."""
    note, key = out / FOLDER / f"{name}.json", files.sha256_of_text(data + code_version.current())
    with contextlib.suppress(OSError, ValueError):
        stored_key, hashes = json.loads(note.read_text(encoding="utf-8"))
        if stored_key == key and hashes and all(files.sha256(out / path) == sha256 for path, sha256 in hashes.items()):
            return [out / path for path in hashes]
    paths = list(draw())
    note.parent.mkdir(parents=True, exist_ok=True)
    files.write_text(note, json.dumps([key, {path.relative_to(out).as_posix(): files.sha256(path) for path in paths}]))
    return paths
