"""The parameters, FLOPs and runtime of the models in a benchmark, each by its protocol.

Built-in networks are timed against each other, and the user's models one by one, because code that is named by path
gets a process of its own.
"""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import torch

import oasis
from oasis import runs
from oasis.benchmark.costs import content_flops, timing
from oasis.benchmark.costs.fvcore_count import count_with_fvcore
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.methods.base import Method, ModelMethod, NetworkMethod
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.methods.stopwatch import machine_is_idle
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.tables.output_folder import ResultsFolder
from oasis.files import tables
from oasis.model import cost
from oasis.model.configs import WAN_1_3B
from oasis.model.oasis import Oasis
from oasis.networks.loader import LoadedModel
from oasis.profiling.api import profile_loaded
from oasis.profiling.clips import Size, format_size
from oasis.routing.shares import THIRDS, read_or_build_table
from oasis.runs.timing.machine import processor_name
from oasis.runs.user_code import describe_error, reporting_errors

SMALL = (5, 48, 80)
"""The clip on which fvcore counts an OASIS model, as a cross-check."""
FULL_SIZE_MODEL = "random-wan-1.3b"
FULL_SIZE = (33, 180, 320)


@dataclass(kw_only=True)
class MethodCosts:
    """What counting and timing found for one method.

    Attributes:
        parameters: Those that inference uses.
        flops: For the timed clip, which is random.
        reads_values: Whether the model's work may depend on the content.
        remark: What limits the count.
        timings: The timed calls of a user's model.
        machine: Where they were measured.
        failures: Why it could not be counted or timed.
        seconds: The time per 320x180 input frame, if it was timed.
        flops_by_dataset: The FLOPs per such frame, for the datasets on which they differ from those of random input.
    """

    parameters: int | None = None
    flops: int | None = None
    reads_values: bool = False
    remark: str = ""
    timings: list[timing.TimedCall] = field(default_factory=list)
    machine: dict[str, Any] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)
    seconds: float | None = None
    flops_by_dataset: dict[str, float] = field(default_factory=dict)

    def caveats(self, title: str, dataset: str) -> Iterator[str]:
        """Yield what the reader of a dataset's table must know about these numbers."""
        yield from (f"{title} {failure.partition(':')[0]}" for failure in self.failures)
        if dataset in self.flops_by_dataset:
            sample = f"up to {content_flops.MAX_FRAMES} frames of these clips"
            yield f"The FLOPs of {title} depend on the content, and were counted on {sample}"
        elif self.reads_values:
            yield f"{title} reads tensor values, so its FLOPs and time may depend on the content"
        if self.remark:
            yield f"The FLOPs of {title} {self.remark}"


def profile_methods(
    methods: Sequence[Method], datasets: Sequence[PreparedDataset], request: BenchRequest, results: ResultsFolder
) -> dict[str, MethodCosts]:
    """Count and time all models, and add the rows to the results. The numbers are cached in the work folder.

    A model that cannot be counted or timed keeps empty cells, and the user is told why.

    Args:
        methods: All methods of the run.
        datasets: Its datasets.
        request: Its settings.
        results: The output folder.

    Returns:
        The costs of each model by its name.
    """
    work = datasets[0].work
    names = [method.name for method in methods]
    results.put_rows([], {}, tables.Timing, request.device, names)  # the method behind a name may have changed
    models = [method for method in methods if isinstance(method, ModelMethod)]
    networks = [method for method in models if isinstance(method, NetworkMethod)]
    seconds = _time_networks(networks, request, results, work)
    # A command can only be timed from file to file, and then the table shows that time for every method.
    is_timed = request.timed and all(method in models for method in methods if method.gets_input)
    ours = [network for network in networks if network.choice.ours]
    counts = _count_by_component(ours, work, full_size=request.studies_heads) if ours else []
    by_name = {network.name: MethodCosts() for network in ours}
    for method in (method for method in models if method not in ours):
        costs = _cached_costs(method, request, results, work, timed=is_timed and method not in networks)
        if costs.flops is not None:
            counts.append(_total_row(method.name, timing.SIZE, "executed", costs.flops, costs.parameters or 0))
        if costs.reads_values:
            costs.flops_by_dataset = content_flops.count_on_datasets(method, datasets)
        seconds |= _put_timings(method, costs, results, request.device)
        by_name[method.name] = costs
    results.put_rows(counts, _count_settings(), tables.Cost, request.device, names)
    return {name: replace(costs, seconds=seconds.get(name)) for name, costs in by_name.items()}


def _time_networks(
    networks: Sequence[NetworkMethod], request: BenchRequest, results: ResultsFolder, work: Path
) -> dict[str, float]:
    networks = [network for network in networks if request.timed and not network.summary.has_key_frames]
    if not networks:
        return {}
    names = [network.name for network in networks]
    results.log(f"timing {', '.join(names)} for a clip of {timing.describe_size()}{timing.HOW_TO_SKIP}")
    path = timing.time_networks(networks, request.device, work, attention=request.studies_heads)
    rows, fingerprint = tables.read_rows(path, tables.Timing)
    results.put_rows(rows, fingerprint, tables.Timing, request.device, names)
    return timing.seconds_per_frame(rows)


def _put_timings(method: Method, costs: MethodCosts, results: ResultsFolder, device: str) -> dict[str, float]:
    for failure in costs.failures:
        results.log(f"{method.title} {failure}")
    rows, busy = timing.timing_rows(costs.timings, device)
    if rows:
        results.put_rows(rows, costs.machine | {"busy": busy}, tables.Timing, device, [method.name])
    return timing.seconds_per_frame(rows)


def _cached_costs(
    method: ModelMethod, request: BenchRequest, results: ResultsFolder, work: Path, *, timed: bool
) -> MethodCosts:
    turns = timing.TURNS if timed else 0
    machine = [processor_name(request.device), torch.get_num_threads(), torch.__version__] if timed else None
    settings = _count_settings() | {"turns": turns, "machine": machine, "protocol": str(method.protocol)}
    key = runs.hash_of_values(name=method.name, method=method.identity, **settings)[:16]
    store = runs.Store(work / "costs")
    if request.cache and (record := store.get(key)):
        costs = MethodCosts(**record | {"timings": [timing.TimedCall(**call) for call in record["timings"]]})
        was_busy = bool(costs.timings) and all(call.busy for call in costs.timings)
        if not (was_busy and machine_is_idle()):
            return costs
    action, advice = ("counting and timing", timing.HOW_TO_SKIP) if timed else ("counting", "")
    results.log(f"{action} {method.title} for a clip of {timing.describe_size()}{advice}")
    try:
        costs = method.call(method.title, _measure, method.protocol, method.name, request.device, timing.SIZE, turns)
    except ValueError as error:  # its process died
        return MethodCosts(failures=[f"could not be profiled: {error}"])
    if costs.timings:
        costs.machine = timing.describe_machine(request.device)
    if not costs.failures:
        store.put(key, asdict(costs))
    return costs


def _measure(
    loaded: LoadedModel, protocol: InferenceProtocol, name: str, device: str, size: Size, turns: int
) -> MethodCosts:
    """Count a model's FLOPs on the timed clip, and time it unless `turns` is 0 or it uses key frames."""
    try:
        costs = _count(loaded, protocol, size)
    except ValueError as error:
        costs = MethodCosts(failures=[f"could not be counted: {describe_error(error)}"])
    if not turns or loaded.capabilities.key_frames:
        return costs
    try:
        with reporting_errors("could not be timed in memory"):
            costs.timings = timing.time_calls(timing.model_calls(name, loaded, protocol, size), turns, device)
    except ValueError as error:
        costs.failures.append(str(error))
    return costs


def _count(loaded: LoadedModel, protocol: InferenceProtocol, size: Size) -> MethodCosts:
    profiles = [(profile_loaded(loaded, call), number) for call, number in protocol.calls(size).items()]
    flops = sum(profile.flops * number for profile, number in profiles)
    first = profiles[0][0]
    if first.estimated and not flops:
        return MethodCosts()  # it computes outside PyTorch
    remarks = ["are estimated from a smaller input"] if first.estimated else []
    if first.missing_operators:
        remarks.append(f"do not include {', '.join(first.missing_operators)}")
    remark = " and ".join(remarks)
    return MethodCosts(parameters=first.parameters, flops=flops, reads_values=first.reads_values, remark=remark)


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

    counted = {network.name: [network.identity, str(network.protocol)] for network in networks}
    key = runs.hash_of_values(networks=counted, full_size=full_size, **settings)
    return tables.read_rows(runs.Store(work / "costs").file(f"{key[:16]}.csv", write), tables.Cost)[0]


def _count_settings() -> dict[str, Any]:
    return {"oasis": oasis.__version__, "backend": "folded", "kernel_tile": None, "size": format_size(timing.SIZE)}


def _rows_of_oasis(method: NetworkMethod, *, with_fvcore: bool) -> Iterator[tables.Cost]:
    network, size = method.loaded.model, timing.SIZE
    assert isinstance(network, Oasis)
    tiled = cost.operations(network.config, size, method.choice.table, tiling=method.protocol.tiling)
    yield from cost.cost_rows(tiled, subject=method.name, case=format_size(size), itemsize=network.dtype.itemsize)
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
