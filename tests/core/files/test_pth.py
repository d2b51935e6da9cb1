"""Files of torch.save in both formats: what was saved comes back, and nothing in them runs."""

import pickle
from pathlib import Path

import numpy as np
import pytest
import torch

from oasis.core.files.pth import read_pth

FORMATS = pytest.mark.parametrize("zipped", [True, False], ids=["since 1.6", "before 1.6"])


@FORMATS
@pytest.mark.parametrize("dtype", [torch.float32, torch.float16, torch.bfloat16, torch.int64, torch.uint8, torch.bool])
def test_tensors_come_back_as_they_were_saved(tmp_path: Path, zipped: bool, dtype: torch.dtype) -> None:
    whole = torch.arange(24).reshape(2, 3, 4).to(dtype)
    tensors = {
        "whole": whole,
        "turned": whole.mT,
        "part": whole[1, 1:],
        "one": whole[1, 1, 1],
        "none": whole[:0].clone(),
    }
    layer = torch.nn.Linear(2, 3)
    content = {"params": tensors, "layer": layer.state_dict(), "pair": (layer.weight, [1.5, "text"])}
    torch.save(content, tmp_path / "a.pth", _use_new_zipfile_serialization=zipped)
    result = read_pth(tmp_path / "a.pth", mmap=True)
    torch.testing.assert_close(result["params"], tensors, rtol=0, atol=0)
    assert torch.equal(result["layer"]["bias"], layer.bias) and torch.equal(result["pair"][0], layer.weight)
    assert result["pair"][1] == [1.5, "text"]


class Touches:
    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self):
        return open, (str(self.path), "w")


@FORMATS
def test_code_in_a_file_does_not_run(tmp_path: Path, zipped: bool) -> None:
    torch.save({"x": Touches(tmp_path / "ran")}, tmp_path / "a.pth", _use_new_zipfile_serialization=zipped)
    with pytest.raises(pickle.UnpicklingError, match=r"(?i)weights.only|only weights"):
        read_pth(tmp_path / "a.pth")
    assert not (tmp_path / "ran").exists()


def test_an_old_file_that_is_truncated_anywhere_is_refused(tmp_path: Path) -> None:
    torch.save({"x": torch.ones(3)}, tmp_path / "a.pth", _use_new_zipfile_serialization=False)
    whole = (tmp_path / "a.pth").read_bytes()
    for length in range(len(whole)):
        (tmp_path / "a.pth").write_bytes(whole[:length])
        with pytest.raises((EOFError, pickle.UnpicklingError)):
            read_pth(tmp_path / "a.pth")


def test_numpy_scalars_beside_the_weights_are_read_as_numbers(tmp_path: Path) -> None:
    torch.save({"state_dict": {"x": torch.ones(2)}, "best": (np.float64(0.875), np.int32(3))}, tmp_path / "a.pth")
    content = read_pth(tmp_path / "a.pth", mmap=True)
    assert content["best"] == (0.875, 3) and content["state_dict"]["x"].tolist() == [1, 1]
