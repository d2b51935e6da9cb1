"""Hashes of clips, which are read again only if their files were touched."""

import os
from pathlib import Path

from oasis.core.provenance.file_hashes import hash_unless_remembered, identify_file
from oasis.data.video import folders


def hash_if_readable(path: Path) -> str:
    """Return the SHA-256 of a file or of a folder of frames, or "" if it is missing or unreadable."""
    try:
        if not path.is_dir():
            return identify_file(path)
        frames = sorted(entry.path for entry in os.scandir(path) if entry.is_file())
        return hash_unless_remembered(
            os.path.abspath(path), [str(path), *frames], lambda: folders.hash_clip_files(path)
        )
    except (OSError, ValueError):
        return ""
