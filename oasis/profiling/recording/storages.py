"""Number the memory of tensors, and record when it is allocated and freed."""

from __future__ import annotations

import heapq
import weakref
from collections import defaultdict, deque
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor

from ...core.versions.pytorch import lasting_storage, nbytes
from ..trace.records import CHECKPOINT, CPU, GPU, HOST, NONE, OUTSIDE, Allocate, Free, Journal
from .device import Device

SMALLEST_OBJECT = 1024
"""Arrays and images with fewer bytes are not recorded."""
_COMPRESSED_ROWS, _COMPRESSED_COLUMNS = "values crow_indices col_indices", "values ccol_indices row_indices"
_SPARSE_COMPONENTS = {
    torch.sparse_coo: "_values _indices",
    **dict.fromkeys((torch.sparse_csr, torch.sparse_bsr), _COMPRESSED_ROWS),
    **dict.fromkeys((torch.sparse_csc, torch.sparse_bsc), _COMPRESSED_COLUMNS),
}


def is_wrapper(tensor: Tensor) -> bool:
    """Return whether a tensor only stands for others that it holds, as the quantised weights of torchao do."""
    return type(tensor) is not Tensor and hasattr(tensor, "__tensor_flatten__")


def components_of(tensor: Any) -> list[Tensor]:
    """Return the plain tensors that hold the data of a wrapper or a sparse tensor, the values first."""
    if is_wrapper(tensor):
        inner = (getattr(tensor, name) for name in tensor.__tensor_flatten__()[0])
        return sorted((x for part in inner for x in components_of(part) or [part]), key=nbytes, reverse=True)
    return [getattr(tensor, name)() for name in _SPARSE_COMPONENTS.get(tensor.layout, "").split()]


def storage_of(tensor: Tensor) -> Any:
    """Return the memory behind a tensor or its first component, or None if it has none that can be seen.

    No function mode may be active, because it would take this for an export of the tensor.
    """
    if type(tensor) is not Tensor and torch.nn.parameter.is_lazy(tensor):
        return None
    try:
        return lasting_storage(next(iter(components_of(tensor)), tensor))
    except RuntimeError:
        return None


class LiveStorage:
    """A storage that has been seen.

    Attributes:
        weight: The number of the parameter or the buffer that it holds.
        holders: The numbers of its holders in the last snapshot, or None if it is younger.
    """

    __slots__ = ("bytes", "device", "holders", "number", "origin", "reference", "weight")

    def __init__(self, number: int, device: str) -> None:
        self.number = number
        self.device = device
        self.bytes = 0
        self.weight = NONE
        self.origin = ""
        self.holders: tuple[int, ...] | None = None
        self.reference: Any = None


class Storages:
    """The storages that are alive. Its methods must be called under the lock of the journal.

    Attributes:
        gpu_peak: The most bytes on the GPU so far.
        bytes: The bytes on each device, as of the last `record_freed`.
        unsearched_bytes: Those among them whose holders have not been searched.
    """

    def __init__(self, journal: Journal, device: Device) -> None:
        self.gpu_peak = 0
        self._journal = journal
        self._device = device
        self.bytes: dict[str, int] = defaultdict(int)
        self.unsearched_bytes: dict[str, int] = defaultdict(int)
        self._live: dict[int, LiveStorage] = {}
        self._freed: deque[LiveStorage] = deque()
        """The garbage collector may free a storage at any moment, even within the journal."""
        self._free_numbers: list[int] = []
        self._count = 0

    @property
    def gpu_bytes(self) -> int:
        """The bytes on the GPU now."""
        with self._journal.lock:
            self.record_freed()
        return self.bytes[GPU]

    def track(self, tensor: Tensor, origin: str = "", weight: int = NONE) -> LiveStorage:
        """Return the storage of a tensor, and record it if it is new or has changed.

        Args:
            tensor: The tensor.
            origin: That of its storage, if it is new. `CHECKPOINT` and those of a `weight` also apply to a known one.
            weight: The number of the parameter or the buffer that it is.
        """
        for component in components_of(tensor)[1:]:
            self.track(component, origin, weight)
        storage = storage_of(tensor)
        if storage is None:
            return LiveStorage(NONE, self._device.device_of(tensor))
        live = self._live.get(id(storage))
        size = storage.nbytes()
        if live is None:
            live = self._add(storage, self._device.device_of(tensor))
        elif live.weight != NONE or (weight == NONE and origin != CHECKPOINT):
            if size <= live.bytes:
                return live
            origin, weight = "", NONE
        return self._allocate(live, size, origin, weight)

    def track_object(self, owner: object, size: int, origin: str) -> LiveStorage | None:
        """Return the storage of an array or an image, and record it if it is new. A small one has none."""
        live = self._live.get(id(owner))
        if live is None and size >= SMALLEST_OBJECT:
            live = self._allocate(self._add(owner, HOST), size, origin, NONE)
        return live

    def forget_object(self, owner: object) -> None:
        """Stop counting an array, because a tensor has the same memory."""
        if live := self._live.pop(id(owner), None):
            live.reference = None
            self._freed.append(live)

    def find(self, tensor: Tensor) -> LiveStorage | None:
        """Return the storage of a tensor, if it has been seen."""
        return self._live.get(id(storage_of(tensor)))

    def shared_by_address(self) -> dict[int, LiveStorage]:
        """Return the storages on the CPU whose memory may be an array's."""
        shared = ((x.reference(), x) for x in list(self._live.values()) if x.origin == OUTSIDE and x.device == CPU)
        return {storage.data_ptr(): live for storage, live in shared if storage is not None}

    def searched(self, leaving_out: Sequence[LiveStorage]) -> list[LiveStorage]:
        """Return all storages but some new ones. The caller must set their `holders`."""
        young = {live for live in leaving_out if live.holders is None}
        self.unsearched_bytes.clear()
        for live in young:
            self.unsearched_bytes[live.device] += live.bytes
        return [live for live in list(self._live.values()) if live not in young]

    def _allocate(self, live: LiveStorage, size: int, origin: str, weight: int) -> LiveStorage:
        self._count_bytes(live, size - live.bytes)
        self.gpu_peak = max(self.gpu_peak, self.bytes[GPU])
        live.bytes = size
        if origin:
            live.origin, live.weight = origin, weight
        if live.holders is None and (origin == CHECKPOINT or weight != NONE):  # its origin explains it
            self.unsearched_bytes[live.device] -= size
            live.holders = ()
        self._journal.add(Allocate(live.number, size, live.device, weight, origin))
        return live

    def _count_bytes(self, live: LiveStorage, change: int) -> None:
        self.bytes[live.device] += change
        if live.holders is None:
            self.unsearched_bytes[live.device] += change

    def _add(self, storage: Any, device: str) -> LiveStorage:
        self.record_freed()
        if not self._free_numbers:
            self._free_numbers.append(self._count)
            self._count += 1
        key = id(storage)
        live = self._live[key] = LiveStorage(heapq.heappop(self._free_numbers), device)
        all_live, freed = self._live, self._freed
        live.reference = weakref.ref(storage, lambda _: freed.append(all_live.pop(key)))
        return live

    def record_freed(self) -> None:
        """Record the storages that were freed since the last call."""
        while self._freed:
            live = self._freed.popleft()
            live.reference = None
            self._count_bytes(live, -live.bytes)
            self._journal.add(Free(live.number))
            heapq.heappush(self._free_numbers, live.number)
