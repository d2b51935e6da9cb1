"""Code that scripts often have runs without a GPU, or gets an error with a way out; its lines and parts are named."""

import os
import sys
import textwrap
from pathlib import Path

import pytest
import torch
from messages import assert_mentions, raises_about

from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.scripts import read_only
from oasis.profiling.scripts.cost_table import measure_cost, redundancy_of_trace, table_of_trace, trace_script
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import CommandLine

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not read_only.landlock_version(), reason="needs Landlock"),
    pytest.mark.usefixtures("warm_processes"),
]
PRELUDE = """
import torch
import torch.nn.functional as F
from torch import nn

torch.set_grad_enabled(False)
net = nn.Conv2d(3, 3, 1).cuda()
y = net(torch.rand(1, 3, 16, 16).cuda()).clamp(0, 1)
"""
FLOPS = 2 * 9 * 256
ON_SHAPES, ON_CPU = Job(gpu=load_gpu("a100")), Job(on_cpu=True)
BOTH = pytest.mark.parametrize("job", [ON_SHAPES, ON_CPU], ids=["shapes", "cpu"])


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def script(code, python=None):
    Path("infer.py").write_text(PRELUDE + textwrap.dedent(code))
    return CommandLine([python or sys.executable, "infer.py"])


def line_with(text):
    numbered = enumerate(Path("infer.py").read_text().splitlines(), 1)
    return f"infer.py:{next(number for number, line in numbered if text in line)}"


CHECKS = """
    y = y.repeat(1, 1, 8, 8)  # too large to keep its values
    assert (
        y.max() <= 1
    ), "out of range"
    assert not (
        y.isnan().any()
    )
    assert y.min() >= 0 and y.max() <= 1, f"{y.shape}"
    assert 0 <= y.min() <= 1
    assert y.isnan().any() or y.isfinite().all()
    assert y.isfinite().all().item()
    assert torch.equal(y, y)
    size = 1; assert y.max() <= size
    torch._assert(y.max() <= 1, "out of range")
    if not y.isfinite().all():
        raise ValueError(f"{y.shape} has no numbers")
    if y.isnan().any():
        raise ValueError
    is_too_large = bool(y.max() > 1)
    if is_too_large:
        raise ValueError
    """


@pytest.mark.exhaustive
@pytest.mark.parametrize("python", [None, *filter(None, [os.environ.get("OASIS_SCRIPT_PYTHON")])])
def test_checks_on_unknown_values_pass_however_they_are_written(python):
    cost = measure_cost(script(CHECKS, python), ON_SHAPES, time=False)
    assert cost.count.flops == FLOPS


@BOTH
def test_streams_and_the_standard_error_work(job):
    code = """
    stream = torch.cuda.Stream()
    stream.wait_stream(torch.cuda.current_stream())
    with torch.cuda.stream(stream):
        y = y.cpu().pin_memory().to(0, non_blocking=True)
        y.record_stream(torch.cuda.current_stream())
    stream.record_event().synchronize()
    with open("/dev/stderr", "a") as stream:
        print("half way", file=stream)
    net(y.type(torch.cuda.FloatTensor))
    """
    assert measure_cost(script(code), job, time=False).count.flops == 2 * FLOPS


@BOTH
def test_a_cuda_extension_is_named_as_unsupported(job):
    program = script("from torch.utils.cpp_extension import load\nload('deform_attn', sources=['kernel.cu'])")
    with raises_about(f"deform_attn {line_with('kernel.cu')} extensions supported custom_op"):
        measure_cost(program, job, time=False)


def test_a_script_that_goes_on_without_its_extension_gets_a_warning():
    code = """
    import contextlib, torch.utils.cpp_extension
    with contextlib.suppress(RuntimeError):
        torch.utils.cpp_extension.load_inline("fused", "", cuda_sources="__global__ void f() {}")
    """
    trace, _ = trace_script(script(code), ON_SHAPES)
    for result in (table_of_trace(trace, [ON_SHAPES.gpu]), redundancy_of_trace(trace, [ON_SHAPES.gpu])):
        assert_mentions(str(result), f"Warning {line_with('load_inline')}")


def test_time_is_at_the_line_of_the_script_and_a_part_has_the_name_of_its_holder():
    code = """
    import xformers.ops
    class Generator(nn.Linear):
        def forward(self, x):
            x = super().forward(x)
            return xformers.ops.memory_efficient_attention(x, x, x)
    def sample(x, model):
        return model(x)
    class Pipeline:
        def __init__(self):
            self.generator = Generator(64, 64).cuda()
        def restore(self, x):
            return sample(x, self.generator)
    model = Pipeline()
    model.restore(torch.empty(1, 2**15, 64, device="cuda"))
    """
    trace, _ = trace_script(script(code), ON_SHAPES)
    result = redundancy_of_trace(trace, [ON_SHAPES.gpu])
    assert str(result.work.lines[0].line) == line_with("memory_efficient_attention")
    assert [name for name, _ in result.memory.stages] == ["net", "generator"]


@BOTH
def test_weights_in_four_bits_count_as_in_full_precision(job):
    pytest.importorskip("bitsandbytes")
    code = """
    from bitsandbytes.nn import LinearNF4
    packed = nn.Sequential(LinearNF4(256, 64)).eval().cuda()
    packed(y.flatten(2))
    """
    count = measure_cost(script(code), job, time=False).count
    assert (count.parameters, count.flops) == (12 + 64 * 257, FLOPS + 2 * 3 * 256 * 64)


WRAPPED_WEIGHT = """
    class Int8(torch.Tensor):
        def __new__(cls, values, scale):
            return cls._make_wrapper_subclass(cls, values.shape, dtype=scale.dtype, device=values.device)
        def __init__(self, values, scale):
            self.values, self.scale = values, scale
        def __tensor_flatten__(self):
            return ["values", "scale"], None
        @staticmethod
        def __tensor_unflatten__(inner, *_):
            return Int8(**inner)
        @classmethod
        def __torch_function__(cls, func, types, args=(), kwargs=None):
            if func is F.linear:
                return F.linear(args[0], args[1].values.to(args[0].device, args[0].dtype)) * args[1].scale
            with torch._C.DisableTorchFunctionSubclass():
                return func(*args, **kwargs or {})
        @classmethod
        def __torch_dispatch__(cls, func, types, args, kwargs):
            kwargs.pop("dtype", None)
            return Int8(func(args[0].values, **kwargs), func(args[0].scale, **kwargs))
    layer = nn.Linear(1024, 1024, bias=False)
    layer.weight = nn.Parameter(Int8(torch.ones(1024, 1024, dtype=torch.int8), torch.ones(1024)), False)
    layer.cuda()(torch.rand(1, 1024).cuda())
    """
"""A quantised weight in the manner of torchao."""


def test_a_wrapped_weight_moves_to_the_gpu_and_takes_the_memory_of_its_parts():
    cost = measure_cost(script(WRAPPED_WEIGHT), ON_SHAPES, time=False)
    assert cost.count.parameters == 12 + 1024**2
    assert cost.forecasts[0].peak_bytes == pytest.approx((1 + 4) * 1024**2, rel=0.01)  # it is converted for its product


def test_a_checkpoint_is_not_taken_for_frames():
    torch.save(torch.rand(1, 77, 64), "prompt.pt")
    code = """
    text = nn.Linear(64, 64).cuda()
    prompt = text(torch.load("prompt.pt").cuda())[None]
    net(y + torch.nn.functional.scaled_dot_product_attention(prompt, prompt, prompt).mean()).cpu().numpy()
    """
    assert measure_cost(script(code), ON_SHAPES, time=False).count.attention == {"text": 4 * 77 * 77 * 64}


OPTIONAL = """
    try:
        import {}
        y = y[0][0][0][0][0]
    except ImportError:
        y = net(y)
"""


@BOTH
@pytest.mark.parametrize("package", ["flash_attn_interface", "flash_attn", "xformers.ops", "sageattention"])
def test_a_kernel_that_a_script_only_tries_gets_no_stand_in(package, job):
    table = measure_cost(script(OPTIONAL.format(package)), job, time=False).costs
    assert table.total.flops == 2 * FLOPS
    assert f"without {package.partition('.')[0]}" in str(table)


LIKE_WAN = """
    try:
        import flash_attn_interface
        HAS_3 = True
    except ModuleNotFoundError:
        HAS_3 = False
    try:
        import flash_attn
        HAS_2 = True
    except ModuleNotFoundError:
        HAS_2 = False
    class Attention(nn.Module):
        def forward(self, q):
            assert q.device.type == "cuda" and q.size(-1) <= 256
            if not q.is_cuda:
                raise NotImplementedError
            if HAS_3:
                return flash_attn_interface.flash_attn_func(q, q, q)[0].view(q.shape[0], 3, 16, 16)
            assert HAS_2
            assert q.device == net.weight.device and not q.cpu().is_cuda
            return flash_attn.flash_attn_func(q, q, q)
    Attention()(y.repeat(2, 1, 1, 1).bfloat16())
"""


@BOTH
def test_a_script_that_insists_on_cuda_and_on_one_of_two_kernels_runs(job):
    program = script(LIKE_WAN)
    assert measure_cost(program, job, time=False).count.flops == FLOPS + 2 * 16 * 4 * 3 * 3 * 16
    assert program.kernels.stand_ins == ("flash_attn",)


def test_each_required_kernel_gets_its_stand_in_and_other_errors_are_not_tried_again():
    program = script(OPTIONAL.format("flash_attn") + "    import sageattention, block_sparse_attn\n    open('absent')")
    with raises_about("absent"):
        trace_script(program, ON_CPU)
    assert program.kernels.stand_ins == ("sageattention", "block_sparse_attn")


def test_another_check_for_cuda_gets_a_hint_on_the_cpu():
    with raises_about("--device cpu --gpu"):
        trace_script(script('assert "cuda" in str(y.device)'), ON_CPU)
