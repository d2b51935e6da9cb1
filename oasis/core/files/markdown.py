"""Write Markdown tables."""

from collections.abc import Iterable, Sequence

_RULES = {"l": "---", "r": "---:"}


def markdown_table(
    header: Sequence[object], rows: Iterable[Sequence[object]], align: str = "l", *, padded_rule: bool = False
) -> str:
    """Return a table without a final line break.

    Args:
        header: The headings.
        rows: The cells, as Markdown. Escape text that comes from users or files.
        align: "l" or "r" for each column. The last letter applies to all remaining columns.
        padded_rule: Put spaces around the dashes below the header, as around other cells.
    """
    rules = [_RULES[side] for side in align.ljust(len(header), align[-1])[: len(header)]]
    rule = _format_row(rules) if padded_rule else f"|{'|'.join(rules)}|"
    return "\n".join([_format_row(header), rule, *map(_format_row, rows)])


def _format_row(cells: Sequence[object]) -> str:
    return f"| {' | '.join(map(str, cells))} |"
