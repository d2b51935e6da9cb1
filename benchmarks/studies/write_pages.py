"""Write reports/efficiency.md with its figures, reports/oasis-paper/ and the tables of the README.

    python benchmarks/studies/write_pages.py

They follow from the rows in reports/results/ and the traces in reports/traces/. `oasis report` writes the leaderboard.

Arguments:
    --folder FOLDER  the folder of reports, beside which the README lies (default: reports/ of this checkout)
    --stale          list the files that are out of date, and exit with 1 if there are any; writes nothing
"""

import tempfile
from pathlib import Path

from pages import oasis_paper
from pages.efficiency_page import write_efficiency
from pages.efficiency_rows import rows_of_traces
from pages.readme import outdated_readme

from oasis.benchmark.leaderboard import rows
from oasis.cli.programs import run_script
from oasis.cli.report import compare_files
from oasis.core import files

REPORTS = Path(__file__).parents[2] / "reports"


def update_pages(folder: Path | None, stale: bool) -> int:
    """Write the pages or list the stale ones, and return the exit status."""
    folder = folder or REPORTS
    stored = rows.load(folder / "results", folder / "methods")
    readme = outdated_readme(stored, folder)
    if stale:
        problems = find_stale_files(stored, folder) | dict.fromkeys(readme, "differs")
        for path, problem in problems.items():
            print(f"{path}: {problem}; run `python benchmarks/studies/write_pages.py` to update it")
        return int(bool(problems))
    written = write_reports(stored, folder, folder)
    for path, text in readme.items():
        files.write_text(path, text)
    print(*written, *readme, sep="\n")
    return 0


def write_reports(stored: rows.Rows, folder: Path, out: Path) -> list[Path]:
    """Write into `out` the reports for which `folder` has data, and return their paths."""
    written = write_efficiency(folder / "results" / "gpu", out, rows_of_traces(folder / "traces"))
    has_paper_scores = (stored.reported["protocol"] == oasis_paper.PROTOCOL).any()
    has_paper_costs = (stored.efficiency["method"] == oasis_paper.PROTOCOL).any()
    if has_paper_scores and has_paper_costs:
        written += oasis_paper.write_figures(stored.reported, stored.efficiency, out / "oasis-paper")
    return written


def find_stale_files(stored: rows.Rows, folder: Path) -> dict[Path, str]:
    """Return how each file of the reports differs from what the data give."""
    with tempfile.TemporaryDirectory() as name:
        new = Path(name)
        paths = {path.relative_to(new) for path in write_reports(stored, folder, new)}
        paths |= {
            path.relative_to(folder) for part in ("efficiency", "oasis-paper") for path in folder.glob(f"{part}/*")
        }
        return {folder / path: why for path in sorted(paths) if (why := compare_files(folder / path, new / path))}


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, update_pages))
