"""Kernels as their packages publish them: return values, module names, operators, and the helpers beside them.

The modules here have the published names and signatures, and compute in NumPy, where torch sees nothing.
"""

import importlib
import sys
from types import ModuleType, SimpleNamespace

import pytest
import torch
from test_fused_kernels import COUNT, GRID, Network, assert_same_tables, by_torch, clip_of, heads_first, measure
from torch import nn

import oasis
from oasis import heads
from oasis.errors import UserError
from oasis.profiling.flops import count_flops

pytestmark = pytest.mark.filterwarnings("ignore:.*stand-in", "ignore:.*saves no time")
SOURCE = """
import numpy as np, torch
calls = []
def attend(q, k, v):
    calls.append(1)
    q, k, v = (x.numpy() for x in (q, k, v))
    weights = np.exp(np.einsum("bqhc,bkhc->bhqk", q, k).astype(float) * q.shape[-1] ** -0.5)
    return torch.from_numpy(np.einsum("bhqk,bkhc->bqhc", weights / weights.sum(3, keepdims=True), v)).float()
def flash_attn_func(q, k, v, softmax_scale=None, window_size=(None, None), tile=64, s_aux=None, score_mod=None):
    return {result}
def sageattn(q, k, v, tensor_layout="HND", **kwargs):
    return attend(q, k, v)
def other_attn(q, k, v):
    return attend(q, k, v)
"""


@pytest.fixture
def module_named(monkeypatch):
    def make(name, result="attend(q, k, v)"):
        monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
        exec(SOURCE.format(result=result), vars(module))
        return module

    return make


@torch.no_grad()
def changed(attend, forwards=1, **layout):
    model = Network(attend)
    with heads.watch(model, heads.change({(0, 2): "frame", (1, 0): "frame"}), **layout):
        return [model(clip_of(2)) for _ in range(forwards)]


def assert_like_torch(attend, plain=None, **layout):
    plain = plain or by_torch()
    torch.testing.assert_close(changed(attend, 2, **layout), changed(plain, 2, **layout), atol=1e-4, rtol=1e-4)
    assert_same_tables(measure(attend, 2, **layout)[0], measure(plain, 2, **layout)[0])
    count = count_flops(Network(attend), clip_of(2))
    assert count.total == count_flops(Network(plain), clip_of(2)).total
    assert not [name for name in count.uncounted if "kernel" in name or "attention" in name]


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("is_pair", [False, True])
@pytest.mark.parametrize(
    "name",
    [
        "flash_attn.cute.interface",
        "_flash_attn4_cuda_1a2b3c4.interface",
        "flash_attn3_9f8e7d6c5b4a3210.flash_attn_interface",
        "_aiter_flash_attn_ck_rocm_1a2b3c4.mha",
        "third_party.hopper.flash_attn_interface",
    ],
)
def test_any_name_and_return_value(module_named, name, is_pair):
    kernel = module_named(name, "attend(q, k, v)" + ", None" * is_pair).flash_attn_func
    assert_like_torch((lambda *x: kernel(*x)[0]) if is_pair else kernel)


def test_sage_attention_from_the_hub(module_named):
    kernel = module_named("_sage_attention_cuda_1a2b3c4.core").sageattn
    assert_like_torch(lambda *x: kernel(*x, "NHD"))


def test_the_dense_kernel_runs_once_at_most_and_is_not_counted(module_named):
    module = module_named("flash_attn.cute.interface", "attend(q, k, v), None, None")
    totals = []
    for model in map(Network, (lambda *x: module.flash_attn_func(*x)[0], by_torch())):
        with heads.watch(model, heads.change({(0, 2): "frame", (1, 0): "frame"})):
            totals += [count_flops(model, clip_of(1)).total for _ in range(2)]
    assert len(module.calls) == 1 and len(set(totals)) == 1


@pytest.mark.slow
def test_a_pair_is_counted_from_shapes(module_named):
    kernel = module_named("_flash_attn4_cuda_7654321", "(attend(q, k, v), None)").flash_attn_func

    class Upscaler(nn.Module):
        def forward(self, image):
            x = image.flatten(2).mT[:, :, None]
            output, _ = kernel(x, x, x)
            return nn.functional.interpolate(output[:, :, 0].mT.reshape(image.shape), scale_factor=2)

    profile = oasis.profile_model(Upscaler(), (1, 200, 300), layout="bchw", value_range="0..1")
    assert profile.flops == 4 * 3 * (200 * 300) ** 2


@pytest.mark.slow
def test_the_operator_in_which_diffusers_wraps_flash_attention_3(module_named, monkeypatch):
    from diffusers.models import attention_dispatch

    attend = module_named("numpy_kernel").attend

    def kernel(q, k, v, **_):
        return attend(q, k, v), torch.zeros(len(q), q.shape[2], q.shape[1])

    operator = attention_dispatch._wrapped_flash_attn_3
    monkeypatch.setattr(attention_dispatch, "flash_attn_3_func", kernel)
    operator.register_kernel("cpu")(operator._init_fn)
    with pytest.warns(UserWarning, match="log-sum-exp"):
        assert_like_torch(lambda *x: attention_dispatch.dispatch_attention_fn(*x, backend="_flash_3"))


@pytest.mark.parametrize(
    "options", [{"s_aux": torch.ones(4)}, {"tile": 3}, {"score_mod": abs}, {"window_size": (8, 8, 4)}], ids=str
)
def test_an_argument_that_is_not_modelled_is_named(module_named, options):
    module = module_named("_flash_attn3_cuda_1a2b3c4")
    model = Network(lambda *x: module.flash_attn_func(*x, **options))
    with pytest.raises(UserError, match=next(iter(options))):
        measure(model.attend)
    assert "flash_attn_func" in str(count_flops(model, clip_of(1)))


@pytest.mark.parametrize(
    "name", ["natten.functional", "spas_sage_attn.core", "_paged_attention_cuda_1a2b3c4", "my_attn"]
)
def test_a_kernel_that_is_not_read_is_named(module_named, name):
    model = Network(module_named(name).other_attn)
    assert name in str(count_flops(model, clip_of(1)))
    with pytest.raises(UserError, match=name):
        measure(model.attend)


@pytest.fixture(scope="module")
def stand_ins():
    names = "flash_attn flash_attn.cute flash_attn.bert_padding flash_attn.layers.rotary"
    names += " flash_attn_3.flash_attn_interface sageattention sageattn3 block_sparse_attn"
    if any(importlib.util.find_spec(name.partition(".")[0]) for name in names.split()):
        pytest.skip("an installed package has no stand-in")
    with heads.stand_ins():
        return SimpleNamespace(**{name.rpartition(".")[2]: importlib.import_module(name) for name in names.split()})


@pytest.mark.slow
def test_the_stand_ins_of_further_kernels(stand_ins):
    assert_like_torch(lambda *x: stand_ins.cute.flash_attn_func(*x, softmax_scale=0.2)[0], by_torch(scale=0.2))
    assert_like_torch(stand_ins.flash_attn_interface.flash_attn_func)
    assert_like_torch(heads_first(stand_ins.sageattention.sageattn_qk_int8_pv_fp8_cuda))
    assert_like_torch(heads_first(stand_ins.sageattn3.sageattn3_blackwell, attn_mask=torch.eye(COUNT).bool()))
    for kernel in (stand_ins.flash_attn.flash_attn_with_kvcache, stand_ins.block_sparse_attn.token_streaming_attn_func):
        with pytest.raises(UserError, match="real package"):
            kernel()


@pytest.mark.slow
@pytest.mark.parametrize("layout", [{}, {"tokens": {"video": GRID}}])
@pytest.mark.parametrize("by_gather", [False, True])
def test_attention_between_the_padding_helpers(stand_ins, layout, by_gather):
    def attend(*qkv):
        batch, padding = len(qkv[0]), stand_ins.bert_padding
        packed, indices, ends, longest, _ = padding.unpad_input(torch.stack(qkv, 2), torch.ones(batch, COUNT).bool())
        if by_gather:  # as the real helper picks its rows
            packed = packed.flatten(1).gather(0, indices[:, None].expand(-1, packed[0].numel())).view(packed.shape)
        output = stand_ins.flash_attn.flash_attn_varlen_qkvpacked_func(packed, ends, longest)
        return padding.pad_input(output, indices, batch, COUNT)

    assert_like_torch(attend, **layout)


def test_the_padding_helpers(stand_ins):
    states, mask = torch.arange(1.0, 7).view(2, 3, 1), torch.tensor([[1, 0, 0], [1, 1, 0]])
    unused, padding = torch.tensor([[0, 1, 0], [0, 0, 0]]), stand_ins.bert_padding
    packed, indices, ends, longest, used = padding.unpad_input(states, mask, unused)
    assert (indices.tolist(), ends.tolist(), longest, used.tolist()) == ([0, 1, 3, 4], [0, 2, 4], 2, [1, 2])
    assert ends.dtype == torch.int32 and torch.equal(packed, padding.index_first_axis(states.flatten(0, 1), indices))
    assert padding.pad_input(packed, indices, 2, 3).flatten().tolist() == [1, 2, 0, 4, 5, 0]


@pytest.mark.parametrize(("interleaved", "expected"), [(False, [-3, -4, 1, 2, 5]), (True, [-2, 1, -4, 3, 5])])
def test_the_rotary_helper(stand_ins, interleaved, expected):
    x, quarter_turn = torch.arange(1.0, 6).view(1, 1, 1, 5), (torch.zeros(3, 2), torch.ones(3, 2))
    assert stand_ins.rotary.apply_rotary_emb(x, *quarter_turn, interleaved).flatten().tolist() == expected
