"""A recurrent network is restarted where it drifts, and left alone where it only denoises or shifts colours."""

import itertools
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from bench_methods import use_cost_size
from messages import assert_mentions, logged
from torch import Tensor, nn

import oasis
from oasis.data.video.reading import frame_tensors, read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import from_network, to_network
from oasis.model.tiling import Tiling
from oasis.networks.base import Recurrent
from oasis.networks.loaded import LoadedModel
from oasis.networks.loader import load
from oasis.networks.stack import drift
from oasis.networks.stack.build import upscale_frames
from oasis.networks.upscaling import upscale
from oasis.upscaling.job import FinishedSegments, segments
from oasis.upscaling.planning import UpscaleOptions, plan_job, upscale_file
from oasis.upscaling.processes import ProcessRank
from oasis.upscaling.worker import SegmentWorker


def enlarge(frames: Tensor, scale: int = 2) -> Tensor:
    return F.interpolate(frames, scale_factor=scale, mode="bicubic", antialias=True)


def false_detail(like: Tensor, age: int) -> Tensor:
    """Stripes that downscaling cancels; they appear in a state of more than 15 frames, and grow."""
    return (torch.arange(like.shape[-1]) % 2 - 0.5) * 0.01 * max(age - 15, 0)


def still(frames: int, height: int = 12, width: int = 16, seed: int = 0, noise: float = 1.0) -> Tensor:
    generator = torch.Generator().manual_seed(seed)
    scene = enlarge(60 + 130 * torch.rand(1, 3, height // 4, width // 4, generator=generator), 4)
    return (scene + noise * torch.randn(frames, 3, height, width, generator=generator)).round().byte()


def largest_error(output: Tensor, lq: Tensor) -> float:
    return float((output - enlarge(lq.float())).abs().max())


class TwoWay(nn.Module):
    """Has the interface of BasicVSR. Its features count frames, and it drifts in the chosen directions."""

    stored_channels = 1

    def __init__(self, forward: bool, backward: bool, error: Callable[[Tensor, int], Tensor] = false_detail) -> None:
        super().__init__()
        self.directions, self.error = (forward, backward), error

    def features_ahead(self, frames: Iterable[Tensor]) -> Iterator[Tensor]:
        return iter(torch.arange(len(list(frames))).flip(0))

    def upscale_forward(self, frames: Iterable[Tensor], ahead: Iterable[Tensor], past: Any = None) -> Iterator[Any]:
        age = past[1] if past else torch.tensor(-1)
        for frame, age_ahead in zip(frames, ahead, strict=True):
            age, output = age + 1, enlarge(frame)
            oldest = max(int(age) * self.directions[0], int(age_ahead) * self.directions[1])
            yield output + self.error(output, oldest), age


def two_way(*arguments: Any) -> LoadedModel:
    return LoadedModel(Recurrent("two-way", 2, TwoWay(*arguments)), "two-way", "0" * 64)


class Cell(nn.Module):
    def forward(self, frame: Tensor, state: Tensor | None = None) -> tuple[Tensor, Tensor]:
        age, output = torch.zeros(()) if state is None else state + 1, enlarge(frame)
        return output + false_detail(output, int(age)), age


class Stateful(nn.Module):
    age = 0

    def forward(self, frame: Tensor) -> Tensor:
        self.age += 1
        return enlarge(frame) + false_detail(enlarge(frame), self.age)


class Backward(nn.Module):
    def forward(self, clip: Tensor) -> Tensor:
        frames = enlarge(clip)
        return torch.stack([frame + false_detail(frame, len(clip) - n) for n, frame in enumerate(frames)])


class Denoiser(nn.Module):
    def __init__(self, memory: float, shift: float) -> None:
        super().__init__()
        self.memory, self.shift = memory, shift

    def forward(self, frame: Tensor, state: Tensor | None = None) -> tuple[Tensor, Tensor]:
        state = frame if state is None else torch.lerp(frame, state, self.memory)
        return enlarge(state) + self.shift, state


def load_cell(cell: nn.Module) -> Any:
    return load(cell, cell="frame,state", value_range="0..1")


NETWORKS: dict[str, Callable[[], Any]] = {
    "forward": lambda: two_way(True, False),
    "backward": lambda: two_way(False, True),
    "overflow": lambda: two_way(True, True, lambda _, age: torch.tensor(torch.nan if age > 20 else 0.0)),
    "cell": lambda: load_cell(Cell()),
    "stateful": lambda: load(Stateful(), layout="bchw", stateful=True, value_range="0..1"),
    "clips": lambda: load(Backward(), layout="tchw", value_range="0..1"),
}


def upscaled(loaded: Any, lq: Tensor, out: Path, **options: Any) -> tuple[Tensor, list[list[int]], list[str]]:
    """Return the frames, the restarted spans and the messages of a run."""
    source = out.with_name("in.mkv")
    write_clip(source, lq, 25)
    with logged() as messages:
        record = upscale_file(loaded, source, out, UpscaleOptions(**options)).record
    return read_clip(out).frames, record["restarted"], messages


@pytest.mark.slow
@pytest.mark.parametrize("name", NETWORKS)
@pytest.mark.sampled(2)
def test_drifting_frames_are_replaced(name: str, tmp_path: Path) -> None:
    loaded, lq = NETWORKS[name](), still(70)
    output, restarted, messages = upscaled(loaded, lq, tmp_path / "out.mkv")
    assert restarted and largest_error(output, lq) < 4
    assert_mentions(messages[-1], "drift restarted")
    with pytest.warns(UserWarning, match="drift"):
        assert largest_error(torch.stack(list(upscale(loaded.model, lq, Tiling(frames=40)))), lq) < 4
    if name != "overflow":
        output, restarted, _ = upscaled(loaded, lq, tmp_path / "plain.mkv", restarts=False)
        assert not restarted and largest_error(output, lq) > 15


@pytest.mark.parametrize("corner", [(0, 0), (80, 220), (150, 240)])
def test_drift_in_a_part_of_a_large_frame_is_found(corner: tuple[int, int]) -> None:
    lq, sizes = to_network(still(15, 100, 140)).transpose(0, 1)[None], []

    def run(clip: Tensor) -> list[Tensor]:
        sizes.append(clip.shape[3:])
        return [enlarge(frame) for frame in clip.unbind(2)]

    output = [enlarge(frame) for frame in lq.unbind(2)[:12]]
    assert drift.restart_if_drifting(run, lq, output) is None and sizes == [(64, 64)]
    for frame in output:
        frame[..., corner[0] : corner[0] + 40, corner[1] : corner[1] + 40] += 0.05
    assert drift.restart_if_drifting(run, lq, output) is not None


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(("memory", "shift"), [(0.85, 0.0), (0.5, 0.05)])
def test_denoising_shifts_cuts_and_fades_are_no_drift(memory: float, shift: float, tmp_path: Path) -> None:
    fade = (still(40, seed=2, noise=0) * torch.linspace(1, 0, 40)[:, None, None, None]).byte()
    pan = torch.stack([still(1, width=64, seed=3)[0, ..., n : n + 16] for n in range(40)])
    lq = torch.cat([still(40, noise=0), still(40, seed=1, noise=8), fade, pan])
    loaded = load_cell(Denoiser(memory, shift))
    output, restarted, _ = upscaled(loaded, lq, tmp_path / "out.mkv")
    assert not restarted and torch.equal(output, upscaled(loaded, lq, tmp_path / "plain.mkv", restarts=False)[0])


@pytest.mark.slow
@pytest.mark.parametrize("frames", [17, 25, 27, 28, 48])
def test_a_clip_without_drift_is_a_single_pass(frames: int, tmp_path: Path) -> None:
    loaded, lq = two_way(True, True, lambda _, age: torch.tensor(0.1 + 0.0001 * age)), still(frames)
    whole = loaded.model(to_network(lq).transpose(0, 1)[None])[0].transpose(0, 1)
    output, restarted, _ = upscaled(loaded, lq, tmp_path / "out.mkv")
    assert not restarted and torch.equal(output, from_network(whole))


class Sampler(nn.Module):
    """Has no state, but draws the strength of its grain for each call."""

    def __init__(self, source: str) -> None:
        super().__init__()
        self.source = source

    def forward(self, clip: Tensor) -> Tensor:
        if self.source == "numpy":
            strength = np.random.rand()
        else:
            strength = torch.rand(
                (), generator=torch.Generator().manual_seed(len(clip)) if self.source == "seed" else None
            )
        frames = enlarge(torch.lerp(clip, clip.mean(0), 0.1))
        return frames + strength * false_detail(frames, 25)


@pytest.mark.slow
@pytest.mark.parametrize("source", ["torch", "seed", "numpy"])
@pytest.mark.parametrize("layout", ["tchw", "bchw"])
def test_a_stateless_model_that_draws_noise_is_never_restarted(source: str, layout: str) -> None:
    model = load(Sampler(source), layout=layout, value_range="0..1").model
    assert not drift.can_drift(model, 47)
    for seed in range(4):
        torch.manual_seed(seed)
        assert {output.made for output in upscale_frames(model, still(47))} == {"computed"}


@pytest.mark.parametrize("memory", [1e-6, 0.9])
def test_a_state_inside_a_whole_clip_model_is_found_however_fast_it_decays(memory: float) -> None:
    def smooth(clip: Tensor) -> Tensor:
        return enlarge(torch.stack(list(itertools.accumulate(clip, lambda state, frame: frame.lerp(state, memory)))))

    assert drift.can_drift(load(smooth, layout="tchw", value_range="0..1").model, 47)


def test_a_restart_fades_in(tmp_path: Path) -> None:
    loaded = two_way(True, False, lambda _, age: torch.tensor(age * 2 / 255))  # one level brighter in each frame
    output, restarted, _ = upscaled(loaded, still(60, noise=0), tmp_path / "out.mkv")
    brightness = output.float().mean(dim=(1, 2, 3))
    assert restarted == [[12, 60]] and brightness.diff().abs().max() < 2.5  # 11 without the overlap


class Stop(Exception):
    pass


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", ["forward", "cell"])
def test_a_run_with_restarts_resumes_bit_identically(name: str, tmp_path: Path) -> None:
    loaded = two_way(True, False, lambda _, age: torch.tensor(age / 200)) if name == "forward" else NETWORKS[name]()
    _, restarted, _ = upscaled(loaded, still(130), tmp_path / "whole.mkv")
    counts = []

    def tick(count: int) -> None:
        counts.append(count)
        if sum(counts) == 100:
            raise Stop

    with pytest.raises(Stop):
        upscale_file(loaded, tmp_path / "in.mkv", tmp_path / "out.mkv", progress=tick)
    assert upscale_file(loaded, tmp_path / "in.mkv", tmp_path / "out.mkv").record["restarted"] == restarted
    assert (tmp_path / "out.mkv").read_bytes() == (tmp_path / "whole.mkv").read_bytes()


@pytest.mark.slow
def test_several_processes_make_the_segments_of_one(tmp_path: Path) -> None:
    model, notes = NETWORKS["cell"]().model, []
    write_clip(tmp_path / "in.mkv", still(130), 25)
    job = plan_job(model, tmp_path / "in.mkv", tmp_path / "out.mkv", UpscaleOptions())
    for world in (1, 2):
        store = FinishedSegments(tmp_path / str(world))
        store.folder.mkdir()
        for rank in range(world):
            SegmentWorker(model, job, store, ProcessRank(rank, world), lambda _: None).run(segments(job))
        notes.append(store.notes())
    assert notes[0] == notes[1] and notes[0][1]["restarted"]


@pytest.mark.slow
def test_only_the_last_checkpoints_are_kept(tmp_path: Path) -> None:
    counts = []
    write_clip(tmp_path / "in.mkv", still(200), 25)

    def count(_: int) -> None:
        counts.append(len(list(tmp_path.glob(".*/*.safetensors"))))

    upscale_file(two_way(True, False), tmp_path / "in.mkv", tmp_path / "out.mkv", progress=count)
    assert 1 <= max(counts) <= 2  # a thread stores the next one before it deletes the last


@pytest.mark.slow
def test_a_check_that_fails_halfway_records_what_it_replaced(tmp_path: Path) -> None:
    lengths = []

    def failing(clip: Tensor) -> Tensor:
        if clip.shape[2:] == (12, 16):  # not a trial
            lengths.append(len(clip))
        assert len(lengths) < 4  # the chunk, the first window, and one restart after it
        return Backward()(clip)

    known = {"layout": "tchw", "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1, "stateful": False}
    with pytest.warns(UserWarning, match="cannot be ruled out"):
        output, restarted, _ = upscaled(
            load(failing, **known), still(60), tmp_path / "out.mkv", tiling=Tiling(frames=60)
        )
    plain, _, _ = upscaled(
        load(Backward(), **known), still(60), tmp_path / "plain.mkv", tiling=Tiling(frames=60), restarts=False
    )
    assert restarted == [[0, 27]] and (output != plain).flatten(1).any(1).tolist() == [True] * 27 + [False] * 33


def test_a_network_of_one_clip_length_still_runs() -> None:
    def fixed(clip: Tensor) -> Tensor:
        return enlarge(clip.reshape(20, 3, 12, 16))

    known = {"layout": "tchw", "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1, "stateful": False}
    with pytest.warns(UserWarning, match="cannot be ruled out"):
        output = torch.stack(list(upscale(load(fixed, **known).model, still(20), Tiling(frames=20))))
    assert largest_error(output, still(20)) < 1


@pytest.mark.slow
def test_the_benchmark_warns_and_does_not_restart(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, undrawn: None
) -> None:
    use_cost_size(monkeypatch, "2x16x16")
    lq = still(40, 32, 32)
    for folder, frames in (("lq", lq), ("gt", enlarge(lq.float()).round().byte())):
        (tmp_path / "data" / folder).mkdir(parents=True)
        write_clip(tmp_path / "data" / folder / "shot.mkv", frames, 25)
    methods = {"denoiser": load_cell(Denoiser(0.5, 0.01)), "unsteady": load_cell(Cell())}
    oasis.bench(
        methods,
        data=tmp_path / "data",
        out=tmp_path / "out",
        metrics="psnr",
        timing=False,
        cost_size="2x24x32",
        device="cpu",
    )
    (warning,) = {line for line in "".join(capsys.readouterr()).splitlines() if "drifts" in line and "warning" in line}
    assert_mentions(warning, "unsteady shot 12")
    assert "drifts" in (tmp_path / "out" / "leaderboard.md").read_text()
    stored = next((tmp_path / "out").rglob("unsteady/shot.mkv"))
    assert largest_error(read_clip(stored).frames, lq) > 25


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.parametrize("name", [pytest.param("basicvsr-reds4", marks=pytest.mark.exhaustive), "animesr-v2"])
def test_a_fixed_camera_is_as_good_as_in_short_clips(
    name: str,
    shared: Callable[[str], Path],
    published: Callable[..., Path],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("OASIS_WEIGHTS", str(published(name)))
    frames = frame_tensors(shared("data/test/fixed_camera_360p.mp4"))
    truth = torch.stack([next(frames)[:, 156:204, 296:344].clone() for _ in range(300)])
    lq = F.interpolate(truth.float(), scale_factor=0.25, mode="bicubic", antialias=True).clamp(0, 255).round().byte()
    loaded = oasis.load_model(name, device="cpu")
    output, _, _ = upscaled(loaded, lq, tmp_path / "out.mkv")
    with torch.no_grad():  # the 20 short clips as one batch
        clips = to_network(lq).unflatten(0, (20, 15)).transpose(1, 2)
        short = from_network(loaded.model(clips).transpose(1, 2).flatten(0, 1))

    def psnr(result: Tensor) -> float:
        return float((-10 * ((result.float() - truth) / 255).square().mean(dim=(1, 2, 3)).log10()).mean())

    assert psnr(output) >= psnr(short) - 0.5
