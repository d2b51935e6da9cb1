"""A file becomes a larger file: the frames of the library, whole or absent, and the same after any stop."""

import io
import json
import multiprocessing
import os
import pickle
import random
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import AbstractContextManager, nullcontext, redirect_stderr, redirect_stdout
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
import torch
from messages import logged
from mini_models import WAN, called_again, checkpoint, moving

from oasis import load_model, networks
from oasis.attention.kernels import folded, sdpa
from oasis.attention.patterns import GLOBAL
from oasis.attention.patterns.grid import Grid
from oasis.cli import main
from oasis.core.runs.failures import is_out_of_memory
from oasis.data.video import cuts
from oasis.data.video.reading import read_clip
from oasis.data.video.source import clip_info, count_frames, describe_source
from oasis.data.video.target import choose_target, write_clip
from oasis.errors import UserError
from oasis.model import cuda_graphs
from oasis.model.tiling import Tiling
from oasis.networks.loaded import LoadedModel
from oasis.networks.upscaling import upscale
from oasis.routing import FRAME
from oasis.upscaling import processes
from oasis.upscaling.job import FinishedSegments, Job
from oasis.upscaling.kernels import fastest_kernels
from oasis.upscaling.run import UpscaledClip, upscale_clip

TILING = Tiling(frames=5, height=12, width=16, overlap_frames=2, overlap=2)


@pytest.fixture(scope="module")
def loaded(tmp_path_factory: pytest.TempPathFactory) -> LoadedModel:
    return load_model(str(checkpoint(tmp_path_factory.mktemp("model") / "little")))


def job(source: Path, out: Path, **changes) -> Job:
    description, scale = describe_source(source), changes.pop("scale", 4)
    settings = {"tiling": TILING} | changes
    return Job(
        source=description, target=choose_target(out, description, scale=scale), out=out, scale=scale, **settings
    )


def clip(path: Path, frames: torch.Tensor, fps: Fraction | int = 24) -> Path:
    write_clip(path, frames, fps)
    return path


def pixels(path: Path) -> torch.Tensor:
    return read_clip(path).frames


def two_scenes(first: int, second: int) -> torch.Tensor:
    """Return two scenes, dark and bright: a cut that nobody misses."""
    return torch.cat([moving(first, 14, 20) // 3, 160 + moving(second, 14, 20, seed=1) // 3])


@pytest.mark.slow
def test_frames_are_those_of_the_library(loaded: LoadedModel, tmp_path: Path) -> None:
    frames = moving(23, 14, 20)
    source, ticks = clip(tmp_path / "in.mkv", frames), []
    done = upscale_clip(loaded, job(source, tmp_path / "out.mkv"), progress=ticks.append)
    assert isinstance(done, UpscaledClip) and done.new
    assert torch.equal(pixels(tmp_path / "out.mkv"), torch.stack(list(upscale(loaded.model, frames, TILING))))
    assert sum(ticks) == 23 == done.record["frames"] and done.record["scenes"] == 1
    assert json.loads((tmp_path / "out.mkv.json").read_text()) == done.record
    assert sorted(path.name for path in tmp_path.iterdir()) == ["in.mkv", "out.mkv", "out.mkv.json"]
    assert clip_info(tmp_path / "out.mkv").fps == 24


@pytest.mark.slow
def test_no_scene_bleeds_into_another(loaded: LoadedModel, tmp_path: Path) -> None:
    frames = two_scenes(8, 7)
    source = clip(tmp_path / "in.mkv", frames)
    done = upscale_clip(loaded, job(source, tmp_path / "out.mkv"))
    assert done is not None and done.record["scenes"] == 2 and done.record["kernels"] == {"global": "sdpa"}
    alone = [torch.stack(list(upscale(loaded.model, part, TILING))) for part in (frames[:8], frames[8:])]
    assert torch.equal(pixels(tmp_path / "out.mkv"), torch.cat(alone))
    upscale_clip(loaded, job(source, tmp_path / "blind.mkv", find_cuts=False))
    assert not torch.equal(pixels(tmp_path / "blind.mkv"), torch.cat(alone))


@pytest.mark.slow
@pytest.mark.parametrize("scale", [1, 2, 4])
@pytest.mark.parametrize("size", [(1, 1, 1), (3, 7, 9), (2, 1, 33)])
def test_every_size_and_scale_is_exact(
    loaded: LoadedModel, tmp_path: Path, size: tuple[int, int, int], scale: int
) -> None:
    source = clip(tmp_path / "in.mkv", moving(*size))
    upscale_clip(loaded, job(source, tmp_path / "out.mkv", scale=scale))
    t, h, w = size
    assert pixels(tmp_path / "out.mkv").shape == (t, 3, scale * h, scale * w)


@pytest.mark.slow
def test_a_clip_that_is_there_is_not_made_again_unless_something_differs(loaded: LoadedModel, tmp_path: Path) -> None:
    source = clip(tmp_path / "in.mkv", moving(6, 8, 8))
    first = upscale_clip(loaded, job(source, tmp_path / "out.mkv"))
    again = upscale_clip(loaded, job(source, tmp_path / "out.mkv"))
    assert first is not None and again is not None and not again.new and again.record == first.record
    clip(source, moving(6, 8, 8, seed=3))
    assert upscale_clip(loaded, job(source, tmp_path / "out.mkv")).new  # type: ignore[union-attr]
    (tmp_path / "out.mkv").write_bytes(b"something else")
    assert upscale_clip(loaded, job(source, tmp_path / "out.mkv")).new  # type: ignore[union-attr]


@pytest.mark.slow
def test_of_a_video_that_grows_meanwhile_what_was_there_is_made(loaded: LoadedModel, tmp_path: Path) -> None:
    whole = clip(tmp_path / "whole.mkv", moving(23, 14, 20)).read_bytes()
    source = tmp_path / "now.mkv"
    source.write_bytes(whole[: len(whole) // 2])
    begun = job(source, tmp_path / "out.mkv")
    source.write_bytes(whole)
    with logged() as output:
        assert upscale_clip(loaded, begun).new  # type: ignore[union-attr]
    assert 0 < len(begun.times) == count_frames(tmp_path / "out.mkv") < 23
    assert output[-1].endswith("existed at the start")
    # One that was stopped goes on with all that is there now.
    source.write_bytes(whole[: len(whole) // 2])
    stopped(loaded, job(source, tmp_path / "later.mkv"), after=9)
    source.write_bytes(whole)
    upscale_clip(loaded, job(source, tmp_path / "later.mkv"))
    upscale_clip(loaded, job(tmp_path / "whole.mkv", tmp_path / "at once.mkv"))
    assert (tmp_path / "later.mkv").read_bytes() == (tmp_path / "at once.mkv").read_bytes()


def test_a_video_that_shrinks_meanwhile_is_refused(loaded: LoadedModel, tmp_path: Path) -> None:
    source = clip(tmp_path / "in.mkv", moving(23, 14, 20))
    begun = job(source, tmp_path / "out.mkv")
    source.write_bytes(source.read_bytes()[: source.stat().st_size // 2])
    with pytest.raises(ValueError, match=r"in\.mkv: .* 23 frames.* fewer"):
        upscale_clip(loaded, begun)


class Stop(Exception):
    pass


def stopped(loaded: LoadedModel, work: Job, after: int) -> None:
    """Run until so many frames have come out."""
    frames_done = 0

    def tick(count: int) -> None:
        nonlocal frames_done
        frames_done += count
        if frames_done >= after:
            raise Stop

    with pytest.raises(Stop):
        upscale_clip(loaded, work, progress=tick)


def segments_begun(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that gets the number of every segment that is begun from now on."""
    numbers: list[int] = []
    add = FinishedSegments.add

    def noting(self: FinishedSegments, number: int, *rest, **kwargs) -> None:
        numbers.append(number)
        add(self, number, *rest, **kwargs)

    monkeypatch.setattr(FinishedSegments, "add", noting)
    return numbers


@pytest.mark.slow
def test_a_stopped_run_resumes_and_ends_alike(
    loaded: LoadedModel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = clip(tmp_path / "in.mkv", two_scenes(13, 14))
    upscale_clip(loaded, job(source, tmp_path / "whole.mkv"))
    begun = segments_begun(monkeypatch)
    for after in (1, 9, 17, 26):
        stopped(loaded, job(source, tmp_path / "out.mkv"), after)
        assert not (tmp_path / "out.mkv").exists()
    upscale_clip(loaded, job(source, tmp_path / "out.mkv"))
    assert (tmp_path / "out.mkv").read_bytes() == (tmp_path / "whole.mkv").read_bytes()
    assert begun == sorted(begun) and len(begun) <= max(begun) + 1 + 4  # a stop costs one segment, no more


@pytest.mark.slow
def test_segments_of_a_version_that_cut_the_clip_otherwise_are_made_again(
    loaded: LoadedModel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, out = clip(tmp_path / "in.mkv", two_scenes(13, 8)), tmp_path / "out.mkv"
    upscale_clip(loaded, job(source, tmp_path / "whole.mkv"))
    with monkeypatch.context() as patch:
        patch.setattr(cuts, "mark_scene_cuts", lambda frames, _, mark=cuts.mark_scene_cuts: mark(frames, None))
        stopped(loaded, job(source, out), after=14)
    parts = FinishedSegments.beside(out)
    for number, note in parts.notes().items():  # of 6 frames each; today the second has 7
        parts.path(number).with_suffix(".json").write_text(
            json.dumps({name: note[name] for name in ("tile", "sha256")})
        )
    begun = segments_begun(monkeypatch)
    upscale_clip(loaded, job(source, out))
    assert out.read_bytes() == (tmp_path / "whole.mkv").read_bytes() and begun == [1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("suffix", [".mkv", ".mp4"])
@pytest.mark.filterwarnings("error:.*are recomputed")
def test_what_an_earlier_version_left_without_loss_is_not_made_again(
    loaded: LoadedModel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, suffix: str
) -> None:
    source, out = clip(tmp_path / "in.mkv", moving(20, 8, 8)), tmp_path / f"out{suffix}"
    whole = upscale_clip(loaded, job(source, tmp_path / f"whole{suffix}"))
    assert whole is not None
    stopped(loaded, job(source, out), after=15)
    folder = FinishedSegments.beside(out).folder  # now as 0.1.0 wrote it
    note = json.loads((folder / "run.json").read_text())
    unknown = {"whole_clip", "source_path"}
    old = {name: value for name, value in note["settings"].items() if name not in unknown} | {
        "streams": True,
        "versions": {},
    }
    old["target"] = {
        name: value for name, value in old["target"].items() if name not in ("display", "light", "carried")
    }
    (folder / "run.json").write_text(json.dumps(old))
    (folder / "kernels.json").write_text(json.dumps(note["kernels"]))
    for number in FinishedSegments(folder).notes():
        frames = count_frames(FinishedSegments(folder).path(number))
        FinishedSegments(folder).path(number).rename(folder / f"segment-{number:06d}{suffix}")
        (folder / f"segment-{number:06d}.json").write_text(json.dumps({"frames": frames, "tile": "5x12x16"}))
    begun = segments_begun(monkeypatch)
    with pytest.raises(ValueError, match="different settings"):  # and no warning before
        upscale_clip(loaded, job(source, out, scale=2))
    with nullcontext() if suffix == ".mkv" else pytest.warns(match=r"lossy .* 0\.1\.0"):
        upscale_clip(loaded, job(source, out))
    assert (
        out.read_bytes() == (tmp_path / f"whole{suffix}").read_bytes() and begun and (0 in begun) == (suffix == ".mp4")
    )
    record = json.loads(Path(f"{out}.json").read_text())
    Path(f"{out}.json").write_text(json.dumps(old | {"output_sha256": record["output_sha256"]}))
    again = upscale_clip(loaded, job(source, out))
    assert again is not None and not again.new
    assert upscale_clip(loaded, job(source, out, scale=2)).new  # type: ignore[union-attr]


@pytest.mark.slow
def test_the_wan_decoder_decodes_in_tiles_that_are_recorded(tmp_path: Path) -> None:
    wan = load_model(str(checkpoint(tmp_path / "wan", vae=WAN, layers=1)))
    frames = moving(12, 12, 16)
    source = clip(tmp_path / "in.mkv", frames)
    whole = upscale_clip(wan, job(source, tmp_path / "whole.mkv"))
    wan.model.set_decoder_tiles((6, 8), 0)  # tiles of 12x16 LQ pixels are 6x8 latents
    as_large = upscale_clip(wan, job(source, tmp_path / "large.mkv"))
    wan.model.set_decoder_tiles((3, 5), 1)
    stopped(wan, job(source, tmp_path / "out.mkv"), after=11)
    wan.model.set_decoder_tiles((3, 5), 0)
    with pytest.raises(ValueError, match=r"decoder_tiles.*overlap 1.* 0"):
        upscale_clip(wan, job(source, tmp_path / "out.mkv"))
    wan.model.set_decoder_tiles((3, 5), 1)
    done = upscale_clip(wan, job(source, tmp_path / "out.mkv"))
    assert whole is not None and as_large is not None and done is not None
    assert whole.record["decoder_tiles"] is None and done.record["decoder_tiles"] == {"size": [3, 5], "overlap": 1}
    assert torch.equal(pixels(tmp_path / "large.mkv"), pixels(tmp_path / "whole.mkv"))
    assert not torch.equal(pixels(tmp_path / "out.mkv"), pixels(tmp_path / "whole.mkv"))
    assert torch.equal(pixels(tmp_path / "out.mkv"), torch.stack(list(upscale(wan.model, frames, TILING))))


@pytest.mark.slow
def test_a_resumed_run_keeps_the_dense_backends_that_made_its_first_segments(
    loaded: LoadedModel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, used, preferring = clip(tmp_path / "in.mkv", moving(20, 8, 8)), [], sdpa.prefer_backend
    monkeypatch.setattr(sdpa, "prefer_backend", lambda name: used.append(name) or preferring(name))
    monkeypatch.setattr("oasis.upscaling.run.fastest_kernels", lambda *_: {GLOBAL: "sdpa-math"})
    stopped(loaded, job(source, tmp_path / "out.mkv"), after=15)
    monkeypatch.setattr("oasis.upscaling.run.fastest_kernels", lambda *_: {GLOBAL: "sdpa-flash"})
    done = upscale_clip(loaded, job(source, tmp_path / "out.mkv"))
    assert done is not None and done.record["kernels"] == {"global": "sdpa-math"} and set(used) == {"sdpa-math"}
    done = upscale_clip(loaded, job(source, tmp_path / "anew.mkv"))
    assert done is not None and done.record["kernels"] == {"global": "sdpa-flash"}


def test_dense_backends_are_measured_on_the_tiles_that_fit(
    loaded: LoadedModel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    grids: list[Grid] = []

    def choose(layers, grid, d, like):
        grids.append(grid)
        if grid.tokens > 200:
            raise torch.OutOfMemoryError
        return {GLOBAL: "sdpa-math"}

    monkeypatch.setattr("oasis.upscaling.kernels.fastest_backends", choose)
    request = job(clip(tmp_path / "in.mkv", moving(3, 40, 20)), tmp_path / "out.mkv", tiling=Tiling.of(5, 32, 32))
    assert fastest_kernels(loaded.model, request) == {GLOBAL: "sdpa-math"}
    assert grids == [Grid(2, 16, 10), Grid(2, 16, 8), Grid(2, 8, 8)]
    monkeypatch.setattr(loaded.model.dit, "backend", "varlen")
    monkeypatch.setattr("oasis.upscaling.kernels.fastest_backends", folded.fastest_backends)
    monkeypatch.setattr(loaded.model.dit, "patterns", ((GLOBAL, FRAME), (FRAME, FRAME)))
    assert fastest_kernels(loaded.model, request) == {GLOBAL: "sdpa"}
    monkeypatch.setattr(loaded.model.dit, "backend", "masked")
    assert fastest_kernels(loaded.model, request) == {}


@pytest.mark.exhaustive
@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_on_cuda_the_default_tiles_are_computed_in_bfloat16(tmp_path: Path) -> None:
    model, source = checkpoint(tmp_path / "little"), clip(tmp_path / "in.mkv", moving(3, 50, 90))
    assert main(["upscale", str(source), str(tmp_path / "out.mkv"), "--model", str(model)]) == 0
    record = json.loads((tmp_path / "out.mkv.json").read_text())
    assert (record["dtype"], record["tiles"]) == ("bfloat16", ["17x48x80"])
    assert not torch.backends.cudnn.allow_tf32  # who asks for float32 gets it in convolutions, too


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
@pytest.mark.parametrize("graph", [pytest.param(False, marks=pytest.mark.exhaustive), True])
def test_on_cuda_a_stopped_run_resumes_with_the_kernels_and_graphs_of_its_start(tmp_path: Path, graph: bool) -> None:
    wan = load_model(str(checkpoint(tmp_path / "wan", vae=WAN, layers=1)))
    wan.model.to("cuda", torch.bfloat16).set_decoder_tiles((5, 6), 1)
    if graph:
        cuda_graphs.capture_graphs(wan.model)
    frames = moving(11, 8, 20)  # two segments
    source = clip(tmp_path / "in.mkv", frames)
    stopped(wan, job(source, tmp_path / "out.mkv"), after=9)
    chosen = FinishedSegments.beside(tmp_path / "out.mkv").kernels()
    done = upscale_clip(wan, job(source, tmp_path / "out.mkv"))
    assert done is not None and done.record["kernels"] == {"global": chosen[GLOBAL]} and chosen[GLOBAL] != "sdpa"
    assert done.record["graph"] == graph and done.record["peak_mib"]["device"] > 0
    plain = load_model(str(tmp_path / "wan"))
    plain.model.to("cuda", torch.bfloat16).set_decoder_tiles((5, 6), 1)
    with sdpa.use_backends(chosen):
        expected = torch.stack(list(upscale(plain.model, frames, TILING))).cpu()
    assert (pixels(tmp_path / "out.mkv").int() - expected.int()).abs().max() <= (4 if graph else 0)


def test_a_folder_without_a_finished_segment_binds_nobody(loaded: LoadedModel, tmp_path: Path) -> None:
    source = clip(tmp_path / "in.mkv", moving(6, 8, 8))
    parts = FinishedSegments.beside(tmp_path / "out.mkv")
    parts.folder.mkdir()
    parts.check_settings({"scale": 4, "of": "a run that was killed at its start"})
    assert upscale_clip(loaded, job(source, tmp_path / "out.mkv", scale=2)).new  # type: ignore[union-attr]


def test_a_scale_that_the_model_does_not_reach_is_refused(loaded: LoadedModel, tmp_path: Path) -> None:
    source = clip(tmp_path / "in.mkv", moving(6, 8, 8))
    with pytest.raises(ValueError, match=r"scale is 3.* 4.* 'little'"):
        upscale_clip(loaded, job(source, tmp_path / "out.mkv", scale=3))
    assert [path.name for path in tmp_path.iterdir()] == ["in.mkv"]


def test_nothing_is_left_of_a_run_that_failed_before_its_first_segment(loaded: LoadedModel, tmp_path: Path) -> None:
    source = clip(tmp_path / "in.mkv", moving(6, 8, 8))
    stopped(loaded, job(source, tmp_path / "out.mkv"), after=1)
    assert [path.name for path in tmp_path.iterdir()] == ["in.mkv"]


@pytest.mark.slow
def test_out_of_memory_leads_to_smaller_tiles_said_and_recorded(
    loaded: LoadedModel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = clip(tmp_path / "in.mkv", moving(11, 40, 40))
    large, small = (Tiling(frames=5, height=side, width=side, overlap_frames=2, overlap=4) for side in (32, 16))
    upscale_clip(loaded, job(source, tmp_path / "small.mkv", tiling=small))
    forward = type(loaded.model).forward

    def limited(self, lq):
        if lq.shape[-1] * lq.shape[-2] > 256:
            raise torch.OutOfMemoryError("CUDA out of memory.")
        return forward(self, lq)

    monkeypatch.setattr(type(loaded.model), "forward", limited)
    with logged() as output:
        done = upscale_clip(loaded, job(source, tmp_path / "out.mkv", tiling=large))
    assert done is not None and done.record["tiles"] == ["5x16x16"]
    assert len(output) == 2 and "5x32x32; retrying with tiles of 5x32x16" in output[0]
    assert torch.equal(pixels(tmp_path / "out.mkv"), pixels(tmp_path / "small.mkv"))
    monkeypatch.setattr(type(loaded.model), "forward", lambda self, lq: limited(self, lq.repeat(1, 1, 1, 9, 9)))
    with pytest.raises(ValueError, match=r"frame 0 .* 5x16x16.* --tile"):
        upscale_clip(loaded, job(source, tmp_path / "none.mkv", tiling=small))


@pytest.mark.parametrize(
    ("error", "memory"),
    [
        (MemoryError(), True),
        (torch.AcceleratorError("CUDA error: out of memory\nCUDA kernel errors might be reported later"), True),
        (RuntimeError("CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`"), True),
        (
            RuntimeError("[enforce fail at alloc_cpu.cpp:124] err == 0. DefaultCPUAllocator: can't allocate memory"),
            True,
        ),
        (RuntimeError("CUDA error: an illegal memory access was encountered"), False),
    ],
)
def test_every_way_in_which_memory_runs_out_is_known(error: BaseException, memory: bool) -> None:
    assert is_out_of_memory(error) == memory


@pytest.mark.slow
def test_graphs_of_tiles_that_were_too_large_are_released(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cuda_graphs, "record_graph", called_again)
    monkeypatch.setattr(cuda_graphs, "_check_cuda", lambda weight: None)
    plain, wan = (load_model(str(checkpoint(tmp_path / name, vae=WAN, layers=1))) for name in ("plain", "wan"))
    source = clip(tmp_path / "in.mkv", moving(11, 20, 36))
    large, small = (Tiling(frames=5, height=16, width=width, overlap_frames=2, overlap=4) for width in (32, 16))
    upscale_clip(plain, job(source, tmp_path / "plain.mkv", tiling=small))
    decode, captured = wan.model.vae.decode, []

    def limited(latents, **options):
        captured.append({key[0][0][-1] for key in wan.model.graphed.graph_of_shape})
        if latents.shape[-1] > 8:
            raise torch.OutOfMemoryError
        return decode(latents, **options)

    cuda_graphs.capture_graphs(wan.model)
    monkeypatch.setattr(wan.model.vae, "decode", limited)
    done = upscale_clip(wan, job(source, tmp_path / "out.mkv", tiling=large))
    assert done is not None and done.record["graph"] and done.record["tiles"] == ["5x16x16"]
    assert captured[0] == {32} and captured[1:] and all(widths == {16} for widths in captured[1:])
    assert torch.equal(pixels(tmp_path / "out.mkv"), pixels(tmp_path / "plain.mkv"))


@pytest.mark.slow
def test_what_is_no_image_ends_the_run_and_loses_nothing(
    loaded: LoadedModel, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = clip(tmp_path / "in.mkv", moving(20, 8, 8))
    upscale_clip(loaded, job(source, tmp_path / "whole.mkv"))
    forward, calls = type(loaded.model).forward, 0

    def broken(self, lq):
        nonlocal calls
        calls += 1
        return forward(self, lq) * (float("nan") if calls > 3 else 1)

    monkeypatch.setattr(type(loaded.model), "forward", broken)
    with logged() as output, pytest.raises(ValueError, match=r"in\.mkv: frame 9: .*NaN"):
        upscale_clip(loaded, job(source, tmp_path / "out.mkv"))
    assert len(output) == 1 and output[0].startswith(
        f"1 finished segment(s) are saved in {tmp_path / '.out.mkv.parts'};"
    )
    monkeypatch.setattr(type(loaded.model), "forward", forward)
    upscale_clip(loaded, job(source, tmp_path / "out.mkv"))
    assert (tmp_path / "out.mkv").read_bytes() == (tmp_path / "whole.mkv").read_bytes()


SPAWN = multiprocessing.get_context("spawn")  # torch has no threads yet in a new process


def alone(model: Path, source: Path, out: Path, tile: tuple[int, int, int] = (5, 12, 16)) -> None:
    """Upscale in a process of its own."""
    torch.set_num_threads(1)
    upscale_clip(load_model(str(model)), job(source, out, tiling=Tiling.of(*tile)))


def finished(out: Path) -> int:
    return len(list(FinishedSegments.beside(out).folder.glob("segment-*.json")))


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("warm_processes")
def test_killed_at_random_points_it_ends_where_an_uninterrupted_run_does(tmp_path: Path) -> None:
    model, source = checkpoint(tmp_path / "little"), clip(tmp_path / "in.mkv", two_scenes(60, 50))
    whole, out = tmp_path / "whole.mp4", tmp_path / "out.mp4"
    alone(model, source, whole)
    draws, killed = random.Random(0), 0
    while killed < 4:
        process = SPAWN.Process(target=alone, args=(model, source, out))
        begun, more = finished(out), draws.randint(0, 2)
        process.start()
        while process.is_alive() and finished(out) <= begun + more:
            time.sleep(0.002)
        time.sleep(draws.random() * 0.05)
        process.kill()
        process.join()
        killed += 1
        assert out.exists() or process.exitcode == -signal.SIGKILL
    process = SPAWN.Process(target=alone, args=(model, source, out))
    process.start()
    process.join()
    assert process.exitcode == 0
    assert out.read_bytes() == whole.read_bytes()
    assert sorted(path.name for path in tmp_path.iterdir()) == [
        "in.mkv",
        "little",
        *sorted(f"{name}.mp4{end}" for name in ("out", "whole") for end in ("", ".json")),
    ]


def under_torchrun(*command: str) -> tuple[int, str, str]:
    """Return status, output and errors of a command that `torchrun` starts twice."""
    launch = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node", "2", "-m", "oasis"]
    done = subprocess.run([*launch, *command], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout, done.stderr


def without_torchrun(*command: str) -> tuple[int, str, str]:
    """Return the same as `under_torchrun`, without a process for the launcher."""
    statuses, outputs, errors = zip(*in_two_processes(run_command, *command), strict=True)
    return max(statuses), "".join(outputs), "".join(errors)


def run_command(*command: str) -> tuple[int, str, str]:
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(io.StringIO()) as errors:
        return main(list(command)), output.getvalue(), errors.getvalue()


def in_two_processes(function: Callable[..., Any], *arguments: str) -> list[Any]:
    """Return what a function returns in two processes, which find each other as those of `torchrun` do."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        free_port = probe.getsockname()[1]
    with ProcessPoolExecutor(2, mp_context=SPAWN) as pool:  # one call in each, because they wait for one another
        calls = [pool.submit(as_rank, rank, free_port, function, *arguments) for rank in range(2)]
        return [call.result() for call in calls]


def as_rank(rank: int, port: int, function: Callable[..., Any], *arguments: str) -> Any:
    os.environ.update(WORLD_SIZE="2", RANK=str(rank), MASTER_ADDR="127.0.0.1", MASTER_PORT=str(port))
    torch.set_num_threads(1)
    return function(*arguments)


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.usefixtures("warm_processes")
@pytest.mark.parametrize(("shared", "start"), [("segments", under_torchrun), ("context", without_torchrun)])
def test_two_processes_make_what_one_makes(tmp_path: Path, shared: str, start: Callable[..., Any]) -> None:
    model, source = checkpoint(tmp_path / "little"), clip(tmp_path / "in.mkv", two_scenes(15, 14))
    alone(model, source, tmp_path / "one.mkv")
    options = ["upscale", str(source), str(tmp_path / "two.mkv"), "--model", str(model), "--tile", "5x12x16"]
    status, output, errors = start(*options, "--parallel", shared)
    assert status == 0, errors
    assert output.count("29 frames of 80x56") == 1
    one, two = (pixels(tmp_path / f"{name}.mkv").int() for name in ("one", "two"))
    levels = 1 if shared == "context" else 0  # other sums, so a level may round the other way
    assert (one - two).abs().max() <= levels


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
def test_two_processes_go_on_after_a_clip_that_fails_in_its_middle(tmp_path: Path) -> None:
    (tmp_path / "in").mkdir()
    for name in "ac":
        clip(tmp_path / "in" / f"{name}.mkv", moving(6, 8, 8))
    frames = np.full((30, 8, 8, 4), 255, np.uint8)
    frames[25, 3, 3, 3] = 9  # a transparent pixel, which shows when it is read
    with av.open(str(tmp_path / "in" / "b.mkv"), "w") as container:
        stream = container.add_stream("ffv1", rate=25)
        stream.height, stream.width, stream.pix_fmt = 8, 8, "bgra"
        for frame in frames:
            container.mux(stream.encode(av.VideoFrame.from_ndarray(frame, format="rgba").reformat(format="bgra")))
        container.mux(stream.encode(None))
    status, _, errors = without_torchrun("upscale", str(tmp_path / "in"), str(tmp_path / "out"), "--model", "bicubic")
    assert status
    assert f"error: {tmp_path}/in/b.mkv: frame 25: it has transparent" in errors
    assert "error: 1 of 3 clips failed" in errors
    assert [path.name for path in sorted((tmp_path / "out").glob("*.mkv"))] == ["a.mkv", "c.mkv"]


def three_turns_of_which_one_fails_in_the_second_process() -> list[str]:
    output = []
    with processes.join_processes("cpu") as here:
        for turn in range(3):
            try:
                with here.wait_for_all():
                    if turn == 1 and not here.is_first:
                        raise OSError("the disk of one is full")
                output.append("done")
            except (OSError, ValueError) as error:
                output.append(str(error))
    return output


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
def test_what_fails_in_one_process_fails_in_all_with_the_same_words() -> None:
    first, second = in_two_processes(three_turns_of_which_one_fails_in_the_second_process)
    assert first == second == ["done", "the disk of one is full", "done"]


def test_only_exchanged_tensors_need_nccl(monkeypatch: pytest.MonkeyPatch) -> None:
    backends: list[str] = []
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.distributed, "init_process_group", lambda backend, timeout: backends.append(backend))
    monkeypatch.setattr(torch.distributed, "get_rank", lambda: 0)
    monkeypatch.setattr(torch.distributed, "destroy_process_group", lambda: None)
    for device, together in (("cuda", False), ("cpu", True), ("cuda", True)):
        with processes.join_processes(device, share_segments=together):
            pass
    assert backends == ["gloo", "gloo", "cpu:gloo,cuda:nccl"]


@pytest.mark.slow
def test_a_full_disk_keeps_finished_segments(
    tmp_path: Path, file_size_limit: Callable[[int], AbstractContextManager[None]]
) -> None:
    noise = torch.randint(0, 256, (12, 3, 32, 32), generator=torch.Generator().manual_seed(0), dtype=torch.uint8)
    bicubic = networks.load("bicubic")
    source = clip(tmp_path / "in.mkv", torch.cat([torch.full_like(noise, 90), noise]))
    upscale_clip(bicubic, job(source, tmp_path / "whole.mkv"))
    with logged() as output, file_size_limit(40_000), pytest.raises(OSError, match="File too large"):
        upscale_clip(bicubic, job(source, tmp_path / "out.mkv"))
    assert "finished segment" in output[0] and finished(tmp_path / "out.mkv") > 0
    upscale_clip(bicubic, job(source, tmp_path / "out.mkv"))
    assert (tmp_path / "out.mkv").read_bytes() == (tmp_path / "whole.mkv").read_bytes()


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("default_allocator")
def test_memory_does_not_grow_with_the_clip(tmp_path: Path) -> None:
    model, peaks = checkpoint(tmp_path / "little", layers=1, heads=1), []
    for frames in (60, 540):
        source = clip(tmp_path / f"in{frames}.mkv", torch.zeros(frames, 3, 48, 64, dtype=torch.uint8))
        out = tmp_path / f"out{frames}.mp4"
        process = SPAWN.Process(target=alone, args=(model, source, out, (9, 48, 64)))
        process.start()
        process.join()
        peaks.append(json.loads(Path(f"{out}.json").read_text())["peak_mib"]["host"])
    assert peaks[1] < peaks[0] + 45  # 480 larger frames are 67 MiB; allocators and codecs differ by 30 between runs


def test_levels_are_kept_in_folders(loaded: LoadedModel, tmp_path: Path) -> None:
    frames = moving(7, 8, 9)
    write_clip(tmp_path / "in", frames, 25)
    upscale_clip(loaded, job(tmp_path / "in", tmp_path / "out"))
    assert torch.equal(pixels(tmp_path / "out"), torch.stack(list(upscale(loaded.model, frames, TILING))))
    assert (tmp_path / "out" / "upscale.json").exists()
    assert np.array_equal(clip_info(tmp_path / "out").frames, 7)


@pytest.mark.parametrize(("error", "reported"), [(OSError("full"), UserError), (KeyError("lost"), RuntimeError)])
def test_a_bug_in_another_process_is_not_reported_as_a_user_error(
    monkeypatch: pytest.MonkeyPatch, error: Exception, reported: type[Exception]
) -> None:
    sent: list[bytes] = []

    def all_gather(gathered: list[object], local: object) -> None:
        sent.append(pickle.dumps(local))
        gathered[1] = pickle.loads(sent[0])

    monkeypatch.setattr(torch.distributed, "all_gather_object", all_gather)
    with pytest.raises(type(error)), processes.ProcessRank(rank=1, world=2).wait_for_all():
        raise error
    with pytest.raises(reported, match=error.args[0]), processes.ProcessRank(rank=0, world=2).wait_for_all():
        pass
