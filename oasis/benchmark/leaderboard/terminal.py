"""Terminal output of `oasis report --check` and `--compare`, and the Markdown table of `oasis verify`."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pandas as pd

from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.cells import TEST, fixed_decimals
from oasis.benchmark.leaderboard.datasets import ESTIMATES
from oasis.benchmark.leaderboard.measured import scored_datasets
from oasis.benchmark.leaderboard.rows import Rows
from oasis.benchmark.leaderboard.statistics import why_no_winner
from oasis.core.files import tables
from oasis.core.pages.escaping import escape_markdown
from oasis.core.pages.html import render_template
from oasis.data.cards import methods
from oasis.errors import UserError
from oasis.score import registry
from oasis.score.equivalence import with_unit
from oasis.score.verdict import Comparison


def check_folder(results: Path, cards: Path) -> Iterator[str]:
    """Validate a report folder, and yield a summary with notes on rows that are not compared."""
    report_rows = rows.load(results, cards)
    yield from _describe_scores(report_rows, report_rows.summary)
    unscored = sorted(set(report_rows.cards) - set(report_rows.scores["method"].cat.categories))
    if unscored:
        yield f"note: cards without scores: {', '.join(unscored)}"


def check_contribution(card: Path, scores: Sequence[Path], results: Path, cards: Path) -> Iterator[str]:
    """Validate a method card and its score files, and yield a summary of what they would add.

    Files outside the report are checked as if they were in results/others.
    """
    card_to_add = methods.load_method_card(card)
    present_cards = methods.load_method_cards(cards)
    if card_to_add != present_cards.get(card_to_add.name, card_to_add):
        raise UserError(
            f"{card}: field 'name' is {card_to_add.name!r}, but a different card in {cards} already has this name. "
            "Choose another name, or pass the existing card."
        )
    if not scores:
        raise UserError(f"{card}: no score file was given. Use --check CARD.yaml SCORES.csv.")
    for path in scores:
        method = rows.read_scores(path)[1].get("method")
        if method != card_to_add.name:
            raise UserError(
                f"{path} has scores of the method {method!r}, but {card} is the card of {card_to_add.name!r}. "
                "Use the same name in both."
            )
    report_rows = rows.load(results, cards, card_to_add, scores)
    names = {rows.path_in_report(path, results) for path in scores}
    yield from _describe_scores(report_rows, report_rows.summary[report_rows.summary["file"].isin(names)], names)


def _describe_scores(report_rows: Rows, summary: pd.DataFrame, names: set[str] | None = None) -> Iterator[str]:
    for (method, dataset, kind), part in summary.groupby(["method", "dataset", "kind"], sort=True):
        incomplete = part[~part["complete"]]
        complete, count = len(part) - len(incomplete), part["n_expected"].iloc[0]
        yield f"{method} on {dataset}, {kind}: {complete} of {len(part)} metrics have all {count} clips"
        for row in incomplete.to_dict("records"):
            yield f"note: {row['measure']} covers {row['n_ok']} of {row['n_expected']} clips, so it has no mean or rank"
    for problem in report_rows.problems:
        if names is None or problem.split(": ")[0] in names:
            yield f"note: {problem}"


def compare_methods(rows: Rows, one: str, other: str) -> Iterator[str]:
    """Yield the lines of a table that compares two methods on every dataset and metric that they share.

    Raises:
        UserError: If a method is unknown, or the two have nothing in common.
    """
    method_names = list(rows.scores["method"].cat.categories)
    by_title = {rows.cards[name].title: name for name in method_names}
    for name in (one, other):
        if name not in (*method_names, *by_title):
            scored = "; ".join(by_title) or "none"
            raise UserError(f"--compare: there are no scores for {name!r}. Methods with scores: {scored}")
    one, other = (by_title.get(name, name) for name in (one, other))
    if one == other:
        raise UserError(f"--compare needs two different methods, but both are {rows.cards[one].title!r}.")
    comparisons = rows.comparisons
    first, second = sorted((one, other))
    comparisons = comparisons[(comparisons["method_a"] == first) & (comparisons["method_b"] == second)]
    titles = rows.cards[one].title, rows.cards[other].title
    if comparisons.empty:
        raise UserError(f"{' and '.join(titles)} share no metric on any dataset. Score both on the same dataset first.")
    header = ("dataset", "metric", " - ".join(titles), "95 % CI", "clips", "p", "better")
    lines = (_comparison_row(rows, row, sign=1 if one == first else -1) for row in comparisons.to_dict("records"))
    yield from tables.align_columns([header, *lines])
    test = f", with its confidence interval (CI) and the p of a {TEST}" if comparisons["p"].notna().any() else ""
    yield f"Mean difference over clips{test}."


def _comparison_row(rows: Rows, row: dict[str, Any], sign: int) -> tuple[str, ...]:
    """Return the cells of a comparison. With a `sign` of -1, its difference is b - a."""
    dataset = scored_datasets(rows)[row["dataset"]].title + ", estimated" * row["dataset"].endswith(ESTIMATES)
    metric = registry.find(row["measure"])
    digits = metric.digits
    if pd.isna(row["difference"]):
        reason = "not compared: incomplete, infinite, or another protocol"
        return (dataset, metric.title, "-", "-", str(row["n"]), "-", reason)
    change = f"{sign * row['difference'] + 0.0:+.{digits}f}"
    ends = sorted((sign * row["low"], sign * row["high"]))
    bounds = "-" if pd.isna(row["low"]) else " .. ".join(fixed_decimals(end, digits) for end in ends)
    names = {
        side: rows.cards[row[f"method_{side}"]].title + ("" if row[f"kind_{side}"] == "measured here" else " (others)")
        for side in ("a", "b")
    }
    winner = names.get(row["better"]) or why_no_winner(row["difference"], row["p"])
    p = "-" if pd.isna(row["p"]) else f"{row['p']:.3g}"
    return (dataset, metric.title, change, bounds, str(row["n"]), p, winner)


def verdict_table(comparisons: Sequence[Comparison]) -> str:
    """Return a Markdown table, with its caption, that has one row per variant of the same baseline."""
    verdicts = [verdict for comparison in comparisons for verdict in comparison.verdicts]
    return render_template(
        "benchmark/leaderboard/templates/verdict.md.j2",
        escape_markdown,
        comparisons=comparisons,
        margins={verdict.measure: verdict.margin for verdict in verdicts},
        noise={verdict.measure: verdict.noise for verdict in verdicts if verdict.noise},
        reasons=dict.fromkeys(reason.text for comparison in comparisons for reason in comparison.reasons),
        number=lambda name, value: fixed_decimals(value, registry.find(name).digits),
        with_unit=with_unit,
    )
