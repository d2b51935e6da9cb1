"""Read .pt and .pth files of any torch version, without running code that they contain.

Many published weights (LPIPS, DISTS, BasicVSR, Real-ESRGAN) use the format of torch before 1.6, which torch 2.16 can
load only with code execution enabled. This module parses that format: five pickles, of which the fourth is the content,
followed by the bytes of each storage that the fifth lists.
"""

import pickle
import zipfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
import torch

from oasis.core.files import pickles

_BEGINNING = pickle.dumps(0x1950A86A20F9469CFC6C, protocol=2)
"""The first pickle of the old format."""
_DTYPES = {
    "Float": torch.float32,
    "Double": torch.float64,
    "Half": torch.float16,
    "BFloat16": torch.bfloat16,
    "Long": torch.int64,
    "Int": torch.int32,
    "Short": torch.int16,
    "Char": torch.int8,
    "Byte": torch.uint8,
    "Bool": torch.bool,
}
_NUMPY_SCALARS = {
    ("numpy", "scalar"): lambda dtype, content: np.frombuffer(content, dtype).item(),
    ("numpy", "dtype"): np.dtype,
    ("_codecs", "encode"): lambda text, _: text.encode("latin-1"),  # bytes, as protocol 2 writes them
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
    try:
        return torch.load(path, map_location="cpu", weights_only=True, mmap=mmap and beginning.startswith(b"PK"))
    except pickle.UnpicklingError:
        if not zipfile.is_zipfile(path):
            raise
    # Training scripts, such as FAST-VQA's, save their validation scores as NumPy scalars, which torch refuses.
    return read_archive(path, lambda module, name: _NUMPY_SCALARS.get((module.partition(".")[0], name)))


def read_archive(path: Path, substitute: Callable[[str, str], Any]) -> Any:
    """Read the tensors of a zip archive that also holds other objects; see `pickles.AllowList` for `substitute`."""

    def make_tensor(storage: torch.Tensor, offset: int, size: tuple[int, ...], stride: tuple[int, ...]) -> torch.Tensor:
        return storage.as_strided(size, stride, offset)

    allowed = pickles.AllowList(pickles.tensor_objects(_DTYPES, make_tensor), substitute)
    return pickles.read_archive(path, allowed, _make_storage)


def _make_storage(content: bytearray, dtype: Any) -> torch.Tensor:
    dtype = dtype if isinstance(dtype, torch.dtype) else torch.uint8  # a stand-in for an unknown storage class
    return torch.frombuffer(content, dtype=dtype) if content else torch.empty(0, dtype=dtype)


@dataclass(frozen=True, slots=True)
class _View:
    """A tensor whose bytes come later in the file."""

    storage: str
    offset: int
    size: tuple[int, ...]
    stride: tuple[int, ...]


def _read_old_format(file: BinaryIO, file_size: int) -> Any:
    allowed = pickles.AllowList(pickles.tensor_objects(_DTYPES, _View))
    dtypes: dict[str, torch.dtype] = {}

    def record_storage(reference: Any) -> str:
        if reference[0] != "storage" or not isinstance(reference[1], torch.dtype) or reference[5] is not None:
            raise pickle.UnpicklingError(
                "it contains a whole module or a view of a storage, but only weights can be loaded"
            )
        _, dtype, key, *_ = reference
        dtypes[key] = dtype
        return key

    def read_pickle() -> Any:
        return pickles.RestrictedUnpickler(file, allowed, record_storage).load()

    read_pickle()  # the version of the format
    read_pickle()  # the machine that wrote it; numbers are little-endian on all
    content = read_pickle()
    storages = {key: _read_storage(file, dtypes[key], file_size) for key in read_pickle()}
    return _with_tensors(content, storages)


def _read_storage(file: BinaryIO, dtype: torch.dtype, file_size: int) -> torch.Tensor:
    size = int.from_bytes(file.read(8), "little") * dtype.itemsize
    if size > file_size - file.tell():
        raise EOFError("the file is truncated")
    return _make_storage(bytearray(file.read(size)), dtype)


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
