"""Use GPUs in the compute mode EXCLUSIVE_PROCESS, on which only one process at a time may have a CUDA context.

A context lasts as long as its process. On such GPUs every piece of GPU work therefore gets a process of its own, and
the benchmark and its workers never create a context.
"""

import functools
import subprocess
from collections.abc import Callable
from typing import Any, TypeVar

import torch

from oasis.benchmark.methods import isolation
from oasis.errors import UserError

T = TypeVar("T")


def is_exclusive(device: str) -> bool:
    """Return whether a device is a GPU on a machine with exclusive GPUs."""
    return device.startswith("cuda") and "Exclusive_Process" in _compute_modes()


def is_held() -> bool:
    """Return whether this process has a CUDA context, as it does when the caller has put a model on a GPU."""
    return torch.cuda.is_initialized() and any(map(torch._C._cuda_hasPrimaryContext, range(torch.cuda.device_count())))


def call_on(device: str, context: str, function: Callable[..., T], *arguments: Any) -> T:
    """Call a function that uses a device: in this process, unless that would keep others off an exclusive GPU.

    Args:
        device: The device.
        context: The start of the error message if the other process crashes.
        function: An importable function. Its arguments and its result must be picklable.
        *arguments: Passed to the function.

    Returns:
        The function's result.
    """
    if is_exclusive(device) and not (isolation.is_child() or is_held()):
        return isolation.call_isolated(context, function, *arguments)
    return function(*arguments)


def keep_for_caller(device: str, *, has_objects: bool) -> bool:
    """Return whether this process must do all GPU work, because it has the GPU or the caller's objects need it."""
    if has_objects and is_exclusive(device):
        torch.zeros(1, device=device)
    return is_exclusive(device) and is_held()


def check_free(device: str, title: str) -> None:
    """Raise UserError if a method that needs a process of its own cannot get the GPU."""
    if is_exclusive(device) and is_held():
        raise UserError(
            f"{title} runs in its own process, but this process holds the GPU, whose compute mode is "
            "EXCLUSIVE_PROCESS; run it with `oasis bench` and the same --out, which adds its row to the table"
        )


@functools.cache
def _compute_modes() -> list[str]:
    command = ["nvidia-smi", "--query-gpu=compute_mode", "--format=csv,noheader"]
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=30, check=True).stdout.split()
    except (OSError, subprocess.SubprocessError):
        return []
