"""`oasis flops --gpu` for scripts. `oasis.forecast` of the same module is the oracle."""

import os
import sys
import textwrap
from pathlib import Path

import pandas as pd
import pytest
import torch

import oasis
from oasis.cli import main
from oasis.errors import UserError
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.scripts import read_only
from oasis.profiling.scripts.cost_table import measure_cost
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import CommandLine

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not read_only.landlock_version(), reason="needs Landlock")]
NETWORK = """
import sys
import torch
import torch.nn.functional as F
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.first = nn.Conv2d(3, 512, 16, 16)
        self.norm = nn.GroupNorm(8, 512)
        self.a, self.b = nn.Linear(512, 512), nn.Linear(512, 512)
        self.b.weight = self.a.weight

    def forward(self, x):
        x = self.a(self.norm(self.first(x)).flatten(2).mT).unflatten(-1, (8, 64)).transpose(1, 2)
        return self.b(F.scaled_dot_product_attention(x, x, x).transpose(1, 2).flatten(2))

net = Net().eval()
SIZE = 8, 3, 2160, 3840
"""
STYLES = {
    "cuda": "net.cuda()(torch.rand(SIZE).cuda())",
    "asking": """
        device = torch.device("cuda:0" if torch.cuda.is_available() else "cpu")
        weight = next(net.to(device).parameters())
        assert weight.is_cuda and weight.device == device
        torch.cuda.Event(enable_timing=True).record()
        with torch.inference_mode(), torch.cuda.device(0):
            net(torch.rand(SIZE, device=weight.device))
        torch.cuda.synchronize()
        """,
    "autocast": """
        with torch.autocast("cuda", torch.bfloat16):
            net.to(0)(torch.rand(SIZE).to("cuda"))
        """,
    "offloaded": """
        idle = [nn.Linear(9000, 9000).cuda().to(place) for place in ("cpu", "meta")]
        with torch.device("meta"):
            unloaded = nn.Linear(9000, 9000)
        net.cuda()(torch.rand(SIZE).cuda())
        """,
    "thread": """
        from concurrent.futures import ThreadPoolExecutor
        ThreadPoolExecutor().submit(torch.no_grad()(lambda: net.cuda()(torch.rand(SIZE).cuda()))).result()
        """,
}


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch, default_tf32):
    monkeypatch.chdir(tmp_path)


def write_script(code):
    Path("infer.py").write_text(f"{NETWORK}torch.set_grad_enabled(False)\n{textwrap.dedent(code)}")


def estimate(code, python=None):
    write_script(code)
    return measure_cost(CommandLine([python or sys.executable, "infer.py"]), Job(gpu=load_gpu("a100")), time=False)


@pytest.mark.usefixtures("warm_processes")
@pytest.mark.sampled(2)
@pytest.mark.parametrize("style", STYLES)
def test_a_script_has_the_estimate_of_its_module(style):
    names = {}
    exec(NETWORK, names)
    autocast = torch.bfloat16 if style == "autocast" else None
    with torch.inference_mode(style == "asking"):
        expected = oasis.forecast(names["net"], torch.empty(names["SIZE"], device="meta"), autocast=autocast)
    cost = estimate(STYLES[style])
    assert (cost.count.flops, cost.count.parameters) == (expected.count.total, expected.count.parameters)
    assert cost.costs.total.estimated_seconds == pytest.approx(expected.seconds, rel=1e-3)
    assert cost.costs.total.estimated_peak_bytes == expected.peak_bytes
    assert cost.costs.total.seconds is None


THROUGH_TORCH = """
    import io, tempfile
    import torch.distributed as dist
    from torch.utils.checkpoint import checkpoint

    dist.init_process_group("nccl", init_method=f"file://{tempfile.mkdtemp()}/store", rank=0, world_size=1)
    model = nn.parallel.DistributedDataParallel(nn.Conv2d(3, 3, 1).cuda(), device_ids=[0])
    x = torch.rand(1, 3, 64, 64).cuda()
    assert x.min() >= 0 and torch.allclose(x, x)
    steps = torch.tensor([2], device="cuda")
    dist.broadcast(steps, 0)
    for is_reentrant in range(steps.item()):
        x = checkpoint(model, x, use_reentrant=bool(is_reentrant))
    with torch.random.fork_rng(devices=[x.device]):
        torch.manual_seed(torch.cuda.initial_seed())
        x = torch.distributions.Normal(x, x.exp()).sample()
    gathered, file = [torch.empty_like(x)], io.BytesIO()
    dist.all_gather(gathered, x)
    torch.save({"latents": gathered[0]}, file)
    file.seek(0)
    x = model(torch.load(file)["latents"])
    torch.jit._script.script(nn.Conv2d(3, 3, 1)).cuda()(x)
    dist.destroy_process_group()
    """


@pytest.mark.usefixtures("warm_processes")
@pytest.mark.parametrize("python", [None, *filter(None, [os.environ.get("OASIS_SCRIPT_PYTHON")])])
def test_the_utilities_of_torch_work_on_the_simulated_gpu(python):
    count = estimate(THROUGH_TORCH, python).count
    assert (count.flops, count.parameters) == (4 * 2 * 9 * 64 * 64, 2 * 12)


@pytest.mark.usefixtures("warm_processes")
def test_an_input_that_follows_offloaded_weights_to_the_meta_device_fails_as_on_a_gpu():
    with pytest.raises(UserError, match="meta tensor"):
        estimate("""
            from accelerate import cpu_offload
            cpu_offload(net, torch.device("cuda"))
            net(torch.rand(1, 3, 64, 64).to(net.first.weight.device))""")


@pytest.mark.usefixtures("warm_processes")
def test_a_schedule_keeps_its_values_and_other_reads_are_stated():
    cost = estimate("""
        for step in torch.tensor([2, 1, 0], device="cuda"):
            if step > 0:
                y = net.cuda()(torch.rand(1, 3, 64, 64).cuda())
        nn.Linear(512, 1)(y)
        assert not y.isnan().any()
        assert not y.cpu().numpy().any()""")
    last = len(Path("infer.py").read_text().splitlines())
    assert cost.count.parts["net"].calls == 2
    assert cost.forecasts[0].count.mixed_devices == (f"infer.py:{last - 2}",)
    assert cost.forecasts[0].verdict == "fails"
    assert f"infer.py:{last - 2}" in cost.table(is_brief=True)
    assert f"infer.py:{last}" not in cost.table(is_brief=True) and f"infer.py:{last}" in cost.table()


@pytest.mark.usefixtures("warm_processes")
@pytest.mark.parametrize(
    ("code", "message"),
    [
        ("net.cuda()(torch.rand(SIZE).cuda()).nonzero()", r"line 22 of .*infer.py"),
        ("int(net.cuda()(torch.rand(SIZE).cuda()).argmax())", r"line 22 of .*infer.py"),
        ("net(torch.rand(SIZE))", "on the CPU"),
    ],
)
def test_what_cannot_be_estimated_is_refused(code, message):
    with pytest.raises(UserError, match=message):
        estimate(code)


@pytest.mark.usefixtures("warm_processes")
def test_under_autocast_an_offloaded_weight_leaves_only_its_copy():
    cost = estimate("""
        first, second = nn.Conv2d(4096, 4096, 1).cuda(), nn.Conv2d(4096, 3, 1).cuda()
        with torch.autocast("cuda"):
            x = first(torch.rand(1, 4096, 2, 2).cuda())
            first.cpu()
            second(x)""")
    peaks = {part.module: part.estimated_peak_bytes for part in cost.costs.parts()}
    assert peaks == pytest.approx({"first": 6 * 4096**2, "second": 2 * 4096**2}, rel=0.01)


@pytest.mark.usefixtures("warm_processes")
def test_a_block_mask_keeps_the_share_of_its_top_k():
    cost = estimate("""
        from block_sparse_attn import block_sparse_attn_func as attend
        x = net.cuda().a(torch.rand(1024, 1, 512).cuda())
        scores = x[:8, 0, :8]
        mask = scores >= scores.topk(2).values[:, -1:]
        ends, kinds = torch.tensor([0, 1024]).cuda(), torch.ones(1).cuda()
        net.b(attend(x, x, x, ends, ends, kinds, None, mask[None, None], 1024, 1024, 0.0))""")
    assert cost.count.attention == {"sparse": 4 * 512 * 1024**2 * 2 // 8}
    assert "25%" in "".join(cost.count.notes)


def test_the_command_writes_a_table_and_the_script_only_its_output(capsys):
    Path("cache.pt").write_text("mine")
    Path("logs").mkdir()
    before = Path("cache.pt").stat()
    write_script("""
        import contextlib, os
        y = net.cuda()(torch.rand(1, 3, 64, 64).cuda()).cpu()
        torch.save(y, sys.argv[2] + "/y.pt")
        for name in ("cache.pt", "new.pt"):
            with contextlib.suppress(RuntimeError, OSError):
                torch.save(y, name)
        for change in (os.utime, lambda name: os.chmod(name, 0o777), os.remove):
            with contextlib.suppress(OSError):
                change("cache.pt")
        os.makedirs(os.path.join(os.path.dirname(os.path.abspath(__file__)), "scratch"))
        open("logs/log.txt", "w")
        """)
    options = ["--size", "1x16x16", "--gpu", "h100", "--csv", "cost.csv", "--writable", "logs"]
    assert main(["flops", "--model", "infer.py {input} {output}", *options]) == 0
    assert "ESTIMATE for the H100" in capsys.readouterr().out
    assert pd.read_csv("cost.csv").estimated_seconds[0] > 0
    assert {path.name for path in Path().iterdir()} == {"infer.py", "cache.pt", "cost.csv", "runs", "logs"}
    assert Path("cache.pt").read_text() == "mine" and Path("logs/log.txt").exists()
    assert (Path("cache.pt").stat().st_mode, Path("cache.pt").stat().st_mtime) == (before.st_mode, before.st_mtime)


def test_a_script_that_may_not_write_is_told_the_option(capsys):
    Path("logs").mkdir()
    Path("infer.py").write_text("open('logs/log.txt', 'w')")
    assert main(["flops", "--model", "infer.py {input} {output}", "--size", "1x16x16", "--gpu", "h100"]) == 2
    assert "--writable" in capsys.readouterr().err and not Path("logs/log.txt").exists()


def test_nothing_runs_where_files_could_be_overwritten(monkeypatch, capsys):
    monkeypatch.setattr(read_only, "landlock_version", lambda: 0)
    with pytest.raises(UserError, match="Landlock"):
        estimate("open('ran', 'w')")
    assert main(["flops", "--gpu", "a100", "--", sys.executable, "infer.py"]) != 0
    assert "{output}" in capsys.readouterr().err
    assert not Path("ran").exists()


OUTPUT = "x = torch.rand(1, 3, 64, 64).cuda()\ny = net.cuda()(x)\n"
DECIDING = {
    "item": "if x.mean().item() > 0.01: net(x)",
    "tensor": "if y.std() < 0.1: net(x)",
    "zero runs more": "if float(x.mean()) < 0.01: net(x)",
    "interval": "if 0.2 < x.mean().item() < 0.8: net(x)",
    "number of steps": "for _ in range(int(x.std().item() * 100)): net(x)",
    "loop": "while (y - net(x)).abs().max() > 1e-3: pass",
    "list": "if max(x.mean((2, 3)).tolist()[0]) > 30: net(x)",
    "numpy": "if x.cpu().numpy().var() > 20: net(x)",
    "one undoes the other": "if not x.mean() > 0.9 and x.std() > 0.1: net(x)",
    "memory alone": "if x.mean() > 0.01: x.repeat(10**5, 1, 1, 1)",
    "needs values then": "if x.mean() > 0.01: x.nonzero()",
}
HARMLESS = {
    "printed": "print(f'{y.mean().item():.2f}', y.std(), y.max().tolist()); y.cpu().numpy().sum()",
    "small step": "if x.max() > 1: x = x / 255",
    "check": "if (y > 9).any(): print('too large'); sys.exit(1)\nif y.min().item() > 5: raise ValueError",
    "mirrored clip": "if not torch.norm(x - x.flip(3)) == 0: y = y + 1\nelse: net(x)",
    "NaN": "if y.isnan().any() or y.isinf().any() or not y.isfinite().all() or torch.equal(x, x + 1): net(x)",
}


@pytest.mark.sampled(4)
@pytest.mark.usefixtures("warm_processes")
@pytest.mark.parametrize("kind", DECIDING)
def test_there_is_no_estimate_if_an_invented_value_decides_the_work(kind):
    with pytest.raises(UserError, match=r"infer.py:24 decide its work"):
        estimate(OUTPUT + DECIDING[kind])


@pytest.mark.sampled(3)
@pytest.mark.usefixtures("warm_processes")
@pytest.mark.parametrize("kind", HARMLESS)
def test_values_that_decide_nothing_leave_the_estimate_without_a_warning(kind):
    cost = estimate(OUTPUT + HARMLESS[kind])
    assert cost.count.parts["net"].calls == 1 and "infer.py:2" not in cost.table(is_brief=True)


@pytest.mark.usefixtures("warm_processes")
def test_a_script_that_asks_about_its_gpu_gets_verdicts_only_where_its_work_is_known(capsys):
    write_script(f"{OUTPUT}if torch.cuda.get_device_properties(0).total_memory < 2**34: net(x)")
    command = ["flops", "--model", "infer.py {input} {output}", "--size", "1x16x16", "--save-trace", "a.trace"]
    assert main([*command, "--gpu", "a100,rtx3060"]) == 2 and "one GPU at a time" in capsys.readouterr().err
    assert main([*command, "--gpu", "a100,l40s"]) == 0 and "Warning" not in capsys.readouterr().out
    assert [main(["flops", "--model", "a.trace", "--gpu", gpu]) for gpu in ("l40s", "rtx3060")] == [0, 2]
