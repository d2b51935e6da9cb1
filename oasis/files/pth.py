"""Read .pt and .pth files of any torch version, without running code that they contain.

Many published weights (LPIPS, DISTS, BasicVSR, Real-ESRGAN) use the format of torch before 1.6, which torch 2.16 can
load only with code execution enabled. This module parses that format: five pickles, of which the fourth is the content,
followed by the bytes of each storage that the fifth lists.
"""

import pickle
import zipfile
from collections import OrderedDict
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

import torch

_BEGINNING = pickle.dumps(0x1950A86A20F9469CFC6C, protocol=2)
"""The first pickle of the old format."""
_DTYPES = {
    "FloatStorage": torch.float32,
    "DoubleStorage": torch.float64,
    "HalfStorage": torch.float16,
    "BFloat16Storage": torch.bfloat16,
    "LongStorage": torch.int64,
    "IntStorage": torch.int32,
    "ShortStorage": torch.int16,
    "CharStorage": torch.int8,
    "ByteStorage": torch.uint8,
    "BoolStorage": torch.bool,
}


def read_pth(path: Path, *, mmap: bool = False) -> Any:
    """Load a checkpoint of tensors, numbers and strings in dictionaries, lists and tuples, on the CPU.

    Args:
        path: The file.
        mmap: Load tensors lazily, if the file has the current format.

    Raises:
        pickle.UnpicklingError: If it contains other objects. A damaged file raises errors of torch, pickle or zip.
    """
    with path.open("rb") as file:
        beginning = file.read(len(_BEGINNING))
        if beginning == _BEGINNING:
            return _read_old_format(file, path.stat().st_size)
    if len(beginning) < len(_BEGINNING) or (beginning.startswith(b"PK") and not zipfile.is_zipfile(path)):
        raise EOFError("the file is empty or truncated")
    return torch.load(path, map_location="cpu", weights_only=True, mmap=mmap)


@dataclass(frozen=True, slots=True)
class _View:
    """A tensor whose bytes come later in the file."""

    storage: str
    offset: int
    size: tuple[int, ...]
    stride: tuple[int, ...]


class _TensorsOnly(pickle.Unpickler):
    """Unpickles with a `_View` in place of each tensor, and collects the `dtypes` of the storages."""

    def __init__(self, file: BinaryIO) -> None:
        super().__init__(file, encoding="utf-8")
        self.dtypes: dict[str, torch.dtype] = {}

    def find_class(self, module: str, name: str) -> Any:
        if module in ("torch", "torch.cuda") and name in _DTYPES:
            return _DTYPES[name]
        if (module, name) == ("collections", "OrderedDict"):
            return OrderedDict
        if module == "torch._utils" and name in ("_rebuild_tensor", "_rebuild_tensor_v2"):
            return lambda storage, offset, size, stride, *_: _View(storage, offset, tuple(size), tuple(stride))
        if (module, name) == ("torch._utils", "_rebuild_parameter"):
            return lambda tensor, *_: tensor
        raise pickle.UnpicklingError(f"it contains {module}.{name}, but only weights can be loaded")

    def persistent_load(self, saved: Any) -> str:
        if saved[0] != "storage" or not isinstance(saved[1], torch.dtype) or saved[5] is not None:
            raise pickle.UnpicklingError(
                "it contains a whole module or a view of a storage, but only weights can be loaded"
            )
        self.dtypes[saved[2]] = saved[1]
        return saved[2]


def _read_old_format(file: BinaryIO, file_size: int) -> Any:
    _TensorsOnly(file).load()  # the version of the format
    _TensorsOnly(file).load()  # the machine that wrote it; numbers are little-endian on all
    reader = _TensorsOnly(file)
    content = reader.load()
    storages = {key: _read_storage(file, reader.dtypes[key], file_size) for key in _TensorsOnly(file).load()}
    return _with_tensors(content, storages)


def _read_storage(file: BinaryIO, dtype: torch.dtype, file_size: int) -> torch.Tensor:
    size = int.from_bytes(file.read(8), "little") * dtype.itemsize
    if size > file_size - file.tell():
        raise EOFError("the file is truncated")
    return torch.frombuffer(bytearray(file.read(size)), dtype=dtype) if size else torch.empty(0, dtype=dtype)


def _with_tensors(content: Any, storages: dict[str, torch.Tensor]) -> Any:
    """Return the unpickled content with each `_View` replaced by its tensor."""
    if isinstance(content, _View):
        storage = storages[content.storage]
        if not storage.numel() and all(content.size):
            raise EOFError("the file is truncated")
        return storage.as_strided(content.size, content.stride, content.offset)  # raises if out of bounds
    if isinstance(content, dict):
        return {key: _with_tensors(value, storages) for key, value in content.items()}
    if isinstance(content, list | tuple):
        return type(content)(_with_tensors(value, storages) for value in content)
    return content
