"""What a script gets where it reads a value that the simulated GPU has not computed.

It gets zeros first. `oasis.profiling.scripts.value_trials` then runs it with other values, to see whether they
decide its work.
"""

from __future__ import annotations

import math
import sys
import traceback
import weakref
from collections.abc import Callable, Collection, Sequence
from typing import Any

import torch
from torch import Tensor

from ..formulas import name_of
from ..recording.lines import line_of
from ..recording.storages import storage_of

_MOST_NUMBERS = 64
_LOGIC: dict[str, Callable[[Sequence[bool]], bool]] = {
    **dict.fromkeys(("all", "mul", "bitwise_and", "logical_and", "_to_copy", "clone"), all),
    **dict.fromkeys(("any", "bitwise_or", "logical_or"), any),
    **dict.fromkeys(("bitwise_not", "logical_not"), lambda values: not values[0]),
}


class InventedValues:
    """The values of one run. A *site* is an instruction of the script that reads one.

    Args:
        level: The number that the changed sites get in place of 0, or 0 if none is changed.
        sites: The changed sites, or None for all.
        on_first_read: Gets each site once, and whether it reads numbers rather than frames.
    """

    def __init__(
        self,
        level: float = 0.0,
        sites: Collection[str] | None = None,
        on_first_read: Callable[[str, bool], None] = lambda site, is_number: None,
    ) -> None:
        self._level = level
        self._sites = sites
        self._on_first_read = on_first_read
        self._seen: set[str] = set()

    def number(self, *, is_number: bool = True) -> float:
        """Return the value for the running site."""
        site = _running_site()
        if site not in self._seen:
            self._seen.add(site)
            self._on_first_read(site, is_number)
        return self._level if self._sites is None or site in self._sites else 0.0

    def fill(self, tensor: Tensor) -> None:
        """Fill a tensor on the CPU for the running site. Changed frames are noise, and changed indices are 1."""
        level = self.number(is_number=holds_numbers(tensor))
        if not level:
            fill_with_zeros(tensor)
            return
        distinct = tensor[tuple(slice(None if stride else 1) for stride in tensor.stride())]
        if tensor.dtype == torch.uint8:
            distinct.random_(1, 256)
        elif tensor.is_floating_point() and not holds_numbers(tensor):
            distinct.uniform_(0, 2 * level)
        else:
            distinct.fill_(level if tensor.is_floating_point() else 1)


def holds_numbers(tensor: Tensor) -> bool:
    """Return whether a tensor holds scores or indices, rather than frames."""
    return tensor.ndim < 2 or tensor.numel() <= _MOST_NUMBERS


def fill_with_zeros(tensor: Tensor) -> None:
    """Zero a tensor on the CPU, where torch 2.4 has no such kernel for float8."""
    is_float8 = tensor.is_floating_point() and tensor.element_size() == 1
    (tensor.view(torch.uint8) if is_float8 else tensor).zero_()


def _running_site() -> str:
    for frame, number in traceback.walk_stack(sys._getframe(1)):
        if line := line_of(frame, number):
            return f"{line}+{frame.f_lasti}"
    return ""


class OrdinaryTruths:
    """The conditions that need no invented value: results are finite, and no two numbers are equal by chance.

    So the test of BasicVSR for a mirrored clip is false, and so is a search for NaN.
    """

    def __init__(self) -> None:
        self._truths: Any = weakref.WeakKeyDictionary()

    def of(self, tensor: Tensor) -> bool | None:
        """Return the value of all elements of a tensor, if it is known."""
        with torch._C.DisableTorchFunction():
            storage = storage_of(tensor)
        return None if storage is None else self._truths.get(storage)

    def follow(self, func: Any, args: Sequence[Any], result: Any) -> None:
        """Note the value of an operator's result, if that follows from the two assumptions."""
        if isinstance(result, Tensor) and result.dtype == torch.bool:
            self.set(result, self._truth(name_of(func), args, result))

    def set(self, tensor: Tensor, truth: bool | None) -> None:
        """Note the value of all elements of a tensor, or that it is unknown."""
        with torch._C.DisableTorchFunction():
            storage = storage_of(tensor)
        if storage is not None and (truth is not None or storage in self._truths):
            self._truths[storage] = truth

    def _truth(self, name: str, args: Sequence[Any], result: Tensor) -> bool | None:
        if name in ("isnan", "isinf", "isposinf", "isneginf"):
            return False
        if name in ("eq", "ne") and args[0].is_floating_point():
            if args[0] is args[1]:
                return name == "eq"
            is_infinity = isinstance(args[1], float) and math.isinf(args[1])
            return name == "ne" if is_infinity or result.numel() == 1 else None
        values: list[Any] = [self.of(value) for value in args if isinstance(value, Tensor)] if name in _LOGIC else []
        return _LOGIC[name](values) if values and None not in values else None
