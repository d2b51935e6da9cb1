"""The estimator behind all importance scores.

Removing a unit changes an activation by `delta`, and the output by about `J delta`. If `g` is the gradient at that
activation for a standard normal cotangent, `(g . delta)^2` is an unbiased estimate of `|J delta|^2`. Summing the
squares over spatial cells gives many samples from one backward pass, and ignores only correlation between cells.
"""

import contextlib
import math
from collections.abc import Callable, Hashable, Sequence
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.core.runs.limits import available_memory
from oasis.errors import UserError

CELLS_PER_SIDE = 8


class NoGradient(UserError):
    """The backward pass gave no usable gradient."""


class OverLimit(MemoryError):
    """A backward pass needs more than a fixed limit, however much memory is free."""


def tap(tensor: Tensor, on_gradient: Callable[[Tensor], object]) -> Tensor:
    """Return an alias of `tensor` that passes the gradient of this one use to `on_gradient`."""
    if not torch.is_grad_enabled():
        return tensor
    alias = tensor.view_as(tensor) if tensor.requires_grad else tensor.detach().requires_grad_().clone()

    def hook(gradient: Tensor | None) -> None:
        if gradient is not None:
            on_gradient(gradient)

    alias.register_hook(hook)
    return alias


def backpropagate_noise(output: Any, effects: Sequence["Effects"], seed: int, passes: int = 1) -> None:
    """Backpropagate normal cotangents, scaled so that squared effects are mean squared errors of the output.

    Args:
        output: The result of one forward pass with hooks that add to `effects`.
        effects: What the hooks add to.
        seed: Seed of the cotangents.
        passes: The number of cotangents; each takes one backward pass.

    Raises:
        NoGradient: If the output or a gradient is not finite, or if the output is not connected to the autograd graph.
    """
    if not isinstance(output, Tensor) or not output.requires_grad:
        raise NoGradient("the output has no gradient; remove torch.no_grad() and detach() from the model's forward")
    if not output.isfinite().all():
        raise NoGradient("the output contains NaN or infinity; check the weights and the input range")
    generator = torch.Generator().manual_seed(seed)
    for remaining in reversed(range(passes)):
        for accumulator in effects:
            accumulator.begin_pass()
        noise = torch.randn(output.shape, generator=generator) / output.numel() ** 0.5
        output.backward(noise.to(output), retain_graph=remaining > 0)
        for accumulator in effects:
            accumulator.end_pass()


def memory_limit(max_bytes: float = math.inf) -> contextlib.AbstractContextManager[object]:
    """Raise MemoryError once autograd has saved too much on the CPU, where the process would be killed instead."""
    limit, sizes, total = min(max_bytes, available_memory() // 4), dict[int, int](), 0

    def pack(tensor: Tensor) -> Tensor:
        nonlocal total
        if tensor.requires_grad and tensor.device.type == "cpu":
            storage = tensor.untyped_storage()
            total += storage.nbytes() - sizes.get(storage.data_ptr(), 0)
            sizes[storage.data_ptr()] = storage.nbytes()
        if total > limit:
            kind = OverLimit if limit == max_bytes else MemoryError
            raise kind(f"the backward pass needs more than {limit / 2**30:.1f} GiB; use a smaller --crop")
        return tensor.detach()

    return torch.autograd.graph.saved_tensors_hooks(pack, lambda tensor: tensor)


def cell_sums(values: Tensor, unit_dim: int, per_side: int = CELLS_PER_SIDE) -> Float[Tensor, "units cells"]:
    """Sum values over spatial cells: a grid over the last two other dimensions, or as many runs of tokens."""
    values = values.detach().float().movedim(unit_dim, 0)
    if values.ndim < 4:
        values = values.reshape(len(values), -1)
        return values @ _bins(values.shape[1], per_side**2, values)
    planes = values.flatten(1, -3).sum(1)
    rows, columns = (_bins(side, per_side, values) for side in planes.shape[1:])
    return (rows.T @ planes @ columns).flatten(1)


def _bins(length: int, count: int, like: Tensor) -> Float[Tensor, "length count"]:
    return F.one_hot(torch.arange(length, device=like.device) * count // length, count).to(like)


class Effects:
    """Accumulates `g . delta` by key over the calls of one pass, and its square over passes."""

    def __init__(self) -> None:
        self.passes = 0
        self._cells: dict[Hashable, Tensor] = {}
        self._squares: dict[Hashable, Tensor] = {}

    def begin_pass(self) -> None:
        """Discard what an unfinished pass left."""
        self._cells.clear()

    def add(self, key: Hashable, cells: Float[Tensor, "units cells"]) -> None:
        """Add one call's effects; a unit that runs several times is summed before it is squared."""
        self._cells[key] = self._cells.get(key, 0) + cells

    def end_pass(self) -> None:
        """Square the effects of the finished pass; `NoGradient` if one is not finite."""
        squares = {key: cells.double().square().sum(1).cpu() for key, cells in self._cells.items()}
        if not all(values.isfinite().all() for values in squares.values()):
            raise NoGradient("the gradient contains NaN or infinity; look for sqrt, log or a division at zero")
        for key, values in squares.items():
            self._squares[key] = self._squares.get(key, 0) + values
        self.passes += 1

    def means(self) -> dict[Any, Float[Tensor, "units"]]:
        """Return the estimated mean squared output error of every unit that a gradient reached."""
        return {key: squares / self.passes for key, squares in self._squares.items()}
