"""The count, the estimates and the table of a module, as functions of its trace. Nothing here needs torch."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.estimate import GpuCount, Scope, estimate_run
from oasis.profiling.gpu.other_gpus import check_has_seen
from oasis.profiling.gpu.verdict import Forecast, with_estimates
from oasis.profiling.table import CostTable
from oasis.profiling.trace import counts, legacy_counts
from oasis.profiling.trace.counts import Count, FlopCount
from oasis.profiling.trace.model import SCALED, SUMMED, Metadata, Trace
from oasis.profiling.trace.records import EXPORT, GPU
from oasis.profiling.trace.steps import Run, Step

_ADAPTER = "oasis/networks/"
"""The folder of the code that converts the input and the output of a user's network."""


def format_size(size: Sequence[int]) -> str:
    """Return a size as tables and options write it, such as "33x180x320"."""
    return "x".join(map(str, size))


def scope_of(metadata: Metadata, run: Run) -> Scope:
    """Return what belongs to a module. Our adapter's steps do not, nor do its tensors unless the network reads them."""
    if not metadata.has_adapter:
        return Scope(run, lambda _: "", run.storages)

    def part_of(step: Step) -> str | None:
        return None if not step.module and step.line.file.startswith(_ADAPTER) else ""

    touched = {storage for step in run.steps if part_of(step) == "" for storage in (*step.operands, *step.results)}
    return Scope(run, part_of, [storage for storage in run.storages if storage in touched or storage.weights])


def _count_scope(scope: Scope) -> FlopCount:
    run = scope.run
    device = run.device
    calls = [replace(call, steps=[step for step in call.steps if scope.part_of(step) == ""]) for call in run.calls]
    live_bytes = run.live_bytes(storage for storage in scope.storages if storage.device == device)
    return counts.count_run(replace(run, calls=calls), live_bytes)


def _combined(trace: Trace, of_runs: Sequence[Count]) -> Count:
    weighted = [(recording.weight, count) for recording, count in zip(trace.recordings, of_runs, strict=True)]
    count = counts.repeated(weighted) if trace.metadata.combination == SUMMED else legacy_counts.extrapolated(weighted)
    if sizes := dict(trace.metadata.parameters):
        return replace(count, parameters=sizes[""], stored_parameters=sizes[""], parameters_by_module=sizes)
    return count


def count_trace(trace: Trace) -> FlopCount:
    """Return the parameters, FLOPs, bytes and memory of a module."""
    count = _combined(trace, [_count_scope(scope_of(trace.metadata, run)) for run in trace.runs])
    if trace.metadata.combination == SCALED:
        return legacy_counts.scale([(recording.weight, recording.run) for recording in trace.recordings], count)
    return count


def forecast_trace(trace: Trace, gpus: Sequence[Gpu]) -> list[Forecast]:
    """Return the estimates of a module for some GPUs. Raises UserError if the trace was not recorded on one."""
    if not gpus:
        return []
    if all(run.device != GPU for run in trace.runs):
        raise UserError(f"the trace of {trace.metadata.title} was recorded without a GPU; record it again with --gpu")
    check_has_seen(trace, gpus)
    scopes = [scope_of(trace.metadata, run) for run in trace.runs]
    of_runs = [_count_scope(scope) for scope in scopes]

    def estimate(gpu: Gpu) -> GpuCount:
        estimates = [estimate_run(scope, count, gpu) for scope, count in zip(scopes, of_runs, strict=True)]
        return replace(_combined(trace, estimates), is_video=trace.metadata.is_video)

    longest = dict(trace.metadata.longest_clips)
    return [
        Forecast(gpu=gpu, count=estimate(gpu), trace=trace, scopes=scopes, longest_clip=longest.get(gpu.title))
        for gpu in gpus
    ]


def table_of(trace: Trace, count: FlopCount, forecasts: Sequence[Forecast] = ()) -> CostTable:
    """Return the table of a module, from its count and its estimates."""
    metadata = trace.metadata
    table = replace(
        count.cost_table(_types_of(trace), metadata.prefix),
        title=metadata.title,
        heading=heading_of(metadata.scale, metadata.size),
        frames=metadata.size[0] if metadata.size else None,
        notes=tuple(notes_on(metadata, count)),
    )
    if metadata.is_routed:
        table = table.as_routed(metadata.saved_flops)
    if reason := _why_no_flops(trace, count):
        table = table.without_flops(reason)
    return with_estimates(table, forecasts, metadata.prefix) if forecasts else table


def _why_no_flops(trace: Trace, count: FlopCount) -> str:
    steps = (step for run in trace.runs for step in run.steps)
    exported = (step.operator.operands[0] for step in steps if step.operator.name == EXPORT)
    if not count.total and any(tensor.holds_features for tensor in exported):
        return "the model computes outside PyTorch"
    return counts.why_incomplete(count.missing, trace.runs)


def heading_of(scale: int, size: Sequence[int]) -> str:
    """Return what the figures of a module cover."""
    return f"x{scale}, input {format_size(size)} (frames x height x width)" if size else "one call"


def _types_of(trace: Trace) -> Mapping[str, str]:
    return {module.name: module.type for run in trace.runs for tree in run.modules.values() for module in tree}


def notes_on(metadata: Metadata, count: FlopCount) -> Iterator[str]:
    """Yield what a reader of a module's figures should know."""
    yield from metadata.notes
    yield from count.notes
    if count.stored_parameters > count.parameters:
        yield (
            f"The model stores {count.stored_parameters:,} parameters. Unused ones are not counted, and training "
            "branches count as the convolutions into which they are folded."
        )
