"""`oasis upscale` and `oasis estimate` run a user's model, and say what bfloat16 would gain."""

from functools import partial
from pathlib import Path

import pytest
import torch
from mini_models import moving

import oasis
from oasis.cli import main
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.networks import loader
from oasis.networks.reduced.recipe import save_reduced
from oasis.upscaling import precision

NET = """
import torch
class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.gain = torch.nn.Parameter(torch.rand(()))
    def forward(self, lqs):
        b, t, c, h, w = lqs.shape
        frames = (1 - self.gain) * lqs[0] + self.gain * lqs.mean(dim=1)
        return torch.nn.functional.interpolate(frames, scale_factor=3, mode="nearest")[None]
"""
MODEL = ["--model", "net.py:Net", "--weights", "net.pth"]


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("net.py").write_text(NET)
    torch.save({"params": {"gain": torch.tensor(0.1)}}, "net.pth")
    write_clip(Path("in.mkv"), moving(4, 16, 20), 24)


@pytest.mark.slow
def test_the_output_is_that_of_plain_torch_and_follows_edits(capsys: pytest.CaptureFixture[str]) -> None:
    lq = moving(4, 16, 20).float()
    for mode in ("nearest", "bilinear"):
        Path("net.py").write_text(NET.replace("nearest", mode))
        assert main(["upscale", "in.mkv", "out.mkv", *MODEL]) == 0
        expected = torch.nn.functional.interpolate(0.9 * lq + 0.1 * lq.mean(dim=0), scale_factor=3, mode=mode)
        assert (read_clip("out.mkv").frames - expected).abs().max() < 0.51
    assert "(b, t, c, h, w), x3" in capsys.readouterr().err
    assert main(["upscale", "in.mkv", "out.mkv", *MODEL]) == 0
    assert "already" in capsys.readouterr().out
    assert main(["upscale", "in.mkv", "other.mkv", *MODEL[2:]]) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("command", "label"), [("upscale", "estimated"), ("estimate", "measured")])
def test_bfloat16_is_suggested_only_where_it_is_native(command: str, label: str, monkeypatch, capsys) -> None:
    def clock(call: partial) -> float:
        return 1.0 if call.args[0].dtype == torch.bfloat16 else 1.75

    monkeypatch.setattr(precision, "measure", partial(precision.measure, clock=clock))
    for native, options, is_suggested in ((True, [], True), (True, ["--dtype", "float32"], False), (False, [], False)):
        monkeypatch.setattr(precision, "has_native_bfloat16", lambda native=native: native)
        assert main([command, "in.mkv", *MODEL, *options]) == 0
        output = capsys.readouterr().err
        assert ("--dtype bfloat16" in output) == (label in output) == is_suggested
        assert ("1.75" in output) == (is_suggested and command == "estimate")


@pytest.mark.slow
def test_a_reduced_folder_works_in_every_command(monkeypatch: pytest.MonkeyPatch) -> None:
    original = loader.load("net.py:Net", weights="net.pth")
    save_reduced(Path("fast"), original, original.model, [])
    for folder, frames in (
        ("lq", moving(4, 16, 20)),
        ("gt", moving(4, 16, 20).repeat_interleave(3, 2).repeat_interleave(3, 3)),
    ):
        Path("data", folder).mkdir(parents=True)
        write_clip(Path("data", folder, "a.mkv"), frames, 24)
    assert (
        main(["upscale", "in.mkv", "full.mkv", *MODEL])
        == main(["upscale", "in.mkv", "fast.mkv", "--model", "fast"])
        == 0
    )
    assert torch.equal(read_clip("full.mkv").frames, read_clip("fast.mkv").frames)
    assert main(["estimate", "in.mkv", "--model", "fast"]) == main(["flops", "--model", "fast", "--size", "2x8x8"]) == 0
    result = oasis.bench({"full": original.spec, "fast": "fast"}, data="data", metrics="psnr", cost_size="2x24x32")
    full, fast = result.values.query("measure == 'psnr'")["value"]
    assert result.complete and full == fast
