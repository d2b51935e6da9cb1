"""The standard layers whose channels can be removed, and the removal itself."""

from collections.abc import Collection
from typing import Any

import torch
from torch import Tensor, nn

from oasis.networks.deploy.calibration import TRANSPOSED

CONVOLUTIONS = (nn.Conv1d, nn.Conv2d, nn.Conv3d, *TRANSPOSED)
_CHANNEL_NORMS = (nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d, nn.InstanceNorm2d)


def _is_plain(layer: nn.Module, kinds: tuple[type[nn.Module], ...]) -> bool:
    """Return whether a layer computes exactly as one of `kinds`: no other forward, and no reparametrised weight."""
    return any(type(layer).forward is kind.forward for kind in kinds) and "weight" in layer._parameters


def is_dense(layer: nn.Module) -> bool:
    """Return whether every output channel of a layer reads every input channel."""
    return _is_plain(layer, (nn.Linear, *CONVOLUTIONS)) and getattr(layer, "groups", 1) == 1


def is_per_channel(layer: Any) -> bool:
    """Return whether a layer has weights for each channel and never mixes channels."""
    if _is_plain(layer, CONVOLUTIONS):
        return bool(1 < layer.groups == layer.in_channels == layer.out_channels)
    return _is_plain(layer, _CHANNEL_NORMS) or (_is_plain(layer, (nn.PReLU,)) and layer.num_parameters > 1)


def is_group_norm(layer: nn.Module) -> bool:
    """Return whether a layer is a plain GroupNorm, from which whole groups of channels can be removed."""
    return _is_plain(layer, (nn.GroupNorm,))


def filters(layer: Any) -> Tensor:
    """Return a view of a dense layer's weight, with output channels first and input channels second."""
    return layer.weight.transpose(0, 1) if isinstance(layer, TRANSPOSED) else layer.weight


def channel_dim(layer: Any, source: Tensor) -> int:
    """Return the negative index of the channel dimension in a layer's input and output."""
    if isinstance(layer, (nn.Linear, *CONVOLUTIONS)):
        return 1 - layer.weight.ndim
    return 1 - source.ndim


def widths(layer: Any) -> tuple[int, int]:
    """Return the numbers of input and output channels."""
    if is_dense(layer):
        return filters(layer).shape[1], len(filters(layer))
    if isinstance(layer, nn.GroupNorm):
        return layer.num_channels, layer.num_channels
    width = layer.num_features if isinstance(layer, _CHANNEL_NORMS) else len(layer.weight)
    return width, width


def remaining(width: int, removed: Collection[int]) -> list[int]:
    """Return the channels that stay."""
    return sorted(set(range(width)).difference(removed))


def remove_inputs(layer: Any, channels: Collection[int]) -> None:
    """Remove input channels of a dense layer, in place."""
    keep = remaining(widths(layer)[0], channels)
    layer.weight = _selected(layer.weight, 0 if isinstance(layer, TRANSPOSED) else 1, keep)
    setattr(layer, "in_features" if isinstance(layer, nn.Linear) else "in_channels", len(keep))


def remove_outputs(layer: Any, channels: Collection[int]) -> None:
    """Remove output channels of a dense or per-channel layer, or whole groups of a GroupNorm, in place."""
    keep = remaining(widths(layer)[1], channels)
    sizes = ["out_features", "out_channels", "num_features", "num_parameters", "num_channels"]
    weight_dim = int(is_dense(layer) and isinstance(layer, TRANSPOSED))
    if isinstance(layer, nn.GroupNorm):
        layer.num_groups = layer.num_groups * len(keep) // layer.num_channels
    if is_per_channel(layer):
        sizes += ["in_channels", "groups"]
    for name in ("weight", "bias", "running_mean", "running_var"):
        if getattr(layer, name, None) is not None:
            setattr(layer, name, _selected(getattr(layer, name), weight_dim if name == "weight" else 0, keep))
    vars(layer).update({name: len(keep) for name in sizes if name in vars(layer)})


def _selected(tensor: Tensor, dim: int, keep: list[int]) -> Tensor:
    part = tensor.detach().index_select(dim, torch.tensor(keep, device=tensor.device))
    if tensor.ndim == 4 and not tensor.is_contiguous():  # the memory format decides the speed
        part = part.contiguous(memory_format=torch.channels_last)
    return nn.Parameter(part, requires_grad=tensor.requires_grad) if isinstance(tensor, nn.Parameter) else part
