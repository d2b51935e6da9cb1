"""Build the table of one dataset: mean scores, best and second marks, costs, and the caption."""

import math
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from statistics import mode
from typing import Any, ClassVar, TypeAlias

import pandas as pd

from oasis.benchmark.leaderboard import captions, columns, costs, datasets
from oasis.benchmark.leaderboard.captions import IS_MISSING, finding_in, shortened
from oasis.benchmark.leaderboard.cells import (
    BUSY,
    COLD,
    COSTS,
    DOUBTFUL,
    NOT_SCORED,
    NOT_SIGNIFICANT,
    OTHER_HARDWARE,
    TILED,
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
from oasis.benchmark.leaderboard.rows import KINDS, Rows
from oasis.core.files.tables import KEY_FRAMES_ON
from oasis.core.runs.formatting import counted
from oasis.data.cards.methods import MethodCard
from oasis.score import registry
from oasis.score.align import NOT_ALIGNED
from oasis.score.registry import Metric

Entry: TypeAlias = tuple[str, str]
"""A method and the origin of its values (see `KINDS`)."""
FLOPS_NOTE = "per frame upscaled from 320x180 to 1280x720, counting 2 per multiply-add"
DEMONSTRATION_WEIGHTS = ("1bea4ea4", "1fe255af", "0a5279bf", "c6a45b96")
"""How the hashes of the packaged demonstration models start, in every version."""
TUNING_SET = "vid4"
"""The dataset on whose crops their training was tuned; see their model card."""
CONTROL = " was timed on clip "
"""Marks the stored caveats that compare a routed script with its control. They come first."""
_RUNTIME = " runs in "
"""Marks the stored caveats that only name a method's runtime."""
_PLAIN_PROTOCOL = re.compile(r"Protocol: [^;]*|Scored with DOVE's protocol: .*")
"""The caveats of earlier versions that only repeat the definitions of the columns."""

MODEL_TIME_LABEL = "seconds per frame of these clips in the modules of each model, without loading and file I/O"


def badness(value: float, metric: str) -> float:
    """Return `Metric.badness`, infinite for no value."""
    return math.inf if math.isnan(value) else float(registry.find(metric).badness(value))


def is_demonstration(card: MethodCard, stated: Conditions) -> bool:
    """Return whether scores are those of a packaged demonstration model, or of a reduced copy of one.

    Score files of earlier versions and of `oasis score` lack the weights, so there the card decides.
    """
    if stated.weights:
        return (stated.original_weights or stated.weights).startswith(DEMONSTRATION_WEIGHTS)
    return card.kind == "ours" and (card.note.startswith("A demonstration") or card.name == "oasis-tiny-trained-routed")


@dataclass
class ScoredDataset:
    """The rows of one dataset, and the table that shows them."""

    rows: Rows
    dataset: str
    is_aside: bool = False
    file_time_label: ClassVar[str] = "seconds per frame of these clips, including file I/O"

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
        all_columns: list[ColumnWithCells] = [*scores, self._parameters(), self._flops(), self._times(), self._memory()]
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
    def _model_seconds(self) -> dict[Entry, float]:
        """Seconds per frame without loading and file I/O, if there is a script and every timed method has them."""
        timed = {entry: stated for entry, stated in self.conditions.items() if stated.seconds is not None}
        seconds = {entry: stated.model_seconds for entry, stated in timed.items() if stated.model_seconds is not None}
        return seconds if len(seconds) == len(timed) and any(stated.is_script for stated in timed.values()) else {}

    @property
    def time_label(self) -> str:
        """What `seconds_on_dataset` are."""
        if self._cold and not self.unranked_times:
            return f"{MODEL_TIME_LABEL}, with warm-up"
        return MODEL_TIME_LABEL if self._model_seconds else self.file_time_label

    @cached_property
    def seconds_on_dataset(self) -> dict[Entry, float]:
        """Seconds per frame on this dataset if a method adapts to the content or was not timed apart; else empty."""
        if self._model_seconds:
            return self._model_seconds
        timed = costs.seconds_per_frame(self.rows)
        seconds = {entry: stated.seconds for entry, stated in self.conditions.items() if stated.seconds is not None}
        is_adaptive = self._computed or any(stated.flops is not None for stated in self.conditions.values())
        return seconds if is_adaptive or any(method not in timed.index for method, _ in seconds) else {}

    @cached_property
    def hardware(self) -> str:
        """The machine of the time column; of `seconds_on_dataset`, the one that most are from."""
        if self.seconds_on_dataset:
            return mode(self.conditions[entry].hardware for entry in self.seconds_on_dataset)
        runs = costs.seconds_per_frame(self.rows).to_dict("records")
        return runs[0]["processor"] or runs[0]["device"] if runs else ""

    @cached_property
    def timed_elsewhere(self) -> set[str]:
        """The methods whose `seconds_on_dataset` are from another machine, and therefore not shown."""
        return {entry[0] for entry in self.seconds_on_dataset if self.conditions[entry].hardware != self.hardware}

    @cached_property
    def _cold(self) -> set[Entry]:
        return {entry for entry in self._model_seconds if not self.conditions[entry].is_warm}

    @cached_property
    def unranked_times(self) -> set[str]:
        """The methods whose time includes warm-up, while that of others does not."""
        return {method for method, _ in self._cold} if len(self._cold) < len(self._model_seconds) else set()

    @cached_property
    def _computed(self) -> dict[Entry, float]:
        return {entry: stated.computed for entry, stated in self.conditions.items() if stated.computed is not None}

    def _time_on_dataset(self, entry: Entry) -> TableCell:
        cell = cost_cell("time", self.seconds_on_dataset[entry], sign=BUSY if self.conditions[entry].busy else "")
        if entry[0] in self.timed_elsewhere:
            return TableCell(exact=cell.text, gap=OTHER_HARDWARE)
        if entry[0] in self.unranked_times:
            cell = cell._replace(value=math.nan)  # so that no sorting places it among the others
        return cell._replace(sign=cell.sign + COLD) if entry in self._cold else cell

    def _times(self) -> ColumnWithCells:
        cells = {entry: self._time_on_dataset(entry) for entry in self.seconds_on_dataset}
        timed, note = costs.seconds_per_frame(self.rows), self.time_label
        size = max(stated.size for stated in self.conditions.values())
        brief = f"is per {size} input frame" if size else f"is per frame of {self.title}"
        brief += ", including file I/O" * ("including file I/O" in note)
        if not cells and len(timed):
            note, brief = costs.describe_timing(timed), f"is per {costs.frame_size(timed['case'].iloc[0])} input frame"
            for method, run in timed.iterrows():
                details, sign = f"{run['p20']:.3g} to {run['p80']:.3g} s", BUSY if run["busy"] else ""
                cells[str(method), KINDS["measured"]] = cost_cell("time", run["p50"], details, sign)
            cells = {entry: cell for entry, cell in cells.items() if entry in self.conditions}
        note = ", on ".join(filter(None, (note, costs.short_hardware(self.hardware))))
        return _cost_column("time", self._with_tf32_setting(note, cells), brief), cells

    def _with_tf32_setting(self, note: str, timed: Collection[Entry]) -> str:
        """Add the TF32 setting to the note of the time column, with the commands for which it was not recorded.

        Only models have a protocol, and earlier versions timed them with TF32 off too.
        """
        stated = {self._titles[entry[0]]: self.conditions[entry] for entry in timed}
        unknown = [title for title, conditions in stated.items() if not (conditions.is_tf32_off or conditions.protocol)]
        if self.seconds_on_dataset and 0 < len(unknown) < len(stated):
            return f"{note}, with TF32 off, except that an earlier version left it on for {'; '.join(unknown)}"
        return f"{note}, with TF32 off" if any(conditions.is_tf32_off for conditions in stated.values()) else note

    def _flops(self) -> ColumnWithCells:
        flops = costs.flops_per_frame(self.rows.costs)
        counts = {entry: float(flops[entry[0]]) for entry in self.conditions if entry[0] in flops.index}
        counts |= {entry: stated.flops for entry, stated in self.conditions.items() if stated.flops is not None}
        counts = {entry: count * self._computed.get(entry, 1) for entry, count in counts.items()}
        cells = {entry: cost_cell("flops", count, f"{count:.4g}") for entry, count in counts.items()}
        return _cost_column("flops", FLOPS_NOTE, "are per 320x180 input frame"), self._without_network | cells

    def _parameters(self) -> ColumnWithCells:
        cells = {}
        for entry in self.conditions:
            if (count := self.rows.cards[entry[0]].parameters) is not None:
                cells[entry] = cost_cell("parameters", count, f"{count:,}")
        return _cost_column("parameters", "trained parameters"), cells

    def _memory(self) -> ColumnWithCells:
        clip = costs.memory_clip(self.rows, self.dataset)
        cells = {}
        for entry, stated in self.conditions.items():
            if peak := stated.peak_bytes.get(clip):
                sign = TILED if costs.is_split(clip, stated.protocol) else ""
                cells[entry] = cost_cell("memory", peak, f"{peak:,} bytes", sign)
        texts = (costs.describe_memory(clip), f"is the peak on {costs.describe_clip(clip)}") if clip else ("", "")
        return _cost_column("memory", *texts), self._without_network | cells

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
        shown = (text for text in stored if _RUNTIME not in text and not _PLAIN_PROTOCOL.fullmatch(text))
        yield from sorted(shown, key=lambda text: CONTROL not in text)

    def _remarks(self) -> Iterator[str]:
        notes = []
        timed = costs.seconds_per_frame(self.rows)
        timed = timed[timed.index.isin([] if self.seconds_on_dataset else self._titles)]
        for (method, _), stated in self.conditions.items():
            notes += [(method, f"Run in {text.partition(_RUNTIME)[2]}") for text in stated.caveats if _RUNTIME in text]
            if stated.protocol:
                notes.append((method, f"Run on {stated.protocol}"))
            if stated.computed is not None:
                notes.append((method, f"With key frames, FLOPs count {100 * stated.computed:.0f} % of the pixels"))
        for method, run in timed.iterrows():
            if run["baseline"] != mode(timed["baseline"]):
                notes.append((str(method), "Timed in another run than the others"))
            if KEY_FRAMES_ON in run["backend"]:
                notes.append((str(method), f"FLOPs are per key frame, and the time is for {run['backend']}"))
        notes += [(method, "Timed on another machine, so the time is left out") for method in self.timed_elsewhere]
        return self._of_methods(notes)

    def _omitted_metrics(self, shown_keys: Collection[str]) -> Iterator[str]:
        """Yield why each metric that no method has a value for is missing."""
        for column in self.metric_columns:
            if column.key not in shown_keys:
                reason = next(text for (_, _, metric), text in self._reasons.items() if metric == column.key)
                reason = reason.partition("; you can get ")[0]  # a report is no place for advice on downloads
                yield f"{column.name}{IS_MISSING}({reason.replace('`', '')})"  # tables show texts as they are


def _cost_column(key: str, note: str, brief: str = "") -> Column:
    return COSTS[key][0]._replace(note=note, brief=brief)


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
