"""The exact redundancy of a model, and its answer in sentences."""

import functools
import itertools
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from oasis.core.files import tables
from oasis.core.runs.formatting import counted
from oasis.profiling.gpu.estimate import Scope
from oasis.profiling.gpu.support import AMPERE
from oasis.profiling.gpu.verdict import Forecast, on_range, warnings_on
from oasis.profiling.idle.findings import Finding, IdleMemory, find_idle_memory
from oasis.profiling.idle.peak import Peak, PeakRow, format_bytes, short_line
from oasis.profiling.idle.work import SMALLEST_SHARE, Share, Work, find_work
from oasis.profiling.trace.model import Trace
from oasis.profiling.trace.records import Line

SHOWN_ROWS = 5
"""How many holders of the peak a terminal shows."""
SHOWN_FINDINGS = 5
"""How many findings a terminal shows, besides those that a verdict names."""
SHOWN_LINES = 3
FEW_EDITS = 3
"""A verdict tries every set of up to so many findings, and then the findings in their order."""
REMEDY_HEADINGS = {
    True: "Memory in use, which an edit can lower with the same output",
    False: "Memory in use, whose remedy changes the output",
}


@dataclass(frozen=True)
class ExactRedundancy:
    """The idle memory and the redundant work of a trace; `print` shows the answer.

    Attributes:
        title: The name of the model.
        size: Frames, height and width of its input, as far as they are known.
        memory: Its memory.
        work: Its time.
        estimates: The estimate for each GPU that the user asked about, with the memory on that GPU.
    """

    title: str
    size: Sequence[int]
    memory: IdleMemory
    work: Work
    estimates: Sequence[tuple[Forecast, IdleMemory]] = ()

    @classmethod
    def of(cls, trace: Trace, scopes: Sequence[Scope], forecasts: Sequence[Forecast] = ()) -> "ExactRedundancy":
        """Analyse a trace, given what belongs to the model in each run, and its estimates for some GPUs."""
        title, size = trace.metadata.title, trace.metadata.size
        if not forecasts:
            return cls(title, size, find_idle_memory(trace, scopes), find_work(scopes))
        with_same_kernels: dict[bool, Forecast] = {}
        estimates = [(x, with_same_kernels.setdefault(x.gpu.capability >= AMPERE, x).idle_memory) for x in forecasts]
        return cls(title, size, estimates[0][1], find_work(scopes, forecasts[0].gpu), estimates)

    @property
    def warnings(self) -> list[str]:
        """What qualifies the findings, and the verdicts as in `oasis flops`."""
        if not self.estimates:
            return list(self.memory.warnings)
        forecasts = [forecast for forecast, _ in self.estimates]
        peaks = [edits.peak_bytes for edits in self._edits]
        return [*self.memory.warnings, on_range(forecasts[0]), *warnings_on(forecasts, peaks)]

    @functools.cached_property
    def _edits(self) -> list["_Edits"]:
        """What each GPU needs. One with other kernels has other findings, which are not shown."""
        return [
            _edits_to_fit(forecast, memory) if self._has_same_findings(memory) else _Edits("", memory.peak_bytes)
            for forecast, memory in self.estimates
        ]

    def _has_same_findings(self, memory: IdleMemory) -> bool:
        return memory.peak_bytes == self.memory.peak_bytes and memory.findings == self.memory.findings

    def format_bytes(self, size: float) -> str:
        """Return a size in the unit that suits the peak."""
        return format_bytes(size, self.memory.peak_bytes)

    def answer(self) -> Iterator[str]:
        """Yield how much memory is needed, and what that means for each GPU."""
        memory = self.memory
        peak, needed = self.format_bytes(memory.peak_bytes), self.format_bytes(memory.needed_bytes)
        frames = f" on {self.size[0]} frames" if self.size and self.size[0] > 1 else ""
        memory_kind = "of GPU memory" if memory.is_on_gpu else "in tensors"
        source = "an ESTIMATE from shapes" if self.estimates else "counted from its tensors"
        yield (
            f"{self.title}{frames} holds {peak} {memory_kind} at its peak ({source}). With the same operators in the "
            f"same order, it needs {needed}."
        )
        if not memory.findings:
            yield "No single line holds idle memory that is worth an edit."
        elif (resident := self.format_bytes(memory.resident_bytes)) != needed:
            yield f"It needs {resident} if the weights and caches that the next clip uses stay where they are."
        for (forecast, _), edits in zip(self.estimates, self._edits, strict=True):
            yield self._verdict(forecast, edits)

    def _verdict(self, forecast: Forecast, edits: "_Edits") -> str:
        name = f"{forecast.gpu.title} ({forecast.gpu.capacity_gib:.3g} GiB)"
        if forecast.refusals:
            return f"{name}: fails, because torch refuses an operator."
        if edits.words:
            return f"{name}: {forecast.verdict_at(edits.peak_bytes)} {edits.words}."
        own_peak = f"its own kernels give a peak of {self.format_bytes(edits.peak_bytes)}"
        return f"{name}: {forecast.verdict}; {own_peak}. Name it first in --gpu to see its findings."

    def edits_by_gpu(self) -> Iterator[tuple[str, str, Sequence[int], str]]:
        """Yield each GPU that needs some findings: its title, their name and numbers, and the peak after them."""
        for (forecast, _), edits in zip(self.estimates, self._edits, strict=True):
            if edits.numbers:
                yield forecast.gpu.title, _name_of(edits.numbers), edits.numbers, self.format_bytes(edits.peak_bytes)

    def on_peak(self) -> str:
        """Return where the peak is reached."""
        step = self.memory.peak.step
        if step is None:
            return "No operator ran."
        in_module = f" in {self.memory.peak.module}" if self.memory.peak.module else ""
        line = _with_user_line(step.line, step.user_line)
        return f"The peak is reached by {step.operator.name}{in_module}, at {line}."

    def on_host(self) -> Iterator[str]:
        """Yield how much a script holds in the host's RAM, unless that is the peak itself."""
        memory = self.memory
        host, data = memory.host, memory.host_data
        if not host.rows or not (memory.is_on_gpu or host.bytes > (1 + SMALLEST_SHARE) * memory.peak_bytes):
            return
        yield f"In the host's RAM, tensors, arrays and images take up to {_with_largest_row(host)}."
        if SMALLEST_SHARE * host.bytes < data.bytes < host.bytes / 2:
            yield f"Without weights they take up to {_with_largest_row(data)}."

    def _peak(self) -> Iterator[str]:
        yield self.on_peak()
        rows = self.memory.peak.rows
        shown = [row for row in rows[:SHOWN_ROWS] if row.bytes >= SMALLEST_SHARE * self.memory.peak_bytes]
        rest = sum(row.bytes for row in rows[len(shown) :])
        for row in shown:
            yield f"{self.format_bytes(row.bytes):>12}  {_describe_row(row)}"
        if rest >= SMALLEST_SHARE * self.memory.peak_bytes:
            yield f"{self.format_bytes(rest):>12}  the rest"
        yield from self.on_host()

    def _remedies(self) -> Iterator[str]:
        for is_exact, heading in REMEDY_HEADINGS.items():
            if remedies := [remedy for remedy in self.memory.remedies if remedy.is_exact == is_exact]:
                yield f"{heading}:"
                yield from (f"{format_bytes(remedy.bytes):>12}  {remedy.advice}" for remedy in remedies)

    def peaks_after(self) -> list[str]:
        """Return the peak after each finding, or say that it falls only together with the next one."""
        memory = self.memory
        peaks = itertools.pairwise([memory.peak_bytes, *(finding.peak_after for finding in memory.findings)])
        texts = (tuple(map(self.format_bytes, pair)) for pair in peaks)
        return ["with the next" if before == after else after for before, after in texts]

    def on_smaller_edits(self) -> str:
        """Return what lies between the last finding and the needed peak, or "" if nothing does."""
        after, needed = map(self.format_bytes, (self.memory.findings[-1].peak_after, self.memory.needed_bytes))
        if after == needed:
            return ""
        return f"Edits that are too small to list lower the remaining {after} to the needed {needed}."

    def describe_remedy(self, finding: Finding) -> str:
        """Return what to change, and what that costs beside the model's own time."""
        if not finding.transfer_seconds:
            return finding.advice
        seconds = self.estimates[0][0].seconds if self.estimates else None
        beside = f", beside the model's {float(f'{seconds:.2g}'):g} s" if seconds else ""
        return f"{finding.advice} That costs about {finding.transfer_seconds:.2g} s for each clip{beside}."

    def on_time(self) -> Iterator[str]:
        """Yield where the time goes, and how much of it is redundant."""
        work = self.work
        own, innermost = _largest_shares(work.user_lines), _largest_shares(work.lines)
        if own:
            yield f"The largest shares of the {work.unit} are at {own}."
        if innermost != own:
            yield f"With the lines of libraries, they are at {innermost}."
        for entry in work.redundant:
            line = _with_user_line(entry.line, entry.user_line)
            yield f"{entry.share:.1%} of the {work.unit} is {entry.kind}, most of all at {line}."
        if not work.redundant:
            yield f"Unused, repeated and input-independent work are each at most {SMALLEST_SHARE:.0%} of it."

    def _findings(self) -> Iterator[str]:
        findings, peaks = self.memory.findings, self.peaks_after()
        named = {number for edits in self._edits for number in edits.numbers}
        shown = {number: x for number, x in enumerate(findings, 1) if number <= SHOWN_FINDINGS or number in named}
        rows = [["", "idle", "peak after", "kind", "part and holder"]]
        for number, finding in shown.items():
            name = f"{finding.part}: {finding.holder}" if finding.holder else finding.part
            rows.append([f"{number}.", self.format_bytes(finding.bytes), peaks[number - 1], finding.kind, name])
        heading, *lines = tables.align_columns(rows)
        yield heading
        for line, finding in zip(lines, shown.values(), strict=True):
            yield line
            if sources := _describe_lines(finding):
                yield f"    {sources}"
            yield f"    {self.describe_remedy(finding)}"
        if more := [finding for number, finding in enumerate(findings, 1) if number not in shown]:
            largest = max(more, key=lambda finding: finding.bytes)
            remaining = self.format_bytes(findings[-1].peak_after)
            yield (
                f"The page has {counted(len(more), 'further finding')}, after which {remaining} remain. "
                f"The largest: {self.format_bytes(largest.bytes)} in {largest.part} ({largest.kind})."
            )
        yield from filter(None, [self.on_smaller_edits()])

    def __str__(self) -> str:
        findings = self._findings() if self.memory.findings else ()
        blocks = [self.answer(), self._peak(), findings, self._remedies(), self.on_time(), self.warnings]
        return "\n\n".join(filter(None, map("\n".join, blocks)))


class _Edits(NamedTuple):
    """What a GPU needs: in words, the peak that this leaves, and the numbers of the findings, which start at 1."""

    words: str
    peak_bytes: int
    numbers: Sequence[int] = ()


def _edits_to_fit(forecast: Forecast, memory: IdleMemory) -> _Edits:
    """Return findings after which a GPU holds a model, none of which can be left out."""

    def peak_after(numbers: Iterable[int]) -> int:
        return memory.peak_without(memory.findings[number - 1] for number in numbers)

    def holds(peak: int) -> bool:
        return forecast.gpu.holds(peak, forecast.count.processes)

    if holds(memory.peak_bytes):
        return _Edits("as it is", memory.peak_bytes)
    numbers = range(1, len(memory.findings) + 1)
    few = (subset for size in range(1, FEW_EDITS + 1) for subset in itertools.combinations(numbers, size))
    candidates = itertools.chain(few, (numbers[:count] for count in numbers)) if holds(memory.needed_bytes) else ()
    chosen = next((list(candidate) for candidate in candidates if holds(peak_after(candidate))), None)
    if chosen is None:
        is_enough = holds(memory.needed_bytes)
        words = "only if all idle memory is freed, however small" if is_enough else "even without idle memory"
        return _Edits(words, memory.needed_bytes)
    for number in sorted(chosen, key=lambda number: memory.findings[number - 1].bytes):
        others = [other for other in chosen if other != number]
        chosen = others if holds(peak_after(others)) else chosen
    peak = peak_after(chosen)
    return _Edits(f"after {_name_of(chosen)}, with a peak of {format_bytes(peak, memory.peak_bytes)}", peak, chosen)


def _name_of(numbers: Sequence[int]) -> str:
    *first, last = map(str, numbers)
    return f"findings {', '.join(first)} and {last}" if first else f"finding {last}"


def _largest_shares(shares: Sequence[Share]) -> str:
    largest = (entry for entry in shares[:SHOWN_LINES] if entry.share >= SMALLEST_SHARE)
    return ", ".join(f"{short_line(entry.line)} ({entry.share:.0%})" for entry in largest)


def _describe_row(row: PeakRow) -> str:
    line = short_line(row.line) if row.line else ""
    return row.holder if row.holder.endswith(line) else f"{row.holder}, from {line}"


def _with_largest_row(peak: Peak) -> str:
    row = peak.rows[0]
    return f"{format_bytes(peak.bytes)}, of which {format_bytes(row.bytes)} is {_describe_row(row)}"


def _describe_lines(finding: Finding) -> str:
    """Return where the tensors of a finding are made and last read, or "" if that is not known."""
    sources = []
    if finding.made_at:
        sources.append(f"made at {_with_user_line(finding.made_at, finding.user_line)}")
    if finding.last_read_at:
        sources.append(f"last read at {_with_user_line(finding.last_read_at, finding.last_read_user_line)}")
    return ", ".join(sources)


def _with_user_line(line: Line, user_line: Line | None) -> str:
    return f"{short_line(line)} (from {short_line(user_line)})" if user_line and user_line != line else short_line(line)
