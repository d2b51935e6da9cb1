"""The parameters, FLOPs, peak memory and runtime of the models in a benchmark, each by its protocol.

Built-in networks are timed against each other, and the user's models one by one, because code that is named by path
gets a process of its own.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import torch

import oasis
from oasis.benchmark.costs import content_flops, peak_memory, timing
from oasis.benchmark.costs.fvcore_count import count_with_fvcore
from oasis.benchmark.costs.timing import TimedCall
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.methods.base import Log, Method
from oasis.benchmark.methods.exclusive_gpus import call_on
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.methods.stopwatch import machine_is_idle
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.records import CostRecord, TimingRecord
from oasis.benchmark.store.store import ResultStore
from oasis.core import runs
from oasis.core.files import tables
from oasis.core.provenance import code_version
from oasis.core.runs.formatting import list_names
from oasis.core.runs.timing.machine import machine_state, processor_name
from oasis.core.runs.user_code import describe_error, reporting_errors
from oasis.errors import UserError
from oasis.model import cost
from oasis.model.configs import WAN_1_3B
from oasis.model.cost.operations import cost_rows, total
from oasis.model.oasis import Oasis
from oasis.networks.loader import LoadedModel
from oasis.profiling.api import profile_loaded
from oasis.profiling.clips import DependsOnContent, Size
from oasis.profiling.module_costs import format_size
from oasis.routing import RoutingTable
from oasis.routing.shares import THIRDS, read_or_build_table

SMALL = (5, 48, 80)
"""The clip on which fvcore counts an OASIS model, as a cross-check."""
FULL_SIZE_MODEL = "random-wan-1.3b"
"""The model whose FLOPs a study of the heads counts by formula, dense and routed. It has the paper's size."""
FULL_SIZE = (33, 180, 320)
"""The frames, height and width of the LQ clip on which that model is counted."""


@dataclass(kw_only=True)
class MethodCosts:
    """What counting and timing found for one method.

    Attributes:
        parameters: Those that inference uses.
        remark: What limits the count.
        failures: Why it could not be counted or timed.
        seconds: The time per 320x180 input frame, if it was timed.
        flops_by_dataset: The FLOPs per such frame, for the datasets on which they differ from those of random input.
        peak_bytes: The peak memory, by the size of the input clip.
    """

    parameters: int | None = None
    remark: str = ""
    failures: list[str] = field(default_factory=list)
    seconds: float | None = None
    flops_by_dataset: dict[str, float] = field(default_factory=dict)
    peak_bytes: dict[Size, int] = field(default_factory=dict)

    def caveats(self, title: str, dataset: str) -> Iterator[str]:
        """Yield what the reader of a dataset's table must know about these numbers."""
        yield from (f"{title} {failure.partition(':')[0]}" for failure in self.failures)
        if dataset in self.flops_by_dataset:
            sample = f"up to {content_flops.MAX_FRAMES} frames of these clips"
            yield f"The FLOPs of {title} depend on the content, and were counted on {sample}"
        if self.remark:
            yield f"The FLOPs of {title} {self.remark}"


@dataclass
class CostProfiler:
    """Counts and times models, or finds their records.

    Attributes:
        costs: What was found, by the identity of the model.
        exports: The rows to export, each with their fingerprint and type. Their subjects are names.
    """

    request: BenchRequest
    store: ResultStore
    log: Log
    costs: dict[str, MethodCosts] = field(default_factory=dict)
    exports: list[tuple[Sequence[Any], dict[str, Any], type[Any]]] = field(default_factory=list)
    _has_announced: bool = field(default=False, init=False)

    def profile(self, methods: Sequence[Method], datasets: Sequence[PreparedDataset]) -> None:
        """Count and time all models. One that cannot be keeps empty cells, and the user is told why."""
        models = [method for method in methods if isinstance(method, ModelMethod)]
        counts = [row for model in models for row in self._counted(model, datasets)]
        has_command = any(method.gets_input and method not in models for method in methods)
        for model in models if has_command else ():
            self._count_peaks_on_datasets(model, datasets)
        if self.request.studies_heads:
            topic = [FULL_SIZE_MODEL, _count_settings(), code_version.current()]
            stored = self.store.cached(topic, lambda: _summary(_rows_of_full_size()))
            counts += [tables.Cost(**row) for row in stored]
        self.exports.append((counts, _count_settings(), tables.Cost))
        timed = [model for model in models if self.request.timed and not model.summary.has_key_frames]
        networks = [model for model in timed if isinstance(model, NetworkMethod)]
        networks.sort(key=lambda network: not network.choice.ours)  # the first is the baseline
        device, attention = self.request.device, self.request.studies_heads
        if networks:
            measure = partial(timing.time_together, networks, device, attention=attention)
            self._time(networks, partial(call_on, device, "the timing failed", measure), attention)
        if has_command:
            return  # a command is timed on the dataset, and the table then shows that time for all
        for model in (model for model in timed if model not in networks):
            arguments = (model.protocol, model.identity, device, timing.SIZE, timing.TURNS)
            with self._noting_failure(model, "timed in memory"):
                self._time([model], partial(model.call, model.title, _time_alone, *arguments), False)

    def _announce(self, step: str) -> None:
        """Print a step of counting or timing. A run with --sample gets one line for all steps."""
        if self.request.sample is None:
            self.log(step)
        elif not self._has_announced:
            self.log(f"counting and timing the methods{timing.HOW_TO_SKIP}" if self.request.timed else "counting FLOPs")
        self._has_announced = True

    @contextlib.contextmanager
    def _noting_failure(self, model: ModelMethod, action: str) -> Iterator[None]:
        try:
            yield
        except ValueError as error:
            self.costs[model.identity].failures.append(failure := f"could not be {action}: {describe_error(error)}")
            self.log(f"{model.title} {failure}")

    def _counted(self, model: ModelMethod, datasets: Sequence[PreparedDataset]) -> list[tables.Cost]:
        costs = self.costs[model.identity] = MethodCosts()
        record = CostRecord()
        with self._noting_failure(model, "counted"):
            record = self._cost_record(model)
        costs.parameters = record.parameters
        costs.remark = record.remark
        if record.peak_bytes:
            costs.peak_bytes[timing.SIZE] = record.peak_bytes
        if record.reads_values:
            for prepared in (prepared for prepared in datasets if model.applies_to(prepared.original)):
                with self._noting_failure(model, f"counted on {prepared.original.name}"):
                    if flops := content_flops.count_on_dataset(model, prepared, always=not record.rows):
                        costs.flops_by_dataset[prepared.original.name] = flops
        return [tables.Cost(**{**row, "subject": model.name}) for row in record.rows]

    def _count_peaks_on_datasets(self, model: ModelMethod, datasets: Sequence[PreparedDataset]) -> None:
        """Count the peak memory on the largest clip of each dataset, which is where that of a script is known."""
        peaks = self.costs[model.identity].peak_bytes
        if not peaks:
            return
        sizes = {peak_memory.largest_clip(prepared) for prepared in datasets if model.applies_to(prepared.original)}
        for size in sorted(sizes - peaks.keys()):
            with self._noting_failure(model, f"counted on a clip of {format_size(size)}"):
                if peak := peak_memory.cached_peak(model, size, self.store):
                    peaks[size] = peak

    def _cost_record(self, model: ModelMethod) -> CostRecord:
        is_oasis = isinstance(model, NetworkMethod) and bool(model.choice.ours)
        with_fvcore = is_oasis and self.request.studies_heads
        settings = {**_count_settings(), "code": code_version.current()}  # counting again takes only seconds
        key = runs.hash_of_values(method=model.identity, with_fvcore=with_fvcore, **settings)
        if self.request.cache and (records := self.store.find(CostRecord, key)):
            return records[-1]
        self._announce(f"counting {model.title} for a clip of {timing.describe_size()}")
        if is_oasis:
            record = model.call(model.title, _count_oasis, model.protocol, model.routing, with_fvcore)
        else:
            record = model.call(model.title, _count, model.protocol, timing.SIZE)
        if edited := model.edited_files():
            raise UserError(f"{list_names(edited)} changed during the run")
        self.store.add(key, record)
        return record

    def _time(self, models: Sequence[ModelMethod], measure: Callable[[], list[TimedCall]], attention: bool) -> None:
        """Add the rows of a timing that has all these models, and with `attention` the attention layers."""
        device = self.request.device
        settings = [timing.SIZE, timing.TURNS, processor_name(device), torch.get_num_threads(), torch.__version__]
        keys = {model.identity: runs.hash_of_values(method=model.identity, settings=settings) for model in models}
        labels = [(model.name, model.identity) for model in models]
        labels += [(label, label) for label in timing.ATTENTION if attention]
        stored = self.store.find(TimingRecord, keys[models[0].identity]) if self.request.cache else []
        stored = [one for one in stored if not code_version.is_outdated(one.code)]
        subjects = {subject for _, subject in labels}
        record = next((one for one in reversed(stored) if subjects <= {call["subject"] for call in one.calls}), None)
        was_busy = record is not None and _timing_rows(record, labels, device)[1] and machine_is_idle()
        if record is None or was_busy:
            why = ", because the machine was busy before" if was_busy else ""
            names = ", ".join(model.name for model in models)
            self._announce(f"timing {names} for a clip of {timing.describe_size()}{why}{timing.HOW_TO_SKIP}")
            before = call_on(device, "the timing failed", machine_state, device)
            calls = measure()
            machine = call_on(device, "the timing failed", timing.describe_machine, device, before)
            if edited := [name for model in models for name in model.edited_files()]:
                self.log(f"warning: the times of {names} are discarded: {list_names(edited)} changed during the run")
                return
            record = TimingRecord(calls=list(map(vars, calls)), machine=machine, code=code_version.current())
            for key in keys.values():
                self.store.add(key, record)
        rows, busy = _timing_rows(record, labels, device)
        self.exports.append((rows, {**record.machine, "busy": busy}, tables.Timing))
        for model in models:
            self.costs[model.identity].seconds = timing.seconds_per_frame(rows)[model.name]


def _timing_rows(
    record: TimingRecord, labels: Sequence[tuple[str, str]], device: str
) -> tuple[list[tables.Timing], list[str]]:
    calls = [TimedCall(**call) for call in record.calls]
    named = [replace(call, subject=name) for name, subject in labels for call in calls if call.subject == subject]
    return timing.timing_rows(named, device)


def _time_alone(
    loaded: LoadedModel, protocol: InferenceProtocol, subject: str, device: str, size: Size, turns: int
) -> list[TimedCall]:
    with reporting_errors(loaded.name):
        return timing.time_calls(timing.model_calls(subject, loaded, protocol, size), turns, device)


def _count(loaded: LoadedModel, protocol: InferenceProtocol, size: Size) -> CostRecord:
    """Count a model on noise. A record that `reads_values` has no rows if each dataset needs a count of its own."""
    try:
        profiles = [(profile_loaded(loaded, call), number) for call, number in protocol.calls(size).items()]
    except UserError as error:
        if not isinstance(error.__cause__, DependsOnContent):
            raise
        return CostRecord(parameters=error.__cause__.parameters, reads_values=True)
    first = profiles[0][0]
    peak_bytes = peak_memory.count_peak(loaded, protocol, size, {x.size: x.recorded for x, _ in profiles})
    if reason := next(filter(None, (profile.costs and profile.costs.why_no_flops for profile, _ in profiles)), ""):
        remark = f"were not counted, because {reason}"
        return CostRecord(parameters=first.parameters or None, peak_bytes=peak_bytes, remark=remark)
    flops = sum((profile.flops or 0) * number for profile, number in profiles)
    return CostRecord(
        rows=_summary([_total_row(size, "executed", flops, first.parameters)]),
        parameters=first.parameters,
        peak_bytes=peak_bytes,
        reads_values=first.reads_values,
        remark=f"do not include {', '.join(first.missing_operators)}" if first.missing_operators else "",
    )


def _summary(rows: Iterable[tables.Cost]) -> list[dict[str, Any]]:
    """Leave out single layers, and convolutions within a part of the decoder."""
    return [vars(row) for row in rows if row.layer < 0 and (row.phase in ("dit", "total") or ": " not in row.part)]


def _count_settings() -> dict[str, Any]:
    return {"oasis": oasis.__version__, "backend": "folded", "kernel_tile": None, "size": format_size(timing.SIZE)}


def _count_oasis(
    loaded: LoadedModel, protocol: InferenceProtocol, routing: RoutingTable | None, with_fvcore: bool
) -> CostRecord:
    assert isinstance(loaded.model, Oasis)
    return CostRecord(
        rows=_summary(_rows_of_oasis(loaded.model, protocol, routing, with_fvcore=with_fvcore)),
        peak_bytes=peak_memory.count_peak(loaded, protocol, timing.SIZE),
    )


def _rows_of_oasis(
    network: Oasis, protocol: InferenceProtocol, routing: RoutingTable | None, *, with_fvcore: bool
) -> Iterator[tables.Cost]:
    size = timing.SIZE
    tiled = cost.operations(network.config, size, routing, tiling=protocol.tiling)
    yield from cost_rows(tiled, subject="", case=format_size(size), itemsize=network.dtype.itemsize)
    if not with_fvcore:
        return
    untiled = cost.operations(network.config, SMALL, routing)
    yield from cost_rows(untiled, subject="", case=format_size(SMALL), itemsize=4)
    try:
        flops = count_with_fvcore(network, SMALL)
    except (RuntimeError, TypeError, ValueError):  # it cannot trace every attention backend
        return
    yield _total_row(SMALL, "fvcore", flops, total(untiled).parameters)


def _rows_of_full_size() -> Iterator[tables.Cost]:
    thirds = read_or_build_table(THIRDS, WAN_1_3B.name, WAN_1_3B.dit.layers, WAN_1_3B.dit.heads)
    for name, table in {"dense": None, THIRDS: thirds}.items():
        counted = cost.operations(WAN_1_3B, FULL_SIZE, table)
        yield from cost_rows(counted, subject=f"{FULL_SIZE_MODEL} {name}", case=format_size(FULL_SIZE), itemsize=2)


def _total_row(size: Size, kind: Any, flops: int, parameters: int) -> tables.Cost:
    return tables.Cost(
        subject="",
        case=format_size(size),
        phase="total",
        part="",
        layer=-1,
        kind=kind,
        flops=flops,
        parameters=parameters,
        weight_bytes=0,
        activation_bytes=0,
    )
