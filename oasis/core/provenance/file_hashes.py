"""Hashes of files, which are read again only if their size, inode or timestamps have changed."""

import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from oasis.core import files

remembered: dict[str, list[str]] = {}
"""The state and the hash of each path. The store keeps them between runs."""


def hash_unless_remembered(key: str, paths: Iterable[str], compute: Callable[[], str]) -> str:
    """Return the hash that `compute` gives for some files, and call it only if one of them was touched."""
    states = list(map(os.stat, paths))
    state = str(hash(tuple((one.st_ino, one.st_size, one.st_mtime_ns, one.st_ctime_ns) for one in states)))
    known_state, digest = remembered.get(key, ("", ""))
    if known_state != state:
        is_final = is_settled(max(one.st_ctime_ns for one in states))
        digest = compute()
        remembered[key] = [state if is_final else "", digest]
    return digest


def is_settled(changed_ns: int) -> bool:
    """Return whether a further change would get another timestamp. Some file systems count whole seconds."""
    return time.time_ns() - changed_ns > (2e7 if changed_ns % 10**9 else 2e9)


def identify_file(path: Path) -> str:
    """Return the hash of a regular file, or the names in a folder; "" if there is neither."""
    try:
        if path.is_dir():
            return "/".join(sorted(os.listdir(path)))
        if not path.is_file():
            return ""
        return hash_unless_remembered(os.path.abspath(path), [str(path)], lambda: files.sha256(path))
    except (OSError, ValueError):
        return ""
