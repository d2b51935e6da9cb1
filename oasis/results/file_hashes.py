"""Hashes of files and clips, which are read again only if their size, inode or timestamps have changed."""

import os
import time
from pathlib import Path

from oasis.video import folders

MAX_HASHED_BYTES = 200e6
"""Larger files of a method are identified by their size and modification time."""
remembered: dict[str, list[str]] = {}
"""The state and the hash of each path. The store keeps them between runs."""


def hash_if_readable(path: Path) -> str:
    """Return the SHA-256 of a file or of a folder of frames, or "" if it is missing or unreadable."""
    try:
        paths = [entry.path for entry in os.scandir(path) if entry.is_file()] if path.is_dir() else []
        states = [os.stat(name) for name in (str(path), *sorted(paths))]
        state = str(hash(tuple((one.st_ino, one.st_size, one.st_mtime_ns, one.st_ctime_ns) for one in states)))
        known_state, digest = remembered.get(os.path.abspath(path), ("", ""))
        if known_state != state:
            is_settled = _is_settled(max(one.st_ctime_ns for one in states))
            digest = folders.hash_clip_files(path)
            remembered[os.path.abspath(path)] = [state if is_settled else "", digest]
    except (OSError, ValueError):
        return ""
    return digest


def _is_settled(changed_ns: int) -> bool:
    """Return whether a further change would get another timestamp. Some file systems count whole seconds."""
    return time.time_ns() - changed_ns > (2e7 if changed_ns % 10**9 else 2e9)


def identify_file(path: Path) -> str:
    """Return a text that changes with a file of a method, or with the names in a folder; "" if there is neither."""
    try:
        if path.is_dir():
            return "/".join(sorted(os.listdir(path)))
        status = path.stat()
    except OSError:
        return ""
    return hash_if_readable(path) if status.st_size < MAX_HASHED_BYTES else f"{status.st_size} {status.st_mtime_ns}"
