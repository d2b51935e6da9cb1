"""An estimate for one GPU, and the sentences and columns by which a table shows it."""

import functools
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from oasis.core.files import tables
from oasis.core.runs.formatting import list_names
from oasis.profiling import kinds
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu import estimate, legacy
from oasis.profiling.gpu.accuracy import COVERAGE, NETWORKS, VIDEO_MODELS, Accuracy, accuracy_of
from oasis.profiling.gpu.estimate import LOADING, REST, GpuCount, Scope
from oasis.profiling.gpu.support import AMPERE, MAX_INDEX
from oasis.profiling.idle.findings import Finding, IdleMemory, find_idle_memory
from oasis.profiling.idle.peak import PeakRow
from oasis.profiling.idle.remedies import Remedy
from oasis.profiling.names import joined
from oasis.profiling.table import TRANSFERS, CardRow, CostRow, CostTable
from oasis.profiling.trace import records
from oasis.profiling.trace.counts import peaks_with_ancestors
from oasis.profiling.trace.model import Trace

LARGEST_ALIVE = 5
"""How many of the tensors that are alive at the peak are named."""
MAX_LINES = 4
"""How many lines of source code a note lists."""
_NOT_RESULTS = (estimate.WEIGHTS, estimate.INPUTS, estimate.WORKSPACE, estimate.OTHER_PROCESSES)
_ASSUMPTIONS = {
    records.COMPILED: "The model is compiled ({}), but the estimate is for eager mode; time and memory may differ.",
    records.NOT_MOVED: "Assumed: the tensors whose .data is assigned at {} stay where they are; torch 2.2 moves them.",
}


@dataclass(frozen=True, kw_only=True, repr=False)
class Forecast:
    """An estimate, and never a measurement, of one warm call in eager mode; `print` shows it as a table.

    Attributes:
        gpu: The data sheet of the GPU.
        count: The FLOPs, kernels and memory behind the estimate.
        longest_clip: From `profile_model`, if the clip does not fit: the most frames of its size that would.
        trace: The trace from which it was computed.
        scopes: What belongs to the model in each run of that trace.
    """

    gpu: Gpu
    count: GpuCount
    longest_clip: int | None = None
    trace: Trace | None = None
    scopes: Sequence[Scope] = ()

    @property
    def seconds(self) -> float:
        """The estimated time of the model's calls."""
        return sum(self.count.nanoseconds.values()) / 1e9

    @property
    def transfer_seconds(self) -> float:
        """The further time in which a script moves weights between those calls."""
        return sum(self.count.transfer_nanoseconds.values()) / 1e9

    @property
    def routable_seconds(self) -> float:
        """The estimated time of the attention that a routing can make cheaper."""
        return sum(self.count.routable_nanoseconds.values()) / 1e9

    @property
    def peak_bytes(self) -> int:
        """The estimated `torch.cuda.max_memory_allocated()`, with weights and inputs."""
        return self.count.peak_bytes

    @functools.cached_property
    def idle_memory(self) -> IdleMemory:
        """The analysis behind `needed_bytes` and `findings`. Raises UserError for an extrapolated estimate."""
        assert self.trace is not None
        return find_idle_memory(self.trace, self.scopes, self.count.alive.get(estimate.OTHER_PROCESSES, 0), self.gpu)

    @property
    def needed_bytes(self) -> int:
        """The peak that remains if no tensor is held, and no weight is on the GPU, while nothing needs it."""
        return self.idle_memory.needed_bytes

    @property
    def findings(self) -> Sequence[Finding]:
        """Where the rest of the peak is, in the order in which to remove it."""
        return self.idle_memory.findings

    @property
    def peak_rows(self) -> Sequence[PeakRow]:
        """What the peak consists of, the largest first: weights by part and dtype, and tensors by their holder."""
        return self.idle_memory.peak_rows

    @property
    def remedies(self) -> Sequence[Remedy]:
        """What would lower the memory that is in use, the exact remedies first."""
        return self.idle_memory.remedies

    @property
    def fits(self) -> bool:
        """Whether torch runs it on the GPU, and the peak leaves 1 GiB for the CUDA context of each process."""
        return self.gpu.holds(self.peak_bytes, self.count.processes) and not self.refusals

    @property
    def refusals(self) -> list[str]:
        """Why torch would raise an error on this GPU, however much memory it had."""
        count = self.count
        absent = [f"{place} has no kernel for that GPU; use another backend or dtype" for place in count.without_kernel]
        too_large = [
            f"{place} gets {size:,} elements, but its kernel has 32-bit indices and takes fewer than 2^31; split "
            "the frames into chunks or tiles"
            for place, size in count.indexed_elements.items()
            if size > MAX_INDEX
        ]
        mixed = [f"tensors on the CPU meet tensors on the GPU at {line}; move them" for line in count.mixed_devices]
        return absent + too_large + mixed

    @property
    def seconds_range(self) -> tuple[float, float]:
        """The range of the time that the errors on other models support."""
        low, high = self._accuracy.seconds
        return low * self.seconds, high * self.seconds

    @property
    def peak_bytes_range(self) -> tuple[float, float]:
        """The range of the peak memory that the errors on other models support."""
        low, high = self._accuracy.memory
        return low * self.peak_bytes, high * self.peak_bytes

    @property
    def seconds_by_module(self) -> Mapping[str, Mapping[str, float]]:
        """The estimated seconds of each module by kind of operator, children included. The root is ""."""
        splits = defaultdict[str, dict[str, dict[str, float]]](lambda: defaultdict(dict))
        total = dict.fromkeys(kinds.KINDS, 0.0)
        for (part, module, kind), nanoseconds in self.count.nanoseconds.items():
            splits[part][module][kind] = nanoseconds / 1e9
            total[kind] += nanoseconds / 1e9
        parts = ((part, kinds.seconds_by_kind(splits[part])) for part in sorted(splits))
        by_module = {joined(part, module): times for part, modules in parts for module, times in modules.items()}
        return by_module | {"": total}

    @property
    def peak_by_module(self) -> Mapping[str, int]:
        """The most bytes on the GPU while each module, or each part of a script, runs."""
        peaks = defaultdict[str, list[tuple[str, int]]](list)
        for (part, module, _), size in self.count.memory_by_operator.items():
            peaks[part].append((module, size))
        parts = ((part, peaks_with_ancestors(peaks[part])) for part in sorted(peaks))
        return {joined(part, module): size for part, modules in parts for module, size in modules.items()}

    @property
    def _accuracy(self) -> Accuracy:
        return accuracy_of(VIDEO_MODELS if self.count.is_video else NETWORKS)

    @property
    def verdict(self) -> str:
        """Says whether the model fits, or "fails" if torch would refuse it."""
        return "fails" if self.refusals else self.verdict_at(self.peak_bytes)

    def verdict_at(self, peak_bytes: int) -> str:
        """Say whether some peak fits, and "probably" if the range of the estimate or fragmentation may decide that."""
        gpu, processes = self.gpu, self.count.processes
        answers = {gpu.holds(factor * peak_bytes, processes) for factor in self._accuracy.memory}
        verdict = "fits" if gpu.holds(peak_bytes, processes) else "does not fit"
        return f"probably {verdict}" if len(answers) > 1 or gpu.is_nearly_full(peak_bytes, processes) else verdict

    def added_to(self, table: CostTable, prefix: str = "") -> CostTable:
        """Return the table of `count` with the columns and notes of this estimate.

        Args:
            table: The table.
            prefix: What its rows leave out of the names of the modules.

        Returns:
            A new table.
        """
        return with_estimates(table, [self], prefix)

    def notes(self, prefix: str = "") -> Iterator[str]:
        """Yield all sentences about this estimate, whose names of modules leave out a prefix."""
        table = self.added_to(self.count.cost_table(), prefix)
        yield from (*table.answer, *table.gpu_notes, *table.details)

    def unlike_the_validation(self) -> Iterator[str]:
        """Yield how this estimate differs from all measurements that it was compared with."""
        accuracy = self._accuracy
        if self.gpu.title not in accuracy.gpus:
            yield f"on the {self.gpu.title}"
        if self.count.precision.replace("bfloat16", "half") not in accuracy.precisions:
            yield f"in {self.count.precision}"
        if self.seconds < accuracy.shortest / 10:
            yield f"for times under {_rounded(accuracy.shortest / 10):g} s"
        if self.seconds_by_module[""][kinds.HOST] > self.seconds / 2:
            yield "where the CPU sets most of the time"

    def __repr__(self) -> str:
        return self.added_to(self.count.cost_table()).text()


def with_estimates(table: CostTable, forecasts: Sequence[Forecast], prefix: str = "") -> CostTable:
    """Return a table with the estimates for some GPUs. Its rows get those of the first; measured peaks stay."""
    first = forecasts[0]
    seconds, peaks = first.seconds_by_module, first.peak_by_module

    def estimated(row: CostRow, name: str, peak: int | None) -> CostRow:
        measured = row.peak_bytes if table.total.seconds else None
        return row._replace(peak_bytes=measured, estimated_peak_bytes=peak, estimated_kinds=seconds.get(name))

    rows = []
    for row in table.rows:
        rows.append(estimated(row, prefix + row.module, peaks.get(prefix + row.module)))
        if not row.depth and (time := seconds.get(prefix + row.module, {}).get(kinds.TRANSFERS)):
            rows.append(CostRow(f"{row.module}: {TRANSFERS}", TRANSFERS, depth=1, estimated_kinds={TRANSFERS: time}))
    routable = {part: time / 1e9 for part, time in first.count.routable_nanoseconds.items()}
    cards = [_card_row(forecast, table.frames) for forecast in forecasts]
    return replace(
        table,
        rows=rows,
        total=estimated(table.total, "", first.peak_bytes),
        beside_the_model=tuple(_rows_beside_the_model(first)),
        routable_seconds=routable | {"": first.routable_seconds},
        gpu=first.gpu.title,
        cards=cards,
        answer=(*_answer(forecasts, cards, table.frames), *_advice(forecasts, prefix), *table.answer),
        gpu_notes=tuple(warnings_on(forecasts)),
        details=(*_details(first, prefix), *table.details),
    )


def _card_row(forecast: Forecast, frames: int | None) -> CardRow:
    seconds = forecast.seconds + forecast.transfer_seconds
    speed = frames / seconds if frames and seconds else None
    return CardRow(forecast.gpu.title, forecast.seconds, speed, forecast.peak_bytes, forecast.fits)


def _rows_beside_the_model(forecast: Forecast) -> Iterator[CostRow]:
    if forecast.transfer_seconds:
        yield CostRow(TRANSFERS, estimated_kinds={TRANSFERS: forecast.transfer_seconds})
    if (part := forecast.count.peak_operator[0]) in (LOADING, REST):
        yield CostRow(part, estimated_peak_bytes=forecast.peak_bytes)


def _answer(forecasts: Sequence[Forecast], cards: Sequence[CardRow], frames: int | None) -> Iterator[str]:
    first = forecasts[0]
    moving = f"{_rounded(first.transfer_seconds):,g} s to move weights" if first.transfer_seconds >= 5e-4 else ""
    if len(forecasts) == 1:
        speed = cards[0].frames_per_second
        figures = [f"{_time(first)}{moving and ' plus '}{moving}", f"{_rounded(speed):,g} frames/s" if speed else ""]
        yield f"ESTIMATE for the {first.gpu.title}, not a measurement: {', '.join(filter(None, figures))}."
        if first.refusals:
            yield f"It fails, because torch refuses an operator. Otherwise it would have a peak of {_memory(first)}."
        else:
            yield f"It {first.verdict} into {first.gpu.capacity_gib:.3g} GiB, with a peak of {_memory(first)}."
        return
    yield f"ESTIMATES, not measurements; the parts below are those on the {first.gpu.title}:"
    lines = [["GPU", "seconds", "frames/s", "peak", "memory", "verdict"]]
    for forecast, card in zip(forecasts, cards, strict=True):
        speed_text = f"{_rounded(card.frames_per_second):,g}" if card.frames_per_second else ""
        sizes = [f"{forecast.peak_bytes / 2**30:,.2f} GiB", f"{forecast.gpu.capacity_gib:.1f} GiB"]
        lines.append([forecast.gpu.title, _time(forecast), speed_text, *sizes, forecast.verdict])
    yield from tables.align_columns(lines, right=True)
    if moving:
        yield f"Each GPU needs a further {moving}{', which frames/s include' if frames else ''}."


def _time(forecast: Forecast) -> str:
    return "{:,g} s ({:,g} to {:,g})".format(*map(_rounded, (forecast.seconds, *forecast.seconds_range)))


def _memory(forecast: Forecast) -> str:
    sizes = (size / 2**30 for size in (forecast.peak_bytes, *forecast.peak_bytes_range))
    return "{:,.2f} GiB ({:,.2f} to {:,.2f})".format(*sizes)


def _advice(forecasts: Sequence[Forecast], prefix: str) -> Iterator[str]:
    """Say what sets the peak where that is a surprise, and what to try if the model does not fit."""
    first = forecasts[0]
    if first.count.processes > 1:
        yield f"The peak is the sum of the peaks of {first.count.processes} processes that share the GPU."
    too_small = [
        forecast for forecast in forecasts if not forecast.gpu.holds(forecast.peak_bytes, forecast.count.processes)
    ]
    if first.count.peak_operator[0] == LOADING:
        size = f"{first.peak_bytes / 2**30:,.2f} GiB"
        remedy = "; convert the weights before they move to the GPU" if too_small else ""
        yield f"The peak of {size} is reached while loading, at {first.count.peak_line}{remedy}."
        return
    for forecast in forecasts:
        if forecast.longest_clip is not None:
            frames = f"Clips of up to {forecast.longest_clip} frames" if forecast.longest_clip else "Not even one frame"
            yield f"{frames} of this size would fit into the {forecast.gpu.title}."
    if too_small and too_small[0].longest_clip is None:
        yield f"The peak is in {_peak_module(too_small[0], prefix)}. Try fewer frames, a smaller --size, or tiles."
    if too_small:
        yield "`oasis memory` with the same model and --gpu shows what fills that memory, and what to change."


def warnings_on(forecasts: Sequence[Forecast], peaks: Sequence[int] = ()) -> Iterator[str]:
    """Yield all that qualifies the verdicts for some GPUs. `peaks` are those that an edit would leave on each."""
    first = forecasts[0]
    yield from _warnings_on_refusals(forecasts)
    yield from _warnings_on_limits(forecasts, peaks or [forecast.peak_bytes for forecast in forecasts])
    if names := [f"{name} ({line})" for name, line in first.count.without_rule.items()]:
        yield f"Warning: the estimate has no rule for {_some(names)}, so it may lack some time and memory."
    if trace := first.trace:
        for kind, sentence in _ASSUMPTIONS.items():
            if lines := trace.assumed_at(kind):
                yield sentence.format(_some(lines))
        yield from legacy.unchecked_assumptions(trace, [forecast.gpu for forecast in forecasts], _some)
    if old := [x.gpu.title for x in forecasts if x.gpu.capability < AMPERE and x.count.precision == "bfloat16"]:
        yield (
            f"Warning: the {' and the '.join(old)} can only emulate bfloat16, at the rate of float32 and without cuDNN "
            "or fused attention. float16 has both."
        )
    if unlike := dict.fromkeys(text for forecast in forecasts for text in forecast.unlike_the_validation()):
        yield f"The error may exceed the range, because no estimate was validated {' or '.join(unlike)}."


def on_range(forecast: Forecast) -> str:
    """Return the range of the estimates, for a text that shows them without it."""
    accuracy = forecast._accuracy
    memory, seconds = ("{:.0%} to {:.0%}".format(*factors) for factors in (accuracy.memory, accuracy.seconds))
    return f"From the errors on other models, the range is {memory} of an estimated peak, and {seconds} of a time."


def _warnings_on_limits(forecasts: Sequence[Forecast], peaks: Sequence[int]) -> Iterator[str]:
    full = defaultdict[str, list[str]](list)
    for forecast, peak in zip(forecasts, peaks, strict=True):
        if forecast.gpu.is_nearly_full(peak, forecast.count.processes):
            subject = "The peak" if peak >= forecast.peak_bytes else "The peak that remains after those edits"
            full[subject].append(forecast.gpu.title)
    for subject, titles in full.items():
        yield (
            f"{subject} is near the limit of the {' and the '.join(titles)}, where fragmentation can exhaust the "
            "memory. It may need PYTORCH_CUDA_ALLOC_CONF=expandable_segments:True."
        )


def _warnings_on_refusals(forecasts: Sequence[Forecast]) -> Iterator[str]:
    refusing = defaultdict[str, list[str]](list)
    for forecast in forecasts:
        for reason in forecast.refusals[:MAX_LINES]:
            refusing[reason].append(forecast.gpu.title)
    for reason, titles in refusing.items():
        yield f"Warning: it fails on the {' and the '.join(titles)}: {reason}."


def _details(forecast: Forecast, prefix: str) -> Iterator[str]:
    if forecast.count.is_video:
        yield f"The range of time holds all blind measurements of video scripts, and {COVERAGE:.0%} of the others."
    else:
        yield f"The ranges hold {COVERAGE:.0%} of the measurements of held-out networks."
    if reads := forecast.trace and forecast.trace.assumed_at(records.ZERO_FRAMES):
        yield f"The tensors read at {_some(reads)} were not computed, so zeros stood in for them."
    if lines := list(forecast.count.transfer_nanoseconds):
        yield f"Between the calls of the model, weights move at {_some(lines)}."
    if not forecast.count.memory_by_operator:
        return
    highest = max(forecast.count.memory_by_operator, key=forecast.count.memory_by_operator.__getitem__)
    alive = forecast.count.alive
    if highest != forecast.count.peak_operator:  # the peak moves as the clip grows beyond the traced ones
        alive = {origin: size for origin, size in alive.items() if origin in (estimate.WEIGHTS, estimate.INPUTS)}
    sizes = Counter[str]()
    for origin, size in Counter(alive).most_common(LARGEST_ALIVE):
        sizes[origin if origin in _NOT_RESULTS else f"results of {_shown(origin, prefix)}"] += size
    sizes["the rest"] = forecast.peak_bytes - sizes.total()
    yield f"The peak is at {highest[2]} in {_peak_module(forecast, prefix)}."
    if listed := ", ".join(f"{name} {size / 2**20:,.0f}" for name, size in sizes.items() if size >= 2**19):
        yield f"Alive then, in MiB: {listed}."


def _peak_module(forecast: Forecast, prefix: str) -> str:
    part, module, _ = max(forecast.count.memory_by_operator, key=forecast.count.memory_by_operator.__getitem__)
    return _shown(joined(part, module), prefix)


def _shown(module: str, prefix: str) -> str:
    return module.removeprefix(prefix) if module.startswith(prefix) and module else "the model itself"


def _some(items: Sequence[object]) -> str:
    return list_names(list(map(str, items)), MAX_LINES)


def _rounded(value: float) -> float:
    return float(f"{value:.3g}")
