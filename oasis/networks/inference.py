"""Run a loaded model, and look inside the loader's wrappers."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.core.runs.failures import noting_out_of_memory
from oasis.core.runs.seeding import seeded
from oasis.model.spandrel import SpandrelNetwork
from oasis.networks.base import PublishedNetwork
from oasis.networks.stack.capabilities import capabilities_of


def root_of(model: nn.Module) -> nn.Module:
    """Return the user's module inside the loader's wrappers; unit names are relative to it."""
    while isinstance(model, PublishedNetwork | SpandrelNetwork):
        model = model.network
    return model


def is_frame_wise(model: nn.Module) -> bool:
    """Return whether a model is known to see one frame at a time."""
    return capabilities_of(model).is_frame_wise


def convention_of(model: Any) -> dict[str, Any] | None:
    """Return the declared fields of the calling convention of a user's model; None for other models."""
    return model.convention.declared() if capabilities_of(model).is_user_code else None


def forward_clip(model: nn.Module, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
    """Run a model on a whole clip in one call, without gradients, and with the same random seed every time.

    This is the bare module, for ranking its units; video goes through `oasis.networks.stack`. The output is in float32.
    """
    with torch.no_grad(), seeded(), noting_out_of_memory():
        return model(lq).float()


@contextlib.contextmanager
def hooked(
    root: nn.Module,
    names: Iterable[str],
    *,
    before: Callable[..., Any] | None = None,
    after: Callable[..., Any] | None = None,
) -> Iterator[None]:
    """Hook into some modules for a block. A hook gets the name, the module, its args and kwargs, and any output."""
    with contextlib.ExitStack() as hooks:
        for name in names:
            module = root.get_submodule(name)
            if before:
                hooks.enter_context(module.register_forward_pre_hook(partial(before, name), with_kwargs=True))
            if after:
                hooks.enter_context(module.register_forward_hook(partial(after, name), with_kwargs=True))
        yield
