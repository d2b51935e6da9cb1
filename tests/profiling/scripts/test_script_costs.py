"""What belongs to a script's model, and how it is timed. Time is a fake clock, which only `spend` advances."""

import json
import subprocess
import sys
import textwrap
from pathlib import Path

import pandas as pd
import pytest
from messages import assert_mentions

from oasis.attention.patterns import GLOBAL
from oasis.cli import main
from oasis.errors import UserError
from oasis.profiling.scripts.cost_table import measure_cost
from oasis.profiling.scripts.costs import ScriptCount
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.part_names import PartChoice
from oasis.profiling.scripts.programs import CommandLine
from oasis.profiling.scripts.rounds import CONTROL, PLAIN, ROUTED, time_rounds
from oasis.profiling.scripts.times import TimingPlan
from oasis.routing import FRAME, RoutingTable

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("warm_processes")]
PRELUDE = """
import os, sys, time
import torch
import torch.nn.functional as F
from torch import nn

clock = [time.perf_counter()]
time.perf_counter = lambda: clock[0]

def spend(seconds):
    clock[0] += seconds

class Layer(nn.Conv2d):
    def __init__(self, seconds=1, first=0):
        super().__init__(3, 3, 1)
        self.seconds, self.first = seconds, first
    def forward(self, x):
        spend(self.seconds + self.first)
        self.first = 0
        return super().forward(x)

torch.manual_seed(0)
torch.set_grad_enabled(False)
lq = torch.rand(2, 3, 16, 16)
"""
FLOPS, PARAMETERS = 2 * 9 * 512, 12
"""Those of one layer."""


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def script(code):
    Path("infer.py").write_text(PRELUDE + textwrap.dedent(code))
    return CommandLine([sys.executable, "infer.py"])


def counted(code):
    return ScriptCount.of(script(code).run(Job(name="count")))


def measured(code, **parts):
    program, job = script(code), Job(parts=PartChoice(**parts), options={"memory": True})
    count = ScriptCount.of(program.run(Job(name="count", parts=job.parts)), job.parts)
    return count, time_rounds(lambda job, _: program.run(job), job, count.plan).median


SCORING = """
def ssim(a, b):
    return F.conv2d(a * b, torch.ones(3, 3, 1, 1)).mean()
class LPIPS(Layer):
    pass
model, vgg, known = Layer(1), Layer(10), LPIPS(100)
known(lq)
model.weight.data += (torch.rand(3, 2) @ torch.rand(2, 3)).view(3, 3, 1, 1)
model(torch.zeros_like(lq))
frames = model(lq)
print(float(vgg(frames).mean()), ssim(frames, lq).item())
frames.numpy()
"""


def test_metrics_loading_and_warm_up_calls_are_left_out_and_named():
    count, times = measured(SCORING)
    assert (count.flops, count.parameters, times.seconds) == (FLOPS, PARAMETERS, {"model": 1})
    assert times.is_warm
    assert_mentions(count.describe_parts(), "vgg ssim known metric loading")


def test_a_module_that_is_only_offloaded_gets_no_row():
    code = """
    class Idle(Layer):
        def offload(self):
            self.to("cpu")
    class Codec(nn.Sequential):
        def encode(self, x):
            idle.offload()
            return self[0](x)
    idle, codec = Idle(10), Codec(Layer(1))
    codec.encode(lq)
    """
    count, times = measured(code)
    assert "idle" not in count.parts
    assert (count.flops, times.modules) == (FLOPS, 1)


def test_the_user_has_the_last_word():
    count, times = measured(SCORING, include=["vgg", "ssim"], exclude=["model"])
    assert (count.flops, count.parameters, times.modules) == (2 * FLOPS, PARAMETERS, 10)
    with pytest.raises(UserError, match=r"modle.*model"):
        measured(SCORING, exclude=["modle"])


def test_a_module_within_another_can_be_left_out():
    code = """
    class LPIPS(Layer):
        pass
    net = nn.Sequential(Layer(1), Layer(10), LPIPS(100))
    net(lq)
    """
    count, times = measured(code, exclude=["net.1"])
    assert (count.flops, count.parameters, times.modules) == (FLOPS, PARAMETERS, 1)
    assert_mentions(count.describe_parts(), "net.1 net.2")


def test_a_stage_that_only_makes_a_decision_is_no_metric():
    count = counted("detector, model = Layer(), Layer()\nif detector(lq).mean() < 9: model(lq).numpy()")
    assert count.flops == 2 * FLOPS


def test_models_are_told_apart_by_their_weights_and_not_by_their_names():
    code = """
    for seed in (1, 2):
        torch.manual_seed(seed)
        model = Layer()
        model(lq)
    torch.manual_seed(1)
    reloaded = Layer()
    reloaded(lq)
    """
    assert counted(code).parameters == 2 * PARAMETERS


def test_a_part_has_the_name_under_which_it_runs_and_not_that_of_its_loader():
    code = """
    class Pretrained(Layer):
        def load(self):
            self.weight.data = self.weight.data + torch.ones(1)
    def from_pretrained():
        model = Pretrained()
        model.load()
        return model
    vae = from_pretrained()
    vae(lq)
    """
    assert measured(code)[1].seconds == {"vae": 1}


def test_replicas_in_threads_belong_to_their_original():
    code = """
    import threading
    class Parallel(nn.DataParallel):
        __module__ = nn.DataParallel.__module__
        def forward(self, x):
            for half in x.chunk(2):
                replica = self.module._replicate_for_data_parallel()
                vars(replica).update({name: weight.detach() for name, weight in self.module.named_parameters()})
                thread = threading.Thread(target=replica, args=[half])
                thread.start()
                thread.join()
    model = Parallel(Layer())
    model(lq)
    """
    count, times = measured(code)
    assert (list(count.parts), count.flops, count.parameters) == (["model"], FLOPS, PARAMETERS)
    assert times.seconds == {"model": 2}


def test_a_text_encoder_has_no_routable_attention():
    code = """
    class Pipeline(nn.Module):
        def __init__(self):
            super().__init__()
            self.words, self.text, self.video = nn.Embedding(9, 16), nn.Linear(16, 16), Layer()
        def forward(self, frames, ids):
            prompt = self.text(self.words(ids))[None]
            prompt = F.scaled_dot_product_attention(prompt, prompt, prompt).expand(2, 3, -1, -1)
            return F.scaled_dot_product_attention(self.video(frames), prompt, prompt)
    Pipeline()(lq, torch.tensor([[1, 2, 3, 4, 5]]))
    """
    count = counted(code)
    assert count.attention == {"text": 4 * 25 * 16, "other keys": 4 * 6 * 16 * 5 * 16}


@pytest.mark.parametrize(("calls", "seconds", "is_warm"), [(1, 51, False), (3, 3, True)])
def test_first_calls_stand_apart(calls, seconds, is_warm):
    _, times = measured(f"model = Layer(1, first=50)\nfor _ in range({calls}): model(lq)")
    assert (times.modules, times.first_seconds, times.is_warm) == (seconds, {"model": 51}, is_warm)


def test_a_first_call_that_does_more_work_is_not_replaced_by_cheaper_ones():
    code = """
    class Cached(nn.Sequential):
        def forward(self, x, step):
            return self[0](x) if step else super().forward(x)
    model = Cached(Layer(1), Layer(10))
    for step in range(3):
        model(lq, step)
    """
    _, times = measured(code)
    assert (times.modules, times.is_warm) == (13, False)


def test_a_first_call_that_also_sets_up_a_state_gets_the_scaled_time_of_later_ones():
    code = """
    class Recurrent(nn.Sequential):
        def forward(self, x, step):
            return self[1](x) if step else super().forward(x)
    model = Recurrent(Layer(1, first=50), nn.Sequential(*(Layer(1) for _ in range(4))))
    for step in range(3):
        model(lq, step)
    """
    _, times = measured(code)
    assert (times.modules, times.is_warm) == (pytest.approx(5 + 4 + 4, abs=0.3), True)


def test_compiling_is_warm_up_and_the_timer_costs_no_graph():
    code = """
    graphs = []
    def backend(graph, inputs):
        spend(100)
        graphs.append(graph)
        return lambda *args: (spend(1), graph(*args))[1]
    def block():
        names = {"torch": torch}
        exec("def forward(self, x): x = self[0](x); torch._dynamo.graph_break(); return x.sin()", names)
        return type("Block", (nn.Sequential,), {"forward": names["forward"]})(nn.Conv2d(3, 3, 1))
    blocks = nn.Sequential(*(torch.compile(block(), backend=backend) for _ in range(10)))
    head = nn.Conv2d(3, 3, 1)
    @torch.compile(backend=backend, fullgraph=True)
    def finish(x):
        return head(x).cos()
    for _ in range(2):
        finish(blocks(lq))
    open("graphs", "w").write(str(len(graphs)))
    """
    count, times = measured(code)
    assert Path("graphs").read_text() == "21"
    assert (count.flops, times.seconds, times.is_warm) == (22 * FLOPS, {"blocks": 40, "head": 2}, True)


def test_the_time_is_withheld_if_counted_work_was_not_timed():
    code = """
    text, model = Layer(), Layer()
    if not os.path.exists("cache"):
        torch.save(text(lq), "cache")
    model(lq)
    """
    cost = measure_cost(script(code), Job(), time=True)
    assert cost.times is None and cost.count.flops == 2 * FLOPS
    assert_mentions(cost.notes[-1], "text timed")


def test_the_gpu_in_use_is_awaited_and_peaks_between_calls_are_seen():
    code = """
    queued, peak = [0], [1]
    def synchronize(gpu):
        assert gpu == 1
        spend(queued[0])
        queued[0] = 0
    vars(torch.cuda).update(
        is_initialized=lambda: True, device_count=lambda: 2, synchronize=synchronize, get_device_name="GPU {}".format,
        is_current_stream_capturing=lambda: False, max_memory_allocated=lambda gpu: gpu * peak[0],
        reset_peak_memory_stats=lambda gpu: peak.__setitem__(0, 1),
    )
    class Queued(nn.Conv2d):
        def forward(self, x):
            queued[0] += 5
            return super().forward(x)
    model = Queued(3, 3, 1)
    model(lq)
    peak[0] = 777
    lq.sum()
    model(lq)
    """
    _, times = measured(code)
    assert (times.modules, times.peak) == (10, 777)


@pytest.mark.exhaustive
def test_a_cuda_graph_is_captured_undisturbed_and_counted_at_each_replay(shared, tmp_path):
    tools = shared("tools/standin_gpu")
    python = Path(sys.prefix, "bin", "python")
    subprocess.run([tools / "build.sh", python, tmp_path / "device"], check=True, capture_output=True)
    script("""
    import standin_gpu
    model, lq, graph = Layer().cuda(), lq.cuda(), torch.cuda.CUDAGraph()
    expected = model(lq).cpu()
    with torch.cuda.graph(graph):
        output = model(lq)
    graph.ops.append(lambda: spend(10))
    for _ in range(3):
        graph.replay()
    assert torch.equal(output.cpu(), expected)
    for memory in (torch.accelerator, torch.cuda):
        torch.empty(2**24, dtype=torch.uint8, device="cuda")
        lq.sum()
        assert memory.max_memory_allocated() > 2**24
        memory.reset_peak_memory_stats()
        assert torch.cuda.max_memory_allocated() < 2**24
    """)
    program = CommandLine([str(tools / "run.sh"), "device", str(python), "infer.py"])
    count = ScriptCount.of(program.run(Job(name="count")))
    rounds = time_rounds(lambda job, _: program.run(job), Job(options={"memory": True}), count.plan)
    assert (count.flops, count.parameters, rounds.median.seconds) == (4 * FLOPS, PARAMETERS, {"model": 31})
    assert rounds.reports.gpus and rounds.median.peak > 2 * 4 * 3 * 512


ROUTABLE = """
class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.qkv = nn.Linear(3, 24)
    def forward(self, x):
        spend(4 if torch.overrides.has_torch_function([x]) else 16)  # as torch's fast path can be the slower one
        spend(1000 * torch._C._len_torch_dispatch_stack())  # tracing
        query, key, value = self.qkv(x.flatten(2).mT).unflatten(2, (3, 2, 4)).permute(2, 0, 3, 1, 4)
        return F.scaled_dot_product_attention(query, key, value)

def slowed(function, seconds):
    return lambda *args, **kwargs: (spend(next(seconds, 0)), function(*args, **kwargs))[1]

for name, module in list(sys.modules.items()):
    if name.endswith(".attention.kernels"):  # a trial of kernels
        module.attend = slowed(module.attend, iter([1000]))
    if name.endswith(".inside.routing"):
        module.hashes_of = lambda _: [spend(1000), "0"]
Net()(torch.rand(1, 3, 2, 4, 4))
"""


def test_a_routing_is_credited_only_with_its_own_part_and_never_charged_for_our_work():
    routing = RoutingTable(model="Net", weights_sha256="0", patterns={"G": GLOBAL, "F": FRAME}, layers=("GF",))
    cost = measure_cost(script(ROUTABLE), Job(routing=routing), time=True, rounds=2)
    assert [cost.rounds.seconds(variant) for variant in (PLAIN, CONTROL, ROUTED)] == [[16, 16], [4, 4], [4, 4]]
    assert_mentions(cost.table().splitlines()[-1], "1.00x control range")


@pytest.mark.parametrize("rounds", [2, 3])
def test_variants_take_turns_and_the_routed_one_runs_last(rounds):
    routing = RoutingTable(model="Net", weights_sha256="0", patterns={"G": GLOBAL, "F": FRAME}, layers=("GF",))
    reports = script("Layer()(lq)").run(Job(name="time"))
    order = []

    def run(job, purpose):
        order.append(CONTROL if job.is_control else ROUTED if job.routing else PLAIN)
        assert order[-1] in purpose
        return reports

    timed = time_rounds(run, Job(routing=routing), TimingPlan(), rounds)
    assert [len(timed.seconds(variant)) for variant in (PLAIN, CONTROL, ROUTED)] == [rounds] * 3
    assert order[-1] == ROUTED
    assert len(set(order[::3])) == min(rounds, 3)


@pytest.mark.usefixtures("undrawn")
def test_layers_kinds_formulas_and_the_trace():
    program = script("""
    vae = nn.Module()
    vae.decoder = nn.Sequential(Layer(), nn.GroupNorm(1, 3))
    for _ in range(3):
        torch.fft.fft(vae.decoder(lq))
    """)
    Path("mine.py").write_text("FORMULAS = {'_fft_r2c': lambda inputs, outputs: inputs[0].numel()}")
    options = "flops --time --per-layer --frames 6 --formulas mine.py --csv cost.csv --trace trace.json --"
    assert main([*options.split(), *program.arguments]) == 0
    rows = pd.read_csv("cost.csv", index_col="module")
    assert tuple(rows.loc["total", ["flops", "seconds_per_frame"]]) == (3 * (FLOPS + 3 * 512), 0.5)
    assert rows["calls"]["vae.decoder"] == 3
    assert 0 < rows["seconds"]["vae.decoder.1"] < rows["seconds"]["vae.decoder"] == 3
    layers = rows.loc[["vae.decoder.0", "vae.decoder.1"], ["convolution_seconds", "normalisation_seconds"]]
    assert (layers > 0).to_numpy().tolist() == [[True, False], [False, True]]
    names = [event["name"] for event in json.loads(Path("trace.json").read_text())["traceEvents"]]
    assert names.count("vae.decoder.1") == 2
    assert main(["flops", "--time", "--trace", "mine.py", "--", *program.arguments]) == 2


def test_reports_avoid_the_local_temporary_folder_and_an_unshared_one_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "home"))
    elsewhere = f'OASIS_PROBE="${{OASIS_PROBE//{tmp_path.name}/other}}" exec "$0" -c pass'
    with pytest.raises(UserError, match="XDG_CACHE_HOME"):
        CommandLine(["bash", "-c", elsewhere, sys.executable]).run(Job())
