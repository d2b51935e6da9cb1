"""Keep a number for every element of the tensors that derive from a model's input.

A shadow belongs to a storage, so a view of a tensor is the same view of its shadow, and views need no rules. It holds
one number for a run of equal ones, such as the channels of a token, and is therefore far smaller than its tensor.
"""

from __future__ import annotations

import math
import weakref
from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from ...core.versions import zip_strict
from ...core.versions.pytorch import lasting_storage, nbytes
from .sources import OUTSIDE, Source, Sources


@dataclass(eq=False)
class Shadow:
    """The numbers of one storage.

    Attributes:
        sizes: The storage as an array of bytes.
        numbers: An axis for each of `sizes`. It has the length 1 where the numbers repeat, as the last one always does.
        born: When the storage got its shadow, in calls of `Shadows.write`.
        written: When it was last written.
        source: The newest source of its numbers; None if it has no positions.
        layer: The last attention call that its values depend on.
    """

    sizes: Sequence[int]
    numbers: Tensor
    born: int
    written: int = 0
    source: Source | None = None
    layer: int = 0

    def view(self, tensor: Tensor) -> Tensor | None:
        """Return the numbers of a tensor as a view; None if one of its dimensions crosses axes of `sizes`."""
        unit = tensor.element_size()
        start = self._digits(int(tensor.storage_offset()) * unit)
        steps = [self._digits(stride * unit if n > 1 else 0) for stride, n in zip_strict(tensor.stride(), tensor.shape)]
        for axis, size in enumerate(self.sizes):
            if start[axis] + sum(step[axis] * (n - 1) for step, n in zip_strict(steps, tensor.shape)) >= size:
                return None
        strides = [stride if n > 1 else 0 for stride, n in zip_strict(self.numbers.stride(), self.numbers.shape)]
        offset, *moves = (sum(map(math.prod, zip_strict(digits, strides))) for digits in (start, *steps))
        return self.numbers.as_strided(tensor.shape, moves, offset)

    def _digits(self, distance: int) -> list[int]:
        digits = []
        for size in reversed(self.sizes[1:]):
            distance, digit = divmod(distance, size)
            digits.append(digit)
        return [distance, *reversed(digits)]

    def flattened(self, run: int) -> "Shadow":
        """Return the same shadow with one number for every `run` bytes, which must divide the last of `sizes`."""
        numbers = self.numbers.expand(*self.sizes[:-1], self.sizes[-1] // run).reshape(-1, 1).contiguous()
        return Shadow((len(numbers), run), numbers, self.born, self.written, self.source, self.layer)


class Shadows:
    """The shadows of all live storages."""

    def __init__(self, sources: Sources) -> None:
        self.sources = sources
        self.writes = 0
        self._by_storage = weakref.WeakKeyDictionary[torch.UntypedStorage, Shadow]()

    def of(self, tensor: Tensor) -> Shadow | None:
        """Return the shadow of a tensor's storage, if it has one."""
        storage = storage_of(tensor)
        shadow = None if storage is None else self._by_storage.get(storage)
        is_resized = storage is not None and shadow is not None and math.prod(shadow.sizes) != storage.nbytes()
        return None if is_resized else shadow

    def read(self, tensor: Tensor) -> Tensor:
        """Return the number of every element. The result must not be changed."""
        shadow = self.of(tensor)
        if shadow is None:
            return self.constant(OUTSIDE, tensor).expand(tensor.shape)
        numbers = shadow.view(tensor)
        for run in (shadow.sizes[-1], math.gcd(shadow.sizes[-1], tensor.element_size())):
            numbers = shadow.flattened(run).view(tensor) if numbers is None else numbers
        assert numbers is not None
        return numbers.to(self.sources.dtype)

    def constant(self, number: int, like: Tensor) -> Tensor:
        """Return one number, on the device that holds the shadow of a tensor."""
        return torch.full((), number, dtype=self.sources.dtype, device="cpu" if like.is_meta else like.device)

    def write(self, tensor: Tensor, numbers: Tensor, layer: int = 0) -> None:
        """Set the numbers of a tensor, which broadcast to its shape. `layer` is that of `Shadow`."""
        if (storage := storage_of(tensor)) is None:
            return
        self.writes += 1
        numbers = compact(numbers.expand(tensor.shape)).to(self.constant(OUTSIDE, tensor), copy=True)
        dims = sorted((dim for dim, n in enumerate(tensor.shape) if n > 1), key=tensor.stride, reverse=True)
        shadow, source = self.of(tensor), self.sources.of(int(numbers.max()))
        born = shadow.born if shadow else self.writes
        if nbytes(tensor) == storage.nbytes() and _dense_bytes(tensor, dims) == nbytes(tensor):
            shadow = Shadow(*_in_memory_order(tensor, numbers, dims), born)
        else:
            shadow = shadow or Shadow((storage.nbytes(),), self.constant(OUTSIDE, tensor)[None], born)
            shadow = _with_part(shadow, tensor, numbers, dims)
        shadow.written, shadow.source, shadow.layer = self.writes, source or shadow.source, max(layer, shadow.layer)
        self._by_storage[storage] = shadow


def storage_of(tensor: Tensor) -> torch.UntypedStorage | None:
    """Return the storage of a tensor; None if it is empty, or no plain array."""
    is_plain = type(tensor).__torch_dispatch__ is Tensor.__torch_dispatch__ and tensor.layout == torch.strided
    has_storage = is_plain and not tensor.is_nested and torch._C._has_storage(tensor) and tensor.numel() > 0
    return lasting_storage(tensor) if has_storage else None


def unexpanded(tensor: Tensor) -> Tensor:
    """Return a view in which the dimensions that only repeat memory have the length 1."""
    return tensor[tuple(slice(None) if stride else slice(1) for stride in tensor.stride())]


def compact(numbers: Tensor) -> Tensor:
    """Return a view in which all dimensions along which the numbers are equal have the length 1."""
    numbers = unexpanded(numbers)
    for dim in reversed(range(numbers.ndim)):
        first, last = numbers.narrow(dim, 0, 1), numbers.narrow(dim, -1, 1)
        if numbers.shape[dim] > 1 and torch.equal(first, last) and torch.equal(first.expand_as(numbers), numbers):
            numbers = first
    return numbers


def _dense_bytes(tensor: Tensor, dims: Sequence[int]) -> int:
    """Return how many adjacent bytes the innermost of some dimensions cover; they are sorted by falling stride."""
    run = 1
    for dim in reversed(dims):
        if tensor.stride(dim) != run:
            break
        run *= tensor.shape[dim]
    return run * tensor.element_size()


def _in_memory_order(tensor: Tensor, numbers: Tensor, dims: Sequence[int]) -> tuple[list[int], Tensor]:
    """Return `sizes` and `numbers` of a `Shadow`. Neighbouring axes are merged if both repeat, or neither does."""
    sizes: list[int] = []
    varies: list[bool] = []
    for size, is_varying in [*((tensor.shape[d], numbers.shape[d] > 1) for d in dims), (tensor.element_size(), False)]:
        if varies[-1:] == [is_varying]:
            sizes[-1] *= size
        else:
            sizes.append(size)
            varies.append(is_varying)
    others = [dim for dim in range(tensor.ndim) if dim not in dims]
    shape = [size if is_varying else 1 for size, is_varying in zip_strict(sizes, varies)]
    return sizes, numbers.permute([*others, *dims]).contiguous().view(shape)


def _with_part(shadow: Shadow, tensor: Tensor, numbers: Tensor, dims: Sequence[int]) -> Shadow:
    """Return a shadow in which a part of the storage has new numbers, with runs as long as that part allows."""
    current = shadow.view(tensor)
    if current is not None and bool((unexpanded(current) == numbers).all()):
        return shadow
    unit, run = tensor.element_size(), _dense_bytes(tensor, [dim for dim in dims if numbers.shape[dim] == 1])
    jumps = [tensor.stride(dim) * unit for dim in dims if tensor.stride(dim) * unit >= run]
    run = math.gcd(shadow.sizes[-1], run, tensor.storage_offset() * unit, *jumps)
    shadow = shadow.flattened(run)
    shadow.numbers = shadow.numbers.to(numbers.dtype)
    target = shadow.view(tensor)
    if target is None:  # a dimension runs through several runs, in steps that are shorter than one
        shadow = shadow.flattened(math.gcd(run, unit))
        target = shadow.view(tensor)
    assert target is not None
    with torch.inference_mode():  # the shadow may have been made in that mode
        unexpanded(target).copy_(numbers)
    return shadow
