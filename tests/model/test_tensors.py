"""Files of tensors: what is written comes back however it is cut; broken, foreign or hostile files are refused."""

import errno
import json
import os
import pickle
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from safetensors.torch import load_file, save_file
from small_models import randomised, small_oasis
from torch import Tensor

from oasis.core import files
from oasis.model import tensors
from oasis.model.checkpoint import load, save
from oasis.model.oasis import Oasis

NAMES = st.text("abc.", min_size=1, max_size=4)
STATES = st.dictionaries(NAMES, st.lists(st.integers(0, 4), max_size=3), min_size=1, max_size=8)


@given(
    shapes=STATES, max_bytes=st.integers(1, 200), dtype=st.sampled_from([torch.float16, torch.bfloat16, torch.float32])
)
def test_tensors_round_trip_at_any_shard_size(
    tmp_path_factory: pytest.TempPathFactory, shapes: dict[str, list[int]], max_bytes: int, dtype: torch.dtype
) -> None:
    folder = tmp_path_factory.mktemp("cut")
    state = {name: torch.randn(shape) for name, shape in shapes.items()}
    written = tensors.write(folder, state, dtype, shard_bytes=max_bytes)
    result = tensors.read(folder)
    assert written == tensors.main_file(folder) and set(result) == set(state)
    assert all(torch.equal(result[name], state[name].to(dtype)) for name in state)
    shards = [load_file(path) for path in folder.glob("*.safetensors")]
    sizes = [sum(tensor.nbytes for tensor in shard.values()) for shard in shards]
    assert all(
        size <= max_bytes or sum(x.nbytes > 0 for x in shard.values()) == 1
        for size, shard in zip(sizes, shards, strict=True)
    )
    assert (written.name == tensors.INDEX) == (len(shards) > 1)
    assert {path.name for path in tensors.weight_files(folder)} == {path.name for path in folder.iterdir()}


def sharded(folder: Path) -> Path:
    folder.mkdir()
    return tensors.write(folder, {name: torch.randn(4) for name in "abc"}, torch.float32, shard_bytes=16)


SECOND = "model-00002-of-00003.safetensors"


def cut_off(index: Path) -> None:
    path = index.with_name(SECOND)
    path.write_bytes(path.read_bytes()[:-4])


def edit(index: Path, change: Callable[[dict[str, Any]], Any]) -> None:
    data = json.loads(index.read_text())
    change(data)
    index.write_text(json.dumps(data))


def forget_hashes(index: Path) -> None:
    edit(index, lambda data: data.pop("metadata"))


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (
            lambda index: index.with_name(SECOND).unlink(),
            rf"{SECOND}: no such file.* model\.safetensors\.index\.json",
        ),
        (cut_off, rf"{SECOND}: .*sha256 .*[0-9a-f]{{64}}.* model\.safetensors\.index\.json"),
        (lambda index: (forget_hashes(index), cut_off(index)), rf"{SECOND}: .*truncated"),
        (
            lambda index: edit(index, lambda data: data["weight_map"].update(b=SECOND.replace("2-", "1-"))),
            r"00001-of-00003\.safetensors: tensor 'b' is missing",
        ),
        (
            lambda index: (
                forget_hashes(index),
                save_file({"b": torch.zeros(4), "x": torch.zeros(1)}, index.with_name(SECOND)),
            ),
            f"{SECOND}: tensor 'x' is unexpected",
        ),
        (
            lambda index: edit(index, lambda data: data["weight_map"].update(b="../b.safetensors")),
            "is '../b.safetensors'; allo",
        ),
        (
            lambda index: edit(index, lambda data: data["weight_map"].update(b="b.bin")),
            "is 'b.bin'.* .safetensors",
        ),
        (
            lambda index: edit(index, lambda data: data["weight_map"].update(b=2)),
            "'weight_map.b' is 2.* .safetensors",
        ),
        (
            lambda index: edit(index, lambda data: data.update(weight_map={})),
            "'weight_map' is {}",
        ),
        (
            lambda index: edit(index, lambda data: data["metadata"].update(sha256=[])),
            r"sha256' is \[\]",
        ),
        (lambda index: index.write_text("[]"), r"\[\].* mapping"),
        (lambda index: index.write_text("{"), r"index\.json.* JSON"),
        (lambda index: index.write_bytes(b"\xff"), r"index\.json.* JSON"),
    ],
)
def test_shards_that_do_not_fit_their_index_are_refused(
    tmp_path: Path, damage: Callable[[Path], Any], message: str
) -> None:
    index = sharded(tmp_path / "model")
    damage(index)
    with pytest.raises((ValueError, FileNotFoundError), match=message):
        tensors.read(index)


class Bomb:
    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[Any, ...]:
        return (os.mkdir, (str(self.path),))


def test_a_pth_of_tensors_is_read_and_nothing_in_one_is_run(tmp_path: Path) -> None:
    state = {"a": torch.randn(3), "b": torch.randn(2, 2).t()}
    torch.save(state, tmp_path / "good.pth")
    result = tensors.read(tmp_path / "good.pth")
    assert all(torch.equal(result[name], state[name]) for name in state)
    whole = (tmp_path / "good.pth").read_bytes()
    path, boom = tmp_path / "bad.pth", tmp_path / "boom"

    def check_rejected(message: str) -> None:
        with pytest.raises(ValueError, match=rf"bad\.pth: .*{message}"):
            tensors.read(path)
        assert not boom.exists()

    for contents in ({"a": Bomb(boom)}, Bomb(boom)):
        torch.save(contents, path)
        check_rejected("other than tensors")
    path.write_bytes(pickle.dumps(Bomb(boom)))
    check_rejected("other than tensors")
    for broken in (whole[:-20], whole[:100], b""):
        path.write_bytes(broken)
        check_rejected("other than tensors")
    path.write_bytes(whole.replace(b"data.pkl", b"data.txt"))
    check_rejected("other than tensors")
    for contents in ([torch.zeros(1)], {"a": 1}, {1: torch.zeros(1)}, {"a": {"b": torch.zeros(1)}}):
        torch.save(contents, path)
        check_rejected("dense tensors")
    torch.save({"a": torch.zeros(1, device="meta")}, path)
    check_rejected("dense tensors")


def test_other_formats_and_ambiguous_folders_are_refused(tmp_path: Path) -> None:
    (tmp_path / "weights.bin").write_bytes(b"")
    with pytest.raises(ValueError, match=r"weights\.bin: .*\.safetensors, .*\.pth"):
        tensors.read(tmp_path / "weights.bin")
    with pytest.raises(FileNotFoundError, match="no weights"):
        tensors.read(tmp_path)
    with pytest.raises(FileNotFoundError, match="none: no such file"):
        tensors.read(tmp_path / "none")
    for name in ("a", "b"):
        save_file({name: torch.zeros(1)}, tmp_path / f"{name}.safetensors")
    with pytest.raises(ValueError, match=r"several .*a\.safetensors, b\.safetensors"):
        tensors.read(tmp_path)


def test_a_hash_stands_for_all_files(tmp_path: Path) -> None:
    index = sharded(tmp_path / "model")
    assert tensors.sha256(index.with_name(SECOND)) == files.sha256(index.with_name(SECOND))
    before = tensors.sha256(index)
    assert before == tensors.sha256(index.parent)
    save_file({"b": torch.ones(4)}, index.with_name(SECOND))
    assert tensors.sha256(index) != before


@pytest.fixture
def model() -> Oasis:
    return randomised(Oasis(small_oasis()))


def same(first: dict[str, Tensor], second: dict[str, Tensor]) -> bool:
    return set(first) == set(second) and all(torch.equal(first[name], second[name]) for name in first)


def test_a_model_in_shards_is_the_same_model_and_replaces_one_in_a_file(model: Oasis, tmp_path: Path) -> None:
    folder = tmp_path / "model"
    whole = save(model, folder, trained=True)
    (folder / "model-mine.safetensors").write_bytes(b"mine")
    sharded_sha256 = save(model, folder, trained=True, shard_bytes=40_000)
    assert sharded_sha256 == files.sha256(folder / tensors.INDEX) != whole
    assert not (folder / tensors.WEIGHTS).exists() and (folder / "model-mine.safetensors").read_bytes() == b"mine"
    loaded = load(folder)
    assert loaded.weights_sha256 == sharded_sha256 and same(loaded.model.state_dict(), model.state_dict())
    shard = min(folder.glob("model-0*.safetensors"))
    state = load_file(shard)
    save_file({name: tensor + 1 for name, tensor in state.items()}, shard)
    with pytest.raises(
        ValueError, match=rf"{shard.name}: its sha256 is [0-9a-f]{{64}}, but model\.safetensors\.index\.json"
    ):
        load(folder)
    assert save(model, folder, trained=True) == whole
    assert {path.name for path in folder.iterdir()} == {"config.json", "model.safetensors", "model-mine.safetensors"}
    assert same(load(folder).model.state_dict(), model.state_dict())


@pytest.mark.parametrize("max_bytes", [tensors.SHARD_BYTES, 40_000])
def test_a_full_disk_leaves_nothing_and_is_named(
    model: Oasis, tmp_path: Path, max_bytes: int, file_size_limit: Callable[[int], AbstractContextManager[None]]
) -> None:
    with file_size_limit(20_000), pytest.raises(OSError, match=os.strerror(errno.EFBIG)) as caught:
        save(model, tmp_path / "model", trained=True, shard_bytes=max_bytes)
    assert caught.value.filename == str(tmp_path / "model") and caught.value.errno == errno.EFBIG
    assert list(tmp_path.iterdir()) == []


def test_a_file_of_torch_before_1_6_is_read(tmp_path: Path) -> None:
    state = {"weight": torch.arange(6.0).reshape(2, 3)}
    torch.save(state, tmp_path / "old.pth", _use_new_zipfile_serialization=False)
    torch.testing.assert_close(tensors.read(tmp_path / "old.pth"), state, rtol=0, atol=0)
