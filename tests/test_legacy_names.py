"""Every name that a package of an earlier version offered resolves, and takes the arguments of that version."""

import argparse
import dataclasses
import hashlib
import importlib
import sys
from fractions import Fraction
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch

import oasis
from oasis.errors import UserError


def package(name: str):
    return importlib.import_module(f"oasis.{name}")


def test_every_name_resolves() -> None:
    """The list has what each `__init__.py` of nine versions defined, or imported from OASIS, except inner modules."""
    lines = Path(__file__).with_name("legacy_names.txt").read_text(encoding="utf-8").splitlines()
    values = {
        f"{module}.{name}": getattr(importlib.import_module(module), name)
        for module, *names in map(str.split, lines)
        for name in names
    }
    assert len(values) > 550


def test_7fc0f93_counts_attention() -> None:
    from oasis import cost
    from oasis.attention import groups
    from oasis.grid import Grid
    from oasis.routing import Pattern, RoutingTable

    frame, dense, grid = Pattern.from_json({"kind": "frame"}), Pattern(kind="global"), Grid(t=3, h=8, w=16)
    table = RoutingTable(model="m", weights_sha256="", patterns={"F": frame, "G": dense}, layers=("FG", "FF"))
    one = 4 * 8 * 384 * 128
    assert cost.attention_flops(pattern=frame, grid=grid, d=8) == one
    assert cost.layer_flops(patterns=[frame, dense], grid=grid, d=8) == 4 * one
    assert cost.routing_flops(table=table, grid=grid, d=8) == 6 * one
    assert (cost.keys_mean(frame, grid), cost.flex_blocks(frame, grid), cost.BLOCK) == (128, 3, 128)
    assert dict(cost.folded_calls(frame, grid)) == {(128, 128): 3}
    assert cost.axes(frame, grid) == (cost.Axis(3), cost.Axis(8, size=8), cost.Axis(16, size=16))
    assert groups([frame, frame, dense]) == [(frame, slice(0, 2)), (dense, slice(2, 3))]


@pytest.mark.slow
def test_7fc0f93_counts_a_tiled_clip() -> None:
    from oasis import cost
    from oasis.model import PRESETS
    from oasis.upscale import Tiling

    tiling = Tiling(frames=5, height=32, width=32, overlap_frames=0, overlap=0)
    one, two = (cost.clip_operations(PRESETS["tiny"], (5, 32, w), tiling, backend="folded") for w in (32, 64))
    work = [cost.levels(operations)[cost.Level("total")] for operations in (one, two)]
    assert isinstance(work[0], cost.Work) and work[1].dense == 2 * work[0].dense > 0
    assert cost.costs(one, subject="tiny", case="a", itemsize=4)[0].flops == work[0].dense
    assert "total" in cost.table(one, itemsize=4)
    assert tiling.smaller().width == 16


def test_7fc0f93_reads_and_writes_segments(tmp_path: Path) -> None:
    from oasis import video

    frames = torch.randint(0, 256, (4, 3, 16, 16), dtype=torch.uint8)
    video.write(tmp_path / "in.mkv", frames, Fraction(25))
    clip = video.read(tmp_path / "in.mkv", start=1, frames=2)
    assert torch.equal(clip.frames, frames[1:3]) and (clip.path, clip.fps) == (tmp_path / "in.mkv", 25)
    with pytest.raises(ValueError, match="9"):
        video.read(tmp_path / "in.mkv", start=9)
    source, pixels = video.describe(tmp_path / "in.mkv"), list(frames.permute(0, 2, 3, 1).numpy())
    form = {"bits": 8, "crf": None, "lossless": True, "tags": video.Tags(), "height": 16, "width": 16}
    for suffix, codec, layout in ((".mkv", "ffv1", "bgr0"), ("", "png", "rgb24")):
        target = video.Target(
            suffix=suffix, codec=codec, pixels=layout, fps=source.fps, pixel_aspect=Fraction(1), **form
        )
        parts = [tmp_path / f"{name}{suffix}" for name in "ab"]
        assert [video.write_segment(*pair, target) for pair in zip(parts, (pixels[:3], pixels[3:]), strict=True)] == [
            3,
            1,
        ]
        assert video.segment_frames(parts[0]) == 3
        video.join(
            tmp_path / f"out{suffix}", parts, target, source, [(40 * t, 40) for t in range(4)], streams=bool(suffix)
        )
        assert torch.equal(video.read(tmp_path / f"out{suffix}").frames, frames)
    assert video.read(tmp_path / "out", fps=Fraction(50)).fps == 50
    assert isinstance(source, video.Source) and video.Frame(pixels=np.zeros(1), pts=2, duration=1).pts == 2


def test_7fc0f93_times_functions() -> None:
    from oasis import timing

    functions, options = {"a": lambda: 2.0, "b": lambda: 1.0}, {"clock": lambda function: {"total": function()}}
    timed = timing.measure(functions, timing.Until(least=7), cold=True, **options)
    assert (timed["b"].p50, timed["b"].ratio, timed["b"].rounds, timing.Until(least=7).least) == (1, 0.5, 7, 7)
    assert timing.measure_phases(functions, 2, **options)["a"]["total"].p50 == 2
    assert timing.quantile(values=[4.0, 0.0], share=0.25) == 1


def test_7fc0f93_upscales_and_degrades() -> None:
    from oasis import degrade, upscale
    from oasis.model import load_model

    ticks, frames = [], torch.zeros(2, 3, 16, 16, dtype=torch.uint8)
    output = upscale.upscale(load_model("random-tiny").model, frames, upscale.Tiling(), tick=lambda: ticks.append(1))
    assert [frame.shape for frame in output] == [(3, 64, 64)] * 2 and len(ticks) == 2
    recipe = degrade.Recipe(blur_sigma=1.5, jpeg_quality=40)
    assert degrade.Recipe.from_json(recipe.to_json()) == recipe


def test_7fc0f93_scores_frames() -> None:
    from oasis import metrics

    setting = metrics.Setting(clip="a", frames=1, height=8, width=8, fps=Fraction(25))
    (group,), refused = metrics.meters(["psnr@rgb"], setting)
    group.meter.add(*(metrics.Frame(np.full((8, 8, 3), level, np.uint8)) for level in (0, 51)))
    assert group.meter.result()["psnr@rgb"].value == pytest.approx(20 * np.log10(5)) and not refused
    assert setting.fps == 25 and "psnr" in metrics.MODULES["pixel"]
    assert package("measures").DOVER[0].name == "dover@fused"


def test_0af9d51_names_metrics() -> None:
    from oasis import measures

    assert measures.chosen("psnr,ssim@y") == ("psnr@y", "ssim@y") and measures.USUAL["lpips"] == "lpips@alex"
    assert [measures.crop_of(name) for name in ("psnr@y-crop4", "psnr@y")] == [("psnr@y", 4), ("psnr@y", 0)]
    assert measures.frames_of("psnr@y") == ("psnr@y", None)
    assert measures.frames_of("psnr@y-every3") == ("psnr@y", range(0, sys.maxsize, 3))
    assert measures.frames_of("psnr@y-3f") == ("psnr@y", measures.THREE_FRAMES)
    names = ("boundary@chunk-8", "boundary@tile-4x6")
    assert [*map(measures.chunk_of, names), *map(measures.tile_of, names)] == [8, None, None, (4, 6)]
    assert "psnr" in measures.ONE_BY_ONE and "tof" not in measures.ONE_BY_ONE
    assert measures.MEASURES["psnr@y"].needs_truth is True
    assert all(isinstance(column, measures.Irreproducible) and column.reason for column in measures.IRREPRODUCIBLE)


def test_0af9d51_loads_a_network_in_a_dtype_and_lists_downloads(monkeypatch, tmp_path: Path) -> None:
    from oasis import fetch, peers

    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path))
    model = peers.load("bicubic", torch.float64).model
    assert isinstance(model, peers.Peer) and model.dtype == torch.float64 and peers.known("bicubic")
    assert fetch.needed(["vid4"]) == ([], ["vid4"]) and list(fetch.ready(["alexnet"])) == []


def square(job) -> dict[str, int]:
    return {"value": job.clip**2}


def test_ac4e9fa_keeps_records(tmp_path: Path) -> None:
    from oasis import files, runs

    runs.agree(tmp_path, {"seed": 1}, before={"old": 1}, note="a")
    with pytest.raises(ValueError, match="seed"):
        runs.agree(tmp_path, {"seed": 2})
    jobs = [runs.ClipPart(request=None, clip=3, part=0)]
    assert runs.finished(square, jobs, tmp_path, workers=1) == {"003-000": {"value": 9}}
    assert runs.key(a=1) == files.sha256_of_text('{"a": 1}')
    files.spare([tmp_path / runs.SETTINGS], ours=lambda path: True)
    with pytest.raises(ValueError, match=runs.SETTINGS):
        files.spare([tmp_path / runs.SETTINGS])
    verdict = package("report.chapters").verdict
    assert [verdict(1, 2), verdict(1, 2, bound=1.5), verdict(1, 2, 3)] == ["shown", "not shown", "against"]


def test_76dd31f_keeps_records(tmp_path: Path) -> None:
    from oasis import runs

    runs.record_or_check_settings(tmp_path, {"seed": 1}, earlier_settings={})
    runs.RecordStore(tmp_path).put("002-000", {"value": -1})
    jobs = [runs.ClipPart(request=None, clip=clip, part=0) for clip in (2, 3)]
    assert [record["value"] for record in runs.load_or_run_jobs(square, jobs, folder=tmp_path).values()] == [-1, 9]


def test_names_that_were_used_in_two_ways_serve_both() -> None:
    from oasis.compat._exports import shim

    assert shim("sources")("oasis.errors") == shim("sources").hash_sources("oasis.errors") != {}
    adapter = package("subjects").load("random-tiny", asked=None)
    assert adapter.about == adapter.description and adapter.frame_of(1, 9) == adapter.first_frame_of_token(1, 9)
    with pytest.raises(FileNotFoundError, match="nowhere"):
        oasis.adapters.load("diffusers:nowhere", oasis.adapters.Asked(timestep=1))


@pytest.mark.parametrize("name", ["masked", "folded"])
def test_an_attention_backend_can_be_called_as_its_package_offered_it(name):
    attention, routing = importlib.import_module("oasis.attention"), importlib.import_module("oasis.routing")
    q, k, v = torch.randn(3, 1, 1, 8, 4, generator=torch.Generator().manual_seed(0))
    output = getattr(attention, name)(q, k, v, [routing.GLOBAL], grid=attention.Grid(2, 2, 2))
    torch.testing.assert_close(output, torch.nn.functional.scaled_dot_product_attention(q, k, v))
    assert callable(attention.flex) and callable(attention.varlen)


@pytest.mark.parametrize("kind", ["vace", "cogvideox-1.5"])
def test_7fc0f93_watches_and_routes_heads(kind: str) -> None:
    import mini_pipelines

    from oasis import adapters
    from oasis.routing import Pattern

    model = mini_pipelines.transformer(kind)
    inputs = mini_pipelines.forward(kind, dtype=torch.float32)
    expected = model(**inputs)[0]
    seen = {}
    family = adapters.family_of(type(model).__name__, "here")
    with adapters.watching(model, family, lambda layer, *qkv: seen.update({layer: qkv})) as heads:
        for _ in range(2):
            assert torch.equal(model(**inputs)[0], expected)
            heads.end()
    assert sorted(seen) == list(range(len(heads.layers))) and heads.layers[1].endswith("blocks.1")

    q, k, v = (tensor[:, :, -heads.grid.tokens :] for tensor in seen[0])
    routed = adapters.Heads(layers=("first", "second"), patterns=[[Pattern(kind="frame")] * 3])
    routed.begin(heads.grid)
    frame = torch.arange(heads.grid.tokens) // (heads.grid.h * heads.grid.w)
    masked = torch.nn.functional.scaled_dot_product_attention(q, k, v, frame[:, None] == frame)
    torch.testing.assert_close(routed.attend(0, q, k, v), masked)
    with pytest.raises(UserError, match="second"):
        routed.end()


def test_ac4e9fa_builds_the_adapter_of_a_pipeline(tmp_path: Path) -> None:
    import mini_pipelines

    asked = oasis.adapters.Asked(timestep=7)
    loaded = oasis.adapters.load(f"diffusers:{mini_pipelines.pipeline(tmp_path, 'wan')}", asked)
    names = ("name", "part", "weights_sha256", "transformer", "vae", "scheduler", "prompt", "asked")
    family = oasis.adapters.FAMILIES["WanTransformer3DModel"]
    built = package("heads.subjects").Diffusers(family=family, **{name: getattr(loaded, name) for name in names})
    assert built.about == loaded.description and built.about.timestep == 7


def test_7fc0f93_finds_networks_and_encodes_frames(tmp_path: Path) -> None:
    from safetensors.torch import save_file

    from oasis import convert
    from oasis.model.checkpoint import _UNIQUE_TENSORS
    from oasis.model.configs import WAN_1_3B

    paths = {naming: tmp_path / f"{naming}.safetensors" for naming in ("official", "diffusers")}
    for naming, path in paths.items():
        save_file({name: torch.zeros(1) for name in _UNIQUE_TENSORS[naming]}, path)
    parts = convert.find(*paths.values(), None, WAN_1_3B)
    assert parts == tuple(convert.Part(path, naming) for naming, path in paths.items())
    digest = hashlib.sha256(paths["official"].read_bytes()).hexdigest()
    assert parts[0].record() == {"names": "official", "files": {"official.safetensors": digest}}

    encoder = convert.WanEncoder(dataclasses.replace(WAN_1_3B.vae, width=4, blocks=1))
    latents = convert.frames_encoder(encoder, device="cpu")(np.full((1, 8, 8, 3), 255, np.uint8))
    np.testing.assert_allclose(latents, encoder.encode(torch.ones(1, 3, 1, 8, 8))[0], atol=1e-4)


def test_0af9d51_wraps_a_network_that_takes_clips() -> None:
    from oasis import peers, upscale

    model = peers.Clipwise("nearest", 2, torch.nn.Upsample(scale_factor=(1, 2, 2)), most=(5, 32, 64))
    tiling = model.tiling(48, 48)
    assert (tiling.frames, tiling.height, tiling.width) == (5, 32, 48)
    frames = torch.randint(0, 256, (7, 3, 48, 48), dtype=torch.uint8)
    output = torch.stack(list(upscale.upscale(model, frames, tiling)))
    assert torch.equal(output, frames.repeat_interleave(2, 2).repeat_interleave(2, 3))


def test_0af9d51_adds_commands_and_saves_a_model_card(tmp_path: Path) -> None:
    from oasis import cli, convert
    from oasis.model import load_model

    parser = argparse.ArgumentParser()
    commands = parser.add_subparsers()
    cli.command(commands, "count", len, "count things")
    cli.command(commands, square)
    assert [parser.parse_args([name]).run for name in ("count", "square")] == [len, square]
    assert list(cli.SOUGHT["Use"]) == ["upscale", "estimate"] and all(cli.SOUGHT["Use"].values())
    digest = convert.save(load_model("random-tiny").model, tmp_path, trained=False, card="# Mine")
    assert (tmp_path / "README.md").read_text() == "# Mine" and load_model(str(tmp_path)).weights_sha256 == digest


def test_records_take_their_former_fields(tmp_path: Path) -> None:
    from oasis import fetch, measures, video

    assert fetch.TESTSETS["vid4"] == fetch.Committed(address=fetch.TESTSETS["vid4"].address, under="inputs/G")
    assert str(measures.Agreement(share=0.81, low=0.64, high=0.9)) == "81 % (64 to 90)"
    video.write(tmp_path / "in.mkv", torch.zeros(1, 3, 16, 24, dtype=torch.uint8), Fraction(25))
    described = video.describe(tmp_path / "in.mkv")
    names = ("path", "height", "width", "bits", "fps", "time_base", "tags", "colour", "frames")
    fields = {name: getattr(described, name) for name in names}
    source = video.Source(**fields, streams=(), codec="ffv1", rotation=90, mirrored=False)
    assert (source.width, source.codec, source.decoder, source.rotation) == (24, "ffv1", "ffv1", 90)


def test_a_loader_that_serves_many_modules_is_left_unchanged(monkeypatch):
    """pytest has such a loader for the installed package. A wrapper per import would exceed the recursion limit."""
    (ours,) = (finder for finder in sys.meta_path if type(finder).__module__ == "oasis.compat.names")
    shared = SimpleNamespace(exec_module=print, find_spec=lambda name, path: ModuleSpec(name, shared))
    with monkeypatch.context() as patch:
        patch.setattr(sys, "meta_path", [ours, shared])
        spec = ours.find_spec("oasis.benchmark.datasets.inputs")
    assert spec.loader.exec_module is not print
    assert shared.exec_module is print


def test_3de2ca0_scores_outputs_and_splits_scenes(tmp_path: Path) -> None:
    from oasis import video
    from oasis.benchmark import datasets, inputs, method_selection, request, scores
    from oasis.stack import cuts, interface

    video.write_clip(tmp_path / "a.mkv", torch.full((2, 3, 32, 32), 90, dtype=torch.uint8), 25)
    settings = request.BenchRequest(methods=("bicubic",), metrics="psnr")
    prepared = inputs.PreparedDataset(datasets.find_datasets(tmp_path / "a.mkv")[0], None, tmp_path / "work")
    (method,) = method_selection.choose_methods(settings, tmp_path)
    outputs = [method.output(clip, print) for clip in prepared.clips]
    plans = scores.plans_on_common_region({method: outputs}, prepared, settings, print)
    scored = scores.score_outputs(method, prepared, outputs, settings, 1, print)
    assert scored.rows == scores.score_plan(plans[method], prepared, 1).rows and scored.rows[0].value == 60

    frames = [interface.Frame(torch.zeros(3, 8, 8), number, starts_scene=number == 2) for number in range(5)]
    assert list(cuts.in_scenes(lambda scene: [len(list(scene))], find_cuts=False)(frames)) == [2, 3]
