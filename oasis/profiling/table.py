"""The table of `oasis flops`, for every kind of model: costs by part, and time by kind of operator."""

import json
import re
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from operator import attrgetter
from pathlib import Path
from typing import Any, NamedTuple

import oasis
from oasis.core import files
from oasis.core.files import cells, tables
from oasis.profiling import kinds
from oasis.profiling.names import lineage

ATTENTION, TRANSFERS = kinds.ATTENTION, kinds.TRANSFERS
"""The types of the rows that have the attention of the part before them, and the weights that move within its calls."""
MAX_BRIEF_PARTS = 8
"""A brief table lists only this many parts, and one row for all others."""
CAUSES = 3
"""How many modules the bound for fusing names."""
CSV_START = ("module", "type", "parameters", "flops", "macs")
_IN_FULL_TEXT = ("MACs", "moved MiB", "first calls")
"""The ends of the names of the columns that a brief table leaves out."""
_RARE_KINDS = (kinds.FUSED, kinds.HOST, kinds.TRANSFERS, kinds.OTHER)
_ESTIMATED_KINDS = (kinds.HOST, kinds.TRANSFERS)
_TRACE_START = '{"otherData": {"creator": "OASIS"}'


class CostRow(NamedTuple):
    """A part, or with a `depth` something within the part before it. What is unknown is None.

    Attributes:
        seconds: The time of all its calls, in the steady state if the table is warm.
        peak_bytes: The most memory in tensors while it ran.
        moved_bytes: What its operators read and wrote.
        first_seconds: The time of its first calls alone.
        kinds: Its seconds by kind of operator, from the profiler's run.
        estimated_kinds: Its estimated seconds on a GPU by kind.
        estimated_peak_bytes: The estimated peak memory there.
        fusable_bytes: The part of `moved_bytes` that is in operators of the kinds `FUSABLE`.
    """

    module: str
    type: str = ""
    parameters: int | None = None
    flops: int | None = None
    seconds: float | None = None
    peak_bytes: int | None = None
    depth: int = 0
    calls: int | None = None
    moved_bytes: int | None = None
    first_seconds: float | None = None
    kinds: Mapping[str, float] | None = None
    estimated_kinds: Mapping[str, float] | None = None
    estimated_peak_bytes: int | None = None
    fusable_bytes: int = 0

    @property
    def estimated_seconds(self) -> float | None:
        """The estimated time on a GPU."""
        return sum(self.estimated_kinds.values()) if self.estimated_kinds else None

    @property
    def macs(self) -> int | None:
        """The number of multiply-adds."""
        return None if self.flops is None else self.flops // 2

    def with_share_of(self, whole: "CostRow") -> "CostRow":
        """Return this row with the share of a timed row's seconds that it had in the profiler's run."""
        if not (self.kinds and whole.kinds and whole.seconds):
            return self
        return self._replace(seconds=whole.seconds * sum(self.kinds.values()) / sum(whole.kinds.values()))


class CardRow(NamedTuple):
    """The estimate for one GPU."""

    gpu: str
    seconds: float
    frames_per_second: float | None
    peak_bytes: int
    fits: bool


@dataclass(frozen=True, kw_only=True)
class CostTable:
    """What a model costs.

    Attributes:
        title: The model.
        heading: What the figures cover.
        rows: Every part, each followed by its attention and its modules.
        total: The whole model.
        frames: The frames that it processed, if known.
        overheads: The seconds of what is not the model, by name.
        attention: The FLOPs of attention, by `oasis.profiling.kinds.AttentionKind`.
        uncounted: The calls of each operator without a FLOP formula.
        notes: What a reader of the figures should know.
        is_warm: Whether the times are free of warm-up.
        conclusion: Replaces the last line, which otherwise says what routing could gain.
        gpu: The GPU of the estimates, if there are any.
        gpu_notes: What a reader of the estimates should know.
        depth: How many levels are worth showing by default.
        answer: The results that stand before the table.
        details: The notes that only the full text has.
        cards: The estimate for each GPU.
        beside_the_model: The estimates for what a script does outside its model.
        routable_seconds: The estimated time of the attention that a routing can make cheaper, by part; "" has all.
        left_out: The FLOPs that ran but are not in the total, by the reason.
        why_no_flops: Why the FLOPs are withheld, or "".
    """

    title: str = ""
    heading: str = ""
    rows: Sequence[CostRow]
    total: CostRow
    frames: int | None = None
    overheads: Mapping[str, float] = field(default_factory=dict)
    attention: Mapping[str, int] = field(default_factory=dict)
    uncounted: Mapping[str, int] = field(default_factory=dict)
    notes: Sequence[str] = ()
    is_warm: bool = True
    conclusion: str = ""
    gpu: str = ""
    gpu_notes: Sequence[str] = ()
    depth: int = 1
    answer: Sequence[str] = ()
    details: Sequence[str] = ()
    cards: Sequence[CardRow] = ()
    beside_the_model: Sequence[CostRow] = ()
    routable_seconds: Mapping[str, float] = field(default_factory=dict)
    left_out: Mapping[str, int] = field(default_factory=dict)
    why_no_flops: str = ""

    def as_routed(self, saved_flops: int = 0) -> "CostTable":
        """Return the table of a routed model, which ends with the FLOPs that the routing saves."""
        flops, attention = self.total.flops or 1, sum(self.attention.values())
        sentence = f"With this routing, attention has {attention / flops:.1%} of the FLOPs."
        if saved_flops:
            dense, change = flops + saved_flops, abs(saved_flops)
            sentence = (
                f"The routing {'saves' if saved_flops > 0 else 'adds'} {change / (attention + saved_flops):.1%} of the "
                f"attention's FLOPs, and {change / dense:.1%} of the whole model's: {format_flops(flops)} instead of "
                f"{format_flops(dense)}."
            )
        return replace(self, conclusion=sentence)

    def without_flops(self, reason: str) -> "CostTable":
        """Return the table of a model whose operators were not all observed, or cannot all be counted."""
        total, *rows = (row._replace(flops=None, moved_bytes=None) for row in (self.total, *self.rows))
        total = total._replace(peak_bytes=total.peak_bytes or None)
        conclusion = f"FLOPs were not counted, because {reason}."
        rows = [row for row in rows if row.type != ATTENTION]
        return replace(self, rows=rows, total=total, conclusion=conclusion, why_no_flops=reason)

    def parts(self) -> list[CostRow]:
        """Return the rows that do not overlap."""
        return [row for row in self.rows if not row.depth]

    def text(self, depth: int = 1, *, is_brief: bool = False) -> str:
        """Return the results, the table down to `depth` levels, the notes and the conclusion.

        Unless it `is_brief`, the text also has all columns, the time by kind, and the details.
        """
        rows = [row for row in self.rows if row.depth < depth or row.type in (ATTENTION, TRANSFERS)]
        title = [f"{self.title}: {self.heading}"] if self.title else []
        blocks: list[Sequence[str]] = [[*title, *self.answer, *self._totals(), *self._left_out()]]
        if is_brief:
            blocks.append(self._costs(rows if depth > 2 else self._largest(rows), _IN_FULL_TEXT))
        else:
            blocks.append(self._costs(rows))
            blocks.append(self._kinds(rows, "seconds by kind", attrgetter("kinds")))
            blocks.append(self._kinds(rows, "estimated seconds", attrgetter("estimated_kinds")))
            blocks.append([*self.details, *self._on_counting()])
        bounds = [*filter(None, [self.fusing_bound()]), self.conclusion or self.routing_bound()]
        blocks.append([*self.gpu_notes, *self._warnings(), *self.notes, *bounds])
        return "\n\n".join("\n".join(lines) for lines in blocks if lines)

    def __str__(self) -> str:
        return self.text()

    def _largest(self, rows: Sequence[CostRow]) -> list[CostRow]:
        """Return the rows of the most costly parts and modules, and a row that counts the others."""
        named = [row for row in rows if row.type not in (ATTENTION, TRANSFERS)]
        if len(named) <= MAX_BRIEF_PARTS + 1:
            return list(rows)
        ranked = sorted(named, key=lambda row: (row.seconds or row.estimated_seconds or 0, row.flops or 0))
        shown = {row.module for row in ranked[-MAX_BRIEF_PARTS:]}
        kept = [row for row in rows if row.module in shown or row.module.rpartition(": ")[0] in shown]
        return [*kept, CostRow(f"({len(named) - len(shown)} more with --details)")]

    def _costs(self, rows: Sequence[CostRow], left_out: Sequence[str] = ()) -> list[str]:
        total = self.total
        unit, prefix = _unit_for(total.flops or 0)
        columns: list[tuple[str, Callable[[CostRow], str]]] = [
            ("part", _indented_name),
            ("type", lambda row: "" if row.type in (ATTENTION, TRANSFERS) else row.type),
            ("parameters", lambda row: _cell(row.parameters, ",.0f")),
            (f"{prefix}FLOPs", lambda row: _four_digits(row.flops, unit)),
            (f"{prefix}MACs", lambda row: _four_digits(row.macs, unit)),
            ("share", lambda row: _cell(row.flops, ".1%", total.flops)),
            ("calls", lambda row: _cell(row.calls, ",.0f")),
            ("moved MiB", lambda row: _cell(row.moved_bytes, ",.1f", 2**20)),
            ("peak MiB", lambda row: _cell(row.peak_bytes, ",.1f", 2**20)),
            ("estimated s", lambda row: _cell(row.estimated_seconds, ",.3f")),
            ("estimated GiB", lambda row: _cell(row.estimated_peak_bytes, ",.2f", 2**30)),
            ("first calls", lambda row: _cell(row.first_seconds, ",.3f")),
            ("seconds" if self.is_warm else "seconds*", lambda row: _cell(row.seconds, ",.3f")),
            ("share", lambda row: "" if row.module in self.overheads else _cell(row.seconds, ".1%", total.seconds)),
        ]
        rows = [*rows, total, *self._overheads()]
        texts = [[name, *map(cell_of, rows)] for name, cell_of in columns if not name.endswith(tuple(left_out))]
        return tables.align_columns(zip(*(column for column in texts if any(column[1:])), strict=True), right=True)

    def _overheads(self) -> list[CostRow]:
        rows = {row.module: row for row in self.beside_the_model}
        for name, seconds in self.overheads.items():
            rows[name] = rows.get(name, CostRow(name))._replace(seconds=seconds)
        return list(rows.values())

    def _kinds(self, rows: Sequence[CostRow], title: str, kinds_of: Callable[[CostRow], Any]) -> list[str]:
        if not (total := kinds_of(self.total)):
            return []
        shown = [kind for kind in kinds.KINDS if kind not in _RARE_KINDS or total.get(kind)]
        lines = [[title, *shown, "sum"]]
        for row in filter(kinds_of, (*rows, self.total._replace(module="whole model"))):
            seconds = [kinds_of(row).get(kind, 0.0) for kind in shown]
            lines.append([_indented_name(row), *(f"{value:,.3f}" for value in (*seconds, sum(seconds)))])
        return tables.align_columns(lines, right=True)

    def _totals(self) -> Iterator[str]:
        """Yield the parameters, and the costs of the whole clip and of one frame."""
        if self.total.flops is None and not self.total.seconds:
            return
        parameters = f"{self.total.parameters:,} parameters. " if self.total.parameters is not None else ""
        if not self.frames or self.frames == 1:
            yield f"{parameters}{'Per frame' if self.frames else 'In all'}: {self._share_of_total(1)}."
            return
        yield f"{parameters}Per frame: {self._share_of_total(self.frames)}. The table is for all {self.frames} frames."

    def _left_out(self) -> Iterator[str]:
        if parts := [f"{format_flops(flops)} for {reason}" for reason, flops in self.left_out.items()]:
            yield f"Left out of the total: {'; '.join(parts)}."

    def _share_of_total(self, frames: int) -> str:
        figures = []
        if self.total.flops is not None:
            flops = self.total.flops / frames
            unit, prefix = _unit_for(flops)
            figures.append(f"{format_flops(flops)} = {_four_digits(flops / 2, unit)} {prefix}MACs")
        if self.total.seconds:
            figures.append(f"{1e3 * self.total.seconds / frames:,.2f} ms{'' if self.is_warm else '*'}")
        return ", ".join(figures)

    def _on_counting(self) -> Iterator[str]:
        if self.total.flops is None:
            return
        yield "Counted: convolutions, matrix products and attention, at 2 FLOPs per multiply-add (MAC)."
        yield "Many papers report MACs under the name FLOPs."
        yield f"Not counted: {', '.join(['biases', *self.uncounted])}."
        if self.total.kinds:
            yield "Kinds and layers are timed in a run of their own, with torch.profiler; other is outside operators."

    def _warnings(self) -> Iterator[str]:
        if self.total.flops is not None and (missing := ", ".join(kinds.expensive_operators(self.uncounted))):
            yield f"The FLOPs do not include {missing}, which may be a large part of the work; see --formulas."

    def routing_bound(self) -> str:
        """Return a sentence on what routing could gain if it removed all attention that it can make cheaper."""
        routable = self.attention.get("routable", 0)
        others = " or ".join(reason for kind, reason in kinds.NOT_ROUTABLE.items() if self.attention.get(kind))
        if not routable:
            return f"Routing can gain nothing: {f'all attention {others}' if others else 'no attention was found'}."
        sentence = f"Routing could save at most {_saving(routable / (self.total.flops or routable), 'FLOPs')}"
        if (measured := self.total.kinds) and measured.get(ATTENTION):  # the profiler does not tell its kinds apart
            sentence += f", and {_saving(measured[ATTENTION] / sum(measured.values()), 'time')}"
        if (seconds := self.routable_seconds.get("")) and self.total.estimated_seconds:
            sentence += f", and {_saving(seconds / self.total.estimated_seconds, 'estimated time')}"
        return f"{sentence}. The other attention {others}." if others else f"{sentence}."

    def fusing_bound(self) -> str:
        """Return a sentence on what fusing could gain: in measured time, estimated time, or else memory traffic."""
        total = self.total
        if total.kinds and (seconds := sum(total.kinds.values())):
            return self._fusing("time", seconds, lambda row: _fusable_seconds(row.kinds))
        if total.estimated_seconds:
            return self._fusing(
                "estimated time", total.estimated_seconds, lambda row: _fusable_seconds(row.estimated_kinds)
            )
        return self._fusing("bytes moved", total.moved_bytes, attrgetter("fusable_bytes")) if total.moved_bytes else ""

    def _fusing(self, quantity: str, whole: float, fusable: Callable[[CostRow], float]) -> str:
        if not (share := fusable(self.total) / whole):
            return "Fusing can gain nothing: no normalisation, elementwise work or copies were found."
        causes = ", ".join(
            f"{name} {amount / whole:.1%}" for name, amount in self._causes(fusable) if amount > whole / 2000
        )
        saving = _saving(share, quantity) if "time" in quantity else f"{share:.1%} of the {quantity}"
        largest = f" Largest: {causes}." if causes else ""
        return f"Fusing normalisation, elementwise work and copies could save at most {saving}.{largest}"

    def _causes(self, amount_of: Callable[[CostRow], float]) -> list[tuple[str, float]]:
        """Return the modules with the largest amounts without their children's. Numbered ones count together."""
        rows = {row.module: row for row in self.rows if row.type not in (ATTENTION, TRANSFERS)}
        own = defaultdict[str, float](float, {"": amount_of(self.total)})
        for name, row in rows.items():
            above = (other for other in lineage(name) if row.depth and other != name and other in rows)
            own[_without_numbers(name)] += amount_of(row)
            own[_without_numbers(max(above, key=len, default=""))] -= amount_of(row)
        largest = sorted(own.items(), key=lambda item: -item[1])[:CAUSES]
        return [(name or "outside its modules", amount) for name, amount in largest]

    def save(self, path: Path, metadata: Mapping[str, Any], of_total: Mapping[str, Any] | None = None) -> None:
        """Write the total and then every row as CSV. `of_total` has further columns for the first row."""
        records = [self._record(row) for row in (self.total, *self.rows, *self._overheads())]
        records[0] |= {**(of_total or {}), "left_out_flops": sum(self.left_out.values())}
        if self.cards:
            records[0] |= _card_columns(self.cards[0])
        for card in self.cards[1:]:
            records.append({"module": f"total on the {card.gpu}", **_card_columns(card)})
        columns = list(dict.fromkeys([*CSV_START, *(of_total or {}), *records[0]]))
        fingerprint = {"oasis": oasis.__version__, "model": self.title, "uncounted": self.uncounted}
        fingerprint |= {"left_out": self.left_out}
        fingerprint |= {"notes": [*self.notes, *self.gpu_notes, *self.details], **metadata}
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_text(path, cells.csv_of_rows(columns, [[*map(one.get, columns)] for one in records], fingerprint))

    def _record(self, row: CostRow) -> dict[str, Any]:
        names = (*CSV_START, "seconds", "peak_bytes", "calls", "moved_bytes", "first_seconds")
        record = {name: getattr(row, name) for name in names}
        record["is_warm"] = None if row.seconds is None or row.module in self.overheads else self.is_warm
        for name in ("flops", "seconds"):
            record[f"{name}_per_frame"] = record[name] / self.frames if record[name] and self.frames else None
        columns = {kind: f"{kind.replace(' ', '_')}_seconds" for kind in kinds.KINDS}
        record |= {name: (row.kinds or {}).get(kind) for kind, name in columns.items() if kind not in _ESTIMATED_KINDS}
        if self.gpu:
            record |= {"estimated_seconds": row.estimated_seconds, "estimated_peak_bytes": row.estimated_peak_bytes}
            estimated = (kind for kind in columns if kind not in (kinds.FUSED, kinds.OTHER))
            record |= {f"estimated_{columns[kind]}": (row.estimated_kinds or {}).get(kind) for kind in estimated}
        return record


def _fusable_seconds(by_kind: Mapping[str, float] | None) -> float:
    return sum((by_kind or {}).get(kind, 0.0) for kind in kinds.FUSABLE)


def _without_numbers(module: str) -> str:
    return re.sub(r"(?<=\.)\d+(?=\.|$)", "*", module)


def _card_columns(card: CardRow) -> dict[str, Any]:
    return {
        "gpu": card.gpu,
        "estimated_seconds": card.seconds,
        "estimated_frames_per_second": card.frames_per_second,
        "estimated_peak_bytes": card.peak_bytes,
        "fits": card.fits,
    }


def with_attention(part: CostRow, flops: int) -> list[CostRow]:
    """Return the row of a part, and that of its attention if it has any."""
    return [part, CostRow(f"{part.module}: attention", ATTENTION, flops=flops, depth=1)] if flops else [part]


def depth_for(per_layer: bool) -> int:
    """Return the depth of a table with or without --per-layer."""
    return sys.maxsize if per_layer else 1


def is_profile_file(path: Path) -> bool:
    """Return whether `CostTable.save` wrote a file."""
    with path.open(encoding="utf-8", errors="replace") as file:
        header = file.readline(1000).strip()
    return header.startswith(",".join(CSV_START)) and header.endswith(cells.FINGERPRINT)


def save_trace(events: Iterable[Mapping[str, Any]], path: Path) -> None:
    """Write `oasis.profiling.breakdown.trace_events` as a file for Perfetto."""
    lines = ",\n".join(map(json.dumps, events))
    path.parent.mkdir(parents=True, exist_ok=True)
    files.write_text(path, f'{_TRACE_START}, "traceEvents": [\n{lines}\n]}}\n')


def is_trace_file(path: Path) -> bool:
    """Return whether `save_trace` wrote a file."""
    with path.open(encoding="utf-8", errors="replace") as file:
        return file.read(len(_TRACE_START)) == _TRACE_START


def _indented_name(row: CostRow) -> str:
    return f"  {row.module}" if row.depth else row.module


def _cell(value: float | None, form: str, unit: float | None = 1) -> str:
    return "" if value is None else format(value / (unit or 1), form)


def format_flops(flops: float) -> str:
    """Return a number of FLOPs with its unit, as in "16.27 TFLOPs"."""
    unit, prefix = _unit_for(flops)
    return f"{_four_digits(flops, unit)} {prefix}FLOPs" if flops >= 1e4 else f"{flops:,.0f} FLOPs"


def _unit_for(flops: float) -> tuple[float, str]:
    return next(((unit, prefix) for unit, prefix in ((1e12, "T"), (1e9, "G")) if flops >= unit), (1e6, "M"))


def _four_digits(flops: float | None, unit: float) -> str:
    """Return FLOPs in a unit, with at most three decimals, and fewer where that gives four digits."""
    whole_digits = len(f"{(flops or 0) / unit:.0f}")
    return _cell(flops, f",.{max(4 - whole_digits, 0)}f", unit)


def _saving(share: float, of: str) -> str:
    speed_up = f"{1 / (1 - share):.2f}x" if share < 1 else "unbounded"
    return f"{share:.1%} of the {of} ({speed_up})"
