"""What a peak consists of, who holds it, and what would lower it."""

import csv
import random
import sys
from pathlib import Path

import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions
from torch import nn

import oasis
from oasis.cli import main
from oasis.profiling.flops import record_call
from oasis.profiling.idle import remedies
from oasis.profiling.idle.page import draw_memory
from oasis.profiling.latency import peak_allocation
from oasis.profiling.recording import variables
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.scripts.cost_table import redundancy_of_trace
from oasis.profiling.trace.model import Metadata, Trace

MIB = 2**20
CPU = torch.device("cpu")
WAYS = {
    "a = {}": ("`a`", "a = None"),
    "view = {}[:1]": ("`view`", "view = None"),
    "items = [{}, {}]": ("`items`", "items = None"),
    "table = dict(key=({},))": ("`table`", "table.clear()"),
    "self.child.cache = {}": ("`self.child.cache`", "self.child.cache = None"),
    "box = Box(); box.frames = {}": ("`box.frames`", "box = None"),
    "one = {}; two = [one]": ("`one`", "one = two = None"),
    "outer = inner({})": ("`outer`", "outer = None"),
}
"""Ways to hold a tensor, each with the name of its holder and the statement that lets it go."""
PROGRAM = """
class Box:
    @property
    def trap(self):
        raise AssertionError("the search ran the program's code")

def inner(kept):
    return kept

class Program(nn.Module):
    def __init__(self):
        super().__init__()
        self.child = nn.Identity()

    def forward(self, x):
        {}
        result = x.repeat(256, 1).sum()
        self.child.cache = None
        return result
"""


def program_of(statements):
    names = {"nn": nn, "__name__": "program"}
    exec(compile(PROGRAM.format("; ".join(statements)), "program.py", "exec"), names)
    return names["Program"]()


def measured_peak(network, x):
    return peak_allocation(lambda: network(x), CPU)


@pytest.mark.parametrize("seed", range(6))
def test_the_rows_add_up_to_the_real_peak_and_dropping_a_holder_frees_its_row(seed):
    generator = random.Random(seed)
    ways = generator.sample(list(WAYS), 5)
    statements = [way.format(*(f"x.repeat({generator.randrange(24, 64)}, 1)" for _ in range(2))) for way in ways]
    network, x = program_of(statements), torch.rand(4, 1024, generator=torch.Generator().manual_seed(seed))
    peak = measured_peak(network, x)
    recorded = []
    observed = peak_allocation(lambda: recorded.append(record_call(Recorder(finds_holders=True), network, [x])), CPU)
    assert observed == pytest.approx(peak, rel=0.002)
    rows = redundancy_of_trace(Trace(Metadata("program"), recorded)).memory.peak_rows
    assert sum(row.bytes for row in rows) == pytest.approx(peak, rel=0.02)
    for way in ways:
        name, release = WAYS[way]
        (row,) = (row for row in rows if row.holder == f"{name} in Program.forward")
        assert peak - measured_peak(program_of([*statements, release]), x) == pytest.approx(row.bytes, abs=64)
        assert row.other_holders == (("`two` in Program.forward",) if name == "`one`" else ())


class Function(nn.Module):
    def __init__(self, function, **children):
        super().__init__()
        self.function = function
        for name, child in children.items():
            self.add_module(name, child)

    def forward(self, x):
        return self.function(self, x)


def estimate(function, **children):
    """Return the estimate of a function on an input of 4 MiB."""
    return oasis.forecast(Function(function, **children), torch.empty(1, 4, 512, 512, device="meta"))


def test_weights_are_listed_by_part_and_dtype():
    def function(self, x):
        return self.decoder(self.encoder(x.view(-1, 2048)).half())

    rows = estimate(function, encoder=nn.Linear(2048, 1024), decoder=nn.Linear(1024, 8192).half()).peak_rows
    weights = {row.holder: round(row.bytes / MIB) for row in rows if row.kind == "weights"}
    assert weights == {"the weights of encoder (float32)": 8, "the weights of decoder (float16)": 16}


@pytest.mark.parametrize("has_variable", [False, True])
def test_the_advice_says_when_a_call_holds_its_argument(has_variable):
    def function(self, x):
        if not has_variable:
            return self.body(x.repeat(1, 8, 1, 1))
        wide = x.repeat(1, 8, 1, 1)
        return self.body(wide)

    finding = estimate(function, body=nn.Sequential(nn.Conv2d(32, 1, 1), nn.Conv2d(1, 64, 1))).findings[0]
    assert_mentions(finding.advice, "call Sequential")
    assert ("`wide`" in finding.holder) == has_variable and "Drop" not in finding.advice


def analyze(network, x):
    """Return the analysis of a run on real tensors."""
    recording = record_call(Recorder(finds_holders=True), network, [x])
    return redundancy_of_trace(Trace(Metadata("program"), [recording])).memory


def widen(x):
    return x.repeat(64, 1)


def passing_a_variable(self, x):
    wide = widen(x)
    return self.body(wide)


def passing_a_list(self, x):
    return self.popping([widen(x)])


def passing_a_temporary(self, x):
    return self.body(widen(x))


def calling_one_by_one(self, x):
    x = widen(x)
    for layer in self.body:
        x = layer(x)
    return x


@pytest.mark.parametrize(
    ("function", "words", "edited"),
    [(passing_a_variable, "list pop", passing_a_list), (passing_a_temporary, "one by one", calling_one_by_one)],
)
def test_following_the_advice_on_an_argument_gives_the_promised_peak_on_real_tensors(function, words, edited):
    reduce, expand = Function(lambda _, x: x.mean(0).repeat(4, 1)), Function(lambda _, x: x.repeat(256, 1).sum())
    popping = Function(lambda _, items: expand(reduce(items.pop())))
    before, after = (Function(x, body=nn.Sequential(reduce, expand), popping=popping) for x in (function, edited))
    x = torch.rand(4, 1024)
    (finding,) = analyze(before, x).findings
    assert_mentions(finding.advice, words)
    assert torch.equal(after(x), before(x))
    assert measured_peak(after, x) == pytest.approx(finding.peak_after, rel=0.02)
    assert measured_peak(before, x) - measured_peak(after, x) == pytest.approx(finding.bytes, rel=0.02)


def test_tensors_that_one_edit_frees_are_one_finding():
    def function(_, x):
        pyramid = [x.repeat(1, 8, 1, 1)]
        pyramid.append(x.repeat(1, 4, 1, 1))
        x = x + sum(level.mean() for level in pyramid)
        return x.repeat(1, 32, 1, 1).sum()

    finding = estimate(function).findings[0]
    assert finding.holder.startswith("`pyramid`") and round(finding.bytes / MIB) == 48


@pytest.mark.parametrize("objects", [10, variables.MAX_OBJECTS])
def test_a_search_that_meets_too_many_objects_says_so(objects):
    def function(_, x):
        index = [[number] for number in range(objects)]
        return x.repeat(64, 1).sum() + len(index)

    warnings = analyze(Function(function), torch.rand(4, 1024)).warnings
    assert any("too many objects" in warning for warning in warnings) == (objects > 10)


def test_a_free_edit_comes_before_a_larger_one_that_costs_time():
    def function(self, x):
        x = self.encoder(x.reshape(-1, 4096)).reshape(x.shape)
        unread = x.repeat(1, 4, 1, 1)  # noqa: F841
        return self.decoder(x).sum()

    findings = estimate(function, encoder=nn.Linear(4096, 4096), decoder=nn.Conv2d(4, 128, 1)).findings
    assert [(round(x.bytes / MIB), bool(x.transfer_seconds)) for x in findings] == [(16, False), (4, False), (64, True)]
    assert findings[0].holder.startswith("`unread`")


def piling(_, x):
    outputs = [x * 2]
    for _ in range(30):
        outputs.append(outputs[-1] * 2)
    return torch.stack(outputs).sum()


def waiting(_, x):
    skip = x.repeat(1, 16, 1, 1)
    for step in range(120):
        x = x + (x.repeat(1, 32, 1, 1).sum() if step == 60 else 1)
    return x + skip.sum()


def attending(_, x):
    tokens = x.view(1, -1, 256)
    return (tokens @ tokens.mT).softmax(-1) @ tokens


def fused(_, x):
    tokens = x.view(1, 1, -1, 256)
    return F.scaled_dot_product_attention(tokens, tokens, tokens)


@pytest.mark.parametrize(
    ("function", "kind", "mib", "is_exact"),
    [
        (piling, remedies.PILE, 120, True),
        (waiting, remedies.WAITING, 64, True),
        (attending, remedies.SCORES, 128, False),
    ],
)
def test_memory_in_use_gets_a_remedy_of_its_kind(function, kind, mib, is_exact):
    found = {remedy.kind: remedy for remedy in estimate(function).remedies}
    assert found.keys() - {remedies.ACTIVATIONS} == {kind}
    assert (round(found[kind].bytes / MIB), found[kind].is_exact) == (mib, is_exact)
    assert found[kind].line.function == function.__name__


def test_fused_attention_frees_the_scores_on_real_tensors_and_changes_only_the_rounding():
    def scaled(_, x):
        return fused(_, x.view(1, 1, -1, 256) * 16**0.5) / 16**0.5

    x = torch.rand(1, 2, 512, 512, generator=torch.Generator().manual_seed(0)) / 8
    (remedy,) = (found for found in analyze(Function(attending), x).remedies if found.kind == remedies.SCORES)
    assert remedies.SCORES not in {found.kind for found in analyze(Function(fused), x).remedies}
    saved = measured_peak(Function(attending), x) - measured_peak(Function(fused), x)
    assert saved == pytest.approx(remedy.bytes, rel=0.15)
    torch.testing.assert_close(scaled(None, x)[0], attending(None, x))


def test_the_stage_of_the_peak_gets_a_remedy_even_if_another_sets_the_peak_after_the_findings():
    def function(self, x):
        x = self.encoder(x)
        unread = x.repeat(1, 8, 1, 1)  # noqa: F841
        return self.decoder(x)

    def widening(channels):
        return nn.Sequential(nn.Conv2d(4, channels, 1), nn.Conv2d(channels, 4, 1))

    found = estimate(function, encoder=widening(128), decoder=widening(120)).remedies
    encoder, decoder = (remedy.advice for remedy in found if remedy.kind == remedies.ACTIVATIONS)
    assert "encoder" in encoder and "decoder" in decoder


def test_the_figure_marks_every_high_spike_of_a_short_stage():
    def function(self, x):
        for _ in range(3):
            x = self.decoder(self.body(x))
        return x

    body = nn.Sequential(*(nn.Conv2d(4, 4, 1) for _ in range(40)))
    decoder = nn.Sequential(nn.Conv2d(4, 128, 1), nn.Conv2d(128, 4, 1))
    (axes,) = draw_memory(estimate(function, body=body, decoder=decoder).idle_memory).axes
    (spikes,) = (line for line in axes.lines if "decoder" in line.get_label())
    assert len(spikes.get_xdata()) == 3


def test_the_areas_of_the_figure_reach_the_needed_peak_and_the_peak(monkeypatch):
    def function(_, x):
        held = x.repeat(1, 8, 1, 1)
        x = x + held.mean()
        x = x + x.repeat(1, 4, 1, 1).mean()
        del held
        return x + x.repeat(1, 10, 1, 1).mean()

    monkeypatch.setattr("oasis.profiling.idle.page.POINTS", 1)
    memory = estimate(function).idle_memory
    heights = [area.get_paths()[0].vertices[:, 1].max() * 2**20 for area in draw_memory(memory).axes[0].collections]
    assert memory.needed_bytes < memory.peak_bytes
    assert (heights[0], heights[-1]) == pytest.approx((memory.needed_bytes, memory.peak_bytes))


def parking(_, x):
    skip = x.repeat(1, 16, 1, 1).cpu()
    for step in range(120):
        x = x + (x.repeat(1, 32, 1, 1).sum() if step == 60 else 1)
    return x + skip.to(x.device).sum()


def test_moving_a_waiting_tensor_to_the_host_lowers_the_peak_by_its_bytes():
    before = estimate(waiting)
    (remedy,) = (found for found in before.remedies if found.kind == remedies.WAITING)
    assert before.peak_bytes - estimate(parking).peak_bytes == remedy.bytes


@pytest.mark.parametrize("is_tiled", [False, True])
def test_a_librarys_switch_is_named_while_it_is_off(is_tiled):
    from diffusers import AutoencoderKL

    with torch.device("meta"):
        vae = AutoencoderKL(block_out_channels=(32,), sample_size=128).eval()
    vae.use_tiling = is_tiled
    (remedy,) = (
        x
        for x in estimate(lambda self, x: self.vae.decode(x[..., :48, :48].repeat(64, 1, 1, 1)), vae=vae).remedies
        if x.kind == remedies.ACTIVATIONS
    )
    assert ("AutoencoderKL.enable_tiling()" in remedy.advice) != is_tiled


SCRIPT = """
import sys
from pathlib import Path
import numpy as np
import torch
from PIL import Image
from torch import nn

def main():
    paths = sorted(Path(sys.argv[1]).glob("*.png"))
    width = int(sys.argv[2])
    net = nn.Sequential(nn.Conv2d(3, width, 1), nn.Conv2d(width, 48, 1), nn.PixelShuffle(4)).cuda().half()
    on_gpu, tensors, arrays = [], [], []
    for path in paths:
        frame = torch.from_numpy(np.array(Image.open(path))).cuda().permute(2, 0, 1)[None].half()
        output = net(frame)[0].permute(1, 2, 0)
        if "--keep" in sys.argv:
            on_gpu.append(output)
        tensors.append(output.cpu())
        arrays.append(tensors[-1].numpy().astype(np.uint8))
    images = [Image.fromarray(array) for array in arrays]
    Image.fromarray(np.asarray(images[0]))

with torch.no_grad():
    main()
"""
FRAME = 128 * 192


def rows_of(path):
    with open(path, encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


@pytest.fixture
def script(tmp_path, monkeypatch, warm_processes):
    from oasis.profiling.scripts import read_only

    if not read_only.landlock_version():
        pytest.skip("needs Landlock")
    monkeypatch.chdir(tmp_path)
    Path("infer.py").write_text(SCRIPT)
    return f"{sys.executable} infer.py {{input}} {{WIDTH}} {{KEEP}}"


@pytest.mark.slow
def test_settings_are_compared_and_one_that_fails_costs_only_itself(script, capsys):
    options = ["--gpu", "rtx3060", "--out", "out", "--vary", "KEEP=--keep"]
    assert main(["memory", "--model", script, "--size", "16x32x48,48x32x48", "--vary", "WIDTH=8,wide", *options]) == 1
    assert_mentions(capsys.readouterr().out, "fastest 48x32x48 WIDTH=8 `on_gpu` WIDTH=wide failed")
    short, failed, long, _ = rows_of("out/settings.csv")
    assert (short["frames"], long["frames"], long["WIDTH"], long["KEEP"]) == ("16", "48", "8", "'--keep")
    assert failed["error"] and not failed["peak_bytes"] and "RTX 3060" in long["fits"]
    growth = {name: (int(long[name]) - int(short[name])) / 32 for name in ("peak_bytes", "host_bytes", "flops")}
    on_host = FRAME * (3 * 2 + 3 + 4)  # a float16 tensor, an array of bytes, and an image with four bytes per pixel
    expected = {"peak_bytes": FRAME * 3 * 2, "host_bytes": on_host, "flops": 2 * 32 * 48 * 8 * (3 + 48)}
    assert growth == pytest.approx(expected, rel=0.03)
    assert Path("out/settings.png").is_file() and "WIDTH=8" in Path("out/index.html").read_text(encoding="utf-8")

    assert main(["memory", "--model", f"out/{long['trace']}", "--out", "one"]) == 0
    rows = rows_of("one/peak.csv")
    sizes = {(row["device"], row["kind"], row["holder"]): int(row["bytes"]) / 48 / FRAME for row in rows}
    assert sizes["gpu", "tensors", "`on_gpu` in main"] == pytest.approx(6, rel=0.05)
    assert sizes["cpu", "tensors", "`tensors` in main"] == 6 and sizes["cpu", "arrays", "`arrays` in main"] == 3
    assert sum(int(row["bytes"]) for row in rows if row["device"] == "gpu") == int(long["peak_bytes"])


@pytest.mark.slow
def test_converting_weights_before_their_upload_gives_the_promised_peak(script):
    arguments = ["--model", script.format(input="{input}", WIDTH=2**16, KEEP=""), "--size", "1x2x2", "--gpu", "a100"]
    assert main(["memory", *arguments, "--out", "before"]) == 0
    (finding,) = rows_of("before/memory.csv")
    assert finding["kind"] == "converted after the upload"
    Path("infer.py").write_text(SCRIPT.replace(".cuda().half()\n", ".half().cuda()\n"))
    assert main(["memory", *arguments, "--out", "after"]) == 0
    peak = sum(int(row["bytes"]) for row in rows_of("after/peak.csv") if row["device"] == "gpu")
    assert peak == pytest.approx(int(finding["peak_after_bytes"]), rel=0.02)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--vary", "TILE"], "--vary TILE=256,512"),
        (["--vary", "TILES=1,2"], "TILES mean TILE"),
        (["--vary", "TILE=1", "--vary", "TILE=2"], "TILE twice"),
        (["--vary", "input=1,2"], "input placeholder"),
        (["--vary", f"TILE={','.join(map(str, range(40)))}", "--size", "1x8x8,2x8x8"], "80 64"),
        (["--vary", "TILE=1,2", "--size", "8x8"], "--size 8x8"),
        (["--vary", "TILE=1,2", "--save-trace", "x.trace"], "--save-trace"),
        (["--vary", "TILE=1,2", "--autocast", "float16"], "--autocast"),
    ],
)
def test_a_wrong_comparison_is_refused_before_anything_runs(options, words, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert main(["memory", "--model", "python infer.py {input} --tile {TILE}", "--gpu", "a100", *options]) == 2
    assert_mentions(capsys.readouterr().err, words)
    assert not list(tmp_path.iterdir())
