"""The findings on idle memory: their kinds, lines and peaks, and the command that shows them."""

import csv
import sys
from pathlib import Path

import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions
from torch import nn

import oasis
from oasis.cli import main
from oasis.profiling.idle.spans import HELD, IDLE_WEIGHTS, LONGER_CLIP, NEVER_READ, NEXT_CLIP, PARTLY_READ
from oasis.profiling.idle.work import INDEPENDENT, REPEATED, UNUSED, find_work
from oasis.profiling.scripts import read_only
from oasis.profiling.scripts.cost_table import redundancy_of_trace
from oasis.profiling.trace.file import load_trace, save_trace

MIB = 2**20
TRACES = Path(__file__).parents[2] / "reports" / "traces"


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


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


def in_mib(forecast):
    return [(x.kind, round(x.bytes / MIB), round(x.peak_after / MIB)) for x in forecast.findings]


def wasteful(_, x):
    unread = x.repeat(1, 8, 1, 1)
    held = x.repeat(1, 4, 1, 1)
    mean = held.mean()
    result = x.repeat(1, 16, 1, 1).sum() + mean
    del unread
    return result


def test_each_finding_has_its_lines_and_the_peak_that_remains():
    forecast = estimate(wasteful)
    assert round(forecast.peak_bytes / MIB) == 116 and round(forecast.needed_bytes / MIB) == 68
    assert in_mib(forecast) == [(NEVER_READ, 32, 84), (HELD, 16, 68)]
    unread, held = forecast.findings
    start = wasteful.__code__.co_firstlineno
    assert (unread.made_at.number, unread.last_read_at) == (start + 1, None)
    assert (held.made_at.number, held.last_read_at.number) == (start + 2, start + 3)


def test_savings_do_not_add_up_and_an_edit_that_leaves_the_peak_is_not_listed():
    def function(_, x):
        mean = x.repeat(1, 20, 1, 1).mean()
        return wasteful(_, x) + mean

    assert in_mib(estimate(function)) == [(NEVER_READ, 32, 84)]


def test_a_view_that_keeps_a_large_tensor_alive_is_partly_read():
    def function(_, x):
        last = x.repeat(1, 16, 1, 1)[:, -4:]
        return x.repeat(1, 16, 1, 1).mean() + last

    assert in_mib(estimate(function)) == [(PARTLY_READ, 60, 72)]


def test_a_state_that_is_overwritten_in_place_is_needed_by_a_longer_clip():
    def function(_, x):
        state = x.repeat(1, 8, 1, 1)
        state.copy_(state.mean() + x[:, :1])
        return x.repeat(1, 16, 1, 1).sum()

    (finding,) = estimate(function).findings
    assert (finding.kind, finding.needed_again, round(finding.bytes / MIB)) == (NEVER_READ, LONGER_CLIP, 32)


def test_weights_are_idle_during_another_stage_and_cost_time_to_move():
    def function(self, x):
        return self.decoder(self.encoder(x.reshape(-1, 4096)).reshape(x.shape)).sum()

    forecast = estimate(function, encoder=nn.Linear(4096, 4096), decoder=nn.Conv2d(4, 128, 1, bias=False))
    (finding,) = forecast.findings
    assert (finding.kind, finding.part, finding.needed_again) == (IDLE_WEIGHTS, "encoder", NEXT_CLIP)
    assert round(finding.bytes / MIB) == 64 and 0.005 < finding.transfer_seconds < 0.05
    assert forecast.idle_memory.resident_bytes == forecast.peak_bytes > forecast.needed_bytes


def test_an_edit_that_only_helps_with_another_is_listed_with_it():
    def function(_, x):
        first = x.repeat(1, 8, 1, 1)
        total = x.repeat(1, 16, 1, 1).sum()
        del first
        second = x.repeat(1, 8, 1, 1)  # noqa: F841
        return x.repeat(1, 16, 1, 1).sum() + total

    forecast = estimate(function)
    assert in_mib(forecast) == [(NEVER_READ, 32, 100), (NEVER_READ, 32, 68)]
    assert redundancy_of_trace(forecast.trace, [forecast.gpu]).peaks_after() == ["with the next", "68.0 MiB"]


def test_a_lean_network_and_the_state_of_a_module_get_no_finding():
    def function(self, x):
        self.state = x.repeat(1, 8, 1, 1)
        return x.repeat(1, 8, 1, 1).relu_()

    forecast = estimate(function)
    assert not forecast.findings and forecast.needed_bytes == forecast.peak_bytes


def test_a_tensor_may_be_read_by_a_kernel_that_fills_a_buffer_unseen():
    def function(_, x):
        argument = x.repeat(1, 8, 1, 1)
        x = x.repeat(1, 8, 1, 1).sum(1)
        filled = torch.empty_like(x)
        del argument
        return x + filled

    assert not estimate(function).findings


@pytest.mark.parametrize("kernel", [lambda x: F.scaled_dot_product_attention(x, x, x), lambda x: F.rms_norm(x, [64])])
def test_what_autograd_keeps_for_fused_kernels_is_one_finding(kernel):
    def function(self, x):
        x = x.view(1, 4, -1, 64)
        with torch.enable_grad():
            for _ in range(4):
                x = x + kernel(self.linear(x))
        return x

    forecast = estimate(function, linear=nn.Linear(64, 64))
    assert forecast.peak_bytes >= 4 * 3 * 4 * MIB  # each block keeps its input, and the kernel's input and output
    findings = [finding for finding in forecast.findings if "no_grad" in finding.advice]
    assert findings and findings[-1].peak_after <= 5 * 4 * MIB


def test_redundant_work_is_named_by_kind():
    def function(self, x):
        self.conv(x * 2)
        constant = torch.ones(512, 512, device=x.device)
        return self.conv(x) + self.conv(x) + constant.cumsum(0) @ constant

    forecast = estimate(function, conv=nn.Conv2d(4, 4, 9, padding=4))
    shares = {entry.kind: entry.share for entry in find_work(forecast.scopes).redundant}
    convolution, product = 2 * 4 * 4 * 81 * 512**2, 2 * 512**3
    total = 3 * convolution + product
    expected = {UNUSED: convolution / total, REPEATED: convolution / total, INDEPENDENT: product / total}
    assert shares == pytest.approx(expected)


def rows_of(folder):
    with Path(folder, "memory.csv").open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def test_the_page_and_the_table_of_a_trace_keep_its_names_as_text(capsys):
    def function(self, x):
        return wasteful(self, x)

    trace = estimate(function, **{"=cmd<b>": nn.Linear(2048, 2048)}).trace
    save_trace(trace.with_metadata(title="<script>x</script>"), Path("model.trace"))
    assert main(["memory", "--model", "model.trace", "--out", "out"]) == 0
    assert len(capsys.readouterr().out.splitlines()) <= 40
    page = Path("out", "index.html").read_text(encoding="utf-8")
    assert "<script>" not in page and "cmd<b>" not in page and "cmd&lt;b&gt;" in page
    assert Path("out", "memory.png").is_file() and "`" not in page and "&lt;code" not in page
    first, *others = rows_of("out")
    assert (first["kind"], Path(first["file"]).name, int(first["bytes"])) == (NEVER_READ, Path(__file__).name, 32 * MIB)
    assert int(first["line"]) == wasteful.__code__.co_firstlineno + 1
    assert "'=cmd<b>" in [row["part"] for row in others]


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--gpu", "a100", "--device", "cpu"], ["--device", "--gpu"]),
        (["--gpu", "a100", "--size", "48x48"], ["--size", "48x48"]),
        (["--gpu", "a1000"], ["a1000"]),
        (["--autocast", "float16"], ["--autocast", "--gpu"]),
        (["--gpu", "a100", "--", "python", "infer.py"], ["placeholders"]),
    ],
)
def test_options_without_an_effect_are_refused(options, words, capsys):
    assert main(["memory", *options]) == 2
    assert_mentions(capsys.readouterr().err, " ".join(words))
    assert not Path("runs").exists()


@pytest.mark.parametrize("model", [str(TRACES / "dove-720p.trace"), "python infer.py {input} {output}"])
def test_redundancy_points_to_memory_for_a_trace_or_a_script(model, capsys):
    assert main(["redundancy", "--model", model]) == 2
    assert "`oasis memory`" in capsys.readouterr().err


@pytest.mark.slow
def test_dove_needs_less_than_half_of_its_peak(capsys):
    trace = str(TRACES / "dove-720p.trace")
    assert main(["memory", "--model", trace, "--gpu", "a100,l40s", "--out", "out"]) == 0
    answer = capsys.readouterr().out
    assert_mentions(answer, "61.8 26.5 L40S")
    assert len(answer.splitlines()) <= 50
    found = {(row["kind"], row["part"], row["needed_again"] == LONGER_CLIP) for row in rows_of("out")}
    assert found >= {
        (NEVER_READ, "vae.decoder", False),
        (NEVER_READ, "text_encoder", False),
        (IDLE_WEIGHTS, "transformer", False),
        (HELD, "vae.decoder", False),
    }


SCRIPT = """
import threading
import torch
from torch import nn

torch.set_grad_enabled(False)
device = "cuda" if torch.cuda.is_available() else "cpu"
unused = nn.Linear(2048, 1024).to(device)
model = nn.Conv2d(3, 3, 1).to(device)
frames = torch.rand(1, 3, 256, 256).to(device)
held = frames.repeat(1, 8, 1, 1)
shared = frames.repeat(1, 4, 1, 1)
frames = frames + held.mean()
video = model(frames).repeat(1, 16, 1, 1).mean(1, keepdim=True)
thread = threading.Thread(target=lambda: video.add_(shared.mean()))
thread.start()
thread.join()
video.cpu().numpy()
"""


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
@pytest.mark.parametrize("is_on_gpu", [False, True])
def test_a_script_is_analysed_on_a_real_run_and_on_shapes(is_on_gpu):
    if is_on_gpu and not read_only.landlock_version():
        pytest.skip("needs Landlock")
    Path("infer.py").write_text(SCRIPT)
    on_gpu = ["--model", f"{sys.executable} infer.py {{input}}", "--size", "1x8x8", "--gpu", "a100"]
    real = ["--device", "cpu", "--", "SEED=1", sys.executable, "infer.py"]
    assert main(["memory", "--out", "out", *(on_gpu if is_on_gpu else real)]) == 0
    unused, held, _ = rows_of("out")
    assert (unused["kind"], unused["part"], int(unused["bytes"]) // MIB) == (NEVER_READ, "Linear", 8)
    assert (held["kind"], held["file"], held["line"], held["last_read_line"]) == (HELD, "infer.py", "11", "13")
    assert held["holder"] == "`held` in infer.py"
    assert "12" not in [row["line"] for row in rows_of("out")]  # a thread reads `shared` after the peak


CARELESS_SCRIPT = """
import copy
import torch
from torch import nn

class LPIPS(nn.Conv2d):
    pass

torch.set_grad_enabled(True)
original = nn.Sequential(nn.Conv2d(3, 256, 1), *(nn.Conv2d(256, 256, 3, padding=1) for _ in range(8))).cuda()
checkpoint = torch.load("checkpoint.pth", map_location="cuda")
original.load_state_dict(checkpoint["model"])
model = copy.deepcopy(original).half()
metric = LPIPS(256, 1024, 3).cuda()
output = model(torch.rand(1, 3, 160, 160, dtype=torch.half, device="cuda"))
metric(output[..., :8, :8].detach().float())
output.detach().cpu().numpy()
"""
FOLLOWING_THE_ADVICE = {
    "set_grad_enabled(True)": "set_grad_enabled(False)",
    'map_location="cuda"': 'map_location="cpu"',
    "metric = LPIPS(256, 1024, 3).cuda()": "del original; metric = LPIPS(256, 1024, 3)",
    "metric(output": "metric.cuda()(output",
}


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
def test_the_advice_on_a_careless_script_gives_the_promised_peak():
    if not read_only.landlock_version():
        pytest.skip("needs Landlock")
    model = nn.Sequential(nn.Conv2d(3, 256, 1), *(nn.Conv2d(256, 256, 3, padding=1) for _ in range(8)))
    torch.save({"model": model.state_dict(), "optimizer": torch.zeros(3 * MIB)}, "checkpoint.pth")
    options = ["--model", f"{sys.executable} infer.py {{input}}", "--size", "1x8x8", "--gpu", "a100"]
    Path("infer.py").write_text(CARELESS_SCRIPT)
    assert main(["memory", "--out", "out", *options]) == 0
    graph, checkpoint, original, metric = rows_of("out")
    assert_mentions(graph["advice"], "no_grad")
    assert_mentions(checkpoint["advice"], "map_location")
    assert (checkpoint["line"], round(int(checkpoint["bytes"]) / MIB), checkpoint["needed_again"]) == ("11", 30, "")
    assert (original["kind"], original["line"], original["last_read_line"]) == (HELD, "10", "13")
    assert (metric["kind"], metric["part"], round(int(metric["bytes"]) / MIB)) == (IDLE_WEIGHTS, "metric", 9)

    edited = CARELESS_SCRIPT
    for old, new in FOLLOWING_THE_ADVICE.items():
        edited = edited.replace(old, new)
    Path("infer.py").write_text(edited)
    assert main(["memory", "--out", "edited", "--save-trace", "edited.trace", *options]) == 0
    trace = load_trace("edited.trace")
    peak = redundancy_of_trace(trace, trace.metadata.gpus).memory.peak_bytes
    assert peak == pytest.approx(int(metric["peak_after_bytes"]), rel=0.02)
