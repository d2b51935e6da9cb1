"""Comparison table of methods that were scored together: one row per method, one column per metric."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import fmean

from oasis.core import files
from oasis.core.files import cells, tables
from oasis.core.files.markdown import markdown_table
from oasis.core.pages.escaping import escape_markdown
from oasis.errors import UserError
from oasis.score import registry, significance, undefined_frames
from oasis.score.scoring import ScoredMethod
from oasis.score.summary import MetricMean

_HEADERS = {".csv": "method,dataset,", ".md": "| method | dataset |"}
"""How the files that `write_table` writes begin, by suffix."""
_ARROWS = {"higher": "↑", "lower": "↓", "zero": "→ 0", "one": "→ 1"}


def describe(scored: Sequence[ScoredMethod]) -> list[str]:
    """Return the table of several methods, and a significance test of the best method on each metric."""
    lines = tables.align_columns([[row[0], *row[2:]] for row in _rows(scored)], right=True)
    if scored[0].plan.mean == "clips":  # the significance test applies to means over clips
        lines += significance.describe_leads({result.plan.method: result.outcome.paths[0] for result in scored})
    return lines


def check_table_path(path: Path) -> None:
    """Raise UserError if `write_table` does not support the suffix or would overwrite another kind of file."""
    header = _HEADERS.get(path.suffix.lower())
    if header is None:
        raise UserError(f"--table is {path}; it must end in .csv or .md")
    files.check_file_or_folder(path, folder=False)

    def is_such_a_table(path: Path) -> bool:
        first = path.read_text(encoding="utf-8", errors="replace").partition("\n")[0]
        return first.startswith(header) and any(sign in first for sign in ("@", *_ARROWS.values()))

    files.check_overwrite([path], may_replace=is_such_a_table)


def write_table(scored: Sequence[ScoredMethod], path: Path) -> None:
    """Write the table as Markdown, or as CSV with all digits, where a mean that lacks clips is left empty."""
    path.parent.mkdir(parents=True, exist_ok=True)
    if path.suffix.lower() == ".md":
        header, *escaped = ([escape_markdown(cell) for cell in row] for row in _rows(scored))
        protocols = "; ".join(f"{title} is {name}" for name, title in _titles(scored).items()) + "."
        notes = [protocols, *undefined_frames.notes(row for result in scored for row in result.outcome.scores)]
        paragraphs = [markdown_table(header, escaped, "llr", padded_rule=True), *map(escape_markdown, notes)]
        files.write_text(path, "\n\n".join(paragraphs) + "\n")
        return
    values = [[one.plan.method, one.plan.card.name, *(mean.mean for mean in _means(one))] for one in scored]
    files.write_text(path, cells.csv_of_rows(["method", "dataset", *scored[0].plan.measures], values))


def _titles(scored: Sequence[ScoredMethod]) -> dict[str, str]:
    """Return the name that papers give each metric, with its protocol if two metrics share that name."""
    titles = {name: registry.find(name).title for name in scored[0].plan.measures}
    counts = Counter(titles.values())
    return {name: f"{text} [{name.partition('@')[2]}]" if counts[text] > 1 else text for name, text in titles.items()}


def _rows(scored: Sequence[ScoredMethod]) -> list[list[str]]:
    columns = [f"{title} {_ARROWS[registry.find(name).better]}" for name, title in _titles(scored).items()]
    rows = [[result.plan.method, result.plan.card.name, *map(_cell, _means(result))] for result in scored]
    return [["method", "dataset", *columns], *rows]


def _means(result: ScoredMethod) -> Iterator[MetricMean]:
    """Yield the means that the significance test compares; see `Metric.folded`."""
    for mean in result.outcome.means:
        metric = registry.find(mean.measure)
        if mean.mean is not None and metric.better in ("zero", "one") and result.plan.mean == "clips":
            values = (row.value for row in result.outcome.scores if row.measure == mean.measure)
            mean = replace(mean, mean=fmean(map(metric.folded, values)))
        yield mean


def _cell(mean: MetricMean) -> str:
    if mean.n_ok in (0, mean.n_expected):
        return mean.format()
    return f"- (only {mean.n_ok} of {mean.n_expected} clips)"
