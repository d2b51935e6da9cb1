"""`oasis.profile_model`: the parameters, FLOPs, latency and memory of any model."""

import bisect
import functools
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from numbers import Integral
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch import nn

from oasis.core import files
from oasis.core.runs.user_code import reporting_errors
from oasis.errors import UserError
from oasis.networks import loader
from oasis.networks.stack.capabilities import capabilities_of
from oasis.profiling import breakdown
from oasis.profiling.clips import ShapeRecorder, Size, trace_clip, trace_on_shapes, trace_pass
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu import module_costs
from oasis.profiling.gpu.api import naming_the_line
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.gpu.module_costs import format_size
from oasis.profiling.gpu.other_gpus import check_same_work
from oasis.profiling.gpu.verdict import Forecast
from oasis.profiling.kinds import NO_KERNELS, expensive_operators, seconds_by_kind
from oasis.profiling.latency import Latency, measure_latency, profile_call
from oasis.profiling.table import ATTENTION, CostRow, CostTable, depth_for, is_profile_file
from oasis.profiling.trace.model import Trace
from oasis.score.devices import choose_device

Tracer = Callable[[Size, ShapeRecorder], Trace]
"""Records a model on shapes, for a clip of some size."""


class ModuleCost(NamedTuple):
    """The cost of a module and its children, summed over all calls. The whole model is named "total"."""

    module: str
    type: str
    parameters: int
    flops: int | None
    macs: int | None


@dataclass(frozen=True, kw_only=True, repr=False)
class ModelProfile:
    """What one call of a model on one clip costs; `print` shows it as a table.

    Attributes:
        name: The model.
        size: Frames, height and width of the low-quality input.
        scale: The upscaling factor.
        parameters: Number of parameters that inference uses.
        stored_parameters: Number of all parameters, including training branches and unused modules.
        flops: FLOPs of convolutions, matrix products and attention for the whole clip; 2 per multiply-add.
            `costs.left_out` has those that only compute weights. None if such work could not be counted, for the
            reason that `print` gives.
        modules: One row per module that has a cost; `pandas.DataFrame(profile.modules)` makes a table of them.
        uncounted: Number of calls of each operator without a FLOP formula.
        reads_values: Whether the model looks at tensor values, so that its FLOPs may depend on the content.
        notes: What a reader of the numbers should know.
        assumed: What the loader detected or assumed about the model.
        latency: The measured speed and memory; None unless `time=True`.
        costs: The whole table, with calls, bytes, memory and times by module and by kind of operator.
        trace: The events of torch.profiler in one call; empty unless `time=True`.
        forecast: The estimated time and memory on a GPU; None without `gpu=`.
        recorded: The trace from which the counts and the estimate were computed.
    """

    name: str
    size: Size
    scale: int
    parameters: int
    stored_parameters: int
    flops: int | None
    modules: tuple[ModuleCost, ...] = ()
    uncounted: dict[str, int] = field(default_factory=dict)
    notes: tuple[str, ...] = ()
    assumed: tuple[str, ...] = ()
    latency: Latency | None = None
    reads_values: bool = False
    costs: CostTable | None = None
    trace: Sequence[breakdown.Event] = ()
    forecast: Forecast | None = None
    recorded: Trace | None = None

    @property
    def macs(self) -> int | None:
        """Multiply-adds: half of `flops`. fvcore and most super-resolution papers call this number FLOPs."""
        return None if self.flops is None else self.flops // 2

    @property
    def missing_operators(self) -> list[str]:
        """The uncounted operators that may be a large part of the work, such as FFTs and custom kernels."""
        return expensive_operators(self.uncounted)

    def table(self, *, per_layer: bool = False) -> str:
        """Format the profile as a table.

        Args:
            per_layer: List every module, not only the top-level ones.

        Returns:
            The text that `print` shows.
        """
        return self._costs().text(depth_for(per_layer))

    def save(self, path: Path | str) -> Path:
        """Write the total and every module as rows of a CSV file. The row of the total also has the latency.

        Args:
            path: The file. An existing one is replaced only if it is such a table.

        Returns:
            The path.

        Raises:
            UserError: If another kind of file is there.
        """
        path = Path(path).expanduser()
        files.check_overwrite([path], may_replace=is_profile_file)
        measured = asdict(self.latency) if self.latency else {}
        self._costs().save(path, {"size": self.size}, measured)
        return path

    def _costs(self) -> CostTable:
        """Return the table. A profile that was not made by `profile_model` has only parameters and FLOPs."""
        if self.costs:
            return self.costs
        return CostTable(
            title=self.name,
            heading=module_costs.heading_of(self.scale, self.size),
            rows=[CostRow(*row[:4], depth=row.module.count(".")) for row in self.modules],
            total=CostRow("total", "", self.parameters, self.flops),
            frames=self.size[0],
            answer=str(self.latency).splitlines() if self.latency else (),
            uncounted=self.uncounted,
            notes=self.notes,
        )

    def __repr__(self) -> str:
        return self.table()


def profile_model(
    model: loader.Model,
    size: Sequence[int] = (33, 180, 320),
    *,
    time: bool = False,
    rounds: int | None = None,
    device: str | torch.device | None = None,
    gpu: str | Path | None = None,
    autocast: torch.dtype | None = None,
    **options: Any,
) -> ModelProfile:
    """Count a model's parameters and FLOPs by module and, on request, measure its speed and memory.

    Counting uses tensor shapes only, so `size` may exceed the memory of the machine.

    Args:
        model: Any module or callable, or anything that `oasis flops --model` takes. It is not changed.
        size: Frames, height and width of the low-quality input.
        time: Also measure latency, throughput, time to first frame and peak memory.
        rounds: Number of timed calls. By default, calls repeat until the median is stable or 10 seconds have passed.
        device: Where the model runs; CUDA by default if it is available.
        gpu: Also estimate the time and memory on this GPU, as `oasis.forecast` does.
        autocast: The precision of `torch.autocast` for that estimate.
        **options: Passed to the loader: `weights`, `dtype`, and the calling convention, such as `layout="btchw"`.

    Returns:
        The profile.

    Raises:
        UserError: If the model cannot be loaded or run, if its work depends on the content of the clip, or if a clip
            that must really run does not fit into memory.

    Example:
        >>> from torch import nn
        >>> network = nn.Sequential(nn.Conv2d(3, 48, 3, padding=1), nn.PixelShuffle(4))
        >>> profile = profile_model(network, (1, 180, 320))
        >>> profile.parameters, profile.macs
        (1344, 74649600)
    """
    if not isinstance(size, Sequence) or len(size) != 3 or not all(type(side) is int and side > 0 for side in size):
        raise UserError(f"size is {size!r}; expected three positive integers: frames, height, width")
    if rounds is not None and not (time and isinstance(rounds, Integral) and rounds > 0):
        raise UserError(f"rounds is {rounds!r}; it must be an integer of at least 1, and needs time=True")
    loaded = loader.load(model, device=device or choose_device(None), **options)
    return profile_loaded(loaded, (size[0], size[1], size[2]), time=time, rounds=rounds, gpu=gpu, autocast=autocast)


def profile_loaded(
    loaded: loader.LoadedModel,
    size: Size,
    *,
    time: bool = False,
    rounds: int | None = None,
    gpu: str | Path | Sequence[Gpu] | None = None,
    autocast: torch.dtype | None = None,
    tracer: Tracer | None = None,
    clip: torch.Tensor | None = None,
    dense_flops: int | None = None,
) -> ModelProfile:
    """Return the profile of a model that is already loaded; the arguments are those of `profile_model`.

    `gpu` may be several GPUs, and a `tracer` records the model in another way. A `clip` of shape `(1, 3, *size)` in
    [-1, 1] is counted and timed in place of noise. A routed model is compared with its `dense_flops`.
    """
    gpus = [load_gpu(gpu)] if isinstance(gpu, str | Path | Gpu) else list(gpu or ())
    if autocast and (time or not gpus):
        raise UserError(f"autocast to {autocast} applies only to an estimate; name a GPU, and do not ask for the time")
    with reporting_errors(f"{loaded.name} cannot be profiled at {format_size(size)}"):
        if gpus:
            tracer = tracer or functools.partial(trace_on_shapes, loaded.model)
            trace, forecasts = _estimate(loaded, size, tracer, gpus, autocast)
        elif clip is not None:
            trace, forecasts = describe(trace_pass(loaded.model, clip), loaded, size), []
        else:
            trace = describe(tracer(size, ShapeRecorder()) if tracer else trace_clip(loaded.model, size), loaded, size)
            forecasts = []
        if dense_flops is not None:
            trace = trace.with_metadata(is_routed=True, saved_flops=dense_flops - module_costs.count_trace(trace).total)
        return _profile(loaded, trace, forecasts, time, rounds, clip)


def _estimate(
    loaded: loader.LoadedModel, size: Size, tracer: Tracer, gpus: Sequence[Gpu], autocast: torch.dtype | None
) -> tuple[Trace, list[Forecast]]:
    """Return the trace of a model on the simulated GPU, and its estimates with the longest clips that fit."""
    shapes = ShapeRecorder(gpus[0], autocast)

    def record(frames: int, gpu: Gpu) -> Trace:
        with naming_the_line(loaded.name):
            return tracer((frames, size[1], size[2]), replace(shapes, gpu=gpu)).with_metadata(gpus=tuple(gpus))

    def longest_clip(gpu: Gpu) -> int:
        def is_too_long(frames: int) -> bool:
            return not module_costs.forecast_trace(record(frames, gpu), [gpu])[0].fits

        return bisect.bisect_left(range(1, size[0]), True, key=is_too_long)

    trace = describe(record(size[0], gpus[0]), loaded, size)
    check_same_work(loaded.name, trace, gpus, functools.partial(record, size[0]))
    forecasts = module_costs.forecast_trace(trace, gpus)
    longest = {x.gpu.title: longest_clip(x.gpu) for x in forecasts if not (x.fits or x.count.without_kernel)}
    trace = trace.with_metadata(longest_clips=tuple(longest.items()))
    return trace, [replace(x, trace=trace, longest_clip=longest.get(x.gpu.title)) for x in forecasts]


def describe(trace: Trace, loaded: loader.LoadedModel, size: Size) -> Trace:
    """Return the trace of a model on a clip with all that its table states."""
    model: Any = loaded.model
    notes = trace.metadata.notes
    if (padded := model.padded(size)) != size:
        notes += (f"The input is padded to {format_size(padded)}, which is included.",)
    return trace.with_metadata(
        title=loaded.name,
        is_checked=True,
        size=size,
        scale=model.scale,
        prefix=_prefix_of_network(model),
        notes=notes,
        is_video=size[0] > 1 and not capabilities_of(model).gives_single_frames,
        parameters=_all_weights(model) if loaded.capabilities.is_oasis else (),
    )


def _profile(
    loaded: loader.LoadedModel,
    trace: Trace,
    forecasts: Sequence[Forecast],
    time: bool,
    rounds: int | None,
    clip: torch.Tensor | None,
) -> ModelProfile:
    """Return the profile of a model that is already recorded."""
    frames, height, width = trace.metadata.size
    size = frames, height, width
    count = module_costs.count_trace(trace)
    costs = module_costs.table_of(trace, count, forecasts)
    modules = (row for row in costs.rows if row.type != ATTENTION and (row.flops or row.parameters))
    profile = ModelProfile(
        name=loaded.name,
        size=size,
        scale=trace.metadata.scale,
        parameters=count.parameters,
        stored_parameters=count.stored_parameters,
        flops=costs.total.flops,
        modules=tuple(ModuleCost._make((*row[:4], row.macs)) for row in modules),
        uncounted=count.uncounted,
        reads_values=trace.metadata.reads_values,
        notes=tuple(costs.notes),
        assumed=loaded.assumed,
        costs=costs,
        forecast=forecasts[0] if forecasts else None,
        recorded=trace,
    )
    if not time:
        return profile
    model: Any = loaded.model
    largest = max((storage.bytes for run in trace.runs for storage in run.storages if storage.maker), default=0)
    latency = measure_latency(model, size, rounds=rounds, largest_bytes=largest, clip=clip)
    events = profile_call(model, size, clip)
    is_on_gpu = model.device.type == "cuda"
    is_adapted = trace.metadata.has_adapter and not loaded.capabilities.key_frames
    costs = _with_times(costs, latency, events, trace.metadata.prefix, is_on_gpu=is_on_gpu, is_adapted=is_adapted)
    return replace(profile, latency=latency, trace=events, costs=costs)


def _with_times(
    costs: CostTable,
    latency: Latency,
    events: Sequence[breakdown.Event],
    prefix: str,
    *,
    is_on_gpu: bool,
    is_adapted: bool,
) -> CostTable:
    split = breakdown.split_time(events)
    root = prefix.removesuffix(".") if is_adapted and prefix.removesuffix(".") in split else ""
    if root:  # the latency leaves out our adapter too
        split.pop("", None)
    if breakdown.has_kernels(events):
        split = breakdown.without_overhead(split, latency.seconds, root=root)
    elif is_on_gpu or not events:
        reason = NO_KERNELS if events else "it compiled or another profiler was running"
        warning = f"Warning: the model's time is not split by layer or kind, because {reason}."
        costs = replace(costs, notes=(*costs.notes, warning))
        split = {}
    kinds = seconds_by_kind(split)
    total = costs.total._replace(seconds=latency.seconds, first_seconds=latency.first_call_seconds, kinds=kinds.get(""))
    rows = [row._replace(kinds=kinds.get(prefix + row.module)).with_share_of(total) for row in costs.rows]
    return replace(costs, rows=rows, total=total, answer=(*str(latency).splitlines(), *costs.answer))


def _all_weights(model: nn.Module) -> tuple[tuple[str, int], ...]:
    """Count all weights of an OASIS model: some are buffers, and some are applied once, when it is loaded."""
    modules = model.named_modules()
    return tuple((name, sum(tensor.numel() for tensor in module.state_dict().values())) for name, module in modules)


def _prefix_of_network(model: nn.Module) -> str:
    """Return what our wrappers around the user's network add to the names of its modules."""
    is_wrapper = type(model).__module__.startswith("oasis.") and list(dict(model.named_children())) == ["network"]
    return f"network.{_prefix_of_network(model.get_submodule('network'))}" if is_wrapper else ""
