"""`oasis report`: build, check and query the leaderboard."""

import argparse
import contextlib
import filecmp
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli.parser import Commands, add_command
from oasis.core import files
from oasis.core.files import records
from oasis.core.files.manifest import ALL, keeping_edits

if TYPE_CHECKING:
    from oasis.benchmark.leaderboard.rows import Rows


def add(commands: Commands) -> None:
    """Add the subcommand."""
    add_command(commands, _report).add_usage("""
        --folder FOLDER     folder with score files in results/, method cards in methods/ and example frames in
                            frames/DATASET/CLIP/METHOD.png (default: reports)
        --out OUT           output folder (default: the same as --folder)
        --reported FILE     in a folder of `oasis bench`, add results from other papers to table.tex and table.md
        [either]
        --check [PLACE...]  validate a new CARD.yaml and its SCORES.csv, or the whole folder if no path is given; writes
                            nothing
        --compare A B       compare two methods clip by clip; writes nothing
        --stale             list generated files in --out that are out of date, and exit with 1 if there are any;
                            writes nothing
        [other locations]
        --results PLACE     use this folder instead of results/
        --methods PLACE     use this folder instead of methods/
        --frames PLACE      use this folder instead of frames/
    """)


def _report(args: argparse.Namespace) -> int:
    """Build the leaderboard (tables and an HTML site) from score files.

    In a folder of `oasis bench`, it also writes the tables and plots of the last run again. It can also validate a
    submission and compare two methods.
    """
    from oasis.benchmark.leaderboard import rows, terminal
    from oasis.benchmark.leaderboard.reported_rows import read_reported
    from oasis.benchmark.leaderboard.stored_run import rewrite_last_run
    from oasis.benchmark.leaderboard.writing import write_leaderboard

    folder = args.folder or Path("reports")
    folders = (args.results or folder / "results", args.methods or folder / "methods")
    out, frames = args.out or folder, args.frames or folder / "frames"
    if args.check is not None:
        return _check(args.check, *folders)
    report_rows = rows.load(*folders)
    if args.compare:
        print("\n".join(terminal.compare_methods(report_rows, *args.compare)))
        return 0
    if args.stale:
        return _print_stale_files(report_rows, out, frames)
    reported = read_reported(args.reported) if args.reported else []
    _check_overwrite(out, frames)
    for problem in report_rows.problems:
        print("note:", problem)
    with _keeping_edits(out, is_default=not (args.folder or args.out)):
        written = write_leaderboard(report_rows, out, frames)
        if out == folder:
            written += rewrite_last_run(report_rows, folder, reported)
    print(*(path for path in written if path.parent == out), sep="\n")
    print(f"{len(written)} files in total")
    return 0


def _check(submission: list[Path], results: Path, methods: Path) -> int:
    """Validate a method's card with its score files, or the whole folder if there are none."""
    from oasis.benchmark.leaderboard import terminal

    if submission:
        lines = terminal.check_contribution(submission[0], submission[1:], results, methods)
    else:
        lines = terminal.check_folder(results, methods)
    print(*lines, "all checks passed", sep="\n")
    return 0


def _keeping_edits(out: Path, *, is_default: bool) -> contextlib.AbstractContextManager[None]:
    if (out / "table.csv").exists():  # of a benchmark
        return keeping_edits(out)
    return contextlib.nullcontext() if is_default else keeping_edits(out, ALL)  # the default is under version control


def _check_overwrite(out: Path, frames: Path) -> None:
    leaderboard = out / "leaderboard.csv"
    is_ours = leaderboard.is_file() and records.read_text(leaderboard).startswith("kind,dataset,measure,")
    names = ["leaderboard.md", "leaderboard.csv", "leaderboard.tex", "comparisons.csv", "printed.md", "index.html"]
    names += ["leaderboard-fragments.md", "leaderboard-notes.md", "rows", "data", "site", "pictures"]
    if frames.resolve() != (out / "frames").resolve():
        names.append("frames")
    files.check_overwrite([out / name for name in names], may_replace=lambda path: is_ours)


def _print_stale_files(report_rows: "Rows", out: Path, frames: Path) -> int:
    """Print which files in `out` differ from what the rows give, are missing, or are left over in generated folders.

    Without index.html only the tables are compared, because the page was never made there. The SVG and PDF versions of
    a PNG figure may be missing.
    """
    from oasis.benchmark.leaderboard.writing import write_leaderboard, write_tables

    with tempfile.TemporaryDirectory() as name:
        new = Path(name)
        page = (out / "index.html").exists()
        written = write_leaderboard(report_rows, new, frames, out) if page else write_tables(report_rows, new)
        paths = {path.relative_to(new) for path in written}
        folders = {path.parts[0] for path in paths if len(path.parts) > 1}
        paths |= {path.relative_to(out) for name in folders for path in (out / name).rglob("*") if path.is_file()}
        problems = {out / path: why for path in sorted(paths) if (why := compare_files(out / path, new / path))}
    for path, problem in problems.items():
        print(f"{path}: {problem}; run `oasis report` to update it")
    return int(bool(problems))


def compare_files(present: Path, new: Path) -> str:
    """Return how an existing file differs from its regenerated version, or "" if they are equal."""
    if not new.exists():
        return "is no longer generated"
    if not present.exists():
        is_optional = new.suffix in (".svg", ".pdf") and new.with_suffix(".png").exists()
        return "" if is_optional else "is missing"
    return "" if present.is_file() and filecmp.cmp(present, new, shallow=False) else "differs"
