"""Parameters and FLOPs of the networks in a benchmark, and the runtime of the user's own models.

`runner` times built-in networks before the run. This module times the user's models afterwards, when they are known to
work. Both follow the protocol in `timing`. Code named by path gets a process of its own.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import torch

import oasis
from oasis import runs
from oasis.benchmark import isolation, timing
from oasis.benchmark.fvcore_count import count_with_fvcore
from oasis.benchmark.method_types import Method, NetworkMethod
from oasis.benchmark.output_folder import ResultsFolder
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.stopwatch import machine_is_idle
from oasis.files import tables
from oasis.model import cost
from oasis.model.configs import WAN_1_3B
from oasis.model.oasis import Oasis
from oasis.networks import loader
from oasis.networks.loader import LoadedModel, ModelSpec
from oasis.profiling.api import profile_loaded
from oasis.profiling.clips import Size, count_clip, format_size
from oasis.routing.shares import THIRDS, read_or_build_table
from oasis.runs.timing.machine import processor_name
from oasis.runs.user_code import describe_error, reporting_errors
from oasis.stack.capabilities import capabilities_of

SMALL = (5, 48, 80)
"""The clip on which fvcore counts an OASIS model, as a cross-check."""
FULL_SIZE_MODEL = "random-wan-1.3b"
FULL_SIZE = (33, 180, 320)
_TOLERANCE = 0.1
"""A short piece is timed instead of the whole clip only if their FLOPs per frame differ by less than this fraction."""


@dataclass(kw_only=True)
class _Costs:
    """The cached costs of one method. `machine` describes where `timings` were measured."""

    parameters: int | None = None
    flops: int | None = None
    remark: str = ""
    timings: list[timing.TimedCall] = field(default_factory=list)
    machine: dict[str, Any] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    @classmethod
    def from_record(cls, record: dict[str, Any]) -> "_Costs":
        timings, had_key_frames = [], record.pop("timed_on", "")  # legacy records timed them on another dataset
        for fields in () if had_key_frames else record.get("timings", ()):
            fields.pop("backend", None)
            if "extra_info" in fields:  # a legacy record, in pytest-benchmark's format
                fields = fields["extra_info"] | {"seconds": fields["stats"]["median"]}
            timings.append(timing.TimedCall(**fields))
        return cls(**record | {"timings": timings})


def profile_methods(methods: Sequence[Method], request: BenchRequest, results: ResultsFolder, work: Path) -> None:
    """Count all methods, time the user's own, and add the rows to the results.

    A method that cannot be counted or timed keeps empty cells, and the user is told why.

    Args:
        methods: All methods of the run.
        request: The settings of the run.
        results: The output folder.
        work: The work folder, in which the numbers are cached.
    """
    # A command can only be timed from file to file, and then the table shows that time for every method.
    has_command = any(method.gets_input and method.profiled is None for method in methods)
    is_timed = request.timed and not has_command
    ours = [method for method in methods if isinstance(method, NetworkMethod) and method.choice.ours]
    counts = _count_by_component(ours, work, full_size=request.studies_heads) if ours else []
    names = [method.name for method in methods]
    custom_names = [method.name for method in methods if not isinstance(method, NetworkMethod)]
    outdated = custom_names if request.timed else names  # the method behind a name may have changed
    results.put_rows([], {}, tables.Timing, request.device, outdated)
    for method in methods:
        if method in ours or method.profiled is None:
            continue
        costs = _cached_costs(method, request, results, work, timed=is_timed and method.name in custom_names)
        if costs.flops is not None:
            counts.append(_total_row(method.name, timing.SIZE, "executed", costs.flops, costs.parameters or 0))
        _put_costs(method, costs, results, request.device)
    results.put_rows(counts, _count_settings(), tables.Cost, request.device, names)


def _put_costs(method: Method, costs: _Costs, results: ResultsFolder, device: str) -> None:
    for failure in costs.failures:
        results.log(f"{method.title} {failure}")
    if costs.remark:
        results.remarks += (f"The FLOPs of {method.title} {costs.remark}",)
    if costs.parameters is not None:
        results.put_card(replace(method.card(), parameters=costs.parameters))
    if costs.timings:
        rows, busy = timing.timing_rows(costs.timings, device)
        results.put_rows(rows, costs.machine | {"busy": busy}, tables.Timing, device, [method.name])


def _cached_costs(method: Method, request: BenchRequest, results: ResultsFolder, work: Path, *, timed: bool) -> _Costs:
    turns = timing.TURNS if timed else 0
    machine = [processor_name(request.device), torch.get_num_threads(), torch.__version__] if timed else None
    model = method.profiled
    settings = _count_settings() | {"turns": turns, "machine": machine}
    key = runs.hash_of_values(name=method.name, method=method.identity, **settings)[:16]
    store = runs.Store(work / "costs")
    if request.cache and (record := store.get(key)):
        costs = _Costs.from_record(record)
        was_busy = bool(costs.timings) and all(call.busy for call in costs.timings)
        if not (was_busy and machine_is_idle()):
            return costs
    action, advice = ("counting and timing", timing.HOW_TO_SKIP) if timed else ("counting", "")
    results.log(f"{action} {method.title} for a clip of {timing.describe_size()}{advice}")
    arguments = (model, method.name, request.device, timing.SIZE, turns)
    try:
        is_path = isinstance(model, ModelSpec)
        costs = isolation.call_isolated(method.title, _measure, *arguments) if is_path else _measure(*arguments)
    except ValueError as error:  # its process died
        return _Costs(failures=[f"could not be profiled: {error}"])
    if costs.timings:
        costs.machine = timing.describe_machine(request.device)
    if not costs.failures:
        store.put(key, asdict(costs))
    return costs


def _measure(model: ModelSpec | LoadedModel | None, name: str, device: str, size: Size, turns: int) -> _Costs:
    """Count a model's FLOPs on the timed clip, and time it unless `turns` is 0 or it uses key frames."""
    assert model is not None
    loaded = loader.load(model, device=device) if isinstance(model, ModelSpec) else model
    try:
        costs = _count(loaded, size)
    except ValueError as error:
        costs = _Costs(failures=[f"could not be counted: {describe_error(error)}"])
    if not turns or loaded.capabilities.key_frames:
        return costs
    try:
        with reporting_errors("could not be timed in memory"):
            calls = timing.model_calls(name, loaded.model, size, _timed_pieces(loaded.model, size, costs.flops))
            costs.timings = timing.time_calls(calls, turns, device)
    except ValueError as error:
        costs.failures.append(str(error))
    return costs


def _count(loaded: LoadedModel, size: Size) -> _Costs:
    model = loaded.model
    calls = model.tiling(*size[1:]).calls(size) if loaded.capabilities.is_oasis else {size: 1}
    profiles = [(profile_loaded(loaded, call), number) for call, number in calls.items()]
    flops, first = sum(profile.flops * number for profile, number in profiles), profiles[0][0]
    if first.estimated and not flops:
        return _Costs()  # it computes outside PyTorch
    remarks = ["are estimated from a smaller input"] if first.estimated else []
    if first.missing_operators:
        remarks.append(f"do not include {', '.join(first.missing_operators)}")
    return _Costs(parameters=first.parameters, flops=flops, remark=" and ".join(remarks))


def _timed_pieces(model: Any, size: Size, flops: int | None) -> Mapping[Size, float]:
    """Return `timing.pieces`, or the whole clip if the model's `flops` do not grow linearly with its length."""
    pieces, capabilities = timing.pieces(model, size), capabilities_of(model)
    if not flops or capabilities.gives_single_frames or capabilities.is_oasis or size in pieces:
        return pieces
    extrapolated_flops = sum(count_clip(model, piece).count.total * count for piece, count in pieces.items())
    return pieces if abs(extrapolated_flops / flops - 1) < _TOLERANCE else {size: 1}


def _count_by_component(networks: Sequence[NetworkMethod], work: Path, *, full_size: bool) -> list[tables.Cost]:
    """Count OASIS models by component on the timed clip, with overlapping tiles. The rows are cached.

    `full_size` adds the full-size OASIS, and fvcore's count of each model as a cross-check.
    """
    settings = _count_settings()

    def write(path: Path) -> None:
        rows = [row for network in networks for row in _rows_of_oasis(network, with_fvcore=full_size)]
        rows += _rows_of_full_size() if full_size else ()
        # Single layers, and convolutions within a part of the decoder, are left out.
        summary = (row for row in rows if row.layer < 0 and (row.phase in ("dit", "total") or ": " not in row.part))
        tables.write_rows(path, tables.Cost, summary, settings)

    counted = {network.name: network.identity for network in networks}
    key = runs.hash_of_values(networks=counted, full_size=full_size, **settings)
    return tables.read_rows(runs.Store(work / "costs").file(f"{key[:16]}.csv", write), tables.Cost)[0]


def _count_settings() -> dict[str, Any]:
    return {"oasis": oasis.__version__, "backend": "folded", "kernel_tile": None, "size": format_size(timing.SIZE)}


def _rows_of_oasis(method: NetworkMethod, *, with_fvcore: bool) -> Iterator[tables.Cost]:
    network, size = method.loaded.model, timing.SIZE
    assert isinstance(network, Oasis)
    tiled = cost.operations(network.config, size, method.choice.table, tiling=network.tiling(*size[1:]))
    yield from cost.cost_rows(tiled, subject=method.name, case=format_size(size), itemsize=4)
    if not with_fvcore:
        return
    untiled = cost.operations(network.config, SMALL, method.choice.table)
    yield from cost.cost_rows(untiled, subject=method.name, case=format_size(SMALL), itemsize=4)
    try:
        flops = count_with_fvcore(network, SMALL)
    except (RuntimeError, TypeError, ValueError):  # it cannot trace every attention backend
        return
    yield _total_row(method.name, SMALL, "fvcore", flops, cost.total(untiled).parameters)


def _rows_of_full_size() -> Iterator[tables.Cost]:
    thirds = read_or_build_table(THIRDS, WAN_1_3B.name, WAN_1_3B.dit.layers, WAN_1_3B.dit.heads)
    for name, table in {"dense": None, THIRDS: thirds}.items():
        counted = cost.operations(WAN_1_3B, FULL_SIZE, table)
        yield from cost.cost_rows(counted, subject=f"{FULL_SIZE_MODEL} {name}", case=format_size(FULL_SIZE), itemsize=2)


def _total_row(name: str, size: Size, kind: Any, flops: int, parameters: int) -> tables.Cost:
    return tables.Cost(
        subject=name,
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
