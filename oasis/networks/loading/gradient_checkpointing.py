"""Turn off gradient checkpointing, which recomputes activations during the backward pass.

It does not change the output, but a checkpointed block runs without a graph, and runs again after the hooks of an
analysis have left. Architectures such as VRT and PSRT have no option to turn it off.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import torch.utils.checkpoint
from torch import nn

from oasis.core.observer.patching import patched


class _DirectCall:
    @staticmethod
    def apply(function: Callable[..., Any], _preserve_rng_state: bool, *args: Any) -> Any:
        return function(*args)


def _no_bookkeeping(*_: Any, **__: Any) -> Iterator[None]:
    yield


def disabled() -> contextlib.AbstractContextManager[None]:
    """Make `torch.utils.checkpoint.checkpoint` a plain call for a block.

    What that function calls is replaced, not the function itself, because user code binds it when it is imported.
    """
    replacements = {
        "CheckpointFunction": _DirectCall,
        "_checkpoint_without_reentrant_generator": _no_bookkeeping,
        "_checkpoint_without_reentrant_generator_impl": _no_bookkeeping,
        "warnings": SimpleNamespace(warn=lambda *_, **__: None),  # its advice on use_reentrant no longer applies
    }
    known = {name: value for name, value in replacements.items() if hasattr(torch.utils.checkpoint, name)}
    return patched(torch.utils.checkpoint, known)


def remove_wrappers(network: nn.Module) -> None:
    """Undo fairscale's ``checkpoint_wrapper``. It holds a weak reference, so a copy would run the original's layers."""
    for module in network.modules():
        forward = vars(module).get("forward")
        if isinstance(forward, functools.partial) and getattr(forward.func, "__name__", "") == "_checkpointed_forward":
            del module.forward
