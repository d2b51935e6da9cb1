"""The changes that a reduced model stores. They alter shapes and types; fitting weights is up to the caller."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor, nn

from oasis.attention.patterns import parse_pattern
from oasis.networks.base import PublishedNetwork, Recurrent
from oasis.networks.inference import root_of
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.reduced import layers, legacy_int8
from oasis.networks.reduced.stand_ins import FIRST_INPUT, Description, make_stand_ins, outermost, replace_modules
from oasis.networks.reduced.wrappers import Autocast, Wrapped

HALF_TYPES = ("bfloat16", "float16")


@dataclass(frozen=True)
class Step:
    """One change to a model, as plain data: `units` maps module names to indices, and `settings` holds the rest."""

    axis: str
    units: Mapping[str, Sequence[int]] = field(default_factory=dict)
    settings: Mapping[str, Any] = field(default_factory=dict)


def remove_channels(model: nn.Module, step: Step) -> nn.Module:
    """Remove channels, in place. Keys of `step.units` are "module:in" and "module:out"."""
    for key, channels in step.units.items():
        name, _, side = key.rpartition(":")
        remove = layers.remove_outputs if side == "out" else layers.remove_inputs
        remove(root_of(model).get_submodule(name), channels)
    return model


def describe_stand_ins(step: Step) -> dict[str, Description]:
    """Return the stand-in of every module that a step removes; its settings list only those that are no identity."""
    return {name: step.settings.get("stand_ins", {}).get(name, FIRST_INPUT) for name in outermost(step.units)}


def remove_blocks(model: nn.Module, step: Step) -> nn.Module:
    """Replace blocks and branches by their stand-ins, in place."""
    replace_modules(root_of(model), make_stand_ins(root_of(model), describe_stand_ins(step)))
    return model


def restrict_heads(model: Any, step: Step) -> nn.Module:
    """Give heads of an OASIS model a local pattern, in place."""
    patterns = [list(heads) for heads in model.dit.patterns]
    for layer, heads in enumerate(patterns):
        for head in step.units.get(f"dit.blocks.{layer}.self_attention", ()):
            heads[head] = parse_pattern(step.settings["pattern"])
    model.dit.patterns = tuple(map(tuple, patterns))
    return model


def set_precision(model: nn.Module, step: Step) -> nn.Module:
    """Wrap a model in autocast, or make layers round their operands. Static int8 lives in ONNX graphs instead."""
    dtype = step.settings["dtype"]
    if dtype == "int8":
        if not is_static_int8(step):
            legacy_int8.convert_layers(root_of(model), step.units, step.settings)
    elif dtype not in HALF_TYPES:
        raise KeyError(dtype)
    elif step.settings["simulated"]:
        for name in step.units:
            _simulate(root_of(model).get_submodule(name), getattr(torch, dtype))
    else:
        return _with_autocast(model, getattr(torch, dtype))
    return model


STORED_AXES: Mapping[str, Callable[[nn.Module, Step], nn.Module]] = {
    "channels": remove_channels,
    "blocks": remove_blocks,
    "heads": restrict_heads,
    "precision": set_precision,
}
"""What applies a step of each axis that a recipe may hold, in the order of application."""


def apply_stored_steps(model: nn.Module, steps: Iterable[Step]) -> nn.Module:
    """Give a model the structure that some steps lead to, in place, and return the result."""
    for step in sorted(steps, key=lambda step: list(STORED_AXES).index(step.axis)):
        model = STORED_AXES[step.axis](model, step)
    return model


def is_static_int8(step: Step) -> bool:
    """Return whether a step quantises layers for an ONNX runtime."""
    return step.axis == "precision" and bool(step.settings.get("static"))


def has_kernels(dtype: str, device: str) -> bool:
    """Return whether a device has instructions for a 16-bit type."""
    if device != "cpu":
        return dtype == "float16" or torch.cuda.get_device_capability(device)[0] >= 8
    if dtype == "float16":
        return bool(torch.cpu._is_amx_fp16_supported())
    return bool(torch.cpu._is_avx512_bf16_supported())


def _with_autocast(model: Any, dtype: torch.dtype) -> nn.Module:
    """Use autocast, not a cast of all weights: flow fields and sampling grids need float32."""
    if isinstance(model, Recurrent):  # `oasis upscale` calls its parts, so that long videos fit into memory
        _autocast_children(model.network, dtype)
    elif isinstance(model, CustomNetwork):
        model.network, model.method = Autocast(model.network, dtype, model.method), ""
    elif isinstance(model, PublishedNetwork):
        model.network = Autocast(model.network, dtype)
    else:
        return Wrapped(model, Autocast(model, dtype))
    return model


def _autocast_children(parent: nn.Module, dtype: torch.dtype) -> None:
    for name, child in list(parent.named_children()):
        if isinstance(child, nn.ModuleDict):
            _autocast_children(child, dtype)
        else:
            setattr(parent, name, Autocast(child, dtype))


@torch.no_grad()
def _simulate(layer: Any, dtype: torch.dtype) -> None:
    def rounded(values: Tensor) -> Tensor:
        return values.to(dtype).to(values.dtype)

    layer.weight.copy_(rounded(layer.weight))
    layer.register_forward_pre_hook(lambda _, args: (rounded(args[0]), *args[1:]) if args else None)
    layer.register_forward_hook(lambda _, __, output: rounded(output))
