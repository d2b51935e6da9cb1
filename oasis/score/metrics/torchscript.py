"""Read the weights of a TorchScript archive, such as OpenAI's RN50.pt, without `torch.jit.load`.

torch 2.16 no longer has that function. The archive is a zip file: `data.pkl` holds the tree of modules, and `data/N`
the bytes of each storage. The code in the archive is never read.
"""

import pickle
import zipfile
from collections import OrderedDict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

_DTYPES = {
    "FloatStorage": torch.float32,
    "HalfStorage": torch.float16,
    "BFloat16Storage": torch.bfloat16,
    "LongStorage": torch.int64,
}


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
    with zipfile.ZipFile(path) as archive:
        root = archive.namelist()[0].partition("/")[0]
        return dict(_named_tensors(_Unpickler(archive, root).load(), ""))


class _Module:
    """Stands in for every class of the archive; unpickling fills in its attributes."""


class _Unpickler(pickle.Unpickler):
    def __init__(self, archive: zipfile.ZipFile, root: str) -> None:
        super().__init__(archive.open(f"{root}/data.pkl"))
        self.archive, self.root = archive, root

    def find_class(self, module: str, name: str) -> Any:
        if module.partition(".")[0] == "__torch__":
            return _Module
        if module == "torch" and name in _DTYPES:
            return _DTYPES[name]
        if (module, name) == ("collections", "OrderedDict"):
            return OrderedDict
        if (module, name) == ("torch._utils", "_rebuild_tensor_v2"):
            return lambda storage, offset, size, stride, *_: storage.as_strided(size, stride, offset)
        if module == "torch.jit._pickle":  # typed lists and dictionaries, such as a convolution's padding
            return lambda value, *_: value
        raise pickle.UnpicklingError(f"it contains {module}.{name}, but only weights can be loaded")

    def persistent_load(self, saved: Any) -> Tensor:
        _, dtype, key, *_ = saved
        return torch.frombuffer(bytearray(self.archive.read(f"{self.root}/data/{key}")), dtype=dtype)


def _named_tensors(module: _Module, prefix: str) -> Iterator[tuple[str, Tensor]]:
    for name, value in vars(module).items():
        if isinstance(value, Tensor):
            yield prefix + name, value
        elif isinstance(value, _Module):
            yield from _named_tensors(value, f"{prefix}{name}.")
