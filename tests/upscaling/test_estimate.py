"""A prediction counts what the run does, and its memory is that of the run."""

from pathlib import Path

import pytest
import torch
from messages import logged
from mini_models import checkpoint, moving

from oasis import load_model, networks
from oasis.cli import main
from oasis.data.video import decoding
from oasis.data.video.source import describe_source
from oasis.data.video.target import choose_target, write_clip
from oasis.model.tiling import Tiling
from oasis.networks.key_frames import use_key_frames
from oasis.networks.keyframes import stream
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.loaded import LoadedModel
from oasis.upscaling import memory
from oasis.upscaling.estimate import SAMPLE, estimate
from oasis.upscaling.job import Job
from oasis.upscaling.run import upscale_clip


def test_out_of_memory_continues_with_smaller_tiles(tmp_path: Path, monkeypatch) -> None:
    loaded = load_model(str(checkpoint(tmp_path / "little")))
    write_clip(tmp_path / "in.mkv", moving(6, 40, 40), 24)
    clip, out = describe_source(tmp_path / "in.mkv"), tmp_path / "out.mkv"
    tiling = Tiling(frames=5, height=32, width=32, overlap_frames=2, overlap=4)
    job = Job(source=clip, target=choose_target(out, clip, scale=4), out=out, scale=4, tiling=tiling)
    forward = type(loaded.model).forward

    def limited(self, lq):
        if lq.shape[-1] * lq.shape[-2] > 256:
            raise torch.OutOfMemoryError("CUDA out of memory.")
        return forward(self, lq)

    monkeypatch.setattr(type(loaded.model), "forward", limited)
    with logged() as output:
        result = estimate(loaded.model, job)
    small = Tiling(frames=5, height=16, width=16, overlap_frames=2, overlap=4)
    assert len(output) == 2 and result.tiles == small.calls((6, 40, 40)).total()


@pytest.mark.slow
def test_it_counts_the_calls_of_the_run_and_leaves_nothing(tmp_path: Path, monkeypatch) -> None:
    loaded = load_model(str(checkpoint(tmp_path / "little")))
    frames = torch.cat([moving(16, 14, 20) // 3, 160 + moving(7, 14, 20, seed=1) // 3])
    write_clip(tmp_path / "in.mkv", frames, 24)
    clip, out = describe_source(tmp_path / "in.mkv"), tmp_path / "out.mkv"
    tiling = Tiling(frames=5, height=12, width=16, overlap_frames=2, overlap=2)
    job = Job(source=clip, target=choose_target(out, clip, scale=4), out=out, scale=4, tiling=tiling)
    before = sorted(tmp_path.iterdir())
    result = estimate(loaded.model, job)
    assert sorted(tmp_path.iterdir()) == before
    forward, calls = type(loaded.model).forward, []
    monkeypatch.setattr(type(loaded.model), "forward", lambda self, lq: calls.append(1) or forward(self, lq))
    done = upscale_clip(loaded, job)
    assert done is not None
    assert (
        (result.frames, result.scenes, result.tiles)
        == (23, 2, len(calls))
        == (done.record["frames"], 2, 4 * result.chunks)
    )
    assert result.network_seconds > 0 and result.other_seconds > 0 and result.device_mib is None
    # The process that estimated has held as much as the run needed, and little more.
    assert result.host_mib <= done.record["peak_mib"]["host"] < result.host_mib + 30


@pytest.mark.slow
@pytest.mark.parametrize(("name", "growth"), [("basicvsr-reds4", "longer clips"), ("bicubic", "independent")])
def test_it_says_whether_memory_grows_with_the_clip(
    name: str, growth: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("oasis.networks.published.basicvsr.BLOCKS", 1)
    loaded = LoadedModel(networks.build(name).eval(), name, "")
    monkeypatch.setattr("oasis.networks.upscaler.load_network", lambda *_: loaded)
    write_clip(tmp_path / "in.mkv", moving(2, 8, 8), 24)
    assert main(["estimate", str(tmp_path / "in.mkv"), "--model", name]) == 0
    assert growth in capsys.readouterr().out.rpartition(" MiB, ")[2]


@pytest.mark.slow
def test_a_long_video_is_not_read_to_its_end(tmp_path: Path, monkeypatch, capsys) -> None:
    write_clip(tmp_path / "in.mkv", moving(1, 16, 24).repeat(3 * SAMPLE, 1, 1, 1), 24)
    decoded = []
    decode = decoding.decode_frames
    monkeypatch.setattr(
        decoding, "decode_frames", lambda *args: (decoded.append(1) or frame for frame in decode(*args))
    )
    assert main(["estimate", str(tmp_path / "in.mkv"), "--model", "bicubic"]) == 0
    stdout = capsys.readouterr().out
    assert f"{3 * SAMPLE} frames, about 1 scenes" not in stdout and f"{3 * SAMPLE} frames, about" in stdout
    assert "97% of" in stdout
    assert len(decoded) < 3 * SAMPLE + 100  # twice the sample, and some moments


def test_frames_that_fit_nowhere_are_refused_at_once(tmp_path: Path, monkeypatch, capsys) -> None:
    write_clip(tmp_path / "in.mkv", moving(2, 32, 32), 24)
    forward = networks.base.SingleImage.forward
    calls = []
    monkeypatch.setattr(networks.base.SingleImage, "forward", lambda self, lq: calls.append(1) or forward(self, lq))
    monkeypatch.setattr("oasis.core.runs.limits.available_memory", lambda: 100_000)
    for command in ("upscale", "estimate"):
        assert main([command, str(tmp_path / "in.mkv"), "--model", "bicubic"]) == 2
        assert "32x32 frame needs 0.0 GB" in capsys.readouterr().err
    assert not calls


def test_a_network_that_needs_more_memory_gets_smaller_tiles(monkeypatch) -> None:
    network = networks.build("bicubic")
    whole = network.tiling(1080, 1920)
    needed = memory.network_bytes(network, (1080, 1920))
    monkeypatch.setattr("oasis.core.runs.limits.available_memory", lambda: needed)
    monkeypatch.setattr(memory, "_BYTES_PER_PIXEL", 0)
    assert memory.tiles_that_fit(network, "video", (1080, 1920), whole) == whole
    monkeypatch.setattr("oasis.core.runs.limits.available_memory", lambda: needed - 1)
    assert str(memory.tiles_that_fit(network, "video", (1080, 1920), whole)) == "16x1080x960"


def test_key_frames_count_in_the_choice_of_tiles(monkeypatch) -> None:
    network, size = networks.build("bicubic"), (1080, 1920)
    free = stream.peak_bytes(*size, 4, 33) + memory.network_bytes(network, size) - 1
    monkeypatch.setattr("oasis.core.runs.limits.available_memory", lambda: free)
    assert str(memory.tiles_that_fit(network, "video", size, network.tiling(*size))) == "16x1080x1920"
    use_key_frames(network, KeyFrameSettings())
    assert str(memory.tiles_that_fit(network, "video", size, network.tiling(*size))) == "33x1080x960"
    free = 4e9
    with pytest.raises(ValueError, match="--no-key-frames"):
        memory.tiles_that_fit(network, "video", size, network.tiling(*size))
