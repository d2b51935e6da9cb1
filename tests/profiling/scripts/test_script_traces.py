"""One recorder for modules and scripts: all four ways to run a network agree, and a trace covers the whole run."""

import random
import sys
import textwrap
from pathlib import Path

import pytest
import torch
from messages import assert_mentions

import oasis
from oasis.cli import main
from oasis.errors import UserError
from oasis.profiling.flops import count_flops
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.scripts import read_only
from oasis.profiling.scripts.cost_table import measure_cost
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import CommandLine

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not read_only.landlock_version(), reason="needs Landlock"),
    pytest.mark.usefixtures("warm_processes", "undrawn", "default_tf32"),
]
PRELUDE = """
import os, sys
import torch
import torch.nn.functional as F
from torch import nn

torch.set_grad_enabled(False)
"""
STEPS = [
    "x = self.layers[{layer}](x)",
    "x = x + self.layers[{layer}](x).relu_()",
    "x = F.conv2d(x, self.layers[{layer}].weight * 2, padding=1)",
    "x = torch.cat([x[:, :4], self.layers[{layer}](x)[:, 4:]], 1)",
    "x = x.mul_(2).roll(1, -1)",
    "kept = x.clone()",
    "x = F.interpolate(F.avg_pool2d(x, 2), scale_factor=2)",
    "x = ((x.flatten(2).mT @ x.flatten(2)).softmax(-1) @ x.flatten(2).mT).mT.reshape(x.shape).contiguous()",
]
GIB = 2**30


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def cost_of(code, gpu="rtx4090"):
    Path("infer.py").write_text(PRELUDE + textwrap.dedent(code))
    job = Job(gpu=load_gpu(gpu)) if gpu else Job(on_cpu=True)
    return measure_cost(CommandLine([sys.executable, "infer.py"]), job, time=False)


def flops(code, *options):
    Path("infer.py").write_text(PRELUDE + textwrap.dedent(code))
    return main(["flops", "--model", "infer.py {input} {output}", "--size", "1x16x16", "--gpu", "a100", *options])


def random_networks(seed, number):
    generator = random.Random(seed)
    for index in range(number):
        steps = [step.format(layer=generator.randrange(3)) for step in [STEPS[0], *generator.choices(STEPS, k=7)]]
        yield f"class Net{index}(nn.Module):"
        yield "    def __init__(self):"
        yield "        super().__init__()"
        yield "        self.layers = nn.ModuleList(nn.Conv2d(8, 8, 3, padding=1) for _ in range(3))"
        yield "    def forward(self, x):"
        yield from (f"        {step}" for step in [*steps, "return x"])


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(3))
def test_modules_and_scripts_agree_on_shapes_and_on_real_tensors(seed):
    source = "\n".join(random_networks(seed, 6)) + "\n"
    call = "net{0} = Net{0}().cuda()\nnet{0}(torch.rand(2, 8, 12, 10).cuda())\ndel net{0}\n"
    calls = "".join(map(call.format, range(6)))
    scripts = [cost_of(source + calls, gpu).count.parts for gpu in ("a100", None)]
    names = {"torch": torch, "F": torch.nn.functional, "nn": torch.nn}
    exec(source, names)
    for number in range(6):
        network = names[f"Net{number}"]()
        counts = [count_flops(network, torch.rand(2, 8, 12, 10))]
        counts.append(oasis.forecast(network, torch.empty(2, 8, 12, 10, device="meta")).count)
        counts += [parts[f"net{number}"].count for parts in scripts]
        assert len({(count.total, count.parameters, count.peak_by_module[""]) for count in counts}) == 1


def test_a_saved_trace_gives_the_table_of_the_run_and_none_for_a_gpu_that_the_script_did_not_see(capsys):
    code = """
    net = nn.Conv2d(3, 3, 1).to(torch.bfloat16 if torch.cuda.get_device_capability()[0] >= 8 else torch.half).cuda()
    net(torch.rand(1, 3, 16, 16).to(net.weight))
    """
    assert flops(code, "--save-trace", "mine.trace") == 0
    table = capsys.readouterr().out
    Path("infer.py").unlink()
    assert main(["flops", "--model", "mine.trace", "--plot", "again.png"]) == 0
    assert capsys.readouterr().out == table and "Warning" not in table
    assert main(["flops", "--model", "mine.trace", "--gpu", "h100", "--plot", "other.png"]) == 2
    assert_mentions(capsys.readouterr().err, "infer.py:9 H100")


def test_the_peak_covers_loading_and_transfers_have_their_own_rows():
    cost = cost_of("""
    import torchvision
    class Offloaded(nn.Linear):
        def forward(self, x):
            return F.linear(x, self.weight.cuda())
    first = nn.Linear(2**15, 2**16, bias=False, device="cuda").half()
    second = Offloaded(2**16, 2**10, bias=False, dtype=torch.half)
    x = first(torch.rand(1, 2**15, device="cuda").half())
    first.cpu()
    second(x)
    """)
    forecast = cost.forecasts[0]
    assert (forecast.peak_bytes, forecast.count.peak_operator[0]) == (12 * GIB, "loading")
    assert forecast.transfer_seconds == pytest.approx(4 * GIB / 12e9)
    seconds = {row.module: row.estimated_seconds for row in cost.costs.rows}
    assert seconds["second: weight transfers"] == pytest.approx(GIB / 8 / 12e9)
    assert "Warning" not in cost.table()


@pytest.mark.parametrize(("is_parallel", "processes"), [(True, 2), (False, 1)])
def test_processes_add_their_peaks_if_they_share_the_gpu(is_parallel, processes):
    cost = cost_of(f"""
    context = torch.multiprocessing.get_context("fork")
    barrier = context.Barrier({processes})
    def work():
        x = torch.empty(14 * 2**18, 1024, device="cuda")
        barrier.wait()
        nn.Linear(1024, 1).cuda()(x)
    workers = [context.Process(target=work) for _ in range(2)]
    for worker in workers:
        worker.start()
        {is_parallel} or worker.join()
    for worker in workers:
        worker.join()
    """)
    assert cost.forecasts[0].peak_bytes == pytest.approx(processes * 14 * GIB, rel=0.01)
    assert cost.forecasts[0].fits != is_parallel


def test_torchscript_triton_and_the_compiler_are_followed_or_named():
    pytest.importorskip("triton")
    cost = cost_of("""
    import triton
    @triton.jit
    def double_all(pointer):
        pass
    traced = torch.jit._trace.trace(nn.Conv2d(3, 3, 1), torch.rand(1, 3, 2, 2)).cuda()
    net = torch.compile(nn.Sequential(nn.Conv2d(3, 3, 1)).cuda())
    x = net(traced.forward(traced(torch.rand(1, 3, 16, 16).cuda())))
    double_all[(1,)](x)
    net(x)
    """)
    assert cost.count.parts["net"].flops == 2 * 2 * 9 * 256 and cost.count.parameters == 24
    assert_mentions(cost.table(is_brief=True), "double_all infer.py:16 compiled")


def test_a_bug_of_the_script_is_called_its_own():
    with pytest.raises(UserError, match=r"RuntimeError.*own error") as error:
        cost_of("nn.Linear(3, 3).cuda()(torch.rand(2, 4).cuda())")
    assert "download" not in str(error.value) and "values" not in str(error.value)


@pytest.mark.parametrize(("ending", "calls"), [(".mul(255).byte().numpy()", 1), ("", 2)])
def test_the_warm_up_of_a_luma_model_is_left_out_or_named(ending, calls):
    code = f"net = nn.Conv2d(1, 1, 1)\nnet(torch.zeros(1, 1, 8, 8))\nnet(torch.rand(1, 1, 8, 8)){ending}"
    cost = cost_of(code, None)
    assert cost.count.flops == calls * 2 * 64
    assert ("Warm-up" in cost.table()) == (calls == 2)
