"""Build the table of one dataset: mean scores, best and second marks, costs, and the caption."""

import math
import re
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeAlias

import pandas as pd

from oasis.files.tables import KEY_FRAMES_ON
from oasis.report.board import columns, costs, datasets
from oasis.report.board.cells import (
    BUSY,
    NOT_SIGNIFICANT,
    OTHER_HARDWARE,
    BoardTable,
    Cell,
    Column,
    Line,
    fixed_decimals,
    three_digits,
    with_unit_prefix,
)
from oasis.report.board.conditions import Conditions
from oasis.report.board.rows import KINDS, Rows
from oasis.score import bit_depth, registry, significance
from oasis.score.registry import Metric

Entry: TypeAlias = tuple[str, str]
"""A method and the origin of its values (see `KINDS`)."""
ColumnWithCells: TypeAlias = tuple[Column, Mapping[Entry, Cell]]
FLOPS_NOTE = "per frame upscaled from 320x180 to 1280x720, counting 2 per multiply-add"
IS_MISSING = " is missing "
MAX_NOTES = 5
NOT_SCORED = "not scored"
GAPS = {"time": "not timed", "flops": "not counted", "parameters": "unknown"}
DEMONSTRATION = "oasis-tiny"
"""What the names of the packaged demonstration models start with."""
REDUCED = "-reduced"
"""What the name of a network's reduced copy adds to its name."""
TUNING_SET = "vid4"
"""The dataset on whose crops their training was tuned; see their model card."""


def badness(value: float, metric: str) -> float:
    """Return `Metric.badness`, infinite for no value."""
    return math.inf if math.isnan(value) else float(registry.find(metric).badness(value))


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
    def metric_columns(self) -> list[Column]:
        """A column for each metric, including those without any value."""
        return columns.metric_columns(list(self.means["measure"].unique()), datasets.card_of(self.dataset))

    @cached_property
    def sort_column(self) -> Column | None:
        """The column that sorts the table, or None if no column is suitable."""
        return columns.sort_column(self.metric_columns, Counter(self.means["measure"][self.means["complete"]]))

    @cached_property
    def table(self) -> BoardTable:
        """The table, without empty columns."""
        scores = [(column, self._metric_cells(column.key)) for column in self.metric_columns]
        all_columns: list[ColumnWithCells] = [*scores, self._times(), self._flops(), self._parameters()]
        filled = [(column, cells) for column, cells in all_columns if any(cell.text for cell in cells.values())]
        cells_by_key = {column.key: cells for column, cells in filled}
        sorted_by = self.sort_column.key if self.sort_column else ""

        def sort_key(entry: Entry) -> tuple[float, float, str]:
            distance = badness(cells_by_key[sorted_by].get(entry, Cell()).value, sorted_by) if sorted_by else 0.0
            return self._missing_clips(entry[0], sorted_by), distance, self.rows.cards[entry[0]].title

        lines = [
            self._line(entry, tuple(cells.get(entry) or self._gap(entry, column) for column, cells in filled))
            for entry in sorted(self.conditions, key=sort_key)
        ]
        return BoardTable(
            name=self.dataset,
            title=", ".join((datasets.title(self.dataset), *self.parts)),
            columns=tuple(column for column, _ in filled),
            lines=tuple(lines),
            notes=tuple(self._omitted_metrics(cells_by_key)),
            caveats=tuple(self._caveats()),
            sorted_by=sorted_by,
            is_partial=bool(self.parts),
            is_aside=self.is_aside,
            remarks=tuple(self._remarks([column for column, _ in filled if column.main])),
        )

    def _missing_clips(self, method: str, metric: str) -> float:
        """Return how many clips a mean does not account for. An exact mean needs all."""
        return 0

    def _gap(self, entry: Entry, column: Column) -> Cell:
        if column.key == "flops" and self.rows.cards[entry[0]].parameters == 0:
            return Cell(gap="no network")
        return Cell(gap=GAPS.get(column.key, NOT_SCORED))

    def _coverage(self) -> Iterator[str]:
        if self.parts and self._frames:
            clips, frames = sorted(self.scores["clip"].unique()), max(map(sum, self._frames.values()))
            covered = f"{frames} frame{'s' * (frames != 1)} (clip{'s' * (len(clips) != 1)} {', '.join(clips)})"
            yield f"Covers only {covered}, so do not compare it with published results"

    def _remarks(self, shown: list[Column]) -> Iterator[str]:
        yield from self._coverage()
        names = {column.key: column.name for column in shown}
        for (method, _, metric), reason in self._reasons.items():
            if metric in names:
                yield f"{names[metric]} of {self.rows.cards[method].title}: {reason.replace('`', '').rstrip('.')}"
        timed = costs.seconds_per_frame(self.rows)
        runs = timed[timed.index.isin([method for method, _ in self.conditions])].groupby("baseline").groups
        if self.seconds_with_io:
            yield from self._hardware_remarks()
        elif len(runs) > 1:
            titles = "; ".join(self.rows.cards[method].title for method in min(runs.values(), key=len))
            yield f"Timed in another run than the other methods: {titles}"

    def _hardware_remarks(self) -> Iterator[str]:
        """Yield what the times with file I/O mean, and where they were measured."""
        meaning = "Time is per frame of these clips, from file to file"
        titles: dict[str, list[str]] = {}
        for entry in self.seconds_with_io:
            titles.setdefault(self.conditions[entry].hardware, []).append(self.rows.cards[entry[0]].title)
        if len(titles) == 1:
            yield ", on ".join(filter(None, (meaning, *titles)))
            return
        yield f"{meaning}, and is comparable only on the same hardware"
        for hardware in sorted(titles, reverse=True):
            yield f"Timed on {hardware or 'unrecorded hardware'}: {'; '.join(titles[hardware])}"

    def _line(self, entry: Entry, cells: tuple[Cell, ...]) -> Line:
        method, kind = entry
        card, frames = self.rows.cards[method], self._frames.get(entry, [])
        venue = card.venue or ("demonstration model" if method.startswith(DEMONSTRATION) else "")
        if self._was_tuned_here(method):
            venue += ", tuned on crops of Vid4"
        return Line(method, card.title, venue, kind, cells, clips=len(frames), frames=sum(frames))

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

    def _metric_cells(self, name: str) -> dict[Entry, Cell]:
        metric = registry.find(name)
        records = [row for row in self._records if row["measure"] == name]
        cells = {}
        for row in records:
            entry = row["method"], row["kind"]
            cells[entry] = _value_cell(row, metric, self._reasons.get((*entry, name), ""))
        ranked = [(row["method"], row["kind"]) for row in records if _is_ranked(row)]
        if len(ranked) > 1:
            is_unmarked = self._has_one_clip or self._has_significant_lead(name, ranked)
            cells |= marked({entry: cells[entry] for entry in ranked}, metric, "" if is_unmarked else NOT_SIGNIFICANT)
        return cells

    @cached_property
    def _has_one_clip(self) -> bool:
        return self.scores["clip"].nunique() == 1

    def _has_significant_lead(self, metric: str, ranked: list[Entry]) -> bool:
        part = self.scores[(self.scores["measure"] == metric) & (self.scores["kind"] == KINDS["measured"])]
        by_clip = part.pivot(index="clip", columns="method", values="value")
        values = {method: by_clip[method].dropna().to_numpy() for method, _ in ranked}
        return significance.lead_significance(metric, values).carried

    @cached_property
    def _reasons(self) -> dict[tuple[str, str, str], str]:
        """Why a method has no value, by method, kind and metric."""
        first = self.scores[self.scores["status"] != "ok"].drop_duplicates(["method", "kind", "measure"])
        return {(row["method"], row["kind"], row["measure"]): row["reason"] for row in first.to_dict("records")}

    @cached_property
    def seconds_with_io(self) -> dict[Entry, float]:
        """Seconds per frame on this dataset if a method adapts to the content or was not timed apart; else empty."""
        timed = costs.seconds_per_frame(self.rows)
        seconds = {entry: stated.seconds for entry, stated in self.conditions.items() if stated.seconds is not None}
        is_adaptive = self._computed or any(stated.flops is not None for stated in self.conditions.values())
        return seconds if is_adaptive or any(method not in timed.index for method, _ in seconds) else {}

    @property
    def timed_elsewhere(self) -> set[str]:
        """The methods whose `seconds_with_io` are from other hardware than most."""
        hardware = {entry[0]: self.conditions[entry].hardware for entry in self.seconds_with_io}
        counts = Counter(hardware.values())
        usual = max(counts, key=counts.__getitem__, default="")
        return {method for method, name in hardware.items() if name != usual}

    @cached_property
    def _computed(self) -> dict[Entry, float]:
        return {entry: stated.computed for entry, stated in self.conditions.items() if stated.computed is not None}

    def _times(self) -> ColumnWithCells:
        if with_io := self.seconds_with_io:
            cells = {entry: _time_cell(seconds, "", self.conditions[entry].busy) for entry, seconds in with_io.items()}
            elsewhere = self.timed_elsewhere
            for entry, cell in cells.items():
                if entry[0] in elsewhere:
                    cells[entry] = cell._replace(sign=cell.sign + OTHER_HARDWARE)
            return Column("Time", "time", "lower", "seconds per frame of these clips, including file I/O"), cells
        timed = costs.seconds_per_frame(self.rows)
        cells = {}
        for method, kind in self.conditions:
            if method in timed.index and kind == KINDS["measured"]:
                run = timed.loc[method]
                cells[method, kind] = _time_cell(run["p50"], f"{run['p20']:.3g} to {run['p80']:.3g} s", run["busy"])
        return Column("Time", "time", "lower", costs.describe_timing(timed) if cells else ""), cells

    def _flops(self) -> ColumnWithCells:
        flops = costs.flops_per_frame(self.rows.costs)
        counts = {entry: float(flops[entry[0]]) for entry in self.conditions if entry[0] in flops.index}
        counts |= {entry: stated.flops for entry, stated in self.conditions.items() if stated.flops is not None}
        counts = {entry: count * self._computed.get(entry, 1) for entry, count in counts.items()}
        cells = {entry: Cell(with_unit_prefix(count, "kMGT"), f"{count:.4g}", count) for entry, count in counts.items()}
        return Column("FLOPs", "flops", "lower", FLOPS_NOTE), cells

    def _parameters(self) -> ColumnWithCells:
        cells = {}
        for entry in self.conditions:
            if (count := self.rows.cards[entry[0]].parameters) is not None:
                cells[entry] = Cell(with_unit_prefix(count), f"{count:,}", float(count))
        return Column("Parameters", "parameters", "lower", "trained parameters"), cells

    def _caveats(self) -> Iterator[str]:
        yield from dict.fromkeys(caveat for conditions in self.conditions.values() for caveat in conditions.caveats)
        yield from self._protocol_caveats()
        yield from self._score_caveats()
        yield from self._alignment_caveats()
        apart = self.means[self.means["apart"] != ""].drop_duplicates(["method", "apart"])
        for row in apart.to_dict("records"):
            yield f"{self.rows.cards[row['method']].title} is not ranked ({row['apart']})"
        yield from self._key_frame_caveats()
        yield from self._demonstration_caveat()
        if any(self._was_tuned_here(method) for method, _ in self.conditions):
            yield "Vid4 is not held out for OASIS tiny, whose crop sizes and training steps were tuned on crops of it"
        if self._has_one_clip and len(self.conditions) > 1:
            yield "With one clip, no difference can be tested for significance"

    def _protocol_caveats(self) -> Iterator[str]:
        titles: dict[str, list[str]] = {}
        for (method, _), stated in self.conditions.items():
            titles.setdefault(stated.protocol, []).append(self.rows.cards[method].title)
        for protocol in filter(None, titles):
            yield (
                f"Inference of {'; '.join(titles[protocol])}: {protocol}"
                if len(titles) > 1
                else f"Inference: {protocol}"
            )

    def _score_caveats(self) -> Iterator[str]:
        """Yield the notes on scores that have a value, such as the frames for which a metric is undefined."""
        scored = self.scores[(self.scores["status"] == "ok") & ~self.scores["reason"].isin(("", *bit_depth.NOTES))]
        notes = [
            f"Clip {clip} of {'; '.join(self.rows.cards[name].title for name in part['method'].unique())}: {reason}"
            for (clip, reason), part in scored.groupby(["clip", "reason"], observed=True)
        ]
        yield from notes[:MAX_NOTES]
        if len(notes) > MAX_NOTES:
            yield f"The score files have {len(notes) - MAX_NOTES} more such notes"

    def _alignment_caveats(self) -> Iterator[str]:
        """Yield the `--align` options that all methods share, and then those that only some have."""
        aligned = self.means[~self.means["align"].isin(("none", ""))].drop_duplicates(["method", "align"])
        options = [str(policy).split(";") for policy in aligned["align"]]
        shared = []
        if len(aligned) == aligned["method"].nunique() == len(self.conditions):
            shared = [option for option in options[0] if all(option in others for others in options)]
        if shared:
            yield _describe_policy(";".join(shared), list(aligned["method"]), True)
        remaining = [";".join(option for option in policy if option not in shared) for policy in options]
        for policy, part in aligned.assign(align=remaining).groupby("align"):
            if policy:
                yield _describe_policy(str(policy), list(part["method"]), len(part) == len(self.conditions))

    def _key_frame_caveats(self) -> Iterator[str]:
        """Yield which costs depend on the content. Rows of earlier versions have no computed share."""
        if shares := [
            f"{100 * share:.0f} % ({self.rows.cards[name].title})" for (name, _), share in self._computed.items()
        ]:
            yield f"With key frames, FLOPs count the network on the pixels that it computed: {', '.join(shares)}"
        timed = costs.seconds_per_frame(self.rows)
        shown = [] if self.seconds_with_io else [method for method, _ in self.conditions]
        for backend, methods in timed[timed.index.isin(shown)].groupby("backend").groups.items():
            if dataset := str(backend).partition(KEY_FRAMES_ON)[2]:
                titles = "; ".join(self.rows.cards[method].title for method in methods)
                yield (
                    f"With key frames ({titles}), FLOPs are per key frame, and time is for the first frames of "
                    f"{dataset}, cropped or mirrored to the timed size; whole clips give other speeds"
                )

    def _demonstration_caveat(self) -> Iterator[str]:
        """Yield what the tiny OASIS is, if it is worse than bicubic by a full-reference metric of single frames."""
        losses = []
        for column in self.metric_columns:
            if column.main and column.measure and column.measure.needs_gt and column.measure.single_frames:
                means = self.means[self.means["measure"] == column.key].groupby("method")["mean"].first().dropna()
                ours = column.measure.badness(means[means.index.str.startswith(DEMONSTRATION)])
                if "bicubic" in means and (ours > column.measure.badness(means["bicubic"])).any():
                    losses.append(column.name)
        if losses:
            yield (
                f"OASIS tiny is below bicubic in {' and '.join(losses)}; it is a small demonstration model trained on "
                "degraded (blurred, noisy, compressed) input, not the model of the paper"
            )

    def _was_tuned_here(self, method: str) -> bool:
        return method.startswith(DEMONSTRATION) and datasets.dataset_name(self.dataset) == TUNING_SET

    def _omitted_metrics(self, shown_keys: Collection[str]) -> Iterator[str]:
        """Yield why each metric that no method has a value for is missing."""
        for column in self.metric_columns:
            if column.key not in shown_keys:
                reason = next(text for (_, _, metric), text in self._reasons.items() if metric == column.key)
                yield f"{column.name}{IS_MISSING}({reason.replace('`', '')})"  # tables show texts as they are


def _is_ranked(mean: Mapping[Any, Any]) -> bool:
    return pd.notna(mean["rank"]) and math.isfinite(mean["mean"]) and mean["kind"] == KINDS["measured"]


def marked(cells: Mapping[Entry, Cell], metric: Metric, sign: str) -> dict[Entry, Cell]:
    """Return cells with the best and the second marked; those that show the same digits share a rank."""
    decimals = columns.reported_decimals(metric)
    rounded = {entry: metric.badness(round(cell.value, decimals)) for entry, cell in cells.items()}
    best, *others = sorted(set(rounded.values()))
    marked = {}
    for entry, cell in cells.items():
        if rounded[entry] == best:
            marked[entry] = cell._replace(best=True, sign=sign)
        elif rounded[entry] == others[0]:
            marked[entry] = cell._replace(second=True)
    return marked


def _value_cell(row: Mapping[Any, Any], metric: Metric, reason: str) -> Cell:
    if not row["n_ok"] and reason:
        return Cell("", reason, gap=NOT_SCORED)
    if not row["complete"]:
        return Cell(f"{row['n_ok']} of {row['n_expected']} clips", "no mean is given unless every clip has a score")
    if math.isinf(row["mean"]):
        return Cell("∞", "scored before identical frames were capped at 60 dB; score it again")
    details = [fixed_decimals(row["mean"], metric.digits)]
    if math.isfinite(row["low"]):
        details[0] += f" [{fixed_decimals(row['low'], metric.digits)}, {fixed_decimals(row['high'], metric.digits)}]"
    low, high = row["rank_low"], row["rank_high"]
    if pd.notna(low):
        details.append(f"rank {low}" if low == high else f"rank {low} to {high}")
    if row["apart"]:
        details.append(f"not ranked: {row['apart']}")
    text = fixed_decimals(row["mean"], columns.reported_decimals(metric)).replace("-", "\N{MINUS SIGN}")
    return Cell(text, ", ".join(details), float(row["mean"]))


def _time_cell(seconds: float, details: str, busy: bool) -> Cell:
    return Cell(f"{three_digits(seconds)} s", details, float(seconds), sign=BUSY if busy else "")


def _describe_policy(policy: str, methods: list[str], is_of_all: bool) -> str:
    """Describe an `--align` policy for a caption. A restriction to the first frames applies to all methods."""
    if frames := re.fullmatch(r"frames:start=0,count=(\d+)(;as-is)?", policy):
        as_is = ", without alignment or colour correction" if frames[2] else ""
        return f"Scored on the first {frames[1]} frames of each clip{as_is}"
    if is_of_all and policy == "as-is":
        return "No alignment or colour correction was applied"
    if is_of_all and policy == "unregistered":
        return "Alignment with the input was not checked"
    if is_of_all and policy == "common":
        return "Scored on the pixels and frames that the outputs have in common (--align common)"
    if is_of_all and len(methods) > 1:
        return f"Scored under --align {policy}"
    if len(methods) > 1:
        return f"{len(methods)} methods were scored under --align {policy}: {', '.join(methods)}"
    return f"{methods[0]} was scored under --align {policy}"
