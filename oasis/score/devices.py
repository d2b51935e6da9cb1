"""Choose the device, and limit torch's threads. torch is imported on first use, so that the CLI starts quickly."""

import contextlib
from collections.abc import Iterator

from oasis.errors import UserError


def choose_device(name: str | None) -> str:
    """Return the device to use, by default CUDA if available. Raises UserError if the requested one is missing."""
    import torch

    if str(name) == "cpu":  # asking for CUDA would initialise its driver, which forked processes cannot use
        return "cpu"
    available = ["cpu", "cuda"] if torch.cuda.is_available() else ["cpu"]
    if str(name) == "cuda" and "cuda" not in available:
        raise UserError("--device is cuda, but torch finds no CUDA device; use --device cpu")
    if name is not None and str(name) not in available:
        raise UserError(f"device is {name!r}; available devices: {', '.join(available)}")
    return available[-1]


@contextlib.contextmanager
def torch_threads(count: int) -> Iterator[None]:
    """Temporarily set torch's thread count, which determines the order of sums and therefore the last digits."""
    import torch

    previous = torch.get_num_threads()
    torch.set_num_threads(count)
    try:
        yield
    finally:
        torch.set_num_threads(previous)
