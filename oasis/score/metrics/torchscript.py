"""Read the weights of a TorchScript archive, such as OpenAI's RN50.pt, without `torch.jit.load`.

torch 2.16 no longer has that function. The code in the archive is never read.
"""

import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from torch import Tensor

from oasis.core.files import pth


def is_torchscript(path: Path) -> bool:
    """Return whether `torch.jit.save` wrote a file."""
    if not zipfile.is_zipfile(path):
        return False
    with zipfile.ZipFile(path) as archive:
        return any(name.endswith("/constants.pkl") for name in archive.namelist())


def read_state_dict(path: Path) -> dict[str, Tensor]:
    """Return the parameters and buffers in an archive, named as in `state_dict()`.

    Raises:
        pickle.UnpicklingError: If the archive holds anything but modules, tensors and plain values.
    """
    return dict(_named_tensors(pth.read_archive(path, _stand_in), ""))


class _Module:
    """Stands in for every class of the archive; unpickling fills in its attributes."""


def _stand_in(module: str, name: str) -> Any:
    if module.partition(".")[0] == "__torch__":
        return _Module
    if module == "torch.jit._pickle":  # typed lists and dictionaries, such as a convolution's padding
        return lambda value, *_: value
    return None


def _named_tensors(module: _Module, prefix: str) -> Iterator[tuple[str, Tensor]]:
    for name, value in vars(module).items():
        if isinstance(value, Tensor):
            yield prefix + name, value
        elif isinstance(value, _Module):
            yield from _named_tensors(value, f"{prefix}{name}.")
