"""Apply what an experiment says about one table: its datasets and its caption."""

import warnings
from collections.abc import Sequence
from typing import NamedTuple

from markupsafe import Markup

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.arrangement import column_named
from oasis.benchmark.leaderboard.cells import BoardTable
from oasis.benchmark.presentation import TableStyle
from oasis.core.pages.escaping import escape_latex


class Caption(NamedTuple):
    """A caption as plain text, and in LaTeX."""

    text: str
    latex: Markup


def chosen_boards(boards: Sequence[BoardTable], style: TableStyle) -> list[BoardTable]:
    """Return the datasets of a table, in its order."""
    chosen = {board.name: board for text in style.datasets for board in boards if is_named(board, text)}
    return list(chosen.values() if style.datasets else boards)


def warn_of_missing_columns(name: str, style: TableStyle, boards: Sequence[BoardTable]) -> None:
    """Warn of each column of the table `name` that none of its datasets has."""
    boards = chosen_boards(boards, style)
    parts = (part for column in style.columns for part in column.split("/"))
    if boards and (missing := [part for part in parts if not any(column_named(part, board) for board in boards)]):
        advice = "take it out of its `columns`, or measure it"
        warnings.warn(
            f"tables.{name} lacks {', '.join(missing)}, of which no method has a value; {advice}", stacklevel=2
        )


def is_named(board: BoardTable, text: str) -> bool:
    """Return whether a text is the title or a name of a table's dataset."""
    return text.casefold() == board.dataset_title.casefold() or datasets.is_named(board.name, text)


def caption_of(opening: str, style: TableStyle, explanations: str) -> Caption:
    """Return a caption that begins with the author's words, or else with `opening`, and goes on to explain."""
    text = _sentence(style.caption or style.latex_caption or opening)
    latex = _sentence(style.latex_caption) if style.latex_caption else escape_latex(text)
    return Caption(f"{text} {explanations}".strip(), Markup(f"{latex} {escape_latex(explanations)}".strip()))


def _sentence(text: str) -> str:
    """Return a text in one line, with a full stop unless it has one, which may be followed by closing braces."""
    line = " ".join(text.split())
    return line if line.rstrip("}").endswith((*".!?", "\N{IDEOGRAPHIC FULL STOP}")) else f"{line}."
