"""No method affects another one or itself, and cached outputs are reused only while the method is the same."""

import os
import threading
from pathlib import Path
from types import SimpleNamespace

import mini_models
import pytest
import torch
import torch.nn.functional as F
from bench_methods import method_of
from torch import Tensor

import oasis
from oasis import bench
from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods import isolation, network_choices
from oasis.benchmark.methods.base import Method
from oasis.cli import main
from oasis.core.runs.formatting import format_duration
from oasis.data.video.reading import read_clip
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.networks.spec import ModelSpec

HEADER = "import os, sys, torch\nup = lambda x: torch.nn.functional.interpolate(x, scale_factor=4)\n"


@pytest.fixture
def clips(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[BenchClip]:
    monkeypatch.chdir(tmp_path)
    result = []
    for seed, name in enumerate("ab"):
        write_clip(lq := Path(f"{name}.mkv"), mini_models.moving(3, 12, 16, seed=seed), 25)
        shared = {"dataset": "own", "gt": None, "is_truncated": False, "work": Path("work"), "matrix": None}
        result.append(BenchClip(name=name, stem=name, lq=lq, size=InputSize(3, 12, 16), **shared))
    return result


def output(method: Method, clip: BenchClip) -> Tensor:
    return read_clip(method.output(clip).path).frames


def nearest(frames: Tensor) -> Tensor:
    return F.interpolate(frames, scale_factor=4)


def expected(clip: BenchClip) -> Tensor:
    return nearest(read_clip(clip.lq).frames)


@pytest.mark.slow
def test_code_named_by_path_has_its_own_process_imports_and_argv(clips: list[BenchClip]) -> None:
    for name, change in (("vandal", "torch.vandalized = True"), ("plain", "assert not hasattr(torch, 'vandalized')")):
        Path(name).mkdir()
        Path(name, "model.py").write_text(f"from torch.nn.functional import interpolate\nNAME = {name!r}")
        Path(name, "infer.py").write_text(
            f"{HEADER}import model\nassert model.NAME == {name!r} and len(sys.argv) == 1\n"
            f"assert os.getpid() != {os.getpid()}\n"
            f"{change}\nnet = lambda x: model.interpolate(x, scale_factor=4)"
        )
    for method in [method_of(f"{name}/infer.py:net", name) for name in ("vandal", "plain")]:
        assert torch.equal(output(method, clips[0]), expected(clips[0]))


@pytest.mark.slow
@pytest.mark.parametrize(
    "code",
    [
        "seen = []\ndef net(x):\n    seen.append(x.mean())\n    return up(x + (seen[0] - seen[-1]))",
        "class net(torch.nn.Module):\n    seen = []\n    def forward(self, x):\n        b, t, c, h, w = x.shape\n"
        "        self.seen.append(x.mean())\n"
        "        return up(x[0] + (sum(self.seen) / len(self.seen) - x.mean()))[None]",
    ],
    ids=["a global that only the first call sets", "a class attribute"],
)
def test_state_does_not_reach_the_next_clip(clips: list[BenchClip], code: str) -> None:
    Path("net.py").write_text(HEADER + code)
    method = method_of("net.py:net")
    for clip in clips:
        assert torch.equal(output(method, clip), expected(clip))


@pytest.mark.slow
def test_a_stateless_model_is_loaded_once_and_a_crash_is_an_error(clips: list[BenchClip]) -> None:
    Path("net.py").write_text(
        f"{HEADER}print('loaded', file=open('log', 'a'), flush=True)\n"
        "crash = lambda x: os._exit(7) if x.shape[2:] == (12, 16) else up(x)"
    )
    with pytest.raises(UserError, match=r"mine failed on a.*status 7"):
        output(method_of("net.py:crash"), clips[0])
    method = method_of(ModelSpec("net.py:up", stateful=False))
    Path("log").unlink()
    assert all(torch.equal(output(method, clip), expected(clip)) for clip in clips)
    method.release()
    assert Path("log").read_text().split() == ["loaded"]


@pytest.mark.slow
def test_the_cache_follows_imports_files_and_the_environment(clips: list[BenchClip], monkeypatch) -> None:
    Path("helper.py").write_text("LIMIT = 1000")
    Path("gain-1.txt").write_text("1")
    Path("net.py").write_text(
        f"{HEADER}import helper\nopen('gain-%d.txt' % 1).read()\n"
        "net = lambda x: up(x) * float(os.environ.get('GAIN', 1))"
    )

    def is_cached(**options: object) -> bool:
        return method_of("net.py:net", **options).output(clips[0]).cached

    assert [is_cached(), is_cached(), is_cached(cache=False)] == [False, True, False]
    for name in ("helper.py", "gain-1.txt"):
        Path(name).write_text("LIMIT = 2000")
        assert not is_cached()
    monkeypatch.setenv("GAIN", "0.99")
    assert not is_cached()


def test_outputs_of_callables_in_memory_are_reused_only_under_a_version(clips: list[BenchClip]) -> None:
    def is_cached(version: str | None) -> bool:
        return method_of(nearest, version=version).output(clips[0]).cached

    assert [is_cached(item) for item in (None, None, "1", "1", "2")] == [False, False, False, True, False]
    with pytest.raises(UserError, match="'other'"):
        oasis.bench({"mine": nearest}, version={"other": "1"})


@pytest.mark.slow
def test_a_function_that_only_takes_the_real_clips_still_runs(clips: list[BenchClip]) -> None:
    assert torch.equal(
        output(method_of(lambda frames: nearest(frames.view(3, 3, 12, 16))), clips[0]), expected(clips[0])
    )


def test_datasets_of_another_scale_are_skipped() -> None:
    sets = [
        SimpleNamespace(name=name, card=SimpleNamespace(title=name), sizes={"a": InputSize(2, 8, 8, scale)})
        for name, scale in (("x4", 4), ("x1", 1))
    ]
    method = method_of(nearest)
    list(method.prepare(sets))
    assert [method.applies_to(item) for item in sets] == [True, False]
    with pytest.raises(UserError, match=r"x4.*x1.*lq/"):
        list(method.prepare(sets[1:]))


@pytest.mark.parametrize("name", ["span_mine.pth", "data/net.pth", "rlfn.pth"])
def test_a_file_name_credits_no_paper(clips: list[BenchClip], name: str) -> None:
    Path("data").mkdir()
    Path(name).touch()
    card = network_choices.choose_networks(name, "tiny", Path("heads"))[0].card(oasis.load_model("bicubic"))
    assert (card.venue, card.link, card.kind) == ("", "", "own") and card.name != "rlfn"


GRID = """
class Net(torch.nn.Module):
    def __init__(self, axes, low=0, high=1, order=(0, 1, 2)):
        super().__init__()
        self.axes, self.low, self.high, self.order = axes, low, high, list(order)
        self.gain = torch.nn.Parameter(torch.rand(3, 1, 1))
    def forward(self, lq):
        from einops import rearrange
        x = (rearrange(lq, self.axes + " -> t c h w", c=3)[:, self.order] - self.low) / (self.high - self.low)
        x = up(x + self.gain * (x + x.roll(1, 0) / 2).cos())[:, self.order] * (self.high - self.low) + self.low
        return {"output": rearrange(x, "t c h w -> " + self.axes)}
"""


@pytest.mark.slow
@pytest.mark.exhaustive
def test_conventions_and_checkpoints_give_the_psnr_of_plain_torch(clips: list[BenchClip]) -> None:
    gain, lq = torch.tensor([0.03, -0.02, 0.01])[:, None, None], read_clip(clips[0].lq).frames / 255
    gt = F.interpolate(lq, scale_factor=4, mode="bilinear").mul(255).round()
    for folder, frames in (("lq", lq.mul(255).round()), ("gt", gt)):
        Path("data", folder).mkdir(parents=True)
        write_clip(Path("data", folder, "a.mkv"), frames.byte(), 25)
    plain = nearest(lq + gain * (lq + lq.roll(1, 0) / 2).cos()).mul(255).clamp(0, 255).round()
    psnr = float((10 * torch.log10(255**2 / (plain - gt).square().mean(dim=(1, 2, 3)))).mean())
    Path("net.py").write_text(HEADER + GRID)
    torch.save({"params": {"gain": gain}}, "net.pth")
    grid = [
        ["a=net.py:Net('1 t c h w')"],
        ["b=net.py:Net('1 c t h w', low=-1)", "--value-range", "-1..1"],
        ["c=net.py:Net('t c h w', high=255, order=(2, 1, 0))", "--channels", "bgr"],
    ]
    arguments = [word for method in grid for word in ("--method", *method, "--weights", "net.pth")]
    assert main(["bench", "--data", "data", "--metrics", "psnr@rgb", "--workers", "1", "--no-timing", *arguments]) == 0
    rows = [
        line for line in Path("runs/bench/table.md").read_text(encoding="utf-8").splitlines() if f"{psnr:.2f}" in line
    ]
    assert len(rows) == len(grid)
    with pytest.raises(UserError, match=r"x2.*x4.*gt/ and lq/"):
        bench(lambda frames: F.interpolate(frames, scale_factor=2), data="data")


@pytest.mark.slow
def test_a_bug_of_oasis_in_a_child_process_is_not_a_user_error() -> None:
    with pytest.raises(ValueError, match=r"TypeError.*formatting\.py") as raised:
        isolation.call_isolated("context", format_duration, "not a number")
    assert not isinstance(raised.value, UserError)
    assert "in format_duration" in raised.value.__notes__[0]


@pytest.mark.skipif(torch.cuda.is_available(), reason="needs a machine without CUDA")
def test_a_missing_cuda_device_is_rejected_before_anything_is_written(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="--device"):
        bench("bicubic", device="cuda", out=tmp_path / "out")
    assert not (tmp_path / "out").exists()


def test_frames_are_read_while_the_model_runs_and_no_thread_outlives_its_failure(clips, monkeypatch) -> None:
    read = threading.Semaphore(0)
    is_armed = False

    def counted(*arguments, **options):
        for frame in frame_arrays(*arguments, **options):
            read.release()
            yield frame

    def model(frames: Tensor) -> Tensor:
        if is_armed:
            raise RuntimeError(f"{sum(read.acquire(timeout=10) for _ in range(3))} frames were read")
        return nearest(frames)

    method = method_of(oasis.load_model(model, layout="bchw"))
    monkeypatch.setattr("oasis.benchmark.methods.inference.frame_arrays", counted)
    is_armed = True
    with pytest.raises(UserError, match="3 frames were read") as failure:
        output(method, clips[0])
    assert failure.traceback and not [thread for thread in threading.enumerate() if "oasis" in thread.name]
