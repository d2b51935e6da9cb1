"""The simulated GPU against torch: its fake CUDA tensors for autocast, and its CPU allocator for buffers."""

import contextlib

import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions
from test_flop_counter import Call
from torch import nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.nn.attention import SDPBackend, sdpa_kernel

import oasis
from oasis.errors import UserError
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.gpu.module_costs import forecast_trace
from oasis.profiling.latency import peak_allocation

pytestmark = pytest.mark.usefixtures("default_tf32")


def meta(*shape, dtype=torch.float32):
    return torch.empty(shape, dtype=dtype, device="meta")


def on_gpu(function, *inputs, **options):
    """Return what a function returns on the simulated GPU, and the estimate."""
    returned = []
    estimate = oasis.forecast(Call(lambda _, *x: returned.append(function(*x))), *inputs, **options)
    return returned[0], estimate


UNARY = """
    abs acos asin cosh erf erfinv exp expm1 log log1p log2 mean neg prod reciprocal relu rsqrt sigmoid sin sinh sqrt
    square std sum tan tanh var norm"""
CALLS = {
    **{name: lambda x, y, name=name: getattr(torch, name)(x) for name in UNARY.split()},
    **{
        f"interpolate {mode}": lambda x, y, mode=mode: F.interpolate(x, scale_factor=2, mode=mode)
        for mode in ("nearest", "nearest-exact", "bilinear", "bicubic", "area")
    },
    "conv2d": lambda x, y: F.conv2d(x, y.new_zeros(4, 4, 3, 3)),
    "conv_transpose2d": lambda x, y: F.conv_transpose2d(x, y.new_zeros(4, 4, 3, 3)),
    "linear": lambda x, y: F.linear(x, y.new_zeros(8, 8), y.new_zeros(8)),
    "matmul": lambda x, y: x @ y,
    "einsum": lambda x, y: torch.einsum("bcij,bcjk->bcik", x, y),
    "inner": lambda x, y: torch.inner(x.float(), y.float()),
    "prelu": lambda x, y: F.prelu(x, y.new_zeros(4)),
    "add": lambda x, y: x + y,
    "cat": lambda x, y: torch.cat([x, y]),
    "power": lambda x, y: x**2,
    "reversed power": lambda x, y: 2**x,
    "reversed division": lambda x, y: 1 / x,
    "softmax": lambda x, y: x.softmax(-1),
    "softmax with a dtype": lambda x, y: x.softmax(-1, dtype=torch.float16),
    "log_softmax": lambda x, y: F.log_softmax(x, 1),
    "softmin": lambda x, y: F.softmin(x, 1),
    "softplus": lambda x, y: F.softplus(x),
    "gelu": lambda x, y: F.gelu(x),
    "sum of an axis": lambda x, y: x.sum(1, keepdim=True),
    "cumsum": lambda x, y: x.cumsum(1),
    "logsumexp": lambda x, y: x.logsumexp(1),
    "linalg.norm": lambda x, y: torch.linalg.norm(x, dim=1),
    "matrix_norm": lambda x, y: torch.linalg.matrix_norm(x),
    "normalize": lambda x, y: F.normalize(x),
    "layer_norm": lambda x, y: F.layer_norm(x, [8]),
    "group_norm": lambda x, y: F.group_norm(x, 2),
    "rms_norm": lambda x, y: F.rms_norm(x, [8]),
    "local_response_norm": lambda x, y: F.local_response_norm(x, 2),
    "lp_pool2d": lambda x, y: F.lp_pool2d(x, 2, 2),
    "avg_pool2d": lambda x, y: F.avg_pool2d(x, 2),
    "pad": lambda x, y: F.pad(x, [1] * 4, mode="reflect"),
    "unfold": lambda x, y: F.unfold(x, 3),
    "grid_sample": lambda x, y: F.grid_sample(x, y.new_zeros(2, 4, 4, 2), align_corners=False),
    "addcmul": lambda x, y: torch.addcmul(x, x, y),
    "atan2": lambda x, y: torch.atan2(x, y),
    "cosine_similarity": lambda x, y: F.cosine_similarity(x, y),
    "mse_loss": lambda x, y: F.mse_loss(x, y),
}


@contextlib.contextmanager
def cuda_autocast(dtype):
    """Turn autocast on, which `torch.autocast` would refuse without a GPU."""
    before = torch.get_autocast_dtype("cuda")
    torch.set_autocast_enabled("cuda", True)
    torch.set_autocast_dtype("cuda", dtype)
    try:
        yield
    finally:
        torch.set_autocast_enabled("cuda", False)
        torch.set_autocast_dtype("cuda", before)


@pytest.mark.slow
@pytest.mark.parametrize(("lower", "mode"), [(torch.float16, torch.no_grad), (torch.bfloat16, torch.inference_mode)])
def test_dtypes_under_autocast_are_those_of_fake_cuda_tensors(lower, mode):
    pairs = [(lower, lower), (lower, torch.float32), (torch.float32, torch.float32)]

    def dtypes(device):
        operands = [[torch.empty(2, 4, 8, 8, dtype=dtype, device=device) for dtype in pair] for pair in pairs]
        return {name: [call(*pair).dtype for pair in operands] for name, call in CALLS.items()}

    with FakeTensorMode(), torch.no_grad(), cuda_autocast(lower):
        expected = dtypes("cuda")
    assert expected["conv2d"] == [lower] * 3 and expected["linalg.norm"] == [torch.float32] * 3
    assert on_gpu(mode()(lambda: dtypes("cuda")), autocast=lower)[0] == expected


@pytest.mark.slow
def test_a_deformable_convolution_runs_in_float32_and_keeps_its_dtype():
    from torchvision.ops import deform_conv2d

    inputs = (meta(*shape, dtype=torch.float16) for shape in ((1, 4, 8, 8), (1, 2, 8, 8), (4, 4, 1, 1)))
    output, estimate = on_gpu(deform_conv2d, *inputs, autocast=torch.float16)
    assert (output.dtype, estimate.count.precision) == (torch.float16, "float32")


@pytest.mark.parametrize(("options", "copies"), [({}, 4), ({"cache_enabled": False}, 1)])
def test_autocast_keeps_the_copies_of_weights_only_with_its_cache(options, copies):
    def forward(self, x):
        with torch.autocast("cuda", **options):
            return self.layers(x)

    layers = nn.Sequential(*(nn.Linear(1024, 1024, bias=False, device="meta") for _ in range(4)))
    peak = oasis.forecast(Call(forward, layers=layers), meta(1, 1024)).peak_bytes
    assert peak == pytest.approx((4 * 4 + 2 * copies) * 1024**2, rel=0.01)


def attend(batch=(2, 4), key_batch=None, mask=None, backend=None):
    def call(query, key, bias):
        key = key[: key_batch[0], : key_batch[1]] if key_batch else key
        with sdpa_kernel(backend) if backend else contextlib.nullcontext():
            return F.scaled_dot_product_attention(query, key, key, mask and mask(bias))

    return call, [(*batch, 256, 16), (*batch, 256, 16), (*batch, 256, 256)]


def convolve(function, image, weight, **options):
    def call(x, kernel):
        torch.backends.cudnn.enabled = torch.backends.mkldnn.enabled = False
        try:
            return function(x, kernel, **options)
        finally:
            torch.backends.cudnn.enabled = torch.backends.mkldnn.enabled = True

    return call, [image, weight]


def deformable():
    def call(x, offsets, kernel):
        from torchvision.ops import deform_conv2d

        return deform_conv2d(x, offsets, kernel, padding=1)

    return call, [(2, 16, 32, 32), (2, 18, 32, 32), (16, 16, 3, 3)]


BUFFERS = {
    "unfused attention": attend(backend=SDPBackend.MATH),
    "five axes": attend(batch=(2, 2, 2)),
    "broadcast keys": attend(key_batch=(1, 4)),
    "one head of keys": attend(key_batch=(2, 1)),
    "permuted mask": attend(mask=lambda bias: bias.mT, backend=SDPBackend.MATH),
    "boolean mask": attend(mask=lambda bias: bias > 0),
    "convolution": convolve(F.conv2d, (1, 16, 64, 64), (8, 16, 3, 3)),
    "groups": convolve(F.conv2d, (1, 16, 64, 64), (8, 8, 3, 3), groups=2),
    "3D convolution": convolve(F.conv3d, (1, 8, 8, 32, 32), (8, 8, 3, 3, 3)),
    "dilated convolution": convolve(F.conv2d, (2, 16, 64, 64), (8, 16, 3, 3), dilation=2),
    "transposed convolution": convolve(F.conv_transpose2d, (1, 16, 32, 32), (16, 8, 4, 4), stride=2),
    "deformable convolution": deformable(),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BUFFERS)
def test_no_buffer_is_missing_that_torch_makes_on_a_cpu(name):
    call, shapes = BUFFERS[name]
    inputs = [torch.rand(shape) for shape in shapes]
    with torch.no_grad():
        measured = peak_allocation(lambda: call(*inputs), torch.device("cpu"))
    # The CPU's fused attention has a block of scores for each thread.
    estimated = on_gpu(call, *inputs)[1].peak_bytes - sum(tensor.nbytes for tensor in inputs)
    assert 0.95 * measured - 2**17 < estimated < 1.3 * measured


@pytest.mark.parametrize(
    ("shape", "mask", "gpu", "is_fused"),
    [
        ((4, 1024, 64), None, "a100", True),
        ((1, 4, 1024, 64), lambda mask: mask, "a100", True),
        ((1, 4, 1024, 64), lambda mask: mask.mT, "a100", False),
        ((1, 4, 1024, 64), None, "v100", False),
    ],
    ids=["three axes", "mask", "permuted mask", "bfloat16 before Ampere"],
)
def test_attention_is_fused_where_cuda_has_a_kernel(shape, mask, gpu, is_fused):
    inputs = meta(*shape, dtype=torch.bfloat16), meta(1024, 1024, dtype=torch.bfloat16)
    _, estimate = on_gpu(lambda x, bias: F.scaled_dot_product_attention(x, x, x, mask and mask(bias)), *inputs, gpu=gpu)
    assert (estimate.peak_bytes < 4 * 4 * 1024**2) == is_fused
    assert estimate.routable_seconds == pytest.approx(estimate.seconds, rel=0.5)


def test_tf32_is_followed_through_either_api_and_float64_is_slow():
    def seconds(dtype=torch.float32):
        return on_gpu(lambda x: x @ x, meta(8192, 8192, dtype=dtype), gpu="rtx4090")[1].seconds

    plain = seconds()
    assert seconds(torch.float64) > 30 * plain
    matmul = torch.backends.cuda.matmul
    before, matmul.fp32_precision = matmul.fp32_precision, "tf32"
    try:
        assert seconds() < 0.8 * plain
    finally:
        matmul.fp32_precision = before


def test_a_module_gets_the_answers_of_cuda():
    @torch.amp.custom_fwd(device_type="cuda", cast_inputs=torch.float32)
    def dtype_in_function(_, x):
        return x.dtype

    def ask(x):
        free, total = torch.cuda.mem_get_info()
        properties = torch.cuda.get_device_properties(0)
        return {
            "device": (x.is_cuda, x.is_meta, str(x.device), x.get_device(), x.type()),
            "memory": (torch.cuda.memory_allocated(), torch.cuda.memory_stats()["allocated_bytes.all.current"]),
            "is_in_use": total - free > x.nbytes,
            "card": (properties.multi_processor_count, torch.cuda.get_device_capability()),
            "accelerator": (torch.accelerator.is_available(), torch.accelerator.current_accelerator().type),
            "autocast": (torch.is_autocast_enabled(), dtype_in_function(nn.Module(), x)),
        }

    answers, _ = on_gpu(ask, meta(2**20, dtype=torch.float16), gpu="h100", autocast=torch.float16)
    assert answers == {
        "device": (True, False, "cuda:0", 0, "torch.cuda.HalfTensor"),
        "memory": (2**21, 2**21),
        "is_in_use": True,
        "card": (load_gpu("h100").multiprocessors, (9, 0)),
        "accelerator": (True, "cuda"),
        "autocast": (True, torch.float32),
    }
    assert not meta(1).is_cuda


def with_default_device():
    with torch.device("cuda"):
        return torch.zeros(2**20)


def by_assigning_data():
    parameter = nn.Parameter(torch.zeros(2**20))
    parameter.data = parameter.data.cuda()
    return parameter


def safetensors_to_cuda(path):
    from safetensors.torch import load_file

    return load_file(path, device="cuda:0")


@pytest.mark.parametrize(
    "make",
    [
        lambda _: torch.cuda.FloatTensor(2**20),
        lambda _: torch.zeros(2**20).type(torch.zeros(0).cuda().type()),
        lambda _: torch.zeros(2**20, pin_memory=True).to(0, non_blocking=True),
        lambda _: torch.zeros(2**20, device="meta").new_empty(2**20, device="cuda"),
        lambda _: nn.Linear(1024, 1024, bias=False).to(device="cuda").weight.data,
        lambda _: with_default_device(),
        lambda _: by_assigning_data(),
        lambda path: torch.load(path / "weights.pt", map_location={"cpu": "cuda:0"})["weight"],
        lambda path: torch.load(path / "weights.pt", map_location=lambda storage, _: storage.cuda())["weight"],
        lambda path: safetensors_to_cuda(path / "weights.safetensors")["weight"],
    ],
)
def test_each_way_to_the_gpu_takes_its_memory(make, tmp_path):
    from safetensors.torch import save_file

    torch.save({"weight": torch.zeros(2**20)}, tmp_path / "weights.pt")
    save_file({"weight": torch.zeros(2**20)}, tmp_path / "weights.safetensors")
    is_cuda, estimate = on_gpu(lambda: make(tmp_path).relu_().is_cuda)
    assert is_cuda and estimate.peak_bytes == 2**22


def test_a_module_with_weight_norm_is_estimated():
    with pytest.warns(FutureWarning):
        layer = nn.utils.weight_norm(nn.Conv2d(8, 8, 3))
    assert oasis.forecast(layer, meta(1, 8, 10, 10)).count.total == 2 * 64 * 8 * 8 * 9


def test_a_bug_of_the_model_is_not_blamed_on_values():
    with pytest.raises(UserError, match="RuntimeError") as error:
        on_gpu(lambda x: x @ x, meta(3, 4))
    assert "values" not in str(error.value) and "test_simulated_gpu.py" in str(error.value)


def test_a_compiled_function_and_a_question_about_the_card_are_named():
    def forward(x):
        torch.cuda.get_device_name()
        return torch.compile(torch.relu)(x)

    estimate = on_gpu(forward, meta(4))[1]
    line = forward.__code__.co_firstlineno
    assert_mentions(str(estimate), f"compiled test_simulated_gpu.py:{line + 2}")
    assert f":{line + 1}" not in str(estimate)
    (other,) = forecast_trace(estimate.trace, [load_gpu("h100")])
    assert_mentions(str(other), f"Warning A100 test_simulated_gpu.py:{line + 1}")
