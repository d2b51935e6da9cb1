"""The parameters, FLOPs, peak memory and runtime of the models in a benchmark, each by its protocol.

Built-in networks are timed against each other, and the user's models one by one, because code that is named by path
gets a process of its own.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

import torch

from oasis.benchmark.costs import content_flops, counting, peak_memory, timing
from oasis.benchmark.costs.timing import TimedCall
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.exclusive_gpus import call_on
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.methods.stopwatch import machine_is_idle
from oasis.benchmark.progress import logger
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
from oasis.networks.loader import LoadedModel
from oasis.profiling.clips import Size
from oasis.profiling.gpu.module_costs import format_size

COUNTING_SECONDS = 2.0
"""What it typically takes to count a model."""
Measure = Callable[[], list[TimedCall]]


@dataclass(kw_only=True)
class MethodCosts:
    """What counting and timing found for one method.

    Attributes:
        parameters: Those that inference uses.
        remark: What limits the count.
        failures: Why it could not be counted or timed.
        seconds: The time per 320x180 input frame, if it was timed.
        awaits_timing: Whether it will be timed after the scores.
        flops_by_dataset: The FLOPs per such frame, for the datasets on which they differ from those of random input.
        peak_bytes: The peak memory, by the size of the input clip.
    """

    parameters: int | None = None
    remark: str = ""
    failures: list[str] = field(default_factory=list)
    seconds: float | None = None
    awaits_timing: bool = False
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


class _Label(NamedTuple):
    name: str
    subject: str


class Export(NamedTuple):
    """Rows of costs or times for the output folder. Their subjects are the names of methods."""

    rows: Sequence[Any]
    fingerprint: dict[str, Any]
    row_type: type[Any]


@dataclass
class CostProfiler:
    """Counts and times models, or finds their records.

    Attributes:
        costs: What was found, by the identity of the model.
        exports: The rows to export.
    """

    request: BenchRequest
    store: ResultStore
    costs: dict[str, MethodCosts] = field(default_factory=dict)
    exports: list[Export] = field(default_factory=list)
    _has_announced: bool = field(default=False, init=False)

    def count(self, methods: Sequence[Method], datasets: Sequence[PreparedDataset]) -> None:
        """Count all models. One that cannot be counted keeps empty cells, and the user is told why."""
        models = [method for method in methods if isinstance(method, ModelMethod)]
        self._count_all(models, datasets)
        if _has_command(methods):
            for model in models:
                self._count_peaks_on_datasets(model, datasets)
        for model in itertools.chain(*self._timed_together(methods)):
            self.costs[model.identity].awaits_timing = True

    def time(self, methods: Sequence[Method]) -> list[Method]:
        """Time the models that were counted. Return those for which it failed."""
        for models in self._timed_together(methods):
            if networks := [model for model in models if isinstance(model, NetworkMethod)]:
                self._time_networks(networks)
            else:
                self._time_alone(*models)
        models = list(itertools.chain(*self._timed_together(methods)))
        return [model for model in models if self.costs[model.identity].seconds is None]

    def _timed_together(self, methods: Sequence[Method]) -> list[list[ModelMethod]]:
        """Return the models to time, in groups whose first is the baseline."""
        models = [method for method in methods if isinstance(method, ModelMethod) and self.request.timing]
        timed = [model for model in models if not model.summary.has_key_frames]
        networks = sorted((one for one in timed if isinstance(one, NetworkMethod)), key=lambda one: not one.choice.ours)
        # A command is timed on the dataset, and the table then shows that time for all.
        others = [] if _has_command(methods) else [[model] for model in timed if model not in networks]
        return [group for group in (list[ModelMethod](networks), *others) if group]

    def counting_seconds(self, methods: Sequence[Method]) -> float:
        """Estimate the time to count the models that have no stored count."""
        models = (method for method in methods if isinstance(method, ModelMethod))
        return COUNTING_SECONDS * sum(self._stored_count(model) is None for model in models)

    def timing_seconds(self, methods: Sequence[Method], seconds_per_frame: Callable[[Method], float]) -> float:
        """Estimate the time of the timings that are not stored, from each model's time for a 1280x720 frame."""
        groups = (one for one in self._timed_together(methods) if not self._stored_timing(one[0], _labels(one)))
        device = self.request.chosen_device
        return sum(
            (timing.TURNS + 1) * seconds_per_frame(model) * timing.frames_per_round(model, device)
            for model in itertools.chain(*groups)
        )

    def _count_all(self, models: Sequence[ModelMethod], datasets: Sequence[PreparedDataset]) -> None:
        rows = [row for model in models for row in self._counted(model, datasets)]
        if self.request.studies_heads:
            topic = [counting.FULL_SIZE_MODEL, counting.count_settings(), code_version.current()]
            rows += [tables.Cost(**row) for row in self.store.cached(topic, counting.count_full_size)]
        self.exports.append(Export(rows, counting.count_settings(), tables.Cost))

    def _time_networks(self, networks: Sequence[NetworkMethod]) -> None:
        device, attention = self.request.chosen_device, self.request.studies_heads
        measure = partial(timing.time_together, networks, device, attention=attention)
        self._time(networks, partial(call_on, device, "the timing failed", measure), attention=attention)

    def _time_alone(self, model: ModelMethod) -> None:
        arguments = (model.protocol, model.identity, self.request.chosen_device, timing.SIZE, timing.TURNS)
        with self._noting_failure(model, "timed in memory"):
            self._time([model], partial(model.call, model.title, _time_alone, *arguments))

    def _announce(self, step: str) -> None:
        """Print a step of counting or timing. A run with --sample gets one line for all steps."""
        if self.request.sample is None:
            logger.info(step)
        elif not self._has_announced:
            both = f"counting and timing the methods{timing.HOW_TO_SKIP}"
            logger.info(both if self.request.timing else "counting FLOPs")
        self._has_announced = True

    @contextlib.contextmanager
    def _noting_failure(self, model: ModelMethod, action: str) -> Iterator[None]:
        try:
            yield
        except ValueError as error:
            self.costs[model.identity].failures.append(failure := f"could not be {action}: {describe_error(error)}")
            logger.info(f"{model.title} {failure}")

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

    def _count_key(self, model: ModelMethod) -> str:
        settings = {**counting.count_settings(), "code": code_version.current()}  # counting again takes only seconds
        with_fvcore = _is_oasis(model) and self.request.studies_heads
        return runs.hash_of_values(method=model.identity, with_fvcore=with_fvcore, **settings)

    def _stored_count(self, model: ModelMethod) -> CostRecord | None:
        records = self.store.find(CostRecord, self._count_key(model)) if self.request.cache else []
        return records[-1] if records else None

    def _cost_record(self, model: ModelMethod) -> CostRecord:
        if stored := self._stored_count(model):
            return stored
        self._announce(f"counting {model.title} for a clip of {timing.describe_size()}")
        if _is_oasis(model):
            with_fvcore = self.request.studies_heads
            record = model.call(model.title, counting.count_oasis, model.protocol, model.routing, with_fvcore)
        else:
            record = model.call(model.title, counting.count_model, model.protocol, timing.SIZE)
        if edited := model.edited_files():
            raise UserError(f"{list_names(edited)} changed during the run")
        self.store.add(self._count_key(model), record)
        return record

    def _time(self, models: Sequence[ModelMethod], measure: Measure, *, attention: bool = False) -> None:
        """Add the rows of a timing that has all these models, and with `attention` the attention layers."""
        labels = _labels(models)
        labels += [_Label(name, name) for name in timing.ATTENTION if attention]
        record = self._stored_timing(models[0], labels)
        _, was_busy = self._rows_of(record, labels) if record else ([], [])
        if record is None:
            record = self._measure(models, measure)
        elif was_busy and machine_is_idle():
            record = self._measure(models, measure, why=", because the machine was busy before")
        if record is None:
            return
        rows, busy = self._rows_of(record, labels)
        self.exports.append(Export(rows, {**record.machine, "busy": busy}, tables.Timing))
        for model in models:
            self.costs[model.identity].seconds = timing.seconds_per_frame(rows)[model.name]

    def _timing_key(self, model: ModelMethod) -> str:
        machine = [processor_name(self.request.chosen_device), torch.get_num_threads(), torch.__version__]
        return runs.hash_of_values(method=model.identity, settings=[timing.SIZE, timing.TURNS, *machine])

    def _stored_timing(self, baseline: ModelMethod, labels: Sequence[_Label]) -> TimingRecord | None:
        """Return the latest timing of this code that has all the subjects."""
        subjects = {label.subject for label in labels}
        stored = self.store.find(TimingRecord, self._timing_key(baseline)) if self.request.cache else []
        for record in reversed(stored):
            if not code_version.is_outdated(record.code) and subjects <= {call["subject"] for call in record.calls}:
                return record
        return None

    def _measure(self, models: Sequence[ModelMethod], measure: Measure, why: str = "") -> TimingRecord | None:
        """Time some models and store that. Return None if their files were edited meanwhile."""
        device, names = self.request.chosen_device, ", ".join(model.name for model in models)
        self._announce(f"timing {names} for a clip of {timing.describe_size()}{why}{timing.HOW_TO_SKIP}")
        before = call_on(device, "the timing failed", machine_state, device)
        calls = measure()
        machine = call_on(device, "the timing failed", timing.describe_machine, device, before)
        if edited := [name for model in models for name in model.edited_files()]:
            logger.info(f"warning: the times of {names} are discarded: {list_names(edited)} changed during the run")
            return None
        record = TimingRecord(calls=list(map(vars, calls)), machine=machine, code=code_version.current())
        for key in dict.fromkeys(map(self._timing_key, models)):
            self.store.add(key, record)
        return record

    def _rows_of(self, record: TimingRecord, labels: Sequence[_Label]) -> tuple[list[tables.Timing], list[str]]:
        """Return the rows of a timing under the names of this run, and the names that ran on a busy machine."""
        calls = [TimedCall(**call) for call in record.calls]
        named = [replace(call, subject=name) for name, subject in labels for call in calls if call.subject == subject]
        return timing.timing_rows(named, self.request.chosen_device)


def _labels(models: Sequence[ModelMethod]) -> list[_Label]:
    return [_Label(model.name, model.identity) for model in models]


def _is_oasis(model: ModelMethod) -> bool:
    return isinstance(model, NetworkMethod) and model.choice.ours


def _has_command(methods: Sequence[Method]) -> bool:
    return any(method.gets_input and not isinstance(method, ModelMethod) for method in methods)


def _time_alone(
    loaded: LoadedModel, protocol: InferenceProtocol, subject: str, device: str, size: Size, turns: int
) -> list[TimedCall]:
    with reporting_errors(loaded.name):
        return timing.time_calls(timing.model_calls(subject, loaded, protocol, size), turns, device)
