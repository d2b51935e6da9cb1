"""Compute the tables and numbers of reports/studies/wins.md, and render page.md.j2."""

import functools
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
from jinja2 import Environment, StrictUndefined
from scipy import stats
from wins import by_clip, choices, claims, errors, printed, spreads

from oasis.core.files.dataframes import read_csv
from oasis.core.files.markdown import markdown_table
from oasis.score import significance
from oasis.score.equivalence import ALPHA


@dataclass(frozen=True, kw_only=True)
class Rows:
    """The inputs of the page: spreads of rated `pairs`, `published` means, and two sources of per-clip scores."""

    pairs: pd.DataFrame
    published: pd.DataFrame
    measured: list[by_clip.Scores]
    reported_by_clip: list[by_clip.Scores]

    @property
    def spread(self) -> dict[str, float]:
        """The spread among good upscalers, by metric."""
        return spreads.pooled(self.pairs)


_table = functools.partial(markdown_table, padded_rule=True)


def read_rows(reports: Path) -> Rows:
    """Return the rows of a folder like reports/."""
    return Rows(
        pairs=read_csv(reports / "studies" / "wins" / "spreads.csv"),
        published=printed.with_clips(read_csv(reports / "results" / "reported" / "published.csv")),
        measured=by_clip.read_measured(reports / "results"),
        reported_by_clip=by_clip.read_reported(reports / "studies" / "wins" / "printed_by_clip.csv"),
    )


def fill_page(rows: Rows, leads: pd.DataFrame) -> str:
    """Render the page for the leads returned by `printed.find_leads`."""
    tested = printed.add_significance(leads, rows.spread)
    by_paper = tested.groupby("protocol")["carried"].mean()
    shares = _shares_of_choices(rows, leads)
    between_datasets = printed.add_significance(leads, choices.spreads_between_datasets(rows.published))
    environment = Environment(undefined=StrictUndefined, keep_trailing_newline=True)
    environment.filters |= {"percent": _percent, "number": _number, "span": _span}
    template = environment.from_string(Path(__file__).with_name("page.md.j2").read_text(encoding="utf-8"))
    return template.render(
        leads=len(tested),
        carried=tested["carried"].sum(),
        left_out=len(leads) - len(tested),
        own=tested[tested["own"]]["carried"],
        by_table=tested.groupby(["protocol", "dataset"])["carried"].agg(["all", "any"]),
        by_paper=by_paper,
        over_papers=stats.t.interval(1 - ALPHA, len(by_paper) - 1, by_paper.mean(), by_paper.sem()),
        shares=np.concatenate(list(shares.values())),
        planned=significance.plan_leads({"psnr": 0.3})[0].clips,
        kept=choices.order_on_other_datasets(tested, rows.published),
        between_sets=between_datasets["carried"].mean(),
        rated_errors=errors.of_rated_pairs(rows.pairs),
        neighbours=_count_neighbours(rows),
        table_of_thresholds=_table_of_thresholds(tested, rows.spread),
        table_of_claims=_table_of_claims(rows),
        table_of_clean_input=_table_of_clean_input(rows),
        table_of_spreads=_table_of_spreads(rows.pairs, tested),
        table_of_estimates=_table_of_estimates(rows),
        table_of_errors=_table_of_errors(rows.measured),
        table_of_choices=_table(
            ["Assumption", "Significant"], ([label, _span(entry)] for label, entry in shares.items())
        ),
    )


def _number(value: float) -> str:
    """Return two significant digits, also where the second is 0."""
    return f"{value:#.2g}".removesuffix(".")


def _percent(share: float) -> str:
    return f"{100 * share:.0f} %"


def _span(shares: Sequence[float]) -> str:
    low, high = _percent(min(shares)), _percent(max(shares))
    return high if low == high else f"{low.removesuffix(' %')} to {high}"


def _count(significant: "pd.Series[bool]") -> str:
    return f"{significant.sum()} of {len(significant)}"


def _table_of_thresholds(tested: pd.DataFrame, spread: dict[str, float]) -> str:
    names = {4: "Vid4, REDS4"} | tested.groupby("clips")["dataset"].agg(
        lambda datasets: ", ".join(sorted(set(datasets)))
    ).to_dict()
    lines = []
    for clips, datasets in names.items():
        threshold = printed.min_reported_lead(list(spread.values()), clips)
        significant = tested[tested["clips"] == clips]["carried"]
        lines.append(
            [datasets, f"{clips:.0f}", *map(_number, threshold), _count(significant) if len(significant) else ""]
        )
    totals = [_count(tested[tested["metric"] == metric]["carried"]) for metric in spread]
    lines.append(["**Significant leads**", "", *totals, f"**{_count(tested['carried'])}**"])
    return _table(["Dataset", "Clips", *spread, "Significant leads"], lines)


def _table_of_claims(rows: Rows) -> str:
    lines = [
        [claim, *(claims.count_columns(rows.published, claim, kind, rows.spread) for kind in claims.KINDS)]
        for claim in claims.CLAIMS
    ]
    return _table(["Claim", *claims.KINDS], lines)


def _table_of_clean_input(rows: Rows) -> str:
    largest = max(
        (entry for entry in rows.reported_by_clip if entry.metric == "PSNR"), key=lambda entry: len(entry.values)
    )
    leads = pd.DataFrame(claims.leads_on_clean_input(rows.published))
    tested = printed.add_significance(leads, by_clip.pooled([largest], "neighbours"), sources=len(largest.values))
    lines = [
        [
            f"{row['first']} beats {row['second']}",
            row["dataset"],
            f"{row['lead']:.2f}",
            f"{row['least']:.2f}",
            "significant" if row["carried"] else "not significant",
        ]
        for row in tested.to_dict("records")
    ]
    return _table(["Claim", "Dataset", "Lead, dB", "Threshold, dB", "Verdict"], lines)


def _table_of_spreads(pairs: pd.DataFrame, tested: pd.DataFrame) -> str:
    good = pairs[pairs["kind"] == "good"].groupby("metric")["one_input"]
    mixed = spreads.pooled(pairs, kind="mixed")
    lines = [
        [
            metric,
            f"{_number(spread.value)} ({_number(spread.low)} to {_number(spread.high)})",
            f"{_number(good.min()[metric])} to {_number(good.max()[metric])}",
            _number(mixed[metric]),
            _number(tested[tested["metric"] == metric]["lead"].median()),
        ]
        for metric, spread in spreads.with_intervals(pairs).items()
    ]
    return _table(["Metric", "Good against good", "Range of six pairs", "Good against poor", "Median lead"], lines)


def _table_of_estimates(rows: Rows) -> str:
    cells: dict[tuple[str, int], dict[str, str]] = {}
    for kind, scores in (("measured", rows.measured), ("reported", rows.reported_by_clip)):
        for entry in scores:
            cell = _number(spreads.pool(entry.spreads()))
            if len(mixed := entry.spreads("mixed")):
                cell += f" / {_number(spreads.pool(mixed))}"
            cells.setdefault((f"{entry.name} ({kind})", len(entry.values)), {})[entry.metric] = cell
    metrics = by_clip.METRICS.values()
    lines = [[*key, *(by_metric.get(metric, "") for metric in metrics)] for key, by_metric in cells.items()]
    return _table(["Scores by clip", "Clips", *metrics], lines)


def _count_neighbours(rows: Rows) -> "pd.Series[int]":
    """Count the leads between adjacent methods in per-clip tables, and how many are significant by each spread."""
    counts = []
    for entry in rows.reported_by_clip:
        differences = entry.differences("neighbours")
        threshold = printed.min_reported_lead(rows.spread[entry.metric], len(entry.values))
        is_significant = significance.p_values(differences) < ALPHA
        exceeds = abs(differences.mean(axis=1)) > threshold
        counts.append({"leads": len(is_significant), "own": is_significant.sum(), "borrowed": exceeds.sum()})
    return pd.DataFrame(counts).sum()


def _table_of_errors(measured: list[by_clip.Scores]) -> str:
    shares = {entry.metric: errors.of_real_differences(entry) for entry in measured if entry.name == by_clip.VIDEOS}
    labels = {"borrowed": "from six clips of four other networks, as on this page", "own": "of the clips themselves"}
    lines = [[labels[kind], metric, *map(_percent, entry[kind])] for kind in labels for metric, entry in shares.items()]
    return _table(["Spread", "Metric", *(f"{clips} clips" for clips in errors.CLIPS)], lines)


def _shares_of_choices(rows: Rows, leads: pd.DataFrame) -> dict[str, list[float]]:
    tried = [*choices.of_spread(leads, rows.pairs, rows.measured), *choices.of_counting(rows.published, rows.spread)]
    return {label: [entry["carried"].mean() for entry in variants] for label, variants in tried}
