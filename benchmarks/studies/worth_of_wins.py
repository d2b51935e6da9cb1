"""Estimate how many reported wins are statistically significant, and write wins.md with its figure and data.

    python benchmarks/studies/worth_of_wins.py

The lead of the best method over the second in each published table is compared with the spread: the standard deviation,
over clips, of the difference between two good upscalers. The spreads are derived from the data of Herb, Göring, Raake
and Ramachandra Rao (QoMEX 2026, arXiv 2605.25940), which `oasis fetch ratings` downloads.

Arguments:
    --out PLACE  folder for wins.md and wins/ (default: reports/ of this checkout)
    --derive     first recompute wins/spreads.csv and oasis/score/spreads.yaml from the published ratings
    --file FILE  the ratings, for --derive (default: the download of `oasis fetch ratings`)
"""

from pathlib import Path

from study_tools import check_report_files
from wins import page, picture, printed, spreads

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files.dataframes import read_csv
from oasis.core.pages import plotting
from oasis.data import weights
from oasis.score.significance import SPREADS_FILE

REPORTS = Path(__file__).parents[2] / "reports"


def write_chapter(out: Path | None, derive: bool, file: Path | None) -> None:
    """Write the page, the table of leads and the figure, and print their paths."""
    if file and not derive:
        raise ValueError(f"--file is {file}, but only --derive reads it. Add --derive, or omit --file.")
    if derive:
        renew_spreads(file or weights.find_weights("ratings"))
    out = out or REPORTS
    check_report_files(out / "wins" / "leads.csv", ["source"], out / "wins.md", out / "wins")
    rows = page.read_rows(REPORTS)
    leads = printed.find_leads(rows.published)
    tested = printed.add_significance(leads, rows.spread)
    (out / "wins").mkdir(parents=True, exist_ok=True)
    files.write_text(out / "wins.md", page.fill_page(rows, leads))
    files.write_csv(out / "wins" / "leads.csv", tested[[*tested.columns.drop("source"), "source"]])
    figures = plotting.write_figures(out / "wins", {"leads": picture.draw_leads(tested)})
    print(out / "wins.md", out / "wins" / "leads.csv", *figures, sep="\n")


def renew_spreads(ratings: Path) -> None:
    """Recompute the spreads of all pairs, and from their rounded values those that `oasis verify --plan` uses."""
    path = REPORTS / "studies" / "wins" / "spreads.csv"
    files.write_csv(path, spreads.derive_from_ratings(ratings), digits=4)
    files.write_text(SPREADS_FILE, spreads.package_file(read_csv(path)))
    print(path, SPREADS_FILE, sep="\n")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, write_chapter))
