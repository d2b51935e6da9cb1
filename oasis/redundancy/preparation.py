"""Bring a loaded model into the form that is analysed."""

from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor, nn

from oasis.deploy.dispatch import remove_graphs
from oasis.networks.reduced.folding import apply_folds
from oasis.upscale.network import default_dtype


def prepare(model: nn.Module, folds: Mapping[str, Any]) -> None:
    """Fold computed weights into plain layers, and let a reduced model run in PyTorch, in place."""
    remove_graphs(model)
    apply_folds(model, folds)


def use_default_dtype(model: nn.Module, device: str) -> bool:
    """Give a model the 16-bit type in which `oasis upscale` would run it, in place; return whether it has one."""
    dtype = default_dtype(model, device)
    if dtype in (None, torch.float32):
        return False
    model.to(dtype).register_forward_pre_hook(_cast_input)
    return True


def _cast_input(model: Any, args: tuple[Tensor, ...]) -> tuple[Tensor, ...]:
    return args[0].to(model.dtype), *args[1:]
