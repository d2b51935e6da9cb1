"""Build the table of one dataset: mean scores, best and second marks, costs, and the caption."""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeAlias

import pandas as pd

from oasis.benchmark.leaderboard import captions, columns, datasets, legacy
from oasis.benchmark.leaderboard.captions import IS_MISSING, finding_in, shortened
from oasis.benchmark.leaderboard.cells import (
    COSTS,
    DOUBTFUL,
    NOT_SCORED,
    NOT_SIGNIFICANT,
    UNTESTED,
    BoardTable,
    Column,
    ColumnWithCells,
    Line,
    TableCell,
    cost_cell,
    fixed_decimals,
    grouped,
    with_ranks,
)
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.benchmark.leaderboard.costs import CostColumns
from oasis.benchmark.leaderboard.rows import KINDS, Rows
from oasis.core.runs.formatting import counted
from oasis.data.cards.methods import MethodCard
from oasis.profiling.record import QUANTITIES, CostRecord
from oasis.score import registry
from oasis.score.align import NOT_ALIGNED
from oasis.score.registry import Metric

Entry: TypeAlias = tuple[str, str]
"""A method and the origin of its values (see `KINDS`)."""
DEMONSTRATION_WEIGHTS = ("1bea4ea4", "1fe255af", "0a5279bf", "c6a45b96")
"""How the hashes of the packaged demonstration models start, in every version."""
TUNING_SET = "vid4"
"""The dataset on whose crops their training was tuned; see their model card."""
_RUNTIME = " runs in "
"""Marks the stored caveats that only name a method's runtime."""


def badness(value: float, metric: str) -> float:
    """Return `Metric.badness`, infinite for no value."""
    return math.inf if math.isnan(value) else float(registry.find(metric).badness(value))


def is_demonstration(card: MethodCard, stated: Conditions) -> bool:
    """Return whether scores are those of a packaged demonstration model, or of a reduced copy of one.

    Where a score file lacks the weights, as those of `oasis score` do, the card decides.
    """
    if stated.weights:
        return (stated.original_weights or stated.weights).startswith(DEMONSTRATION_WEIGHTS)
    return card.kind == "ours" and (card.note.startswith("A demonstration") or card.name == legacy.DEMONSTRATION)


@dataclass
class ScoredDataset:
    """The rows of one dataset, and the table that shows them."""

    rows: Rows
    dataset: str
    is_aside: bool = False

    @cached_property
    def means(self) -> pd.DataFrame:
        """Its rows of `Rows.summary`."""
        return self.rows.summary[self.rows.summary["dataset"] == self.dataset]

    @cached_property
    def _records(self) -> list[dict[Any, Any]]:
        return self.means.to_dict("records")

    @cached_property
    def scores(self) -> pd.DataFrame:
        """Its rows of `Rows.scores`."""
        return self.rows.scores[self.rows.scores["dataset"] == self.dataset]

    @cached_property
    def conditions(self) -> dict[Entry, Conditions]:
        """The benchmark conditions of each row of the table."""
        return {(row["method"], row["kind"]): self.rows.conditions[row["file"]] for row in self._records}

    @cached_property
    def title(self) -> str:
        """The title of the dataset: as on its card, or else the name of its folder."""
        return max(stated.title for stated in self.conditions.values()) or datasets.title(self.dataset)

    @cached_property
    def demonstrations(self) -> list[str]:
        """The methods that are `is_demonstration`."""
        return [
            name for (name, _), stated in self.conditions.items() if is_demonstration(self.rows.cards[name], stated)
        ]

    @cached_property
    def networks(self) -> dict[str, str]:
        """A key for each method, which the dense, routed and reduced variants of one network share."""
        keys = {
            name: stated.original_weights or stated.weights or name for (name, _), stated in self.conditions.items()
        }
        return keys | dict.fromkeys(self.demonstrations, DEMONSTRATION_WEIGHTS[0])

    @cached_property
    def metric_columns(self) -> list[Column]:
        """A column for each metric, including those without any value."""
        return columns.metric_columns(list(self.means["measure"].unique()), datasets.card_of(self.dataset))

    @cached_property
    def metric_titles(self) -> dict[str, str]:
        """The headings of those columns, by the name of the metric."""
        return {column.key: column.name for column in self.metric_columns}

    @cached_property
    def sort_column(self) -> Column | None:
        """The column that sorts the table, or None if no column is suitable."""
        return columns.sort_column(self.metric_columns, Counter(self.means["measure"][self.means["complete"]]))

    @cached_property
    def table(self) -> BoardTable:
        """The table, without empty columns."""
        scores = [(column, self._marked_cells(column.key)) for column in self.metric_columns]
        all_columns: list[ColumnWithCells] = [*scores, self._parameters(), *map(self._cost_column, QUANTITIES)]
        filled = [(column, cells) for column, cells in all_columns if any(cell.text for cell in cells.values())]
        cells_by_key = {column.key: cells for column, cells in filled}
        sorted_by = self.sort_column.key if self.sort_column else ""

        def sort_key(entry: Entry) -> tuple[float, bool, float, str]:
            cell = cells_by_key.get(sorted_by, {}).get(entry, TableCell())
            is_last = cell.is_apart or math.isnan(cell.value)
            return (
                self._missing_clips(entry[0], sorted_by),
                is_last,
                badness(cell.value, sorted_by),
                self._titles[entry[0]],
            )

        lines = {entry: self._line(entry) for entry in sorted(self.conditions, key=sort_key)}
        warnings = tuple(self._warnings(cells_by_key))
        omitted = "; ".join(column.name for column in self.metric_columns if column.key not in cells_by_key)
        missing = [f"Not scored: {omitted}"] if omitted else []
        return BoardTable(
            name=self.dataset,
            title=", ".join((self.title, *self.parts)),
            dataset_title=self.title,
            notes=tuple(self._omitted_metrics(cells_by_key)),
            caveats=(*warnings, *missing, *self._caveats()),
            warnings=warnings,
            sorted_by=sorted_by,
            is_partial=bool(self.parts),
            is_aside=self.is_aside,
            remarks=tuple(self._remarks()),
        ).filled_with(lines, filled)

    def _missing_clips(self, method: str, metric: str) -> float:
        """Return how many clips a mean does not account for. An exact mean needs all."""
        return 0

    @cached_property
    def _without_network(self) -> dict[Entry, TableCell]:
        """The gaps of methods such as bicubic interpolation, in the columns that count the work of a network."""
        entries = (entry for entry in self.conditions if self.rows.cards[entry[0]].parameters == 0)
        return dict.fromkeys(entries, TableCell(gap="no network"))

    @cached_property
    def _titles(self) -> dict[str, str]:
        return {method: self.rows.cards[method].title for method, _ in self.conditions}

    @cached_property
    def _failing(self) -> set[str]:
        return captions.failing_methods(self.scores)

    def _line(self, entry: Entry) -> Line:
        method, kind = entry
        card, frames = self.rows.cards[method], self._frames.get(entry, [])
        venue = card.venue or ("demonstration model" if method in self.demonstrations else "")
        return Line(method, card.title, venue, kind, clips=len(frames), frames=sum(frames))

    @cached_property
    def _frames(self) -> dict[Entry, list[int]]:
        """The numbers of frames of the clips that have a score."""
        scored = self.scores[self.scores["status"] == "ok"]
        max_frames = scored.groupby(["method", "kind", "clip"], observed=True)["frames"].max()
        return {entry: part.tolist() for entry, part in max_frames.groupby(level=["method", "kind"], observed=True)}

    @cached_property
    def parts(self) -> list[str]:
        """Words for the title on what is missing from the dataset; empty if it is complete."""
        count, listed = int(self.means["n_expected"].max()), datasets.clip_count(self.dataset)
        stated = list(dict.fromkeys(conditions.part for conditions in self.conditions.values() if conditions.part))
        some = f"{count} of {listed} clips"
        if count >= listed or any(some in part for part in stated):
            return stated
        return [some, *stated]

    def _marked_cells(self, name: str) -> dict[Entry, TableCell]:
        """Return the cells of a metric with their ranks and marks."""
        cells = with_ranks(self._metric_cells(name), registry.find(name))
        ranked = [entry for entry, cell in cells.items() if cell.is_ranked]
        for entry, cell in cells.items():
            if cell.best:
                others = [other for other in ranked if other != entry]
                sign = self._sign_of_lead(name, entry, others)
                cell = cell._replace(
                    sign=sign, is_significant=not sign if self._is_tested(name, entry, others) else None
                )
            doubts = self._doubts.get(entry[0], ())
            if doubts and (not math.isnan(cell.value) or entry[0] in self._failing | self._unaligned):
                cell = cell._replace(sign=cell.sign + DOUBTFUL, doubts=doubts)
            cells[entry] = cell
        return cells

    def _metric_cells(self, name: str) -> dict[Entry, TableCell]:
        metric = registry.find(name)
        cells = {}
        for row in (row for row in self._records if row["measure"] == name):
            entry = row["method"], row["kind"]
            is_eligible = row["kind"] == KINDS["measured"] and row["method"] not in self._failing
            is_ranked = is_eligible and pd.notna(row["rank"]) and math.isfinite(row["mean"])
            cells[entry] = _value_cell(row, metric, self._reasons.get((*entry, name), ""))._replace(is_ranked=is_ranked)
        return cells

    def _sign_of_lead(self, metric: str, best: Entry, others: list[Entry]) -> str:
        if not self._is_tested(metric, best, others):
            return UNTESTED
        return "" if all(self._tests[metric, best, other] for other in others) else NOT_SIGNIFICANT

    def _is_tested(self, metric: str, best: Entry, others: list[Entry]) -> bool:
        return all((metric, best, other) in self._tests for other in others)

    @cached_property
    def _tests(self) -> dict[tuple[str, Entry, Entry], bool]:
        """By metric and pair of methods, whether the first is significantly better, if comparisons.csv has a test."""
        pairs = self.rows.comparisons
        tests = {}
        for pair in pairs[(pairs["dataset"] == self.dataset) & pairs["p"].notna()].to_dict("records"):
            a, b = ((pair[f"method_{side}"], pair[f"kind_{side}"]) for side in "ab")
            tests[pair["measure"], a, b] = pair["better"] == "a"
            tests[pair["measure"], b, a] = pair["better"] == "b"
        return tests

    @cached_property
    def _reasons(self) -> dict[tuple[str, str, str], str]:
        """Why a method has no value, by method, kind and metric."""
        first = self.scores[self.scores["status"] != "ok"].drop_duplicates(["method", "kind", "measure"])
        return {(row["method"], row["kind"], row["measure"]): row["reason"] for row in first.to_dict("records")}

    @cached_property
    def costs(self) -> CostColumns[Entry]:
        """The costs of its rows. Beside methods that have some, one that the benchmark did not run says so."""
        records = {(row["method"], row["kind"]): self.rows.records[row["file"]] for row in self._records}
        if any(record[key].value is not None for record in records.values() for key in QUANTITIES):
            supplied = (entry for entry, stated in self.conditions.items() if not (stated.protocol or stated.seconds))
            unknown = [entry for entry in supplied if records[entry] == CostRecord()]
            records |= dict.fromkeys(unknown, CostRecord.withheld("only its outputs were scored"))
        return CostColumns(records, {entry: self._titles[entry[0]] for entry in records})

    def _cost_column(self, key: str) -> ColumnWithCells:
        column, cells = self.costs.column(key)
        return column, cells if key == "time" else self._without_network | cells

    def _parameters(self) -> ColumnWithCells:
        """Return the counted parameters, or else those of the cards."""
        cells = {}
        for entry, record in self.costs.records.items():
            count = self.rows.cards[entry[0]].parameters if record.parameters is None else record.parameters
            if count is not None:
                cells[entry] = cost_cell("parameters", count, f"{count:,}")
        return COSTS["parameters"][0]._replace(note="trained parameters"), cells

    def _of_methods(self, notes: Iterable[tuple[str, str]]) -> Iterator[str]:
        """Yield each text once, with the titles of its methods unless it holds for all."""
        return grouped(((self._titles[method], text) for method, text in notes), self._titles.values())

    def _warnings(self, shown_keys: Collection[str]) -> Iterator[str]:
        """Yield what casts doubt on a score, the gravest first."""
        relevant = self.scores[self.scores["measure"].isin(shown_keys) | (self.scores["status"] == "failed")]
        notes = captions.score_notes(relevant, self.metric_titles)
        yield from grouped((self._titles[method], text) for method, text in notes)
        yield from self._of_methods((method, f"Not ranked ({reason})") for method, reason in self._unranked.items())
        yield from dict.fromkeys(text for _, text in self._stated_warnings)
        yield from self._of_methods(captions.alignment_notes(self.scores))

    @cached_property
    def _unranked(self) -> dict[str, str]:
        """Why some methods are not ranked."""
        reasons = {row["method"]: row["apart"] for row in self._records if row["apart"]}
        if len(self._titles) > 1:
            reasons |= dict.fromkeys(sorted(self._failing), "frames without a score")
        return reasons

    @cached_property
    def _stated_warnings(self) -> list[tuple[str, str]]:
        """The methods with each warning about their outputs or weights."""
        warnings = [(entry[0], text) for entry, stated in self.conditions.items() for text in stated.warnings]
        if datasets.dataset_name(self.dataset) == TUNING_SET:
            warnings += [(method, "OASIS tiny's training was tuned on crops of Vid4") for method in self.demonstrations]
        return warnings

    @cached_property
    def _unaligned(self) -> set[str]:
        return set(self.scores["method"][self.scores["reason"].astype(str).str.contains(NOT_ALIGNED)])

    @cached_property
    def _doubts(self) -> dict[str, tuple[str, ...]]:
        """Why the cells of some methods are marked: they failed somewhere, or have a warning of their own."""
        warnings = dict.fromkeys((*self._stated_warnings, *captions.alignment_notes(self.scores)))
        counts = Counter(text for _, text in warnings)
        own = [(method, text) for method, text in warnings if counts[text] < len(self._titles) or finding_in(text)]
        own += [(method, NOT_ALIGNED) for method in self._unaligned]
        own += [(method, f"not ranked ({reason})") for method, reason in self._unranked.items()]
        own += [(method, "frames without a score") for method in self._failing - self._unranked.keys()]
        return {method: tuple(shortened(text) for other, text in own if other == method) for method, _ in own}

    def _coverage(self) -> Iterator[str]:
        if self.parts and self._frames:
            clips, frames = sorted(self.scores["clip"].unique()), max(map(sum, self._frames.values()))
            where = f"clip {clips[0]}" if len(clips) == 1 else f"{len(clips)} clips"
            yield f"Covers only {counted(frames, 'frame')} ({where}), unlike published results"

    def _caveats(self) -> Iterator[str]:
        yield from self._coverage()
        stored = dict.fromkeys(text for stated in self.conditions.values() for text in stated.caveats)
        yield from grouped((self._titles[method], text) for (method, _), text in self.costs.caveats())
        yield from (text for text in stored if _RUNTIME not in text)

    def _remarks(self) -> Iterator[str]:
        notes = [(entry[0], f"The costs cover {x.covers}") for entry, x in self.costs.records.items() if x.covers]
        for (method, _), stated in self.conditions.items():
            notes += [(method, f"Run in {text.partition(_RUNTIME)[2]}") for text in stated.caveats if _RUNTIME in text]
            if stated.protocol:
                notes.append((method, f"Run on {stated.protocol}"))
            if stated.computed is not None:
                notes.append(
                    (method, f"With key frames, the network computes {100 * stated.computed:.0f} % of the pixels")
                )
        return self._of_methods(notes)

    def _omitted_metrics(self, shown_keys: Collection[str]) -> Iterator[str]:
        """Yield why each metric that no method has a value for is missing."""
        for column in self.metric_columns:
            if column.key not in shown_keys:
                reason = next(text for (_, _, metric), text in self._reasons.items() if metric == column.key)
                reason = reason.partition("; you can get ")[0]  # a report is no place for advice on downloads
                yield f"{column.name}{IS_MISSING}({reason.replace('`', '')})"  # tables show texts as they are


def _value_cell(row: Mapping[Any, Any], metric: Metric, reason: str) -> TableCell:
    if not row["n_ok"] and reason:
        return TableCell("", reason, gap=NOT_SCORED)
    if not row["complete"]:
        return TableCell(f"{row['n_ok']} of {row['n_expected']} clips", "a mean needs a score for every clip")
    if math.isinf(row["mean"]):
        return TableCell("∞", "scored before identical frames were capped at 60 dB; score it again")
    details = [fixed_decimals(row["mean"], metric.digits)]
    if math.isfinite(row["low"]):
        details[0] += f" [{fixed_decimals(row['low'], metric.digits)}, {fixed_decimals(row['high'], metric.digits)}]"
    low, high = row["rank_low"], row["rank_high"]
    if pd.notna(low):
        details.append(f"rank {low}" if low == high else f"rank {low} to {high}")
    if row["apart"]:
        details.append(f"not ranked: {row['apart']}")
    text = fixed_decimals(row["mean"], columns.reported_decimals(metric)).replace("-", "\N{MINUS SIGN}")
    return TableCell(text, ", ".join(details), float(row["mean"]), is_apart=bool(row["apart"]))
