"""Run a loaded model, and look inside the loader's wrappers."""

from collections.abc import Iterable
from typing import Any

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.model.spandrel import SpandrelNetwork
from oasis.networks.base import PublishedNetwork, SingleImage
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.state import seeded
from oasis.runs.failures import noting_out_of_memory


def root_of(model: nn.Module) -> nn.Module:
    """Return the user's module inside the loader's wrappers; unit names are relative to it."""
    while isinstance(model, PublishedNetwork | SpandrelNetwork):
        model = model.network
    return model


def is_frame_wise(model: nn.Module) -> bool:
    """Return whether a model is known to see one frame at a time."""
    return model.convention.is_frame_wise if isinstance(model, CustomNetwork) else isinstance(model, SingleImage)


def forward_clip(model: nn.Module, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
    """Run a model on a whole clip in one call, without gradients, and with the same random seed every time.

    Unlike `oasis.upscale.upscale`, it does not tile, check, clamp or round the output, which is in float32.
    """
    with torch.no_grad(), seeded(), noting_out_of_memory():
        return model(lq).float()


def tensors_in(values: Iterable[Any]) -> list[Tensor]:
    """Return the tensors among the arguments or results of an operator, including those in lists and tuples."""
    items = (item for value in values for item in (value if isinstance(value, list | tuple) else [value]))
    return [item for item in items if isinstance(item, Tensor)]
