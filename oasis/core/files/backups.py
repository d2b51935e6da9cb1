"""Keep the files that a command replaces, which may be earlier results or the user's edits of them."""

import contextlib
import shutil
import warnings
from collections.abc import Iterable, Iterator
from pathlib import Path

from oasis.core import files

_LINKED_BYTES = 2**24  # larger files get a hard link instead of a copy


@contextlib.contextmanager
def keeping_replaced(folder: Path, paths: Iterable[Path], *, hidden: bool = False) -> Iterator[None]:
    """Keep the files that a block changes or deletes in a new `folder`/replaced-N, and say so.

    Args:
        folder: The result folder.
        paths: The files and folders below it that the block may write. It must replace clips and large files by
            renaming, as `files.replacing_file` does.
        hidden: Use .replaced-N, because `folder` holds clips, and a visible backup would be taken for more of them.
    """
    backup = files.first_unused_path(folder, "." * hidden + files.REPLACED)
    copies = {path: backup / path.relative_to(folder) for path in _files_among(paths)}
    try:
        for path, copy in copies.items():
            copy.parent.mkdir(parents=True, exist_ok=True)
            is_linked = hidden or path.stat().st_size > _LINKED_BYTES
            (files.link_or_copy if is_linked else shutil.copy2)(path, copy)
        yield
    finally:
        replaced = [path for path, copy in copies.items() if copy.exists() and not _have_equal_bytes(path, copy)]
        _remove(backup, [copies[path] for path in copies.keys() - replaced])
        if replaced:
            names = ", ".join(str(path.relative_to(folder)) for path in replaced[:4])
            more = f" and {len(replaced) - 4} more" if len(replaced) > 4 else ""
            warnings.warn(f"the previous {names}{more} can be found in {backup}", stacklevel=3)


def _files_among(paths: Iterable[Path]) -> Iterator[Path]:
    for path in paths:
        yield from filter(Path.is_file, sorted(path.rglob("*")) if path.is_dir() else [path])


def _have_equal_bytes(path: Path, copy: Path) -> bool:
    if not path.is_file() or path.stat().st_size != copy.stat().st_size:
        return False
    return path.samefile(copy) or files.sha256(path) == files.sha256(copy)


def _remove(backup: Path, copies: Iterable[Path]) -> None:
    """Remove needless copies, and the folders in which no other is left."""
    for copy in copies:
        copy.unlink(missing_ok=True)
        for parent in copy.relative_to(backup).parents:
            with contextlib.suppress(OSError):
                (backup / parent).rmdir()
