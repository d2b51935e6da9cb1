"""One method has one protocol, and so one score, however it is named."""

import runpy
import shutil
from dataclasses import replace
from pathlib import Path

import mini_models
import pytest
import torch
from bench_methods import costs_of, method_of, use_cost_size
from messages import assert_mentions, raises_about

import oasis
from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.legacy_outputs import adopt_legacy_output
from oasis.cli import main
from oasis.core.runs.store import Store
from oasis.data.video.cuts import find_scene_cuts
from oasis.data.video.reading import read_clip
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import to_network
from oasis.upscaling.planning import UpscaleOptions, upscale_file

NETS = """
import torch
from torch import nn

def up(x):
    return nn.functional.interpolate(x, scale_factor=4, mode="bilinear")

class Base(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(3, 3, 3, padding=1, bias=False)
        nn.init.constant_(self.conv.weight, 0.002)

class Single(Base):
    def forward(self, x):
        return up(0.95 * x + self.conv(x))

class Window(Base):
    def forward(self, x):
        return up(0.7 * x[:, 2] + 0.25 * x.mean(1) + self.conv(x[:, 0]))

class Recurrent(Base):
    def forward(self, x):  # s[t] = 0.9 s[t - 1] + 0.1 x[t], in a form that exports for any length
        decay = 0.9 ** torch.ones_like(x[0, :, :1, :1, :1]).cumsum(0)
        state = 0.1 * (x[0] / decay).cumsum(0) * decay
        return up(0.85 * x[0] + 0.1 * state + self.conv(state))[None]

class Whole(Base):
    def forward(self, x):
        return up(0.8 * x[0] + 0.15 * x[0].mean(0, keepdim=True) + self.conv(x[0]))[None]

class Noisy(Base):
    def forward(self, x):
        return up(x + 0.01 * torch.randn_like(x))

class Adaptive(Base):
    def forward(self, x):
        for _ in range(10 if x.diff(dim=-1).abs().mean() > 0.25 else 1):
            x = x + 0.01 * self.conv(x)
        return up(x)
"""
CLIP = BenchClip(
    name="a",
    stem="a",
    dataset="data",
    lq=Path("data/lq/a.mkv"),
    gt=None,
    size=InputSize(47, 32, 40),
    is_truncated=False,
    work=Path("runs/bench/work"),
    matrix=None,
)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    """Return a dataset with a clip that is longer than any chunk and has a cut."""
    root = tmp_path_factory.mktemp("data")
    gt = torch.cat([mini_models.moving(38, 128, 160) // 2, 255 - mini_models.moving(9, 128, 160, seed=1) // 2])
    for folder, frames in (("gt", gt), ("lq", torch.nn.functional.avg_pool2d(gt.float(), 4).round().byte())):
        (root / folder).mkdir()
        write_clip(root / folder / "a.mkv", frames, 25)
    assert list(find_scene_cuts(frame_arrays(root / "lq/a.mkv"))) == [38]
    return root


@pytest.fixture
def nets(data, tmp_path, monkeypatch, warm_processes):
    """Write the networks and the dataset."""
    monkeypatch.chdir(tmp_path)
    use_cost_size(monkeypatch, "2x180x320")
    monkeypatch.setattr("oasis.benchmark.leaderboard.figures.write_plots", lambda *_: [])
    monkeypatch.setattr("oasis.benchmark.paper.figures.write_figures", lambda *_: [])
    shutil.copytree(data, "data")
    Path("nets.py").write_text(NETS)
    return runpy.run_path("nets.py")


def export(network, kind):
    shape = (1, 3, 20, 24) if kind == "Single" else (1, 5, 3, 20, 24)
    axes = {len(shape) - 2: "h", len(shape) - 1: "w"} | ({1: "t"} if kind in ("Recurrent", "Whole") else {})
    torch.onnx.export(network, torch.rand(shape), "net.onnx", dynamo=False, input_names=["x"], dynamic_axes={"x": axes})


def assert_all_give(sources, expected):
    methods = [method_of(source, cache=False) for source in sources]
    assert len({method.protocol for method in methods}) == 1
    for source, method in zip(sources, methods, strict=True):
        output = read_clip(method.output(CLIP).path).frames
        assert (output - expected.clamp(0, 1).mul(255).round()).abs().max() <= 1, source


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Single", "Window", "Recurrent", "Whole"])
@pytest.mark.exhaustive
@torch.no_grad()
def test_every_way_to_name_a_model_gives_the_pixels_of_plain_torch(nets, kind, monkeypatch):
    network = nets[kind]()
    lq = read_clip(CLIP.lq).frames / 255
    windows = (torch.arange(len(lq))[:, None] + torch.arange(-2, 3)).clamp(0, len(lq) - 1)
    expected = network({"Single": lq, "Window": lq[windows]}.get(kind, lq[None])).squeeze(0)
    options = {"layout": "bchw" if kind == "Single" else "btchw"} | ({"window": 5} if kind == "Window" else {})
    export(network, kind)
    torch.save(network.state_dict(), "net.pth")
    monkeypatch.syspath_prepend(Path.cwd())
    sources = [
        "net.onnx",
        oasis.load_model("net.onnx"),
        oasis.ModelSpec("net.onnx", **options),
        oasis.ModelSpec(f"nets.py:{kind}", weights="net.pth", **options),
        oasis.ModelSpec(f"nets:{kind}", weights="net.onnx", **options),
        oasis.load_model(network, **options),
        oasis.load_model(lambda x: network(x), **options),
    ]
    if kind != "Window":  # a trial cannot tell the length of its window
        sources += [network, nets[kind], lambda x: network(x), f"nets.py:{kind}"]
    assert_all_give(sources, expected)


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["realesr-general-x4v3", pytest.param("basicvsr-reds4", marks=pytest.mark.exhaustive)])
@torch.no_grad()
def test_every_way_to_name_a_published_network_gives_its_output_for_the_whole_clip(nets, published, name):
    published(name)
    loaded = oasis.load_model(name)
    expected = loaded.model(to_network(read_clip(CLIP.lq).frames).transpose(0, 1)[None])
    torch.save(loaded.model.network.state_dict(), "net.pth")
    by_file = oasis.ModelSpec(name, weights="net.pth") if name.startswith("basicvsr") else loaded
    assert_all_give([name, loaded.model, by_file], expected[0].transpose(0, 1) / 2 + 0.5)


@pytest.mark.slow
def test_oasis_has_its_tiles_as_a_folder_and_as_a_module(nets):
    mini_models.checkpoint(Path("little"))
    (protocol,) = {method_of(source).protocol for source in ("little", oasis.load_model("little").model)}
    assert protocol.cuts and str(protocol.tiling) == "17x48x80"
    assert method_of("little", tile="whole").protocol.tiling is None


def cells(result, key):
    (table,) = result.tables
    index = [column.key for column in table.columns].index(key)
    return {line.method: line.cells[index].value for line in table.lines}


@pytest.mark.slow
def test_tile_and_dtype_reach_pixels_flops_timing_cache_and_caption(nets, monkeypatch, capsys):
    methods = {"a": nets["Whole"](), "b": nets["Whole"]()}
    options = {"data": "data", "metrics": "psnr", "version": "1", "limit": 12}
    before = cells(oasis.bench(methods, **options), "psnr@y")
    result = oasis.bench(methods, tile={"b": "5x100x320"}, dtype={"b": "bfloat16"}, **options)
    after = cells(result, "psnr@y")
    assert before["a"] == before["b"] == after["a"] != after["b"]
    assert cells(result, "flops")["b"] / cells(result, "flops")["a"] == pytest.approx(200 / 180)
    assert cells(result, "memory")["b"] / cells(result, "memory")["a"] == pytest.approx(100 / 180 / 2, rel=1e-3)
    assert {name: record.precision for name, record in costs_of(result.rows).items()} == {
        "a": "float32",
        "b": "bfloat16",
    }
    for name in ("table.md", "table.tex", "leaderboard-notes.md"):
        assert_mentions(Path("runs/bench", name).read_text(), "whole float32 320x100 bfloat16")
    assert [path.name for path in Path("runs/bench/replaced-1").rglob("measured/*.csv")] == ["b-data.csv"]
    assert_mentions(capsys.readouterr().err, "protocol replaced-1")


@pytest.mark.slow
def test_flags_apply_to_the_method_before_them(nets, capsys):
    flags = "--tile 9x16x16 --method a=bicubic --method b=bicubic --tile whole --dtype float16 --dry-run"
    assert main(["bench", "--data", "data", *flags.split()]) == 0
    lines = dict(line.split(": ", 1) for line in capsys.readouterr().out.splitlines() if ": " in line)
    assert_mentions(lines["a"], "16x16 float32")
    assert_mentions(lines["b"], "whole float16")
    assert "device" in lines


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "facts"),
    [
        ({"tile": "0x8x8"}, "tile 0x8x8"),
        ({"dtype": "int8"}, "dtype int8 bfloat16"),
        ({"tile": {"typo": "9x8x8"}}, "typo theirs"),
        ({"tile": {"theirs": "9x8x8"}}, "--tile theirs"),
    ],
)
def test_an_invalid_protocol_is_rejected(nets, options, facts):
    with raises_about(facts):
        oasis.bench({"theirs": "data/gt"}, data="data", **options)


@pytest.mark.slow
def test_flops_and_time_of_an_adaptive_network_are_those_on_the_clips(nets, monkeypatch):
    result = oasis.bench({"mine": nets["Adaptive"]()}, data="data", metrics="psnr", limit=4)
    assert cells(result, "flops")["mine"] == pytest.approx(2 * 81 * 180 * 320)
    assert cells(result, "time")["mine"] > 0 and cells(result, "memory")["mine"] > 0


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "is_reused"), [("Single", True), ("Whole", False)])
def test_an_output_without_a_recorded_protocol_is_reused_only_if_it_had_the_same(nets, kind, is_reused):
    export(nets[kind](), kind)
    out = CLIP.output_path("mine")
    upscale_file(oasis.load_model("net.onnx"), CLIP.lq, out, UpscaleOptions(streams="none", restarts=False))
    Store(out.parent / "checked").put("a", {"lap": [7.0, 0.0]})
    adopt_legacy_output(method := method_of("net.onnx"), CLIP)
    output = method.output(CLIP)
    assert output.cached == (output.record.seconds == 7) == is_reused


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "tile", "needed_for_last"),
    [
        ("Single", None, 1),
        ("Single", "8x24x24", 1),
        ("Window", None, 1),
        ("Window", "8x24x24", 1),
        ("Whole", "9x32x40", 3),
        ("Single with key frames", None, 9),
        ("span-48", None, 1),
        ("little", None, 9),
        ("Whole", None, 47),
        ("Recurrent", None, 47),
        ("Noisy", None, 47),
    ],
)
@pytest.mark.sampled(6)
def test_a_sampled_frame_has_exactly_the_pixels_of_the_full_run(nets, kind, tile, needed_for_last, published):
    options = {"layout": "btchw", "window": 5} if kind == "Window" else {}
    kind, key_frames, _ = kind.partition(" with key frames")
    if kind == "span-48":
        published(kind)
    if kind == "little":
        mini_models.checkpoint(Path(kind), layers=1)
    source = oasis.load_model(nets[kind](), key_frames=bool(key_frames), **options) if kind in nets else kind
    method = method_of(source, tile=tile or None)
    expected = read_clip(method.output(replace(CLIP, work=Path("full"))).path).frames
    for wanted in ([46], [0, 14, 46]):  # the ends, and a frame that two chunks share
        output = method.output(CLIP, wanted)
        stored = list(output.frames or range(47))
        assert set(wanted) <= set(stored)
        assert len(stored) == needed_for_last or len(wanted) > 1
        assert torch.equal(read_clip(output.path).frames, expected[stored])
    assert torch.equal(read_clip(method.output(CLIP).path).frames, expected)


@pytest.mark.slow
@pytest.mark.parametrize("repeats", [1, 2])
@pytest.mark.sampled(2)
def test_a_sample_with_key_frames_stops_after_the_group_of_its_last_frame(nets, repeats):
    noise = torch.rand(1, 3, 3, 8, generator=torch.Generator().manual_seed(0))
    scene = (50 + 150 * torch.nn.functional.interpolate(noise, scale_factor=16, mode="bicubic")[0]).byte()
    clip = replace(CLIP, lq=Path("pan.mkv"), size=InputSize(47, 48, 64))
    write_clip(clip.lq, torch.stack([scene.narrow(2, number // repeats, 64) for number in range(47)]), 25)
    calls = []
    network = nets["Single"]()
    network.conv.register_forward_hook(lambda *_: calls.append(1))
    method = method_of(oasis.load_model(network, key_frames=True))
    whole = method.output(replace(clip, work=Path("full")))
    expected = read_clip(whole.path).frames
    assert whole.record.computed < 0.9 / repeats
    assert not method.needs_whole_clips
    counts = []
    for wanted, needed in (([3], range(9)), ([8, 9], range(17)), ([20, 33], [*range(25), 33])):
        calls.clear()
        output = method.output(clip, wanted)
        counts.append(len(calls))
        assert output.frames == list(needed)
        assert method.frames_computed(wanted, 47) == len(needed)
        assert torch.equal(read_clip(output.path).frames, expected[output.frames])
    assert 0 < counts[0] < counts[2]
    assert torch.equal(read_clip(method.output(clip).path).frames, expected)
