"""`oasis report`: build, check and query the leaderboard."""

import argparse
import contextlib
import filecmp
import tempfile
import warnings
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli.parser import Commands, add_command
from oasis.core import files
from oasis.core.files import records
from oasis.core.files.manifest import ALL, keeping_edits
from oasis.errors import UserError

if TYPE_CHECKING:
    from oasis.benchmark.leaderboard.rows import Rows
    from oasis.benchmark.paper.contents import Selection


def add(commands: Commands) -> None:
    """Add the subcommand."""
    add_command(commands, _report).add_usage("""
        --folder FOLDER...  folder with score files in results/, method cards in methods/ and example frames in
                            frames/DATASET/CLIP/METHOD.png (default: reports); repeat it to join several in --out
        --out OUT           output folder (default: the same as --folder)
        --reported FILE     in a folder of `oasis bench`, add results from other papers to its experiment
        [either]
        --check [PLACE...]  validate a new CARD.yaml and its SCORES.csv, or the whole folder if no path is given; writes
                            nothing
        --compare A B       compare two methods, named by their titles, clip by clip; writes nothing
        --stale             list generated files in --out that are out of date, and exit with 1 if there are any;
                            writes nothing
        [other locations]
        --results PLACE     use this folder instead of results/
        --methods PLACE     use this folder instead of methods/
        --frames PLACE      use this folder instead of frames/
    """)


def _report(args: argparse.Namespace) -> int:
    """Build the leaderboard (tables and an HTML site) from score files.

    In a folder of `oasis bench`, it also draws the tables and figures of the last run, with the order, titles,
    captions and crops that its experiment.yaml has now. It runs no method. It can also join the results of several
    folders, validate a submission, and compare two methods.
    """
    from oasis.benchmark.leaderboard import rows, terminal

    folder = _joined(args) if len(args.folder) > 1 else next(iter(args.folder), Path("reports"))
    folders = (args.results or folder / "results", args.methods or folder / "methods")
    out, frames = args.out or folder, args.frames or folder / "frames"
    if args.check is not None:
        return _check(args.check, *folders)
    report_rows = rows.load(*folders)
    selection = _selection(args, folder)
    report_rows = selection.with_titles(report_rows) if selection else report_rows
    if args.compare:
        print("\n".join(terminal.compare_methods(report_rows, *args.compare)))
        return 0
    if args.stale:
        return _print_stale_files(report_rows, out, frames)
    written = _write_all(args, report_rows, selection, folder)
    print(*(path for path in written if path.parent in (out, out / "tables", out / "figures")), sep="\n")
    print(f"{len(written)} files in total")
    return 0


def _selection(args: argparse.Namespace, folder: Path) -> "Selection | None":
    """Return what the experiment in a folder shows, if it has one and all results are its own."""
    from oasis.benchmark.paper.writing import stored_selection

    selection = None if args.results or args.methods else stored_selection(folder, args.reported)
    if args.reported and selection is None:
        raise UserError(
            f"--reported applies to the folder of `oasis bench`, and {folder} is none; pass one as --folder"
        )
    return selection


def _write_all(args: argparse.Namespace, stored: "Rows", selection: "Selection | None", folder: Path) -> list[Path]:
    from oasis.benchmark.leaderboard.writing import write_leaderboard

    out, frames = args.out or folder, args.frames or folder / "frames"
    if not (selection and out == folder):
        _check_overwrite(out, frames)
    for problem in stored.problems:
        print("note:", problem)
    with _keeping_edits(out, is_paper=selection is not None, is_default=not (args.folder or args.out)):
        written = write_leaderboard(stored, out, frames)
        return written + (_write_paper(selection, stored, folder, out, args.reported) if selection else [])


def _joined(args: argparse.Namespace) -> Path:
    """Join the folders in --out, and return that."""
    from oasis.benchmark.joining.folders import join

    other_options = args.compare, args.stale, args.results, args.methods, args.frames
    if not args.out or args.check is not None or any(other_options):
        raise UserError("several --folder are joined in --out; pass that, and no other option than --reported")
    with keeping_edits(args.out, ("*.csv", "*.yaml", "methods")):
        verdicts = join(args.folder, args.out)
    for verdict in verdicts:
        print(verdict)
    return args.out


def _write_paper(selection: "Selection", stored: "Rows", folder: Path, out: Path, reported: Path | None) -> list[Path]:
    from oasis.benchmark.experiment import legacy
    from oasis.benchmark.paper.contents import Paper
    from oasis.benchmark.paper.writing import keep_reported, write_paper

    if out == folder:
        if not selection.reported and legacy.shows_reported_values(folder):
            message = f"{folder / 'table.md'} has reported results, and is kept"
            warnings.warn(f"{message}; pass their file as --reported", stacklevel=2)
            return []
        selection.record.save(folder)
        if reported:
            keep_reported(selection, folder, reported)
    return write_paper(Paper(selection, stored), folder, out)


def _check(submission: list[Path], results: Path, methods: Path) -> int:
    """Validate a method's card with its score files, or the whole folder if there are none."""
    from oasis.benchmark.leaderboard import terminal

    if submission:
        lines = terminal.check_contribution(submission[0], submission[1:], results, methods)
    else:
        lines = terminal.check_folder(results, methods)
    print(*lines, "all checks passed", sep="\n")
    return 0


def _keeping_edits(out: Path, *, is_paper: bool, is_default: bool) -> contextlib.AbstractContextManager[None]:
    if is_paper:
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
