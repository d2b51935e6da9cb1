"""Record which variables hold the tensors, arrays and images of a program.

A snapshot searches the running functions, which takes milliseconds. So one is taken only when memory reaches a new
high that the last one does not explain, and when many values have entered or left torch.
"""

from __future__ import annotations

import os
import sys
import traceback
from collections import defaultdict
from collections.abc import Mapping, Sequence
from types import FrameType
from typing import Any

from torch import Tensor, nn

from ..trace import records
from ..trace.records import HOST, Holder, Journal
from . import host_objects
from .lines import is_users, line_of, running_lines
from .storages import LiveStorage, Storages
from .variables import MAX_OBJECTS, find_below, locals_of, members_of, reads_own_locals

UNEXPLAINED_SHARE = 0.02
"""The share of the memory at a high that may have come to life since the last snapshot."""
SMALLEST_BYTES = 2**14
"""Fewer bytes are not worth a snapshot."""
MAX_HOLDERS = 6
_CALLS = ("_call_impl", "decorate_context")
"""The functions of torch that hold the arguments of a module, or of a function under `no_grad`, until it returns."""
_RECORDS_A_MODULE, _STARTS_A_SCRIPT = "oasis.profiling.flops", "runpy"
"""These Python modules, and their callers, are not part of the program."""


class Snapshots:
    """Takes the snapshots of one process. Its methods must be called under the lock of the journal, and hidden."""

    def __init__(self, journal: Journal, storages: Storages) -> None:
        self._journal = journal
        self._storages = storages
        self._highs: dict[object, int] = defaultdict(int)
        self._crossed_bytes = 0
        self._was_complete = True

    def at_operator(self, results: Sequence[LiveStorage], stage: object) -> None:
        """Take a snapshot at a new high of some stage, unless that is far below the highest of all."""
        device = results[0].device
        in_use = self._storages.bytes[device]
        if in_use <= self._highs[device, stage]:
            return
        self._highs[device, stage] = in_use
        self._highs[device] = max(self._highs[device], in_use)
        is_unexplained = self._storages.unsearched_bytes[device] > max(UNEXPLAINED_SHARE * in_use, SMALLEST_BYTES)
        if is_unexplained and 2 * in_use >= self._highs[device]:
            self.take(results)

    def at_border(self, size: int, results: Sequence[LiveStorage] = ()) -> None:
        """Note that some bytes enter or leave torch, which is when arrays and images pile up."""
        self._crossed_bytes += size
        if self._crossed_bytes > max(UNEXPLAINED_SHARE * self._storages.bytes[HOST], SMALLEST_BYTES):
            self.take(results)

    def at_new_image(self, image: Any) -> None:
        """Record an image that was made from an array. A list that is still being built may be its only holder."""
        size = host_objects.image_bytes(image)
        self._storages.track_object(image, size, records.IMAGE)
        self.at_border(size)

    def take(self, results: Sequence[LiveStorage] = ()) -> None:
        """Record the holders that have changed. The `results` of the running operator have none yet."""
        self._crossed_bytes = 0
        search = _Search(self._storages)
        self._storages.record_freed()
        for storage in self._storages.searched(leaving_out=results):
            found = search.holders.get(storage)
            holders = tuple(map(self._journal.number_of, _some(found))) if found else ()
            if holders != storage.holders and storage.weight == records.NONE:
                self._journal.add(records.Held(storage.number, holders))
            storage.holders = holders
        line = self._journal.number_of(running_lines()[1])
        self._journal.add(records.Snapshot(line, search.switch))
        if self._was_complete and not search.is_complete:
            self._was_complete = False
            self._journal.add(records.Assumption(records.INCOMPLETE_SEARCH, line))


def _some(holders: Sequence[Holder]) -> list[Holder]:
    """Return the outermost variables, and then the outermost call."""
    variables = [holder for holder in dict.fromkeys(holders) if not holder.is_call]
    return variables[:MAX_HOLDERS] + [holder for holder in holders if holder.is_call][:1]


class _Search:
    """One search of the running functions, the outermost first.

    Attributes:
        holders: Those of each storage.
        switch: The call that would make a running module work in tiles, or "".
        is_complete: Whether no function or file held too many objects to open them all.
    """

    def __init__(self, storages: Storages) -> None:
        self.holders: dict[LiveStorage, list[Holder]] = defaultdict(list)
        self.switch = ""
        self.is_complete = True
        self._storages = storages
        self._wanted = (Tensor, *host_objects.array_class(), *host_objects.image_class())
        self._shared = storages.shared_by_address()
        self._seen: set[int] = set()
        frames, is_script = _frames_of_program()
        if is_script:  # at exit and in a thread, no function of the script may be running
            self._search_globals(vars(sys.modules["__main__"]))
        for frame in reversed(frames):
            self._search_frame(frame)

    def _search_frame(self, frame: FrameType) -> None:
        if line_of(frame, 0) is None:
            if frame.f_code.co_name in _CALLS:
                self._search_call(locals_of(frame))
            return
        if is_users(frame):
            self._search_globals(frame.f_globals)
        if frame.f_code.co_name == "<module>" or reads_own_locals(frame):
            return
        variables = locals_of(frame)
        owner = variables.get("self")
        function = frame.f_code.co_name
        self._search(variables, function if owner is None else f"{type(owner).__name__}.{function}")
        if issubclass(type(owner), nn.Module) and _can_tile(owner):
            self.switch = f"{type(owner).__name__}.enable_tiling()"

    def _search_globals(self, variables: dict[str, Any]) -> None:
        if id(variables) not in self._seen:
            self._seen.add(id(variables))
            self._search(dict(variables), os.path.basename(str(variables.get("__file__") or "the script")))

    def _search(self, variables: Mapping[str, Any], scope: str) -> None:
        own = {name: value for name, value in variables.items() if not str(name).startswith("__")}
        opened_before = len(self._seen)
        for path, value in find_below(own, self._wanted, self._seen):
            self._add(value, Holder(path, scope))
        if len(self._seen) - opened_before >= MAX_OBJECTS:
            self.is_complete = False

    def _search_call(self, variables: dict[str, Any]) -> None:
        callee = type(variables["self"]).__name__ if "self" in variables else ""
        callee = callee or getattr(variables.get("func"), "__qualname__", "a function")
        arguments = {name: variables.get(name) for name in ("args", "kwargs")}
        for _, value in find_below(arguments, self._wanted, set(), depth=1):
            self._add(value, Holder("", callee, is_call=True))

    def _add(self, value: Any, holder: Holder) -> None:
        if storage := self._storage_behind(value):
            self.holders[storage].append(holder)

    def _storage_behind(self, value: Any) -> LiveStorage | None:
        """Return the storage of a tensor, an array or an image. An array may share that of a tensor."""
        if issubclass(type(value), Tensor):
            return self._storages.find(value)
        if issubclass(type(value), host_objects.image_class()):
            return self._storages.track_object(value, host_objects.image_bytes(value), records.IMAGE)
        array, base = host_objects.base_of(value)
        if issubclass(type(base), Tensor):
            return self._storages.find(base)
        address, size = host_objects.array_memory(array, base)
        if address in self._shared:
            self._storages.forget_object(array)
            return self._shared[address]
        return self._storages.track_object(array, size, records.ARRAY)


def _frames_of_program() -> tuple[list[FrameType], bool]:
    """Return the running frames, the innermost first, and whether they are a script's rather than a module's."""
    frames: list[FrameType] = []
    for frame, _ in traceback.walk_stack(sys._getframe(2)):
        if (name := frame.f_globals.get("__name__")) in (_RECORDS_A_MODULE, _STARTS_A_SCRIPT):
            return frames, name == _STARTS_A_SCRIPT
        frames.append(frame)
    return frames, True


def _can_tile(module: Any) -> bool:
    """Return whether a module has the switch that diffusers' autoencoders have, and it is off."""
    return hasattr(type(module), "enable_tiling") and members_of(module).get("use_tiling") is False
