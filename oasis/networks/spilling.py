"""Store the features of a long clip in bounded memory, by writing the rest to a temporary file."""

import contextlib
import io
import os
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from oasis.core.runs import limits
from oasis.model.memory import free_bytes, is_plain_inference

CPU_BUDGET = 2**28
"""The bytes of features that stay in the memory of a CPU."""
_RELEASE_EVERY = 4  # spilled tensors


def memory_budget(device: torch.device) -> int:
    """Return the bytes of features that stay on a device; a GPU gives half of its free memory."""
    return free_bytes(device) // 2 if device.type == "cuda" else CPU_BUDGET


class FeatureStore:
    """Hands the features of one pass over a clip to the next pass. All passes share one `memory_budget`."""

    def __init__(self) -> None:
        self._latest: SpillingStack | None = None

    def reverse(self, frames: Iterable[Sequence[Tensor]]) -> Iterator[list[Tensor]]:
        """Store the tensors of every frame, then yield and release them, from the last frame to the first."""
        counts: list[int] = []
        with contextlib.ExitStack() as cleanup:
            for tensors in frames:
                if not counts:
                    stack = self._latest = self._new_stack(tensors[-1])
                    cleanup.callback(stack.close)
                counts.append(len(tensors))
                for tensor in reversed(tensors):
                    stack.push(tensor)
                del tensors, tensor
            for count in reversed(counts):
                yield [stack.pop() for _ in range(count)]

    def _new_stack(self, features: Tensor) -> "SpillingStack":
        if features.is_meta or not is_plain_inference(features):
            return SpillingStack(None)
        return SpillingStack(self._latest.budget if self._latest else memory_budget(features.device), self._latest)


class _Spilled(NamedTuple):
    """A tensor in the file. `layout` is a meta tensor with its shape, strides and type."""

    layout: Tensor
    device: torch.device


class SpillingStack:
    """A last-in, first-out store of tensors that keeps at most `budget` bytes in memory, or with None all.

    What the stack `shared_with` keeps in memory counts against the budget too.
    The file has no name, so the system frees it even if the process is killed.
    """

    def __init__(self, budget: int | None, shared_with: "SpillingStack | None" = None) -> None:
        self.budget = budget
        self.resident_bytes = 0
        self._shared_with = shared_with
        self._entries: list[Tensor | _Spilled] = []
        self._file: io.BufferedRandom | None = None

    def push(self, tensor: Tensor) -> None:
        """Store a tensor; raise OSError if the temporary folder cannot take it."""
        if self.budget is None:
            self._entries.append(tensor)
            return
        used = self.resident_bytes + (self._shared_with.resident_bytes if self._shared_with else 0)
        if used + tensor.nbytes <= self.budget:
            self.resident_bytes += tensor.nbytes
            self._entries.append(tensor)
            return
        dense = torch.empty_like(tensor, device="cpu").copy_(tensor)
        try:
            self._file = self._file or tempfile.TemporaryFile()  # noqa: SIM115
            self._file.write(_bytes_of(dense))
            self._file.flush()
        except OSError as error:
            raise OSError(
                error.errno,
                f"{error.strerror}: the features of a clip cannot be stored in {tempfile.gettempdir()}; free some "
                "space there, or set TMPDIR to a folder on another disk",
            ) from error
        self._entries.append(_Spilled(torch.empty_like(dense, device="meta"), tensor.device))
        self._release_gaps(tensor.device)

    def pop(self) -> Tensor:
        """Remove the last tensor, and return it bit-identically and in the same memory format."""
        entry = self._entries.pop()
        if isinstance(entry, Tensor):
            if self.budget is not None:  # a traced tensor may have no fixed size
                self.resident_bytes -= entry.nbytes
            return entry
        assert self._file is not None
        tensor = torch.empty_like(entry.layout, device="cpu")
        start = self._file.seek(-tensor.nbytes, os.SEEK_END)
        self._file.readinto(_bytes_of(tensor))
        self._file.seek(start)
        self._file.truncate()
        self._release_gaps(entry.device)
        return tensor.to(entry.device)

    def close(self) -> None:
        """Free the file."""
        if self._file is not None:
            with contextlib.suppress(OSError):  # a write that has failed is tried again
                self._file.close()

    def _release_gaps(self, device: torch.device) -> None:
        """Return the gaps in the heap to the system; over a long clip they would add up."""
        if device.type == "cpu" and len(self._entries) % _RELEASE_EVERY == 0:
            limits.release_memory()


def _bytes_of(dense: Tensor) -> memoryview:
    return dense.as_strided([dense.numel()], [1]).view(torch.uint8).numpy().data
