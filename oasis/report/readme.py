"""Fill the README's tables from the stored rows, so that it repeats no figure by hand."""

import re
from pathlib import Path

import pandas as pd

from oasis.errors import UserError
from oasis.files.markdown import markdown_table
from oasis.report.board import datasets
from oasis.report.board.cells import BUSY, Cell
from oasis.report.board.columns import family
from oasis.report.board.measured import scored_datasets
from oasis.report.board.rows import Rows
from oasis.report.board.scored_dataset import REDUCED
from oasis.report.escaping import escape_markdown

BLOCK = re.compile(r"(<!-- generated: ([^\n]+) -->\n).*?(<!-- end -->)", re.DOTALL)
"""A generated table: "speed", or columns of the leaderboard such as "videolq:niqe reds4-bi:time"."""
REAL_FOOTAGE = "videolq"


def key_frame_rows(stored: Path) -> tuple[pd.DataFrame, pd.DataFrame]:
    """Return the atlas's rows of Vid4, and those of VideoLQ, whose clips are numbered and have no ground truth."""
    clips = pd.read_csv(stored / "key_frames.csv", dtype={"clip": str}).query("step == 1")
    is_videolq = clips["clip"].str.fullmatch(r"\d{3}") & clips["original_psnr"].isna()
    return clips[clips["clip"].isin(("calendar", "city", "foliage", "walk"))], clips[is_videolq]


def outdated_readme(rows: Rows, folder: Path) -> dict[Path, str]:
    """Return the README beside a report with its new text, if a `BLOCK` is out of date."""
    path, stored = folder.resolve().parent / "README.md", folder / "redundancy"
    text = path.read_text(encoding="utf-8") if path.is_file() and (stored / "key_frames.csv").is_file() else ""

    def regenerate(block: re.Match[str]) -> str:
        table = _speed_table(rows, stored) if block[2] == "speed" else _short_leaderboard(rows, block[2].split())
        return f"{block[1]}\n{table}\n\n{block[3]}"

    current = BLOCK.sub(regenerate, text)
    return {} if current == text else {path: current}


def _column(rows: Rows, name: str) -> tuple[str, dict[str, Cell]]:
    """Return the heading of the leaderboard's column DATASET:METRIC, and its values by method in the table's order."""
    dataset, _, key = name.partition(":")
    if scored := scored_datasets(rows).get(dataset):
        table = scored.table
        for index in table.main_indices:
            if family(table.columns[index].key) == key:
                cells = {line.method: line.cells[index] for line in table.lines if pd.notna(line.cells[index].value)}
                return table.columns[index].head, cells
    raise UserError(f"README.md has a generated column {name!r}, which the leaderboard lacks. Use DATASET:METRIC.")


def _short_leaderboard(rows: Rows, names: list[str]) -> str:
    """Return the original methods that have all columns. Ranks are not marked, because others are left out."""
    headings, columns = zip(*(_column(rows, name) for name in names), strict=True)
    titles = [datasets.title(name.partition(":")[0]) for name in names]
    if len(set(titles)) > 1:
        headings = tuple(f"{title}: {heading}" for title, heading in zip(titles, headings, strict=True))
    lines = [
        [_title(rows, method), *(_unranked(cells[method]) for cells in columns)]
        for method in columns[0]
        if not method.endswith(REDUCED) and all(method in cells for cells in columns)
    ]
    return markdown_table(["Method", *map(escape_markdown, headings)], lines, "lr")


def _unranked(cell: Cell) -> str:
    return escape_markdown(cell.text) + (BUSY if cell.sign == BUSY else "")


def _speed_table(rows: Rows, stored: Path) -> str:
    """Return the networks whose reduced copies are both in the atlas, on Vid4, and in the leaderboard's VideoLQ."""
    seconds, niqe, clipiqa = (_column(rows, f"{REAL_FOOTAGE}:{key}")[1] for key in ("time", "niqe", "clipiqa"))
    lines = []
    for name, clips in key_frame_rows(stored)[0].groupby("network", sort=False):
        network, copy = str(name), f"{name}{REDUCED}"
        if {network, copy} <= seconds.keys() & niqe.keys() & clipiqa.keys():
            psnr, lpips = ((clips[f"key_frames_{key}"] - clips[f"original_{key}"]).mean() for key in ("psnr", "lpips"))
            on_vid4 = clips["original_seconds"].sum() / clips["key_frames_seconds"].sum()
            on_footage = seconds[network].value / seconds[copy].value
            changes = (f"{cells[copy].value - cells[network].value:+z.3f}" for cells in (niqe, clipiqa))
            vid4 = f"**{on_vid4:.1f}x**", f"{psnr:+.2f} dB", f"{lpips:+.3f}"
            lines.append([_title(rows, network), *vid4, f"**{on_footage:.1f}x**", *changes])
    headings = ["Network", "Vid4", "PSNR-Y ↑", "LPIPS ↓", "Real footage (VideoLQ)", "NIQE ↓", "CLIP-IQA ↑"]
    return markdown_table(headings, lines, "lr")


def _title(rows: Rows, method: str) -> str:
    return escape_markdown(rows.cards[method].title.partition(" (")[0])
