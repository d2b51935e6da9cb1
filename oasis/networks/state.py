"""Keep a model's state from leaking: into the next clip, into the user's own object, or into the random generators."""

import contextlib
import copy
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, TypeVar

import torch
from torch import Tensor, nn

from oasis.core.runs.user_code import SHARED_STATE, ImportScope

_Module = TypeVar("_Module", bound=nn.Module)
_TORCH_INTERNALS = frozenset(vars(nn.Module())) - {"_buffers", "_modules"}


def copy_module(module: _Module) -> _Module:
    """Deep-copy a module, including one that holds tensors with a gradient history (as `weight_norm` leaves them)."""
    attributes = (
        value for layer in module.modules() for value in (*vars(layer).values(), *layer.buffers(recurse=False))
    )
    memo = {
        id(value): value.detach().clone() for value in attributes if isinstance(value, Tensor) and not value.is_leaf
    }
    return copy.deepcopy(module, memo)


@contextlib.contextmanager
def preserved_state(root: object) -> Iterator[None]:
    """Undo what a block does to the attributes, containers and buffers that are reachable from `root`.

    The blocks of several threads take turns, or each would see the state of the other.
    """
    with SHARED_STATE, contextlib.ExitStack() as stack:
        for action in reversed(_restoring_actions(root)):
            stack.callback(action)
        yield


def _restoring_actions(root: object) -> list[Callable[[], object]]:
    restore: list[Callable[[], object]] = []
    visited: set[int] = set()
    todo = [root]
    while todo:
        value = todo.pop()
        if id(value) not in visited:
            visited.add(id(value))
            todo += _snapshot(value, restore)
    return restore


def _snapshot(value: Any, restore: list[Callable[[], object]]) -> list[Any]:
    """Add an action that restores `value`, and return the objects that it refers to."""
    if isinstance(value, nn.Parameter | type | ModuleType | FunctionType | ImportScope):
        return []
    if isinstance(value, Tensor):
        if not value.is_meta and value.layout == torch.strided:
            restore.append(partial(_restore_tensor, value, value.detach().clone()))
        return []
    if isinstance(value, MethodType):
        return [value.__self__]
    if isinstance(value, tuple):
        return list(value)
    if isinstance(value, list | deque | set):
        restore.append(partial(_refill, value, list(value)))
        return list(value)
    content = value if isinstance(value, dict) else getattr(value, "__dict__", None)
    if not isinstance(content, dict):
        return []
    restore.append(partial(_refill, content, dict(content)))
    return [item for name, item in content.items() if not (isinstance(value, nn.Module) and name in _TORCH_INTERNALS)]


def _restore_tensor(tensor: Tensor, saved: Tensor) -> None:
    if not torch.equal(tensor, saved):
        tensor.data = saved


def _refill(container: Any, content: Any) -> None:
    if isinstance(container, dict):
        for name in container.keys() - content.keys():
            del container[name]
        for name, value in content.items():
            if name not in container or container[name] is not value:
                container[name] = value
        return
    container.clear()
    (container.update if isinstance(container, set) else container.extend)(content)
