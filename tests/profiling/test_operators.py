"""The record of operators: formulas, quantised weights, bytes, memory, and the kinds of attention and of time."""

import copy
from collections import OrderedDict

import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions
from test_flop_counter import Call
from torch import nn

from oasis.cli import main
from oasis.errors import UserError
from oasis.model import cost
from oasis.model.configs import TINY
from oasis.model.cost.operations import SumLevel, sums_by_level
from oasis.model.tiling import Tiling
from oasis.profiling import breakdown, formulas
from oasis.profiling.breakdown import Event
from oasis.profiling.flops import count_flops
from oasis.profiling.gpu.module_costs import count_trace
from oasis.profiling.kinds import expensive_operators
from oasis.profiling.presets import preset_without_values, trace_preset
from oasis.profiling.trace.file import load_trace
from oasis.routing.shares import THIRDS, read_or_build_table

aten = torch.ops.aten
LEFT, RIGHT, PRODUCT = torch.empty(5, 7), torch.empty(7, 3), torch.empty(5, 3)
IMAGE, KERNEL, STRIDED = torch.empty(1, 4, 8, 8), torch.empty(6, 4, 2, 2), torch.empty(1, 6, 4, 4)


@pytest.mark.parametrize(
    ("operator", "arguments", "result", "macs"),
    [
        (aten.addmm_.default, (PRODUCT, LEFT, RIGHT), PRODUCT, 105),
        (aten.baddbmm_.default, (PRODUCT[None], LEFT[None], RIGHT[None]), PRODUCT[None], 105),
        (aten.addbmm_.default, (PRODUCT, LEFT.expand(2, 5, 7), RIGHT.expand(2, 7, 3)), PRODUCT, 210),
        (aten._scaled_mm_v2.default, (LEFT, RIGHT), PRODUCT, 105),
        (aten._weight_int8pack_mm.default, (LEFT, RIGHT.T), PRODUCT, 105),
        (aten.cudnn_convolution.default, (IMAGE, KERNEL, [0], [2], [1], 1, True, False, True), STRIDED, 96 * 16),
        (aten.cudnn_convolution_transpose.default, (STRIDED, KERNEL), IMAGE, 96 * 16),
    ],
)
def test_in_place_scaled_and_vendor_operators_have_formulas(operator, arguments, result, macs):
    assert formulas.flops_of(operator, arguments, {}, result) == 2 * macs


def test_a_registered_formula_counts_until_it_is_removed():
    model, x = Call(lambda _, x: x.cumsum(0)), torch.ones(6)
    try:
        formulas.register_formula("aten::cumsum", lambda inputs, outputs: outputs[0].numel())
        assert count_flops(model, x).total == 6
        formulas.register_formula("cumsum", lambda inputs, outputs: None)
        with pytest.raises(UserError, match="cumsum"):
            count_flops(model, x)
    finally:
        formulas.register_formula("cumsum", None)
    assert count_flops(model, x).uncounted == {"cumsum": 1}


class Nibbles(nn.Linear):
    """Two weights to a byte, as GGUF stores them."""

    def __init__(self):
        super().__init__(64, 32)
        self.weight = nn.Parameter(torch.ones(32, 32, dtype=torch.uint8), requires_grad=False)

    def forward(self, x):
        return F.linear(x, torch.cat([self.weight & 15, self.weight >> 4], 1).float(), self.bias)


class Int8Buffer(nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("codes", torch.ones(32, 64, dtype=torch.int8))
        self.register_buffer("scale", torch.ones(32, 1))
        self.bias = nn.Parameter(torch.ones(32))

    def forward(self, x):
        return F.linear(x, self.codes * self.scale, self.bias)


def of_bitsandbytes(name, **options):
    import bitsandbytes

    return getattr(bitsandbytes.nn, name)(64, 32, **options).to("cpu")


@pytest.mark.parametrize(
    "build",
    [
        Nibbles,
        Int8Buffer,
        pytest.param(lambda: of_bitsandbytes("LinearNF4"), marks=pytest.mark.slow),
        pytest.param(lambda: of_bitsandbytes("Linear8bitLt", has_fp16_weights=False), marks=pytest.mark.slow),
    ],
)
def test_a_quantised_layer_counts_as_in_full_precision(build):
    count = count_flops(nn.Sequential(build()).eval(), torch.rand(5, 64))
    assert (count.parameters, count.macs, expensive_operators(count.uncounted)) == (32 * 65, 5 * 64 * 32, [])


def test_calls_bytes_and_memory_match_a_count_by_hand():
    layer = nn.Linear(8, 8, bias=False)
    count = count_flops(Call(lambda self, x: self.layer(self.layer(x)).T, layer=layer), torch.rand(10, 8))
    assert count.calls_by_module["layer"] == 2
    assert count.bytes_by_module[""] == 2 * 4 * (80 + 64 + 80)
    assert count.peak_by_module[""] == 4 * (64 + 3 * 80)


@pytest.mark.parametrize(("read", "is_missing"), [(torch.tensor([16, 16]), False), (torch.rand(3, 16, 16), True)])
def test_only_features_that_leave_torch_hint_at_a_kernel(read, is_missing):
    assert bool(expensive_operators(count_flops(Call(lambda _, x: x.numpy()), read).uncounted)) == is_missing


@pytest.mark.parametrize("device", ["cpu", "meta"])
@pytest.mark.parametrize(
    ("attend", "kind", "facts"),
    [
        (lambda x: F.scaled_dot_product_attention(x, x, x), "routable", "100.0%"),
        (lambda x: F.scaled_dot_product_attention(x[0], x[0], x[0]), "routable", "100.0%"),
        (lambda x: F.scaled_dot_product_attention(x[:, :, :2], x, x), "other keys", "nothing cache"),
        (lambda x: (x @ x.mT).softmax(-1) @ x, "explicit", "nothing scores"),
    ],
)
def test_the_last_line_counts_only_what_a_routing_makes_cheaper(attend, kind, facts, device):
    count = count_flops(Call(lambda _, x: attend(x)), torch.ones(1, 2, 6, 4, device=device))
    assert count.attention_by_kind == {kind: count.total}
    assert_mentions(count.table().splitlines()[-1], facts)


def test_the_attention_of_an_autoencoder_is_not_in_the_bound_of_routing():
    attend = Call(lambda _, x: F.scaled_dot_product_attention(x, x, x))
    model = nn.Sequential(OrderedDict(dit=attend, vae=copy.deepcopy(attend)))
    count = count_flops(model, torch.ones(1, 2, 6, 4))
    assert count.attention_by_kind == {"routable": count.total // 2, "autoencoder": count.total // 2}
    assert_mentions(count.table().splitlines()[-1], "50.0% autoencoder")


@pytest.mark.slow
def test_a_routed_model_states_what_it_saves_against_its_dense_count(tmp_path, capsys):
    size, trace = (5, 32, 48), str(tmp_path / "routed.trace")
    dense = count_trace(trace_preset(preset_without_values(TINY, None, torch.float32), size))
    options = ["--size", "5x32x48", "--rule", "uniform:pattern=frame", "--save-trace", trace]
    assert main(["flops", "--model", "tiny", *options]) == 0
    saved = dense.total - count_trace(load_trace(trace)).total
    text = capsys.readouterr().out
    shares = f"{saved / dense.attention_by_module['']:.1%} {saved / dense.total:.1%}"
    assert_mentions(text.splitlines()[-1], f"saves {shares} {dense.total / 1e9:.4g}")
    assert main(["flops", "--model", trace]) == 0
    assert capsys.readouterr().out == text


@pytest.mark.slow
@pytest.mark.parametrize(("shares", "tiling"), [(None, Tiling.of(5, 32, 32)), (THIRDS, None)])
def test_the_formulas_of_oasis_equal_the_record(shares, tiling):
    table = shares and read_or_build_table(shares, TINY.name, TINY.dit.layers, TINY.dit.heads)
    count = count_trace(trace_preset(preset_without_values(TINY, table, torch.float32), (5, 32, 48), tiling))
    formula = sums_by_level(cost.operations(TINY, (5, 32, 48), table, tiling=tiling))
    assert count.total == formula[SumLevel("total")].executed
    assert count.by_module["dit"] == formula[SumLevel("dit")].executed


SECOND = 10**9
EVENTS = [
    Event(name, start * SECOND, end * SECOND, number=number)
    for number, (name, start, end) in enumerate(
        [
            ("module: net", 0, 20),
            ("aten::conv2d", 1, 5),
            ("aten::addmm", 2, 4),
            ("norm: net.rms", 5, 8),
            ("aten::pow", 5, 7),
            ("aten::_native_multi_head_attention", 8, 14),
            ("aten::linear", 8, 9),
            ("aten::bmm", 9, 13),
            ("aten::cat", 14, 15),
            ("aten::upsample_bilinear2d", 15, 17),
            ("module: left out", 17, 19),
            ("aten::mm", 17, 19),
        ]
    )
]


def test_every_moment_of_a_profile_has_one_module_and_one_kind():
    own = {"convolution": 4, "matrix product": 1, "attention": 5, "copies": 1, "elementwise": 2, "other": 2}
    assert breakdown.split_time(EVENTS) == {"net": own, "net.rms": {"normalisation": 2, "other": 1}}


def test_on_a_gpu_kernels_take_the_kind_of_their_operator_or_of_their_name():
    launched = {"sm90_gemm": 2, "vectorized_kernel": 4, "flash_fwd": 0}
    kernels = [Event(name, 0, 3 * SECOND, 0, number, True) for name, number in launched.items()]
    own = {"convolution": 3, "attention": 3, "other": 11}
    assert breakdown.split_time([*EVENTS, *kernels]) == {"net": own, "net.rms": {"normalisation": 3}}


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("sm89_xmma_fprop_implicit_gemm_e4m3e4m3_e4m3f32_f32_nhwckrsc_nhwc_tilesize64x64x64_stage6", "convolution"),
        ("ampere_scudnn_winograd_128x128_ldg1_ldg4_relu_tile148n_nt_v1", "convolution"),
        ("_5x_cudnn_ampere_scudnn_128x128_relu_medium_nn_v1", "convolution"),
        ("cudnn::engines_runtime_compiled::nchwToNhwcKernel<float, float, float>", "convolution"),
        ("cudnn_generated_fort_native_sdpa_sm90_flash_fprop_wgmma_f16", "attention"),
        ("sm90_xmma_gemm_bf16bf16_bf16f32_f32_tn_n", "matrix product"),
        ("nvjet_tst_128x256_64x4_2x1_v_bz_coopA_TNN", "matrix product"),
        ("cudnn::bn_fw_inf_1C11_kernel_NHWC<__half, float>", "normalisation"),
        ("at::native::elementwise_kernel<128, 2, at::native::direct_copy_kernel_cuda>", "copies"),
        ("at::native::upsample_nearest2d_out_frame<float, nearest_neighbor_compute_source_index>", "elementwise"),
        ("triton_poi_fused_convolution_0", "fused"),
        ("selective_scan_fwd_kernel", "other"),
    ],
)
def test_the_kernels_of_a_cuda_graph_are_sorted_by_name(name, kind):
    events = [Event("module: net", 0, SECOND), Event(name, 0, SECOND, number=9, is_kernel=True)]
    assert breakdown.split_time(events)["net"][kind] == 1
    assert list(breakdown.trace_events(events))[1]["cat"] == kind
