"""Read pickles without importing or calling anything that they name. Needs no torch."""

import functools
import pickle
import zipfile
from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any


@dataclass(frozen=True)
class AllowList:
    """What a pickle may refer to.

    Attributes:
        objects: The object to use for each allowed (module, name).
        substitute: Returns a harmless stand-in for any other (module, name), or None to reject it.
        description: What is allowed, for the error message.
    """

    objects: Mapping[tuple[str, str], Any]
    substitute: Callable[[str, str], Any] = lambda module, name: None
    description: str = "weights"


class RestrictedUnpickler(pickle.Unpickler):
    """Unpickles plain data and what `allowed` lists, and raises `pickle.UnpicklingError` for anything else.

    `load_storage` resolves the references that `torch.save` writes in place of the bytes of tensors.
    """

    def __init__(self, file: IO[bytes], allowed: AllowList, load_storage: Callable[[Any], Any] | None = None) -> None:
        super().__init__(file, encoding="utf-8")
        self._allowed, self._load_storage = allowed, load_storage

    def find_class(self, module: str, name: str) -> Any:
        """Look a name up in the allow-list instead of importing it."""
        if (module, name) in self._allowed.objects:
            return self._allowed.objects[module, name]
        if (stand_in := self._allowed.substitute(module, name)) is not None:
            return stand_in
        raise pickle.UnpicklingError(f"it contains {module}.{name}, but only {self._allowed.description} can be loaded")

    def persistent_load(self, reference: Any) -> Any:
        """Return the storage that a reference stands for."""
        if self._load_storage is None:
            raise pickle.UnpicklingError("it refers to data outside the pickle")
        return self._load_storage(reference)


def tensor_objects(dtypes: Mapping[str, Any], make_tensor: Callable[..., Any]) -> dict[tuple[str, str], Any]:
    """Return the `objects` of an allow-list for tensors and state dicts.

    Args:
        dtypes: The dtype for each allowed storage class, by its name without "Storage".
        make_tensor: Builds a tensor from its storage, offset, size and stride.
    """

    def rebuild(storage: Any, offset: int, size: Any, stride: Any, *_: Any) -> Any:
        return make_tensor(storage, offset, tuple(size), tuple(stride))

    return {
        **{(module, f"{name}Storage"): dtypes[name] for module in ("torch", "torch.cuda") for name in dtypes},
        ("collections", "OrderedDict"): OrderedDict,
        ("torch", "Size"): tuple,
        ("torch._utils", "_rebuild_tensor"): rebuild,
        ("torch._utils", "_rebuild_tensor_v2"): rebuild,
        ("torch._utils", "_rebuild_parameter"): lambda tensor, *_: tensor,
    }


def read_archive(path: Path, allowed: AllowList, make_storage: Callable[[bytearray, Any], Any]) -> Any:
    """Read a zip file of `torch.save` or `torch.jit.save`: the pickle `data.pkl`, and each storage in `data/KEY`.

    `make_storage` gets the bytes of a storage and the dtype that `allowed` gives for its class.
    """
    with zipfile.ZipFile(path) as archive:
        index = next((name for name in archive.namelist() if name.rpartition("/")[2] == "data.pkl"), None)
        if index is None:
            raise pickle.UnpicklingError("it has no data.pkl")

        @functools.cache  # tensors may share a storage
        def read_bytes(key: str) -> bytearray:
            return bytearray(archive.read(f"{index.removesuffix('.pkl')}/{key}"))

        def load_storage(reference: Any) -> Any:
            _, dtype, key, *_ = reference
            return make_storage(read_bytes(key), dtype)

        with archive.open(index) as file:
            return RestrictedUnpickler(file, allowed, load_storage).load()
