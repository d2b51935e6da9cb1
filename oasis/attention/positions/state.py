"""Read what can decide where a forward pass puts its tokens: its arguments, and the attributes of its modules."""

from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Mapping
from typing import Any

from torch import Tensor, nn

MAX_KEY_VALUES = 2**16
"""Integer arguments, such as shapes and masks, are compared by value up to this size. Larger ones are always traced."""
_MODULE_INTERNALS = frozenset(vars(nn.Module())) - {"_buffers"}


def signature(value: Any) -> Hashable:
    """Return all of an argument that can decide where tokens go: shapes, integers and names, but no real numbers."""
    if isinstance(value, Tensor):
        if value.is_floating_point() or value.is_complex() or value.is_meta:
            return value.shape
        return (value.shape, *value.flatten().tolist()) if value.numel() <= MAX_KEY_VALUES else object()
    if isinstance(value, Mapping):
        return tuple((str(name), signature(item)) for name, item in value.items())
    if isinstance(value, list | tuple):
        return tuple(map(signature, value))
    return value if isinstance(value, int | str | range) else type(value).__qualname__


def settings_of(module: nn.Module) -> Hashable:
    """Return the attributes of a module and its submodules that can decide where tokens go, such as a window size."""
    return tuple(
        (name, value if isinstance(value, int | str) else signature(value) if type(value) is tuple else type(value))
        for part in module.modules()
        for name, value in vars(part).items()
        if name[0] != "_" and name != "forward" and value is not None and not isinstance(value, Tensor)
    )


def state_of(module: nn.Module, arguments: Mapping[str, Any]) -> list[Any]:
    """Return all places where a pass can keep something for a later one: attributes, buffers and arguments."""
    attributes = (value for x in module.modules() for name, value in vars(x).items() if name not in _MODULE_INTERNALS)
    return [*attributes, *arguments.values()]


def leaves(values: Iterable[object], depth: int = 4) -> Iterator[Tensor | int | float | str | None]:
    """Yield the tensors and plain values in containers and in the attributes of objects, other than modules."""
    for value in values:
        if value is None or isinstance(value, Tensor | int | float | str):
            yield value
        elif depth and not callable(value):
            items = value.values() if isinstance(value, dict) else getattr(value, "__dict__", {}).values()
            yield from leaves(value if isinstance(value, list | tuple | deque) else items, depth - 1)


def reachable_tensors(values: Iterable[object]) -> list[Tensor]:
    """Return the tensors among the `leaves` of some values."""
    return [leaf for leaf in leaves(values) if isinstance(leaf, Tensor)]
