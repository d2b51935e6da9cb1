"""The columns of costs, from the record of each method. A column shows only values of one clip and protocol."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Generic

from oasis.benchmark.leaderboard.cells import BUSY, COSTS, ColumnWithCells, Key, TableCell, cost_cell
from oasis.core.runs.formatting import counted
from oasis.profiling.record import QUANTITIES, Basis, CostRecord, Quantity, describe_missing

_BRIEFS = {"flops": "are per frame", "time": "is per frame", "memory": "is the peak"}
_NOTES = {
    "flops": "per input frame, counting 2 per multiply-add",
    "time": "the median of the warm seconds per input frame in the model, without loading and file I/O",
    "memory": "the peak of tensors and weights",
}


@dataclass
class CostColumns(Generic[Key]):
    """The costs of the rows of one table, with the `titles` of these."""

    records: Mapping[Key, CostRecord]
    titles: Mapping[Key, str]

    @cached_property
    def _shown(self) -> dict[str, dict[Key, Quantity]]:
        """For each quantity, the values on the basis that most rows have."""
        shown = {}
        for key in QUANTITIES:
            known = {row: record[key] for row, record in self.records.items() if record[key].value is not None}
            counts = Counter(quantity.basis for quantity in known.values())
            basis = max(sorted(counts), key=lambda basis: (counts[basis], bool(basis.size)), default=None)
            shown[key] = {row: quantity for row, quantity in known.items() if quantity.basis == basis}
        return shown

    def column(self, key: str) -> ColumnWithCells:
        """Return one of the `QUANTITIES`."""
        shown = self._shown[key]
        cells = {row: TableCell(gap="not comparable") for row, record in self.records.items() if record[key].value}
        cells |= {row: _cell(key, self.records[row]) for row in shown}
        if not shown:
            return COSTS[key][0], cells
        basis = next(iter(shown.values())).basis
        brief = ", ".join(filter(None, (_BRIEFS[key], basis.protocol))) if basis.protocol or key == "flops" else ""
        note = ", ".join(filter(None, (basis.size and _NOTES[key], _describe(basis))))
        return COSTS[key][0]._replace(note=note, brief=brief, setting=self._setting(key), basis=basis), cells

    def _setting(self, key: str) -> str:
        """Return the clip, the device and the precision of a column."""
        records = {row: self.records[row] for row in self._shown[key]}
        size = next(iter(records.values()))[key].size
        devices = {row: short_hardware(record.device) for row, record in records.items()}
        precisions = {row: _precision(record) for row, record in records.items()}
        parts = size and f"for {describe_clip(size)}", self._most("on", devices), self._most("in", precisions)
        return ", ".join(filter(None, parts))

    def _most(self, word: str, texts: Mapping[Key, str]) -> str:
        """Return the text that most rows have, and the exceptions."""
        titles = defaultdict[str, list[str]](list)
        for row in filter(texts.get, texts):
            titles[texts[row]].append(self.titles[row])
        if not titles:
            return ""
        usual, *others = sorted(titles, key=lambda text: (-len(titles[text]), text))
        exceptions = "; ".join(f"{', '.join(titles[text])}: {text}" for text in others)
        return f"{word} {usual} ({exceptions})" if others else f"{word} {usual}"

    def caveats(self) -> Iterator[tuple[Key, str]]:
        """Yield the rows with what limits their costs, and with the reason for each value that they lack."""
        for row, record in self.records.items():
            reasons = {key: _why_missing(record[key]) for key in QUANTITIES if row not in self._shown[key]}
            yield from ((row, f"No {missing}") for missing in describe_missing(reasons))
            yield from ((row, caveat) for caveat in record.caveats)


def _why_missing(quantity: Quantity) -> str:
    if quantity.value is None:
        return quantity.reason
    return f"its value ({_describe(quantity.basis)}) is not comparable with the others; run it again with them"


def _describe(basis: Basis) -> str:
    size, protocol, hardware = basis
    parts = protocol, size and f"for {describe_clip(size)}", hardware and f"on {short_hardware(hardware)}"
    return ", ".join(filter(None, parts))


def _cell(key: str, record: CostRecord) -> TableCell:
    value = record[key].value or 0.0
    if key != "time":
        return cost_cell(key, value, f"{value:.4g}" if key == "flops" else f"{value:,.0f} bytes")
    spread = "{:.3g} to {:.3g} s in {} rounds".format(*record.spread, record.rounds) if record.rounds > 1 else ""
    return cost_cell(key, value, spread, BUSY if record.is_busy else "")


def _precision(record: CostRecord) -> str:
    if record.tf32 is None or "float32" not in record.precision:
        return record.precision
    return f"{record.precision} with TF32 {record.tf32 or 'off'}"


def describe_clip(size: str) -> str:
    """Return "32 input frames of 320x180" for "32x180x320"."""
    frames, height, width = size.split("x")
    return f"{counted(int(frames), 'input frame')} of {width}x{height}"


def short_hardware(name: str) -> str:
    """Return the name of a CPU or GPU without its trademark signs and filler words."""
    return " ".join(re.sub(r"\((R|TM)\)|\b(\d+-Core )?Processor\b", "", name).split())
