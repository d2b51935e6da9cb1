"""Result folders, which hold one run of one command; a new run moves the previous results aside."""

import contextlib
import json
import warnings
from collections.abc import Iterator
from pathlib import Path

from oasis.core import files
from oasis.core.files.manifest import MANIFEST, check_owner, keeping_edits

_PAGE_FILES = ("index.html", "chapter.json")
_ROUTING_FILES = ("routing.json", "dense_layers.json")
"""Files that `oasis route` writes next to heads.csv."""
_MEASURED = {
    "profile": ("heads.csv", "routing.json", "density.csv"),
    "harm": ("harms.csv", "changes.csv", "heads.csv"),
    "frontier": ("frontier.csv",),
    "stability": ("intervals.csv", "changed.csv", "pairs.csv", "needs.csv"),
    "redundancy": ("similarity/similarity.csv", "layers/skips.csv", "redundancy.csv", "reduced/reduced.json"),
    "recall": ("recall.csv",),
}
"""The files that distinguish the runs of each command."""


@contextlib.contextmanager
def replacing_results(out: Path, command: str, *more_measured: str) -> Iterator[Path]:
    """Write results to a temporary folder, and move them into `out` if the block succeeds.

    Results of a different run are moved to `out`/replaced-N with a warning, and so are edited files. Unrelated files
    are left alone.

    Args:
        out: The result folder.
        command: The command that writes the results.
        *more_measured: Further files that distinguish runs.

    Yields:
        The temporary folder.

    Raises:
        UserError: If `out` contains results of another command.
    """
    check_owner(out, command)
    with contextlib.ExitStack() as while_moving, files.replacing_folder(out) as folder:
        yield folder
        check_owner(out, command)  # another process may have written there in the meantime
        measured = (*_MEASURED[command], *more_measured)
        if other := next((name for name in measured if _is_lost(out / name, folder / name)), None):
            names = {*_files_of_section(out), *_PAGE_FILES, *_ROUTING_FILES, MANIFEST}
            names.update(entry.name for entry in folder.iterdir())
            names.update(path.partition("/")[0] for path in measured)
            backup = files.set_aside(out, [entry for entry in out.iterdir() if entry.name in names])
            warnings.warn(
                f"{out} contained results of another run ({other} differs). They were moved to {backup}.", stacklevel=3
            )
        while_moving.enter_context(keeping_edits(out, [entry.name for entry in folder.iterdir()], owner=command))


def is_replaced(path: Path, out: Path) -> bool:
    """Return whether a path below `out` belongs to results that a later run has replaced."""
    return any(part.startswith(files.REPLACED) for part in path.relative_to(out).parts)


def _is_lost(old: Path, new: Path) -> bool:
    return old.is_file() and not (new.is_file() and files.sha256(old) == files.sha256(new))


def _files_of_section(folder: Path) -> list[str]:
    """Return the figure and table files listed in the folder's chapter.json, or none if it is unreadable."""
    try:
        section = json.loads((folder / "chapter.json").read_text(encoding="utf-8"))
        figures = [f"{figure['name']}.{kind}" for figure in section["pictures"] for kind in ("png", "svg")]
        return [*figures, *(str(table["file"]) for table in section["tables"])]
    except (OSError, ValueError, KeyError, TypeError):
        return []
