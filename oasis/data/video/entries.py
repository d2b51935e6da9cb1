"""List the visible entries of a folder, without importing PyAV."""

import os
from pathlib import Path

_SYSTEM = {
    *("thumbs.db", "desktop.ini", "__macosx", "$recycle.bin", "system volume information", "lost+found"),
    *("@eadir", "@recycle", "#recycle", "#snapshot"),  # of network drives
    *("thmbnl", "avchdtn"),  # video thumbnails on camera memory cards
}


def visible_entries(folder: Path) -> list[Path]:
    """Return the content of a folder, sorted, without hidden files and those that operating systems create."""
    return [folder / name for name in sorted(os.listdir(folder)) if name[0] != "." and name.lower() not in _SYSTEM]
