"""Modules that stand in for removed blocks and branches. They are built from JSON values and work at any size.

The description of a stand-in is `{"container": ..., "outputs": [...]}`, with one entry for each value that the removed
module returned:

- `{"kind": "input", "path": ...}`: one of its arguments;
- `{"kind": "gain", "path": ..., "dim": ..., "width": ...}`: an argument times one factor per channel;
- `{"kind": "zeros" or "mean", "path": ..., "dim": ..., "width": ..., "sizes": ...}`: one constant per channel. A size
  is a number, or `[dim, numerator, denominator, offset]` for `(n * numerator + offset) // denominator`, where `n` is
  the size of the argument along `dim`;
- `{"kind": "none"}`.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

Description = Mapping[str, Any]
FIRST_INPUT: Description = {"container": "", "outputs": [{"kind": "input", "path": [0]}]}
"""The description of `Skip`."""
_CONTAINERS: Mapping[str, Any] = {"tuple": tuple, "list": list}


class Skip(nn.Module):
    """Stands in for a removed block: returns its first argument."""

    def forward(self, x: Tensor, *_: Any, **__: Any) -> Tensor:
        """Return the input."""
        return x


class Output(nn.Module):
    """One value that a stand-in returns; `value` holds its factor or constant for each channel."""

    value: Tensor

    def __init__(self, description: Description) -> None:
        super().__init__()
        self.kind, self.path = description["kind"], tuple(description.get("path", ()))
        if self.kind not in ("input", "none", "gain", "zeros", "mean"):
            raise KeyError(self.kind)
        self.is_per_channel = self.kind not in ("input", "none")
        if self.is_per_channel:
            self.dim, self.sizes = int(description["dim"]), list(description.get("sizes", ()))
            self.register_buffer("value", torch.full((description["width"],), float(self.kind == "gain")))

    def argument(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the argument from which the value or its shape is taken."""
        value = args[self.path[0]] if isinstance(self.path[0], int) else kwargs[self.path[0]]
        for index in self.path[1:]:
            value = value[index]
        return value

    def forward(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Return the value for the arguments of the removed module."""
        if self.kind == "none":
            return None
        source = self.argument(args, kwargs)
        if self.kind == "input":
            return source
        value = self.value.to(source.dtype).view([-1] + [1] * (-self.dim - 1))
        if self.kind == "gain":
            return source * value
        sizes = [size if isinstance(size, int) else _scaled(source, *size) for size in self.sizes]
        sizes[self.dim] = self.value.shape[0]
        return value.expand(sizes).clone(memory_format=torch.contiguous_format)  # the caller may change it in place

    def extra_repr(self) -> str:
        """Return the kind of value."""
        return str(self.kind)

    def _load_from_state_dict(self, state_dict: Mapping[str, Tensor], prefix: str, *args: Any, **kwargs: Any) -> None:
        if self.is_per_channel and f"{prefix}value" in state_dict:  # the channels axis may have narrowed the branch
            self.value = self.value.new_zeros(state_dict[f"{prefix}value"].numel())
        super()._load_from_state_dict(state_dict, prefix, *args, **kwargs)


class StandIn(nn.Module):
    """Takes the arguments of a removed module, and returns values of the same shapes at almost no cost."""

    def __init__(self, description: Description) -> None:
        super().__init__()
        self.container = description["container"]
        self.outputs: Any = nn.ModuleList(Output(output) for output in description["outputs"])

    def forward(self, *args: Any, **kwargs: Any) -> Any:
        """Return a tensor, or a tuple or list of values."""
        values = [output(args, kwargs) for output in self.outputs]
        return _CONTAINERS[self.container](values) if self.container else values[0]


def make_stand_ins(root: nn.Module, descriptions: Mapping[str, Description]) -> dict[str, nn.Module]:
    """Return a stand-in for some modules, by name and on their device. Means and gains are not fitted."""
    stand_ins: dict[str, nn.Module] = {}
    for name, description in descriptions.items():
        removed = root.get_submodule(name)
        weight = next(removed.parameters(), torch.zeros(()))
        stand_in = Skip() if description == FIRST_INPUT else StandIn(description)
        stand_ins[name] = stand_in.to(weight.device, weight.dtype).train(removed.training)
    return stand_ins


def replace_modules(root: nn.Module, stand_ins: Mapping[str, nn.Module]) -> None:
    """Replace modules in place, under every name that they have."""
    replacements = {root.get_submodule(name): stand_in for name, stand_in in stand_ins.items()}
    for parent in list(root.modules()):
        for name, child in list(parent._modules.items()):  # not a dict in a TorchScript module
            if child in replacements:
                parent._modules[name] = replacements[child]


def is_inside(name: str, parents: Collection[str]) -> bool:
    """Return whether a module is a descendant of one of `parents`."""
    return any(name.startswith(f"{parent}.") for parent in parents)


def outermost(names: Collection[str]) -> list[str]:
    """Return the modules that do not lie inside another one of `names`."""
    return [name for name in names if not is_inside(name, names)]


def _scaled(source: Tensor, dim: int, numerator: int, denominator: int, offset: int) -> int:
    size = source.shape[dim]
    return size if numerator == denominator else (size * numerator + offset) // denominator
