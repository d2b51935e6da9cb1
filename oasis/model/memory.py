"""What a network needs to know to save memory while it runs."""

import torch
from torch import Tensor
from torch.utils._python_dispatch import _get_current_dispatch_mode_stack

from oasis.core.runs import limits


def free_bytes(device: torch.device) -> int:
    """Return the free memory of a device, including what torch has reserved there but not allocated."""
    if device.type != "cuda":
        return limits.available_memory()
    return torch.cuda.mem_get_info(device)[0] + torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)


def is_plain_inference(result: Tensor) -> bool:
    """Return whether a network may save memory by other operators than its published ones.

    It may not while autograd, a compiler or a FLOP counter records them. `result` is the output of one of its layers.
    """
    if result.requires_grad or torch.compiler.is_compiling() or torch.jit.is_tracing():  # type: ignore[attr-defined]
        return False
    return all(getattr(mode, "allows_other_operators", False) for mode in _get_current_dispatch_mode_stack())
