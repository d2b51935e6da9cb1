"""The Python API refuses what the command line refuses, by name and before it writes anything."""

import pickle
from pathlib import Path

import numpy as np
import pytest
import torch

import oasis
from oasis.core.options import COUNT, DEVICE, SWITCH, OptionError
from oasis.errors import UserError
from oasis.redundancy.options import Options, Tolerance, Workload

CLIP = np.zeros((2, 16, 16, 3), np.uint8)
CALLS = {
    "analyze": {"model": "bicubic", "out": "out"},
    "bench": {"methods": "bicubic"},
    "evaluate": {"outputs": CLIP, "gt": CLIP, "out": "out"},
    "head_importance": {"model": None, "run": None},
    "load_model": {"model": torch.nn.Upsample(scale_factor=2)},
    "verify": {"base": CLIP, "fast": CLIP, "out": "out"},
    "upscale_video": {"source": "missing.mp4", "model": "bicubic"},
}
COUNTS, SWITCHES = [0, -1, 1.5, "2", True], ["no", "False", 2]
WRONG = {
    "analyze": dict.fromkeys(["workers", "max_clips", "frames", "seeds"], COUNTS)
    | dict.fromkeys(["size", "crop"], (64, "64x64", "64", (5, 64, 64), (64.5, 64)))
    | dict.fromkeys(["max_drop", "budget"], ("0.1", None, float("nan")))
    | {"finetune": [True, -1, 0.5], "seed": [-1, "1"], "engine": ["Ray"], "device": ["gpu"], "axes": [None, [1]]}
    | {"modules": [["tail"]], "pattern": [4], "out": [3]},
    "bench": dict.fromkeys(["workers", "clips", "limit"], COUNTS)
    | dict.fromkeys(["cache", "timing", "fetch"], SWITCHES)
    | {"device": ["gpu", "CPU"], "sets": [4], "align": [["common"]], "metrics": [5], "data": [CLIP], "out": [3]},
    "evaluate": dict.fromkeys(["workers", "limit"], COUNTS)
    | dict.fromkeys(["strict", "opencv", "fetch"], SWITCHES)
    | {"per": ["clips", None], "mean": ["frame"], "align": [True], "baselines": [[CLIP]], "method": [1], "names": [1]}
    | {"layout": [4], "device": ["gpu"], "metrics": [5]},
    "head_importance": {"passes": COUNTS, "seed": [-1, 0.5]},
    "load_model": dict.fromkeys(["stateful", "align_corners", "key_frames"], SWITCHES)
    | {"window": COUNTS, "window_target": ["1"], "device": ["gpu"], "weights": [{"bias": 1}], "name": [1]},
    "verify": {"workers": COUNTS, "margin": [0.1], "align": [["common"]], "out": [1]},
    "upscale_video": dict.fromkeys(["frames", "scale"], COUNTS)
    | dict.fromkeys(["overwrite", "lossless", "key_frames"], SWITCHES)
    | {"source": [CLIP, None], "out": [1], "device": ["gpu"]},
}


@pytest.mark.parametrize(("function", "name"), [(function, name) for function in WRONG for name in WRONG[function]])
def test_wrong_values_are_refused(function: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for value in WRONG[function][name]:
        with pytest.raises(UserError, match=name):
            getattr(oasis, function)(**CALLS[function] | {name: value})
    assert not list(tmp_path.iterdir())


def test_bench_checks_its_paths_first(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(UserError):
        oasis.bench("bicubic", out=tmp_path / "file")
    with pytest.raises(FileNotFoundError):
        oasis.bench("bicubic", reported=tmp_path / "missing.csv", out=tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_equivalent_types_are_accepted() -> None:
    assert Options(axes=(name for name in ["channels"]), seeds=np.int64(2)) == Options(axes=("channels",), seeds=2)
    assert Workload(size=torch.Size([64, 64]), budget=30) == Workload(size=(64, 64), budget=30.0)
    assert Tolerance(max_drop=np.float32(0.5)).max_drop == 0.5
    SWITCH.check(strict=0, cache=np.True_)
    DEVICE.check(device=torch.device("cpu"))


def test_the_error_of_an_option_comes_back_from_a_worker() -> None:
    with pytest.raises(OptionError) as caught:
        COUNT.check(workers=0)
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
