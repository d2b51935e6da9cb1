"""Keep a benchmark from replacing or removing the user's files in its output and work folders."""

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

from oasis.benchmark.datasets.inputs import SCRATCH
from oasis.core import files
from oasis.core.files import first_lines, visible_names
from oasis.core.files.manifest import is_owned
from oasis.core.runs.store import CHECKSUM

WORK_ENTRIES = (
    *("costs", "fidelity", "first-[0-9]*", "functions", "heads", "outputs"),
    *("pictures", "scores", "sets", "speeds.json", "times"),
)
"""Glob patterns of everything that a benchmark keeps in its work folder, in any version, apart from hidden files."""
_OF_EXPERIMENT = ("experiment.yaml", "routings", "reported.csv")
"""What a folder has if only the experiment was shared. A run keeps any of them that it replaces."""
_WORK_MARKER, _OUTPUT_MARKER = ".oasis-bench-work", ".oasis-bench-out"


def check_folders(out: Path, work: Path) -> None:
    """Reject folders in which a benchmark would replace or remove files that it did not write.

    The work folder may contain files with other names, so it can be a scratch disk that is in use.

    Args:
        out: The output folder, which need not exist.
        work: The work folder, which need not exist.

    Raises:
        UserError: If either is a file or has such contents.
    """
    for folder in (out, work):
        files.check_file_or_folder(folder, folder=True)
    files.check_overwrite(_at_risk_in_output(out), advice="pass another folder as --out")
    files.check_overwrite(_at_risk_in_work(work), advice="pass another folder as --work")


@contextlib.contextmanager
def using_folders(out: Path, work: Path) -> Iterator[None]:
    """Lock both folders, and mark them so that `check_folders` accepts them when the run is resumed.

    Raises:
        UserError: If another program is using one of them.
    """
    is_one = out.resolve() == work.resolve()
    with files.locked_folder(out), contextlib.nullcontext() if is_one else files.locked_folder(work):
        (out / _OUTPUT_MARKER).touch()
        (work / _WORK_MARKER).touch()
        shutil.rmtree(work / SCRATCH, ignore_errors=True)  # that of a killed run
        try:
            yield
        finally:
            shutil.rmtree(work / SCRATCH, ignore_errors=True)


def _at_risk_in_output(out: Path) -> list[Path]:
    if is_owned(out, "bench"):
        return []
    if first_lines(out / "leaderboard.csv").startswith("kind,dataset,measure,"):  # written by `oasis report`
        return sorted(out.glob("table.*"))
    return [out] if visible_names(out) - {"methods", "results", "work", *_OF_EXPERIMENT} else []


def _at_risk_in_work(work: Path) -> list[Path]:
    taken = sorted(path for pattern in WORK_ENTRIES for path in work.glob(pattern))
    if (work / _WORK_MARKER).exists() or ((work / ".lock").exists() and len(taken) == len(visible_names(work))):
        return []
    records = (path for name in ("functions", "pictures", "times") for path in work.glob(f"{name}/*.json"))
    return [] if any(f'"{CHECKSUM}": ' in first_lines(path) for path in records) else taken
