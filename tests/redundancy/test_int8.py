"""The dynamic int8 convolution of stored reduced models computes what its floating-point specification does."""

import copy
import io

import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks.reduced import legacy_int8
from oasis.profiling.flops import count_flops

needs_kernel = pytest.mark.skipif(not legacy_int8.has_kernel(), reason="this torch has no int8 convolution for the CPU")
INPUTS = {
    "signed": lambda x: x,
    "positive": lambda x: x.abs() + 3,
    "negative": lambda x: -x.abs(),
    "extreme": lambda x: x.sign(),  # every product is as large as it can be
    "zero": lambda x: 0 * x,
    "channels last": lambda x: x.contiguous(memory_format=torch.channels_last),
    "strided": lambda x: x[:, :, ::2].mT,
}


def converted(*, contiguous=False, **options):
    torch.manual_seed(0)
    plain = nn.Conv2d(19, 9, **{"kernel_size": 3} | options).requires_grad_(False)
    layer = copy.deepcopy(plain)
    legacy_int8.convert(layer, contiguous=contiguous)
    return plain, layer, torch.randn(2, 19, 14, 11)


def by_hand(layer, x):
    step = (x.max().clamp(min=0) - x.min().clamp(max=0)) / 254 + 1e-30
    scales = layer.weight.abs().flatten(1).amax(1).view(-1, 1, 1, 1) / 63
    operands = (x / step).round() * step, (layer.weight / scales).round() * scales
    return F.conv2d(*operands, layer.bias, layer.stride, layer.padding, layer.dilation)


@needs_kernel
@pytest.mark.parametrize("kind", INPUTS)
@pytest.mark.parametrize(
    "options", [{"padding": 1}, {"stride": 2, "bias": False}, {"kernel_size": (3, 5), "padding": (0, 4), "dilation": 2}]
)
def test_the_kernel_agrees_with_rounding_by_hand(kind, options):
    plain, layer, x = converted(**options)
    if kind == "extreme":
        for item in (plain, layer):
            item.weight.sign_()
    x = INPUTS[kind](x)
    # A value halfway between two levels may round either way.
    torch.testing.assert_close(layer(x), by_hand(plain, x), atol=5e-3, rtol=0)
    assert (layer(x) - plain(x)).square().mean() <= 1e-3 * plain(x).square().mean()


@pytest.mark.slow
@pytest.mark.parametrize("has_kernel", [pytest.param(True, marks=needs_kernel), False])
def test_it_saves_compiles_counts_and_follows_its_weights(has_kernel, monkeypatch):
    monkeypatch.setattr(legacy_int8, "has_kernel", lambda: has_kernel)
    plain, layer, x = converted(contiguous=True)
    output, buffer = layer(x), io.BytesIO()
    torch.save(layer, buffer)
    assert output.is_contiguous()
    assert torch.equal(torch.load(io.BytesIO(buffer.getvalue()), weights_only=False)(x), output)
    assert torch.equal(torch.compile(layer, fullgraph=True, backend="aot_eager")(x), output)
    assert count_flops(layer, x).total == count_flops(plain, x).total
    layer.load_state_dict({name: -item for name, item in plain.state_dict().items()})
    torch.testing.assert_close(layer(x), -output)
    layer.weight.data.neg_()  # as a moving average of weights does
    layer.bias.data.neg_()
    assert torch.equal(layer(x), output)
    assert layer(x[:0]).shape == plain(x[:0]).shape
    assert layer(x.index_fill(2, torch.tensor(0), torch.nan)).isnan().any()


def test_zeros_stay_finite_in_float16():
    _, layer, x = converted()
    layer.weight[0] = 0
    assert layer.half()(0 * x.half()).isfinite().all()


@needs_kernel
def test_an_untried_layout_is_not_used_for_batches():
    layer, _, x = converted()
    legacy_int8.convert(layer, contiguous=False, contiguous_batches=True)
    assert layer(x).is_contiguous() and not layer(x[:1]).is_contiguous()


def test_gradients_pass_through_the_rounding():
    plain, layer, x = converted()
    actual, exact = (torch.autograd.grad(item(x.requires_grad_()).sum(), x)[0] for item in (layer, plain))
    torch.testing.assert_close(actual, exact, atol=0.02, rtol=0)
