import io
import pickle
import zipfile
from collections import OrderedDict
from pathlib import Path
from typing import Any

import pytest

from oasis.core.files import pickles


class Touches:
    def __init__(self, path: Path) -> None:
        self.path = str(path)

    def __reduce__(self) -> tuple[Any, ...]:
        return open, (self.path, "w")


def load(content: Any, allowed: pickles.AllowList) -> Any:
    return pickles.RestrictedUnpickler(io.BytesIO(pickle.dumps(content)), allowed).load()


def test_only_listed_objects_are_loaded() -> None:
    allowed = pickles.AllowList({("collections", "OrderedDict"): OrderedDict})
    assert load(OrderedDict(a=[1, "b"]), allowed) == {"a": [1, "b"]}
    with pytest.raises(pickle.UnpicklingError, match="OrderedDict"):
        load(OrderedDict(), pickles.AllowList({}))


def test_a_call_is_rejected_or_goes_to_its_substitute(tmp_path: Path) -> None:
    content = Touches(tmp_path / "ran")
    with pytest.raises(pickle.UnpicklingError, match="open"):
        load(content, pickles.AllowList({}))
    assert load(content, pickles.AllowList({}, lambda module, name: lambda *_: name)) == "open"
    assert not (tmp_path / "ran").exists()


def test_storages_need_a_loader_and_archives_a_pickle(tmp_path: Path) -> None:
    with pytest.raises(pickle.UnpicklingError):
        pickles.RestrictedUnpickler(io.BytesIO(b"Pkey\n."), pickles.AllowList({})).load()
    zipfile.ZipFile(tmp_path / "empty.pt", "w").close()
    with pytest.raises(pickle.UnpicklingError):
        pickles.read_archive(tmp_path / "empty.pt", pickles.AllowList({}), lambda content, dtype: content)
