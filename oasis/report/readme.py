"""Fill the README's tables from the stored rows, so that it repeats no figure by hand."""

import re
from pathlib import Path

import pandas as pd

from oasis.errors import UserError
from oasis.files.markdown import markdown_table
from oasis.report.board import datasets
from oasis.report.board.cells import BUSY, TableCell
from oasis.report.board.columns import family
from oasis.report.board.measured import scored_datasets
from oasis.report.board.rows import Rows
from oasis.report.board.scored_dataset import REDUCED
from oasis.report.escaping import escape_markdown

BLOCK = re.compile(r"(<!-- generated: ([^\n]+) -->\n).*?(<!-- end -->)", re.DOTALL)
"""A generated table: columns of the leaderboard such as "videolq:niqe reds4-bi:time". After the word "speed", it shows
how the reduced copies change them."""
REAL_FOOTAGE = "videolq"
SPEED_COLUMNS = [f"{REAL_FOOTAGE}:{key}" for key in ("time", "niqe", "clipiqa")]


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
        names = block[2].split()
        if names[:1] == ["speed"]:
            table = _speed_table(rows, names[1:] or SPEED_COLUMNS)
        else:
            table = _short_leaderboard(rows, names)
        return f"{block[1]}\n{table}\n\n{block[3]}"

    current = BLOCK.sub(regenerate, text)
    return {} if current == text else {path: current}


def _column(rows: Rows, name: str) -> tuple[str, dict[str, TableCell]]:
    """Return the heading of the leaderboard's column DATASET:METRIC, and its values by method in the table's order.

    Methods with fewer clips than others are left out, because the README has no caption that would say so.
    """
    dataset, _, key = name.partition(":")
    if scored := scored_datasets(rows).get(dataset):
        table = scored.table
        clips = max(line.clips for line in table.lines)
        lines = [line for line in table.lines if line.clips == clips]
        for index in table.main_indices:
            if family(table.columns[index].key) == key:
                cells = {line.method: line.cells[index] for line in lines if pd.notna(line.cells[index].value)}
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


def _unranked(cell: TableCell) -> str:
    return escape_markdown(cell.text) + BUSY * (BUSY in cell.sign)


def _speed_table(rows: Rows, names: list[str]) -> str:
    """Return what the reduced copies change in some columns, for the networks that have all of them."""
    headings = ["Network"]
    columns = {}
    for name in names:
        heading, columns[name] = _column(rows, name)
        dataset, _, key = name.partition(":")
        headings.append(escape_markdown(datasets.title(dataset) if key == "time" else heading))
    lines = []
    for original in columns[names[0]]:
        copy = f"{original}{REDUCED}"
        if all(original in cells and copy in cells for cells in columns.values()):
            changes = [
                _change(name.partition(":")[2], cells[original].value, cells[copy].value)
                for name, cells in columns.items()
            ]
            lines.append([_title(rows, original), *changes])
    return markdown_table(headings, lines, "lr")


def _change(key: str, before: float, after: float) -> str:
    if key == "time":
        return f"**{before / after:.1f}x**"
    return f"{after - before:+z.2f} dB" if key == "psnr" else f"{after - before:+z.3f}"


def _title(rows: Rows, method: str) -> str:
    return escape_markdown(rows.cards[method].title.partition(" (")[0])
