import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import torch
import torch.nn.functional as F
from PIL import Image

import oasis
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.timing.rounds import measure
from oasis.data import builtin
from oasis.profiling.tf32 import tf32_operators
from oasis.score.metrics.loading import release_networks
from oasis.score.metrics.meter import exact_inference

backends: Any = torch.backends
USER_SETTINGS = {
    "default": lambda: None,
    "matmul precision": lambda: torch.set_float32_matmul_precision("medium"),
    "allow_tf32": lambda: setattr(backends.cuda.matmul, "allow_tf32", True),
    "fp32_precision of one operator": lambda: setattr(backends.cudnn.conv, "fp32_precision", "ieee"),
    "fp32_precision of products": lambda: setattr(backends.cuda.matmul, "fp32_precision", "tf32"),
}


@pytest.fixture(autouse=True)
def torch_defaults() -> Iterator[None]:
    with exact_float32():
        backends.cudnn.allow_tf32 = True
        yield


def settings() -> list[Any]:
    operators = (backends.cudnn.conv, backends.cudnn.rnn, backends.cuda.matmul, backends.mkldnn.matmul)
    values = [operator.fp32_precision for operator in operators]
    for read in (lambda: backends.cudnn.allow_tf32, torch.get_float32_matmul_precision):
        with contextlib.suppress(RuntimeError):
            values.append(read())
    return values


@pytest.mark.parametrize("policy", [exact_float32, exact_inference])
@pytest.mark.parametrize("apply", USER_SETTINGS.values(), ids=USER_SETTINGS)
def test_tf32_is_off_inside_and_restored_after(policy: Callable[[], Any], apply: Callable[[], None]) -> None:
    apply()
    before = settings()
    assert before[:4] != ["ieee"] * 4
    with pytest.raises(KeyError), policy():
        assert settings() == ["ieee"] * 4 + [False, "highest"]
        raise KeyError
    assert settings() == before


@contextlib.contextmanager
def default_dtype(dtype: torch.dtype) -> Iterator[None]:
    torch.set_default_dtype(dtype)
    try:
        yield
        assert torch.get_default_dtype() == dtype
    finally:
        torch.set_default_dtype(torch.float32)


CALLERS = {
    "autocast": partial(torch.autocast, "cpu"),
    "bfloat16": partial(default_dtype, torch.bfloat16),
    "float64": partial(default_dtype, torch.float64),
}


@pytest.mark.slow
@pytest.mark.parametrize("caller", CALLERS.values(), ids=CALLERS)
def test_the_callers_dtypes_change_no_score(caller, published, monkeypatch) -> None:
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet")))
    gt = builtin.render_clip("chelsea-zoom", frames=2, height=64, width=64, degraded=False).hr
    release_networks()
    with caller():
        scores = oasis.evaluate(gt | 7, gt, "psnr,ssim,lpips")["mean"]
    release_networks()
    assert list(scores) == list(oasis.evaluate(gt | 7, gt, "psnr,ssim,lpips")["mean"])


@pytest.mark.slow
@pytest.mark.parametrize("caller", CALLERS.values(), ids=CALLERS)
def test_the_callers_dtypes_reach_neither_the_outputs_nor_the_times_of_a_benchmark(caller, tmp_path: Path) -> None:
    dtypes = set()

    class Network(torch.nn.Conv2d):
        def forward(self, frames: torch.Tensor) -> torch.Tensor:
            features = super().forward(frames)
            dtypes.add(features.dtype)
            return F.interpolate(frames + 0.001 * features, scale_factor=4)

    (tmp_path / "gt/clip").mkdir(parents=True)
    for number, frame in enumerate(builtin.render_clip("chelsea-zoom", frames=2, height=64, width=64).hr):
        Image.fromarray(frame).save(tmp_path / f"gt/clip/{number}.png")
    methods = {"own": Network(3, 3, 1), "bicubic": "bicubic"}
    with caller():
        oasis.bench(methods, data=tmp_path / "gt", metrics="psnr", device="cpu", out=tmp_path / "out")
    assert dtypes == {torch.float32}


def test_a_method_is_timed_under_the_setting_that_it_finds_and_a_comparison_without_tf32() -> None:
    states = []

    def upscale(frames: torch.Tensor) -> torch.Tensor:
        states.append(tf32_operators())
        return F.interpolate(frames, scale_factor=2)

    latency = oasis.profile_model(upscale, (1, 8, 8), time=True, rounds=1, device="cpu").latency
    assert latency is not None and latency.tf32 is False and states[-1] == "convolutions"  # a CPU has no TF32
    states.clear()
    measure({"upscale": lambda: upscale(torch.zeros(1, 3, 2, 2))}, 1)
    assert states == ["", ""] and tf32_operators()


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_a_float32_convolution_on_cuda_is_exact() -> None:
    image, weight = torch.randn(1, 64, 32, 32), torch.randn(64, 64, 3, 3) / 24
    with exact_float32():
        output = F.conv2d(image.cuda(), weight.cuda())
    torch.testing.assert_close(output.cpu().double(), F.conv2d(image.double(), weight.double()), atol=1e-4, rtol=0)
