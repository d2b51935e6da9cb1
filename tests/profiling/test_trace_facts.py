"""What a tensor is: counts against torch's own counter and the module's parameters, and reads that are not seen."""

import inspect
import random
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions
from test_flop_counter import Call
from torch import nn
from torch.nn.utils import parametrizations, parametrize, prune
from torch.utils.flop_counter import FlopCounterMode

import oasis
from oasis.profiling.flops import count_flops, record_call
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.gpu.module_costs import scope_of
from oasis.profiling.idle.text import ExactRedundancy
from oasis.profiling.idle.work import INDEPENDENT, REPEATED, UNUSED
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.scripts import read_only
from oasis.profiling.scripts.cost_table import measure_cost
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import CommandLine
from oasis.profiling.trace.model import Metadata, Trace

TOKENS, WIDTH, RANK = 6, 16, 2
TABLES = {
    "new_zeros": "self.a.weight.new_zeros(x.shape)",
    "new_full": "self.a.bias.new_full(x.shape, 0.5)",
    "zeros_like": "torch.zeros_like(self.a.weight)[:TOKENS]",
    "ones_like": "torch.ones_like(self.a.weight[:TOKENS])",
    "filled": "self.a.weight.new_empty(x.shape).fill_(1)",
    "zeroed clone": "self.a.weight[:TOKENS].clone().zero_()",
    "converted": "torch.ones(x.shape).to(self.a.weight)",
    "literal": "self.a.weight.new_tensor([[0.5] * WIDTH] * TOKENS)",
    "rows of a weight": "self.a.weight[:TOKENS] * 2",
    "buffer": "self.table",
    "checkpoint": "self.prompt.to(x.device)",
}
"""Ways to make a first state or a table, to which a layer is then applied."""
LAYERS = "plain tied int8 weight_norm spectral_norm pruned low_rank queries embedding".split()  # noqa: SIM905


class LowRank(nn.Module):
    def __init__(self):
        super().__init__()
        self.up, self.down = nn.Parameter(torch.rand(WIDTH, RANK)), nn.Parameter(torch.rand(RANK, WIDTH))

    def forward(self, weight):
        return weight + self.up @ self.down


class Int8Linear(nn.Linear):
    def __init__(self):
        super().__init__(WIDTH, WIDTH)
        self.weight = nn.Parameter((100 * self.weight).to(torch.int8), requires_grad=False)

    def forward(self, x):
        return F.linear(x, self.weight.to(x.dtype) / 100, self.bias)


class Block(nn.Module):
    def __init__(self, table, layer):
        super().__init__()
        self.expression, self.layer = table, layer
        self.a, self.b = nn.Linear(WIDTH, WIDTH), Int8Linear() if layer == "int8" else nn.Linear(WIDTH, WIDTH)
        self.register_buffer("table", torch.rand(TOKENS, WIDTH))
        self.prompt = torch.load("prompt.pt")
        if layer == "tied":
            self.b.weight = self.a.weight
        elif layer in ("weight_norm", "spectral_norm"):
            getattr(parametrizations, layer)(self.b)
        elif layer == "pruned":
            prune.l1_unstructured(self.b, "weight", 0.5)
        elif layer == "low_rank":
            parametrize.register_parametrization(self.b, "weight", LowRank())
        elif layer in ("queries", "embedding"):
            self.queries = nn.Embedding(TOKENS, WIDTH)

    def forward(self, x):
        state = eval(self.expression)
        if self.layer == "queries":
            state = state + self.a(self.a(self.queries.weight).relu())
        elif self.layer == "embedding":
            state = state + self.a(self.queries(torch.arange(TOKENS, device=x.device)))
        return (self.a(x) + self.b(state)).tanh()


def generated(seed):
    """Return the blocks of a network. Any few seeds cover all tables and layers."""
    generator = random.Random(seed)
    layers = generator.sample(LAYERS, len(LAYERS)) + generator.choices(LAYERS, k=len(TABLES) - len(LAYERS))
    return list(zip(generator.sample(list(TABLES.values()), len(TABLES)), layers, strict=True))


def by_torch(blocks):
    """Return a network, the FLOPs that make its weights, all its FLOPs by torch's counter, and its parameters."""
    network = nn.Sequential(*(Block(*block) for block in blocks)).eval()
    with torch.no_grad(), FlopCounterMode(display=False, custom_mapping=VECTOR_PRODUCTS) as counter:
        network(torch.rand(TOKENS, WIDTH))
    for_weights = 2 * WIDTH * RANK * WIDTH * sum(layer == "low_rank" for _, layer in blocks)
    return network, (for_weights, counter.get_total_flops(), sum(x.numel() for x in network.parameters()))


VECTOR_PRODUCTS = dict.fromkeys(
    (torch.ops.aten.mv, torch.ops.aten.dot, torch.ops.aten.vdot), lambda first, *_, **__: 2 * first.numel()
)
"""Those of the spectral norm, for which torch has no formula."""


@pytest.fixture(autouse=True)
def with_checkpoint(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.save(torch.rand(TOKENS, WIDTH), "prompt.pt")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_flops_are_those_of_torchs_counter_and_parameters_those_of_the_module(seed):
    network, expected = by_torch(generated(seed))
    x = torch.rand(TOKENS, WIDTH)
    for count in (count_flops(network, x), oasis.forecast(network, x.to("meta")).count):
        left_out = sum(count.left_out.values())
        assert (left_out, count.total + left_out, count.parameters) == expected


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
@pytest.mark.parametrize("gpu", [None, "a100"])
def test_a_script_has_the_same_counts(gpu):
    if gpu and not read_only.landlock_version():
        pytest.skip("needs Landlock")
    blocks = generated(100)
    lines = [
        "import torch, torch.nn.functional as F",
        "from torch import nn",
        "from torch.nn.utils import parametrizations, parametrize, prune",
        f"TOKENS, WIDTH, RANK = {TOKENS, WIDTH, RANK}",
        *map(inspect.getsource, (LowRank, Int8Linear, Block)),
        f"network = nn.Sequential(*(Block(*block) for block in {blocks})).eval().cuda()",
        "torch.no_grad()(network)(torch.rand(TOKENS, WIDTH).cuda())",
    ]
    Path("infer.py").write_text("\n".join(lines))
    job = Job(gpu=load_gpu(gpu)) if gpu else Job(on_cpu=True)
    count = measure_cost(CommandLine([sys.executable, "infer.py"]), job, time=False).count
    for_weights = sum(flops for reason, flops in count.left_out_flops.items() if "weights" in reason)
    assert (count.flops, count.parameters) == ((expected := by_torch(blocks)[1])[1] - expected[0], expected[2])
    assert for_weights >= expected[0]  # registering a parametrisation computes the weight too


def test_flops_that_only_compute_weights_are_stated_beside_the_total():
    count = count_flops(Block(TABLES["buffer"], "low_rank"), torch.rand(TOKENS, WIDTH))
    line = inspect.getsourcelines(LowRank.forward)[1] + 1
    assert_mentions(str(count), f"1,024 test_trace_facts.py:{line}")


class Linear4Bit(nn.Linear):
    """Stores two weights in a byte and its scales apart, as bitsandbytes does."""

    def __init__(self):
        super().__init__(WIDTH, WIDTH)
        self.weight = nn.Parameter(torch.ones(WIDTH * WIDTH // 2, 1, dtype=torch.uint8), requires_grad=False)
        self.scales = torch.rand(WIDTH, 1)

    def forward(self, x):
        weight = torch.cat([self.weight >> 4, self.weight & 15]).view(WIDTH, WIDTH) * self.scales
        return F.linear(x, weight, self.bias)


def test_packed_weights_count_once_and_as_in_full_precision():
    count = count_flops(nn.Sequential(Linear4Bit(), Linear4Bit()), torch.rand(TOKENS, WIDTH))
    assert (count.parameters, count.total) == (2 * WIDTH * (WIDTH + 1), 2 * 2 * TOKENS * WIDTH**2)


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
def test_a_layer_that_a_script_quantises_after_moving_it_counts_once():
    lines = [
        "import torch, torch.nn.functional as F",
        f"layer = torch.nn.Linear({WIDTH}, {WIDTH}).cuda().requires_grad_(False)",
        "scales = layer.weight.abs().amax(1, keepdim=True) / 127",
        "layer.weight = torch.nn.Parameter((layer.weight / scales).to(torch.int8), False)",
        "layer.forward = lambda x: F.linear(x, layer.weight * scales, layer.bias)",
        f"layer(torch.rand({TOKENS}, {WIDTH}))",
    ]
    Path("infer.py").write_text("\n".join(lines))
    count = measure_cost(CommandLine([sys.executable, "infer.py"]), Job(on_cpu=True), time=False).count
    assert (count.parameters, count.flops) == (WIDTH * (WIDTH + 1), 2 * TOKENS * WIDTH**2)


def analysed(forward, **children):
    """Return the redundancy of a function on real tensors."""
    recording = record_call(Recorder(), Call(forward, **children), [torch.rand(64, 64)])
    trace = Trace(Metadata(), [recording])
    return ExactRedundancy.of(trace, [scope_of(trace.metadata, recording.run)])


def through_numpy():
    array = np.zeros((64, 64), np.float32)
    return torch.from_numpy(array), array


def exported():
    tensor = torch.zeros(64, 64)
    return tensor, tensor.numpy()


def through_dlpack():
    tensor = torch.zeros(64, 64)
    return tensor, torch.from_dlpack(torch.utils.dlpack.to_dlpack(tensor))


@pytest.mark.parametrize("share", [through_numpy, exported, through_dlpack])
def test_work_on_memory_that_other_code_fills_is_neither_repeated_nor_constant(share):
    def forward(self, x):
        tensor, alias = share()
        for frame in range(4):
            alias[:] = frame
            x = x + self.layer(tensor)
        return self.layer(x)

    kinds = {entry.kind for entry in analysed(forward, layer=nn.Linear(64, 64)).work.redundant}
    assert kinds.isdisjoint((REPEATED, INDEPENDENT, UNUSED))


HIDDEN = []


@torch.library.custom_op("trace_facts::add_like", mutates_args=())
def add_like(x: torch.Tensor) -> torch.Tensor:
    return x + HIDDEN.pop().mean()


def test_a_custom_operator_may_read_anything_and_its_line_is_named():
    def forward(self, x):
        HIDDEN.append(self.layer(x.repeat(16, 1)))
        x.repeat(32, 1).sum()
        return add_like(x)

    result = analysed(forward, layer=nn.Linear(64, 64))
    assert not result.memory.findings and not result.work.redundant
    assert_mentions(str(result), f"add_like test_trace_facts.py:{forward.__code__.co_firstlineno + 3}")


def test_the_indices_and_values_of_a_sparse_tensor_are_read_with_it():
    def forward(_, x):
        indices = torch.arange(64).repeat(2, 256)
        matrix = torch.sparse_coo_tensor(indices, x.repeat(4, 1).flatten(), (64, 64), check_invariants=False)
        return matrix @ x.repeat(8, 1).view(8, 64, 64).sum(0)

    assert all(finding.kind != "never read" for finding in analysed(forward).memory.findings)


def test_an_interpolated_table_is_not_called_a_copy_of_autocast():
    def forward(self, x):
        table = F.interpolate(self.positions.weight[None, None], scale_factor=8)
        x = x + table.mean()
        return x.repeat(128, 1).sum()

    (finding,) = analysed(forward, positions=nn.Embedding(64, 64)).memory.findings
    assert finding.made_at.number == forward.__code__.co_firstlineno + 1 and "autocast" not in finding.advice


def test_no_grad_is_not_advised_before_a_backward_pass():
    def forward(self, x):
        with torch.enable_grad():
            x = x.clone().requires_grad_()
            features = self.critic(x.repeat(8, 1))
            (step,) = torch.autograd.grad(features.square().mean(), x)
        return step.repeat(128, 1).sum()

    result = analysed(forward, critic=nn.Sequential(nn.Linear(64, 64), nn.SiLU(), nn.Linear(64, 64)))
    assert all("no_grad" not in finding.advice for finding in result.memory.findings)
    assert_mentions(str(result), f"backward test_trace_facts.py:{forward.__code__.co_firstlineno + 4}")


@pytest.mark.parametrize("is_tied", [False, True])
def test_a_part_whose_weight_another_part_shares_is_not_moved(is_tied):
    def forward(self, x):
        return self.decoder(self.encoder(x).repeat(32, 1))

    encoder = nn.Sequential(nn.Linear(64, 1024), nn.Linear(1024, 64), nn.Linear(64, 64))
    decoder = nn.Linear(64, 64)
    if is_tied:
        decoder.weight = encoder[2].weight
    parts = [finding.part for finding in analysed(forward, encoder=encoder, decoder=decoder).memory.findings]
    assert ("encoder" in parts) != is_tied
