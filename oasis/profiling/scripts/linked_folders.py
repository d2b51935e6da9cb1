"""Folders of links, in which a script finds the user's files and can add its own, without changing the original."""

import shutil
from collections.abc import Iterable
from pathlib import Path


def linked_folder(folder: Path, root: Path, arguments: Iterable[str]) -> Path:
    """Return a new folder below `root` with links to the entries of an absolute `folder`.

    Its ancestors are such folders too, so that relative paths work. A script among the `arguments` is copied, because
    Python would follow a link to it.
    """
    root.symlink_to(folder.anchor)
    name = folder.relative_to(folder.anchor)
    for ancestor in reversed((name, *name.parents)):
        expand_link(root / ancestor)
    for script in (Path(argument) for argument in arguments if argument.endswith(".py")):
        original = folder / script
        if original.is_file() and original.resolve() == folder.resolve() / script and not script.is_absolute():
            shutil.copy(original, vacate(root / name, str(script)))
    return root / name


def expand_link(folder: Path) -> None:
    """Replace a link to a folder by a folder of links to its entries. A missing folder is created."""
    entries = []
    if folder.is_symlink():
        entries = list(folder.resolve().glob("*"))
        folder.unlink()
    folder.mkdir(exist_ok=True)
    for entry in entries:
        (folder / entry.name).symlink_to(entry)


def vacate(root: Path, name: str) -> Path:
    """Return a path in a folder of links, after making sure that writing to it follows no link."""
    for parent in reversed(Path(name).parents):
        expand_link(root / parent)
    (root / name).unlink(missing_ok=True)
    return root / name
