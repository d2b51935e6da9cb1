"""What the peak memory of a run consists of: weights by part and dtype, and all else by its holder."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np

from oasis.profiling.gpu.estimate import OTHER_PROCESSES, WORKSPACE, Scope
from oasis.profiling.idle.spans import is_loaded
from oasis.profiling.idle.stages import Stages
from oasis.profiling.trace import records
from oasis.profiling.trace.records import CPU, HOST, Line
from oasis.profiling.trace.steps import Run, Step, Storage

WEIGHTS, TENSORS, ARRAYS, IMAGES, OTHER = "weights", "tensors", "arrays", "images", "other"
_KINDS = {records.ARRAY: ARRAYS, records.IMAGE: IMAGES}


@dataclass(frozen=True, kw_only=True)
class PeakRow:
    """The memory that one holder has at a peak.

    Attributes:
        device: "gpu" or "cpu".
        kind: "weights", "tensors", "arrays", "images" or "other".
        holder: The outermost variable that keeps it alive, the part whose weights it is, or what else does.
        bytes: Its size.
        line: The user's own line that made the largest of its tensors, or at which an array was first seen.
        other_holders: What must let go too, before all of it is freed.
    """

    device: str
    kind: str
    holder: str
    bytes: int
    line: Line | None = None
    other_holders: tuple[str, ...] = ()
    storages: Sequence[Storage] = field(default=(), repr=False, compare=False)


class Peak(NamedTuple):
    """A peak, with its rows, the largest first. It is reached at a `step` in a `module`, if these are known."""

    rows: Sequence[PeakRow] = ()
    step: Step | None = None
    module: str = ""

    @property
    def bytes(self) -> int:
        """The sum of its rows."""
        return sum(row.bytes for row in self.rows)


NO_PEAK = Peak()


class PeakReader:
    """Explains the peaks of one run."""

    def __init__(self, scope: Scope, stages: Stages) -> None:
        self._scope = scope
        self._stages = stages
        self._dtypes = _dtypes_of(scope.run)

    def device_peak(self, in_use: np.ndarray, at: int, other_bytes: int = 0) -> Peak:
        """Return the memory on the run's device at a step, given the bytes in use, of which others hold some."""
        run, device = self._scope.run, self._scope.run.device
        step = run.steps[at]
        alive = [x for x in self._scope.storages if x.device == device and x.is_alive_at(step.index)]
        rows = self._rows(alive, run.moment_of(step.index), step)
        workspace = int(in_use[at]) - other_bytes - sum(row.bytes for row in rows)
        rows.append(PeakRow(device=device, kind=OTHER, holder=WORKSPACE, bytes=workspace, line=step.user_line))
        rows.append(PeakRow(device=device, kind=OTHER, holder=OTHER_PROCESSES, bytes=other_bytes))
        return Peak(_largest_first(rows), step, self._stages.module_of(step))

    def host_peak(self, *, with_weights: bool = True) -> Peak:
        """Return the peak of the tensors, arrays and images in the host's RAM."""
        run = self._scope.run
        storages = [x for x in run.storages if x.device in (CPU, HOST) and (with_weights or not _is_of_model(x))]
        changes = np.zeros(len(run.moments) + 1, dtype=np.int64)
        for storage in storages:
            changes[storage.first_moment] += storage.bytes
            changes[-1 if storage.end_moment is None else storage.end_moment] -= storage.bytes
        if not run.moments:
            return NO_PEAK
        moment = int(changes[:-1].cumsum().argmax())
        index = run.moments[moment]
        step = run.steps[index] if index < len(run.steps) else None
        alive = (x for x in storages if x.first_moment <= moment and (x.end_moment is None or moment < x.end_moment))
        return Peak(_largest_first(self._rows(alive, moment, step)))

    def _rows(self, alive: Iterable[Storage], moment: int, step: Step | None) -> list[PeakRow]:
        groups = defaultdict[tuple[str, str], list[Storage]](list)
        for storage in alive:
            kind = WEIGHTS if is_loaded(storage) else _KINDS.get(storage.origin, TENSORS)
            holder = self._weights_name(storage) if kind == WEIGHTS else self._holder_name(storage, moment, step)
            groups[kind, holder].append(storage)
        return [self._row(kind, holder, storages, moment) for (kind, holder), storages in groups.items()]

    def _row(self, kind: str, holder: str, storages: Sequence[Storage], moment: int) -> PeakRow:
        largest = max(storages, key=lambda storage: storage.bytes)
        holders = (str(other) for storage in storages for other in storage.holders_at(moment) or ())
        return PeakRow(
            device=CPU if largest.device == HOST else largest.device,
            kind=kind,
            holder=holder,
            bytes=sum(storage.bytes for storage in storages),
            line=self._user_line(largest),
            other_holders=() if kind == WEIGHTS else tuple(x for x in dict.fromkeys(holders) if x != holder),
            storages=storages,
        )

    def _user_line(self, storage: Storage) -> Line | None:
        if storage.maker:
            return storage.maker.user_line
        later = (x.line for x in self._scope.run.snapshots if x.moment >= storage.first_moment and x.line.file)
        return None if is_loaded(storage) or not self._scope.is_script else next(later, None)

    def _weights_name(self, storage: Storage) -> str:
        dtype = self._dtypes.get(storage)
        owner = self._stages.owner_of(storage) or ("an unnamed module" if self._scope.is_script else "the model")
        name = f"the weights of {owner}"
        return f"{name} ({dtype})" if dtype else name

    def _holder_name(self, storage: Storage, moment: int, step: Step | None) -> str:
        """Return the outermost variable, or else what is known about a storage without one."""
        maker = storage.maker
        if maker is not None and maker is step:
            return f"the result of {maker.operator.name}"
        if storage.origin == records.ARGUMENT and not self._scope.is_script:
            return "the inputs"
        if holders := storage.holders_at(moment):
            return f"only {holders[0]}" if holders[0].is_call else str(holders[0])
        if maker is None:
            return "no variable that was seen"
        if records.AUTOCAST in maker.operator.traits and storage.weights:
            return "autocast's cache of weights"
        if records.AUTOGRAD in maker.operator.traits:
            return "autograd, for a backward pass"
        origin = f"made at {short_line(maker.line)}"
        return f"tensors {origin}" if holders is None else f"temporary or hidden tensors {origin}"


def format_bytes(size: float, largest: float = 0) -> str:
    """Return a size in MiB or GiB, whichever suits it and the `largest` size beside it."""
    if max(size, largest) >= 2**30:
        return f"{size / 2**30:,.1f} GiB" if size >= 2**30 else f"{size / 2**30:.2f} GiB"
    return f"{size / 2**20:,.1f} MiB"


def short_line(line: Line) -> str:
    """Return a line without the folders of its file, which the page has."""
    return f"{line.file.rpartition('/')[2]}:{line.number}"


def _is_of_model(storage: Storage) -> bool:
    """Return whether a storage holds weights, or their values while a model is built or loaded."""
    is_initial = storage.maker is not None and storage.maker.call.caller.is_loading
    return is_initial or is_loaded(storage) or storage.origin == records.CHECKPOINT


def _dtypes_of(run: Run) -> Mapping[Storage, str]:
    """Return the dtype of the weights that some operator has made or read."""
    dtypes: dict[Storage, str] = {}
    for step in run.steps:
        if any(step.weights) or step.call.caller.kind != "module":
            layouts = (*step.operator.operands, *step.operator.results)
            dtypes.update((x, layout.dtype) for x, layout in zip((*step.operands, *step.results), layouts, strict=True))
    return dtypes


def _largest_first(rows: Iterable[PeakRow]) -> list[PeakRow]:
    return sorted((row for row in rows if row.bytes > 0), key=lambda row: -row.bytes)
