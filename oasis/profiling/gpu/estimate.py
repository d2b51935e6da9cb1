"""Add up the time and the memory that the steps of a trace would take on a GPU."""

import functools
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from operator import or_
from typing import NamedTuple

from oasis.profiling import kinds
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.kernels import Kernel, has_rule, kernels_of, stored_scores
from oasis.profiling.gpu.rates import kernel_seconds, seconds_of
from oasis.profiling.gpu.support import AMPERE, Platform, elements_under_limit, has_no_kernel, on_platform
from oasis.profiling.names import joined
from oasis.profiling.trace.counts import FlopCount
from oasis.profiling.trace.records import AUTOGRAD, CPU, GPU, NONE, Operator
from oasis.profiling.trace.steps import Run, Step, Storage

WEIGHTS, INPUTS, WORKSPACE = "the weights", "the inputs", "the kernel's workspace"
OTHER_PROCESSES = "other processes"
LOADING, REST = "loading", "rest of the script"
"""The parts of the steps that are not a script's model: those before its first step, and the others."""
_PRECISIONS = ("float64", "float32", "tf32", "half", "bfloat16")
_MAY_MIX_DEVICES = re.compile("copy|^_?index(_put.*)?$|_like$|^new_|::|attention")


class Location(NamedTuple):
    """A module within a part of a script. A module's own trace has only the part ""."""

    part: str
    module: str


class Scope(NamedTuple):
    """What belongs to the model in a run.

    Attributes:
        part_of: Returns the part of a step, or None if the step is not the model's.
        storages: The storages whose memory counts.
        is_script: Whether the other steps still count for the memory, as a script's loading does.
    """

    run: Run
    part_of: Callable[[Step], str | None]
    storages: Sequence[Storage]
    is_script: bool = False


@dataclass(frozen=True, kw_only=True)
class GpuCount(FlopCount):
    """The count of a run on a GPU.

    Attributes:
        nanoseconds: The estimated time by part, module and kind, without children.
        routable_nanoseconds: The time of the attention that a routing can make cheaper, by part.
        transfer_nanoseconds: The further time in which weights move between the model's calls, by the user's line.
        memory_by_operator: The most bytes in use, by part, module and operator.
        peak_operator: The key of `memory_by_operator` with the most bytes in the run that was traced.
        peak_line: The user's line at that peak.
        alive: The bytes that are alive at that peak: weights, inputs, workspace, and the results of each module.
        without_rule: The operators whose kernels are not known, each with its first line.
        mixed_devices: The lines at which a script computes with tensors on the CPU and on the GPU at once.
        without_kernel: The operators that this GPU cannot run, each with its line.
        indexed_elements: The most elements in each kernel with 32-bit indices, by its operator and line.
        precision: The precision of most products.
        is_video: Whether it is a script, or got several frames as a tensor with five axes.
        processes: The number of processes that use the GPU at the peak.
    """

    SUMMED = (*FlopCount.SUMMED, "nanoseconds", "routable_nanoseconds", "transfer_nanoseconds")
    PEAKS = (*FlopCount.PEAKS, "memory_by_operator", "alive", "indexed_elements")

    nanoseconds: dict[tuple[str, str, str], int]
    routable_nanoseconds: dict[str, int]
    transfer_nanoseconds: dict[str, int]
    memory_by_operator: dict[tuple[str, str, str], int]
    peak_operator: tuple[str, str, str]
    peak_line: str
    alive: dict[str, int]
    without_rule: dict[str, str]
    mixed_devices: tuple[str, ...]
    without_kernel: tuple[str, ...] = ()
    indexed_elements: dict[str, int] = field(default_factory=dict)
    precision: str
    is_video: bool
    processes: int = 1

    @property
    def peak_bytes(self) -> int:
        """The most bytes in use on the GPU."""
        return max(self.memory_by_operator.values(), default=0)


class Launches:
    """The kernels of each step on one GPU. Equal operators are one object in a trace, so each is translated once."""

    def __init__(self, gpu: Gpu | None = None, run: Run | None = None) -> None:
        """By default they are those of the newest torch, on a GPU from Ampere on."""
        self.platform = Platform(gpu.capability if gpu else AMPERE, run.torch if run else ())
        self._kernels: dict[tuple[int, bool, bool], list[Kernel]] = {}

    def of(self, step: Step) -> list[Kernel]:
        """Return the kernels of a step."""
        has_weights = any(step.weights)
        key = id(step.operator), step.is_in_norm, has_weights
        if key not in self._kernels:
            kernels = kernels_of(on_platform(step.operator, self.platform))
            if step.is_in_norm:
                kernels = [kernel._replace(kind=kinds.within_norm(kernel.kind)) for kernel in kernels]
            if has_weights and step.operator.results and kernels and kernels[0].unit == "transfer":
                kernels = [kernels[0]._replace(kind=kinds.TRANSFERS)]
            self._kernels[key] = kernels
        return self._kernels[key]

    def workspace_of(self, step: Step) -> int:
        """Return the bytes that a step allocates for as long as it runs."""
        return sum(kernel.workspace for kernel in self.of(step))

    def bytes_in_use(self, run: Run, storages: Iterable[Storage]) -> list[int]:
        """Return the bytes at each step: those of some storages, and those that the kernels of this GPU add."""
        saved = []
        for step in (step for step in run.steps if step.operator.attention and AUTOGRAD in step.operator.traits):
            if scores := stored_scores(on_platform(step.operator, self.platform)):  # kept as long as the output is
                saved.append(Storage(scores.bytes, GPU, step.index + 1, step.results[0].freed))
        live = run.live_bytes([*storages, *saved])
        return [size + self.workspace_of(step) for step, size in zip(run.steps, live, strict=True)]


def launch_queues_of(scope: Scope, launches: Launches) -> list[Counter[tuple[Location, Kernel]]]:
    """Return the model's kernels, divided at the moments at which the host waits for the GPU."""
    queues = [Counter[tuple[Location, Kernel]]()]
    for step in scope.run.steps:
        kernels = launches.of(step)
        if (part := scope.part_of(step)) is not None:
            location = Location(part, step.module)
            for kernel in kernels:
                queues[-1][location, kernel] += step.call.repeats
        if kernels and kernels[0].unit == "transfer" and queues[-1]:
            queues.append(Counter())
    return [+queue for queue in queues]


def estimate_run(scope: Scope, count: FlopCount, gpu: Gpu) -> GpuCount:
    """Return the count of a run with its estimate for a GPU."""
    launches = Launches(gpu, scope.run)
    queues = launch_queues_of(scope, launches)
    steps = [step for step in scope.run.steps if scope.part_of(step) is not None]
    precisions = defaultdict[str, float](float, float32=0.0)
    for (_, kernel), number in (item for queue in queues for item in queue.items()):
        if kernel.unit in _PRECISIONS:
            precisions[kernel.unit] += number * kernel.work
    first_steps = {id(step.operator): step for step in reversed(steps)}.values()
    without_rule = {step.operator.name: str(step.line) for step in first_steps if not has_rule(step.operator)}
    mixed_devices = {str(step.line) for step in first_steps if scope.is_script and _mixes_devices(step.operator)}
    without_kernel, indexed_elements = _refusals(scope.run, launches.platform)
    memory = _Memory(scope, launches)
    return GpuCount(
        **vars(count),
        nanoseconds={
            (*location, kind): round(1e9 * time) for (location, kind), time in seconds_of(queues, gpu).items()
        },
        routable_nanoseconds=_nanoseconds(_routable_kernels(scope, steps, launches), gpu),
        transfer_nanoseconds=_nanoseconds(_transfers_between_calls(scope, steps, launches), gpu),
        memory_by_operator=memory.by_operator,
        peak_operator=memory.peak_operator,
        peak_line=str(memory.peak.user_line) if memory.peak else "",
        alive=memory.alive(),
        without_rule=dict(sorted(without_rule.items())),
        mixed_devices=tuple(sorted(mixed_devices)),
        without_kernel=without_kernel,
        indexed_elements=indexed_elements,
        precision=max(precisions, key=precisions.__getitem__),
        is_video=scope.is_script,
    )


def _refusals(run: Run, platform: Platform) -> tuple[tuple[str, ...], dict[str, int]]:
    """Return the fields `without_kernel` and `indexed_elements` of a count."""
    without_kernel, elements = set[str](), dict[str, int]()
    for step in {id(step.operator): step for step in reversed(run.steps)}.values():
        place = f"{step.operator.name} at {step.line}"
        if has_no_kernel(step.operator, platform):
            without_kernel.add(place)
        if size := elements_under_limit(step.operator, platform):
            elements[place] = max(elements.get(place, 0), size)
    return tuple(sorted(without_kernel)), elements


def _mixes_devices(operator: Operator) -> bool:
    """Return whether CUDA would refuse an operator, which takes only scalars, indices and copies from the CPU."""
    devices = {operand.device for operand in operator.operands if operand.ndim and operand.elements}
    return {CPU, GPU} <= devices and not (operator.attention or _MAY_MIX_DEVICES.search(operator.name))


def _nanoseconds(kernels: Iterable[tuple[str, Kernel]], gpu: Gpu) -> dict[str, int]:
    """Add up the time of some kernels under their names."""
    sums = Counter[str]()
    for (name, kernel), number in Counter(kernels).items():
        sums[name] += round(1e9 * number * kernel_seconds(kernel, gpu))
    return dict(sums)


def _routable_kernels(scope: Scope, steps: Sequence[Step], launches: Launches) -> Iterator[tuple[str, Kernel]]:
    """Yield the kernels of dense self-attention with their parts, except in a script's text encoder."""
    has_input = scope.is_script and scope.run.has_input
    for step in steps:
        if step.attention_kind == "routable" and (step.depends_on_input or not has_input):
            yield from ((scope.part_of(step) or "", kernel) for kernel in launches.of(step))


def _transfers_between_calls(scope: Scope, steps: Sequence[Step], launches: Launches) -> Iterator[tuple[str, Kernel]]:
    """Yield the transfers of weights after a script's first call of its model, with their lines."""
    for step in scope.run.steps[steps[0].index :] if steps and scope.is_script else ():
        if scope.part_of(step) is None:
            yield from ((str(step.user_line), x) for x in launches.of(step) if x.kind == kinds.TRANSFERS)


class _Memory:
    """The memory of a run on the GPU, with the workspaces of its kernels."""

    def __init__(self, scope: Scope, launches: Launches) -> None:
        self._scope = scope
        self._launches = launches
        self._storages = [storage for storage in scope.storages if storage.device == GPU]
        self.by_operator: dict[tuple[str, str, str], int] = {}
        self.peak: Step | None = None
        self.peak_operator = ("", "", "")
        outside = LOADING
        for step, in_use in zip(scope.run.steps, launches.bytes_in_use(scope.run, self._storages), strict=True):
            if (part := scope.part_of(step)) is not None:
                outside = REST
                self._add(step, (part, step.module, step.operator.name), in_use)
            elif scope.is_script:
                self._add(step, (outside, "", step.operator.name), in_use)

    def _add(self, step: Step, key: tuple[str, str, str], in_use: int) -> None:
        if in_use > self.by_operator.get(self.peak_operator, 0):
            self.peak = step
            self.peak_operator = key
        self.by_operator[key] = max(self.by_operator.get(key, 0), in_use)

    def alive(self) -> dict[str, int]:
        """Return the bytes that are alive at the peak, by their origin."""
        if self.peak is None:
            return {}
        sizes = Counter({WORKSPACE: self._launches.workspace_of(self.peak)})
        for storage in self._storages:
            if storage.is_alive_at(self.peak.index):
                sizes[self._origin_of(storage)] += storage.bytes
        return dict(+sizes)

    def _origin_of(self, storage: Storage) -> str:
        if storage.weights or storage.buffer != NONE:
            return WEIGHTS
        part = None if storage.maker is None else self._scope.part_of(storage.maker)
        return INPUTS if storage.maker is None or part is None else joined(part, storage.maker.module)


def beside_each_other(counts: Sequence[tuple[range, GpuCount]], summed: GpuCount) -> GpuCount:
    """Return the `summed` count of some processes with the memory of all that are alive at once.

    Each process comes with the ranks of its lifetime. The peaks of those that overlap are taken to coincide.
    """
    users = [(life, count) for life, count in counts if count.peak_bytes]
    groups = ([count for life, count in users if moment.start in life] for moment, _ in users)
    group = max(groups, key=lambda group: sum(count.peak_bytes for count in group), default=[summed])
    largest = max(group, key=lambda count: count.peak_bytes)
    others = sum(count.peak_bytes for count in group) - largest.peak_bytes
    by_operator: dict[tuple[str, str, str], int] = {}
    for _, count in users:
        for key, size in count.memory_by_operator.items():
            by_operator[key] = max(by_operator.get(key, 0), size + (others if count is largest else 0))
    return replace(
        summed,
        memory_by_operator=by_operator,
        peak_operator=largest.peak_operator,
        peak_line=largest.peak_line,
        alive={**largest.alive, OTHER_PROCESSES: others},
        precision=max((count for _, count in counts), key=lambda count: sum(count.nanoseconds.values())).precision,
        without_rule={name: line for _, count in counts for name, line in count.without_rule.items()},
        mixed_devices=tuple(sorted({line for _, count in counts for line in count.mixed_devices})),
        without_kernel=tuple(sorted({place for _, count in counts for place in count.without_kernel})),
        indexed_elements=dict(functools.reduce(or_, (Counter(count.indexed_elements) for _, count in counts))),
        processes=len(group),
    )
