"""One protocol for costs: a network costs the same however it is given, and whatever else is in the table."""

import dataclasses
import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from torch import nn

import oasis
from oasis.attention.kernels import sdpa
from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.costs import CostColumns
from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.benchmark.methods.cost_clip import CostClip
from oasis.benchmark.request import BenchRequest
from oasis.cli import main
from oasis.core.runs.timing import load
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.profiling.module_record import count_module, time_module
from oasis.profiling.record import CostRecord, Quantity

NET = """
import torch, torch.nn.functional as F

class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.down, self.qkv, self.up = torch.nn.Conv2d(3, 8, 4, 4), torch.nn.Linear(8, 24), torch.nn.Conv2d(8, 3, 1)

    def forward(self, lq):
        x = lq.flatten(0, 1)
        z = self.down(x).permute(0, 2, 3, 1)
        q, k, v = self.qkv(z.reshape(1, -1, 8)).view(1, -1, 3, 2, 4).permute(2, 0, 3, 1, 4)
        z = F.scaled_dot_product_attention(q, k, v).transpose(1, 2).reshape(z.shape).permute(0, 3, 1, 2)
        y = F.interpolate(x, scale_factor=4, mode="bicubic")
        return (y + 0.01 * F.interpolate(self.up(z), y.shape[2:]))[None]

model = Net().eval()

def upscale(frames):
    return model(frames[None])[0]
"""
SCRIPT = """
import pathlib, sys, numpy as np, torch
from PIL import Image
from net import model

source, target = map(pathlib.Path, sys.argv[1:])
for clip in sorted({path.parent for path in source.rglob("*.png")}):
    paths = sorted(clip.iterdir())
    lq = torch.from_numpy(np.stack([Image.open(path) for path in paths])).movedim(3, 1).contiguous() / 255
    with torch.no_grad():
        output = model(lq[None])[0]
    (target / clip.name).mkdir()
    for path, frame in zip(paths, (255 * output.clamp(0, 1)).round().byte().movedim(1, 3).numpy()):
        Image.fromarray(frame).save(target / clip.name / path.name)
"""
FORMS = {
    "module": "net.py:Net",
    "function": "net.py:upscale",
    "one": "infer.py {input} {output}",
    "many": "infer.py {input_clips} {output}",
}
BENCH = ["bench", "--data", "clips", "--metrics", "psnr", "--workers", "1", "--out", "out"]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("net.py").write_text(NET)
    Path("infer.py").write_text(SCRIPT)
    Path("clips").mkdir()
    coarse = torch.rand(1, 3, 8, 10, generator=torch.Generator().manual_seed(0))
    scene = (50 + 150 * F.interpolate(coarse, (64, 80), mode="bicubic")[0]).byte()
    write_clip("clips/a.mkv", torch.stack([scene[..., 4 * n : 4 * n + 64] for n in range(3)]), 25)


def flops_per_frame(frames, height, width, *, is_routed):
    tokens = height // 4 * (width // 4)
    keys = tokens if is_routed else frames * tokens
    return 2 * tokens * (3 * 16 * 8 + 8 * 24 + 8 * 3 + 2 * keys * 8)


def table():
    return pd.read_csv("out/table.csv", index_col="method")


def routing_of(model):
    out = model.partition(":")[2]
    assert main(["profile", "--model", model, "--data", "clips", "--rule", "uniform:pattern=frame", "--out", out]) == 0
    return f"{out}/routing.json"


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables", "undrawn", "warm_processes")
def test_one_network_has_the_flops_of_its_formula_in_every_form_and_beside_any_method(capsys):
    routings = ["--routing", "none", "--routing", routing_of("net.py:Net")]
    methods = [word for name, form in FORMS.items() for word in ("--method", f"{name}={form}", *routings)]
    for size, others in (((5, 8, 12), []), ((2, 24, 20), ["--method", "bicubic"])):
        capsys.readouterr()
        assert main([*BENCH, *methods, *others, "--no-timing", "--cost-size", "x".join(map(str, size))]) == 0
        costs = table().drop("bicubic", errors="ignore")
        expected = [flops_per_frame(*size, is_routed="routed" in title) for title in costs["method_title"]]
        assert len(costs) == 8 and len(set(expected)) == 2 and list(costs["flops_per_frame"]) == expected
        assert set(costs["params_m"]) == {0.000635} and costs["runtime_s_per_frame"].isna().all()
        assert f"{size[0]} input frames of {size[2]}x{size[1]}" in Path("out/tables/costs.tex").read_text()
    assert "1 inference and 1 scoring jobs" in capsys.readouterr().out  # those of bicubic


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize("model", ["net.py:Net", pytest.param("net.py:upscale", marks=pytest.mark.exhaustive)])
def test_oasis_flops_and_memory_route_a_module_or_a_function(model, capsys):
    routing = ["--model", model, "--routing", routing_of(model), "--size", "6x16x24"]
    for options in ([], ["--gpu", "a100"]):
        assert main(["flops", *routing, *options, "--csv", "cost.csv"]) == 0
        assert pd.read_csv("cost.csv")["flops"][0] == 6 * flops_per_frame(6, 16, 24, is_routed=True)
        assert "saves 83.3% of the attention" in capsys.readouterr().out
    assert main(["memory", *routing, "--save-trace", "net.trace"]) == 0
    assert main(["flops", "--model", "net.trace", "--csv", "cost.csv"]) == 0
    assert pd.read_csv("cost.csv")["flops"][0] == 6 * flops_per_frame(6, 16, 24, is_routed=True)


class Upscaler(nn.Module):
    """Its first step sets the peak of short clips, and its output that of long ones."""

    def __init__(self, before=lambda self, x: None):
        super().__init__()
        self.conv, self.before = nn.Conv2d(3, 3, 1, bias=False), before
        nn.init.dirac_(self.conv.weight)

    def forward(self, x):
        self.before(self, x)
        x[0, :1].repeat(200, 1, 1, 1)
        features = torch.stack([self.conv(frame) for frame in x[0]])
        return F.interpolate(features, scale_factor=4)[None]


def counted(network, frames):
    loaded = oasis.load_model(network, layout="btchw", value_range="0..1", device="cpu")
    return loaded, count_module(loaded, frames, None)


def test_the_peak_is_that_of_the_whole_clip():
    frames = torch.zeros(32, 3, 8, 8, dtype=torch.uint8)
    peak = 32 * 4 * 3 * 8 * 8 * (1 + 1 + 16) + 4 * 9
    assert counted(Upscaler(), frames)[1].record.memory.value == peak
    in_numpy = counted(Upscaler(lambda _, x: x.numpy()), frames)[1]
    assert in_numpy.needs_values and in_numpy.record.memory.value == pytest.approx(peak, rel=0.1)


@pytest.mark.parametrize(("level", "convolutions"), [(0, 1), (255, 2)])
def test_an_adaptive_network_is_counted_on_the_frames_of_the_clip(level, convolutions):
    network = Upscaler(lambda self, x: x.mean() > 0.9 and self.conv(x[0]))
    _, count = counted(network, torch.full((2, 3, 8, 8), level, dtype=torch.uint8))
    assert count.record.flops.value == convolutions * 18 * 64


def test_the_time_is_the_warm_median_in_the_network_alone(monkeypatch):
    clock, seconds = SimpleNamespace(now=0.0), []

    def work(*_):
        clock.now += seconds.pop(0) if seconds else 0

    def convert(frames, like):
        clock.now += 100
        return frames

    frames = torch.zeros(2, 3, 8, 8, dtype=torch.uint8)
    loaded, count = counted(Upscaler(work), frames)
    monkeypatch.setattr("time.perf_counter", lambda: clock.now)
    monkeypatch.setattr("oasis.networks.loading.custom._from_unit", convert)
    seconds += [600, 2, 2, 2, 4, 1, 1]
    record = time_module(loaded, frames, None, count)
    assert (record.time.value, record.rounds, record.spread) == (1, 6, (0.5, 1))
    seconds += [600, 30]
    assert time_module(loaded, frames, None, count).rounds == 1
    seconds += [600, *[0.375] * 3, *[0.25] * 30]  # another program takes the core for a moment
    record = time_module(loaded, frames, None, count)
    assert (record.time.value, record.rounds) == (0.125, 19)


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables", "undrawn", "warm_processes")
def test_a_fast_script_gets_as_many_rounds_as_a_fast_module(monkeypatch):
    monkeypatch.setattr("oasis.profiling.record.SHORTEST_SECONDS", 20.0)
    monkeypatch.setattr("oasis.profiling.scripts.script_record.SCRIPT_SECONDS", 0.0)  # as if it started slowly
    methods = [word for name in ("module", "one", "many") for word in ("--method", f"{name}={FORMS[name]}")]
    assert main([*BENCH, *methods, "--cost-size", "2x8x8"]) == 0
    rounds = {path.stem: rows.read_costs(path).rounds for path in Path("out/results/costs").glob("*.json")}
    assert rounds == {"module": 30, "one": 30, "many": 30}


def test_the_cost_clip_is_the_centre_of_the_first_frames_mirrored():
    pixels = torch.arange(2 * 4 * 2, dtype=torch.uint8).view(2, 4, 2, 1).expand(-1, -1, -1, 3).numpy()
    source = SimpleNamespace(size=SimpleNamespace(frames=2, height=4, width=2), input_frames=lambda _: pixels)
    first, second = [[2, 3, 2], [4, 5, 4]], [[10, 11, 10], [12, 13, 12]]
    assert CostClip(source, "3x2x3").frames()[:, 0].tolist() == [first, second, first]


@pytest.mark.parametrize("size", ["32x180", "0x8x8", "axbxc", "1.5x8x8", "1000x4000x4000", 7, (2, 8.5, 8)])
def test_an_invalid_cost_size_is_rejected(size):
    with pytest.raises(UserError, match="cost_size"):
        BenchRequest(cost_size=size)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.filterwarnings("ignore:.*cannot be counted")
def test_a_method_without_a_cost_is_named_with_the_reason(capsys):
    def limit(_, x):
        assert x.shape[-1] < 100

    methods = {"a": Upscaler(), "b": Upscaler(), "small": oasis.load_model(Upscaler(limit)), "gt": "clips"}
    oasis.bench(methods, data="clips", metrics="psnr", cost_size="2x8x128", out="out")
    assert list(table()["model_seconds_per_frame"].dropna().index) == ["a", "b"]
    notes = Path("out/table.md").read_text()
    assert "small: No costs" in notes and "--cost-size 3x16x16" in notes and "gt: No costs" in notes
    assert "teaser.pdf lacks small (no runtime), gt (no runtime)" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_no_timing_hides_a_stored_runtime_and_plots_the_flops():
    options = {"data": "clips", "metrics": "psnr", "cost_size": "2x8x8", "out": "out", "version": "1"}
    methods = {"a": Upscaler(), "b": Upscaler()}
    assert "Runtime" in str(oasis.bench(methods, **options))
    result = oasis.bench(methods, timing=False, **options)
    assert "Runtime" not in str(result) + Path("out/table.tex").read_text()
    assert "Runtime" in Path("out/leaderboard.md").read_text()
    assert {path.name for path in result.figures} & {"teaser.pdf", "quality-time-clips.pdf"} == {"teaser.pdf"}
    assert table()["file_to_file_seconds_per_frame"].min() > 0


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables", "undrawn", "warm_processes")
def test_a_file_that_only_the_cost_job_reads_decides_the_costs_and_replaces_no_scores(capsys):
    passes = "for _ in range(int(open('extra.json').read()) if lq.shape[-1] > 16 else 1): output ="
    Path("infer.py").write_text(SCRIPT.replace("output =", passes))
    command = [*BENCH, "--method", f"one={FORMS['one']}", "--no-timing", "--cost-size", "2x8x20"]
    Path("extra.json").write_text("2")
    assert main(command) == main(command) == 0
    assert table().loc["one", "flops_per_frame"] == 2 * flops_per_frame(2, 8, 20, is_routed=False)
    assert capsys.readouterr().out.count("counting one") == 1 and not list(Path("out").glob("replaced*"))
    Path("extra.json").write_text("1")
    assert main(command) == 0
    assert table().loc["one", "flops_per_frame"] == flops_per_frame(2, 8, 20, is_routed=False)


def test_a_column_has_one_basis_and_its_caption_names_the_exceptions():
    def record(size, precision="float32", tf32="convolutions"):
        time = Quantity(value=1.0, size=size, hardware="H200")
        return CostRecord(time=time, device="H200", precision=precision, tf32=tf32)

    records = {"a": record("8x4x6"), "b": record("8x4x6"), "c": record("8x4x6", "bfloat16"), "d": record("2x4x6")}
    costs = CostColumns(records, {name: name.upper() for name in records})
    column, cells = costs.column("time")
    assert [cell.text or cell.gap for cell in cells.values()] == ["1.00"] * 3 + ["not comparable"]
    assert column.setting == "for 8 input frames of 6x4, on H200, in float32 with TF32 convolutions (C: bfloat16)"
    ((row, reason),) = costs.caveats()
    assert row == "d" and "2 input frames of 6x4" in reason


def test_a_folder_of_0_7_0_keeps_its_costs_and_does_not_mix_them_with_new_ones():
    shutil.copytree(Path(__file__).with_name("folder-0.7.0"), "old")

    def costs(key):
        (board,) = measured_tables(rows.load(Path("old/results"), Path("old/methods")))
        assert "earlier version" not in " ".join(board.caveats)
        index = [column.key for column in board.columns].index(key)
        return {line.method: line.cells[index].text or line.cells[index].gap for line in board.lines}

    assert costs("flops") == {"bicubic": "0", "dense": "0.118", "routed": "not counted", "script": "not comparable"}
    assert costs("time") == {"bicubic": "not comparable", "dense": "0.00697", "routed": "0.0112", "script": "0.00528"}
    new = CostRecord(time=Quantity(value=1.0, size="32x180x320"), flops=Quantity(value=1e9, size="32x180x320"))
    for name in ("bicubic", "script"):
        rows.write_costs(rows.costs_path(Path("old/results"), name), new)
    assert costs("flops")["script"] == "1.00" and costs("flops")["dense"] == "0.118"
    assert costs("time") == {"bicubic": "1.00", "script": "1.00"} | dict.fromkeys(["dense", "routed"], "not comparable")


def test_a_damaged_record_is_named():
    path = Path("mine.json")
    for text in ("", "[]", json.dumps({"format": 1}), json.dumps({"format": 9, **dataclasses.asdict(CostRecord())})):
        path.write_text(text)
        with pytest.raises(UserError, match=r"mine\.json"):
            rows.read_costs(path)


@pytest.mark.parametrize(
    ("device", "cores", "others", "gpu_load", "is_busy"),
    [
        ("cpu", 128, 50, [], False),  # a container on a large host
        ("cpu", 8, 1, [], False),
        ("cpu", 8, 3, [], True),
        ("cuda", 8, 6, [0, 0], False),
        ("cuda", 8, 0, [0, 100, 0], False),  # our own work fades
        ("cuda", 8, 0, [90] * 4, True),
        ("cuda", 8, 0, [0, *[90] * 4], True),
    ],
)
def test_a_machine_is_busy_if_others_take_the_cores_or_the_gpu_of_a_timing(
    device, cores, others, gpu_load, is_busy, monkeypatch
):
    now, gpu_load = [0.0], list(gpu_load)
    monkeypatch.setattr(load, "time", SimpleNamespace(perf_counter=lambda: now[0], sleep=lambda _: None))
    monkeypatch.setattr(load, "query_nvidia_smi", lambda *_: [gpu_load.pop(0)])
    monkeypatch.setattr(load.LoadWatch, "_seconds_of_others", lambda _: others * now[0])
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(cores)), raising=False)
    monkeypatch.setattr(torch, "get_num_threads", lambda: 8)
    watch = load.LoadWatch(device)
    now[0] = 10.0
    assert watch.was_busy() == is_busy


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables", "undrawn", "warm_processes")
def test_no_trial_chooses_the_kernels_of_a_scored_or_a_timed_run():
    given = set()
    module = Upscaler(lambda _, x: x.shape[-1] in (16, 20) and given.add((x.shape[-1], str(sdpa.given_backends()))))
    loaded = oasis.load_model(module, layout="btchw", value_range="0..1", device="cpu")
    Path("infer.py").write_text(f"import os\nassert os.environ['OASIS_TRITON'] == '0'\n{SCRIPT}")
    oasis.bench({"module": loaded, "many": FORMS["many"]}, data="clips", metrics="psnr", cost_size="2x8x20", out="out")
    assert {(16, "{}"), (20, "{}")} <= given and (20, "None") not in given
    assert sorted(table()["model_seconds_per_frame"].dropna().index) == ["many", "module"]
