"""Static int8: the simulation equals rounding by hand and the runtimes' kernels, and beats plain rounding."""

import copy
import functools

import numpy as np
import onnx_rules
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks.deploy import quantization
from oasis.networks.deploy.calibration import Pass, collect_statistics
from oasis.networks.deploy.export import export_graph
from oasis.networks.deploy.runtime import Session

IMAGE = (1, 16, 20, 24)
LAYERS = {
    "3x3": (lambda: nn.Conv2d(16, 12, 3, padding=1), IMAGE),
    "1x1 without bias": (lambda: nn.Conv2d(16, 12, 1, bias=False), IMAGE),
    "same": (lambda: nn.Conv2d(16, 12, 3, padding="same"), IMAGE),
    "same, even and dilated": (lambda: nn.Conv2d(16, 12, (2, 4), padding="same", dilation=(1, 2)), IMAGE),
    "valid and strided": (lambda: nn.Conv2d(16, 12, 3, stride=2, padding="valid"), IMAGE),
    "unequal padding": (lambda: nn.Conv2d(16, 12, (3, 5), padding=(0, 2)), IMAGE),
    "padding set later": (lambda: with_padding(nn.Conv2d(16, 12, 3), (1, 2)), IMAGE),
    "reflect": (lambda: nn.Conv2d(16, 12, 3, padding=1, padding_mode="reflect"), IMAGE),
    "replicate": (lambda: nn.Conv2d(16, 12, 3, padding=1, padding_mode="replicate"), IMAGE),
    "circular": (lambda: nn.Conv2d(16, 12, 3, padding=1, padding_mode="circular"), IMAGE),
    "grouped": (lambda: nn.Conv2d(16, 16, 3, padding=1, groups=2), IMAGE),
    "depthwise": (lambda: nn.Conv2d(16, 16, 3, padding=1, groups=16), IMAGE),
    "several Gram matrices": (lambda: nn.Conv2d(16, 8, 9, padding=4), IMAGE),
    "transposed": (lambda: nn.ConvTranspose2d(16, 12, 3, 2, 1, output_padding=1), IMAGE),
    "3d": (lambda: nn.Conv3d(16, 12, 3, padding=1), (1, 16, 4, 10, 12)),
    "linear": (lambda: nn.Linear(16, 12), (2, 240, 16)),
}


def with_padding(layer, padding):
    layer.padding = padding
    return layer


def features(layer, shape, seed, *, signed=True):
    """Return correlated channels whose ranges differ thirtyfold, as those of trained networks do."""
    dim = -1 if isinstance(layer, nn.Linear) else 1
    mixing = torch.randn(4, 16, generator=torch.Generator().manual_seed(0))
    generator = torch.Generator().manual_seed(seed)
    size = torch.empty(shape).movedim(dim, -1).shape
    values = (torch.rand(*size[:-1], 4, generator=generator) - 0.4) @ mixing + 0.1 * torch.rand(
        size, generator=generator
    )
    values = (values if signed else values.relu()) * torch.logspace(0, -1.5, 16)
    return values.movedim(-1, dim).contiguous()


@functools.cache
def quantized(kind, signed, symmetric=False):
    make, shape = LAYERS[kind]
    torch.manual_seed(0)
    plain = make().requires_grad_(False)
    if not isinstance(plain, nn.ConvTranspose2d) and plain.weight.shape[1] == 16:  # every channel matters
        plain.weight *= torch.logspace(0, 1.5, 16).view(-1, *[1] * (plain.weight.ndim - 2))
    layer = copy.deepcopy(plain)
    passes = [Pass(functools.partial(layer, features(layer, shape, seed, signed=signed)), 1) for seed in range(8)]
    parameters = quantization.quantize(layer, collect_statistics({"": layer}, passes)[""], symmetric=symmetric)
    layer.forward = quantization.Int8Forward(layer, parameters)
    return plain, layer, parameters, features(layer, shape, 99, signed=signed)


def relative_error(actual, expected):
    return float((actual - expected).norm() / expected.norm())


def with_weights(layer, weight, bias, inputs):
    twin = copy.deepcopy(layer)
    twin.weight.data, twin.bias = weight, bias if bias is None else nn.Parameter(bias, requires_grad=False)
    return twin(inputs)


@pytest.mark.slow
@pytest.mark.parametrize("signed", [True, False])
@pytest.mark.parametrize("kind", LAYERS)
def test_the_simulation_equals_rounding_by_hand_and_is_near_the_float_layer(kind, signed):
    plain, layer, parameters, inputs = quantized(kind, signed)
    trailing = [1] * (plain.weight.ndim - 2)
    zero = parameters.zero_point
    levels = ((inputs * parameters.gain.view(-1, *trailing)).round() + zero).clamp(0, 255) - zero
    scale = parameters.scale.view((1, -1, *trailing) if kind == "transposed" else (-1, 1, *trailing))
    expected = with_weights(plain, parameters.weight * scale, parameters.bias, levels)
    torch.testing.assert_close(layer(inputs), expected, atol=1e-4, rtol=1e-4)
    assert relative_error(layer(inputs), plain(inputs)) < 0.02
    assert (zero == 0) == (not signed)
    if isinstance(plain, nn.Conv2d) and plain.groups == 1:  # 255 times the sum of a pair must fit into 16 bits
        pairs = parameters.weight.int().unflatten(1, (-1, 2))
        assert 120 < max(side.clamp(min=0).sum(2).max() for side in (pairs, -pairs)) <= 128
    else:
        assert parameters.weight.abs().max() <= 63


@pytest.mark.slow
@pytest.mark.parametrize("signed", [True, False])
@pytest.mark.parametrize("kind", LAYERS)
def test_both_runtimes_compute_the_simulation(kind, signed, onnxruntime):
    _, layer, _, inputs = quantized(kind, signed)
    graph = export_graph(layer, layer, [inputs], {"input": {}}, {"output": {}})
    session = Session(graph)
    other = torch.from_numpy(onnxruntime.InferenceSession(graph).run(None, {"input": inputs.numpy()})[0])
    for output in (session(inputs)[0], other):  # a value halfway between two levels may round either way
        assert relative_error(output, layer(inputs)) < 1e-3
    kernels = [kernel for kernel in onnx_rules.kernels(session, inputs.shape) if kernel["layerType"] == "Convolution"]
    if quantization.always_gains(layer):
        assert [kernel["runtimePrecision"] in ("u8", "i8") for kernel in kernels] == [True]


def test_signed_transposed_layers_have_even_weights_of_at_most_62():
    """Without VNNI their kernel loses the last bit of a weight, which this CPU may not show."""
    signed, unsigned = (quantized("transposed", signed)[2].weight for signed in (True, False))
    assert not (signed % 2).any() and 56 < signed.abs().max() <= 62
    assert (unsigned % 2).any() and unsigned.abs().max() <= 63


@pytest.mark.slow
@pytest.mark.parametrize("signed", [True, False])
@pytest.mark.parametrize("kind", ["3x3", "reflect", "depthwise", "transposed", "3d", "linear"])
def test_symmetric_layers_meet_the_rules_of_tensorrt_and_are_exact_on_any_cpu(kind, signed):
    plain, layer, parameters, inputs = quantized(kind, signed, True)
    graph = export_graph(layer, layer, [inputs], {"input": {}}, {"output": {}})
    onnx_rules.check_tensorrt_int8(graph)
    assert 120 < parameters.weight.int().abs().max() <= 127 and relative_error(layer(inputs), plain(inputs)) < 0.02
    session = Session(graph)
    assert relative_error(session(inputs)[0], layer(inputs)) < 1e-3
    layers = [kernel for kernel in onnx_rules.kernels(session, inputs.shape) if "onvolution" in kernel["layerType"]]
    assert all(kernel["runtimePrecision"] == "f32" for kernel in layers)  # int8 kernels would saturate without VNNI


@pytest.mark.parametrize(("factor", "expected"), [(3, 3), (5, 1), (torch.nan, 1)])
def test_an_extreme_clip_widens_the_range_unless_the_network_blows_up(factor, expected):
    layer, inputs = nn.Conv2d(8, 8, 1), torch.linspace(0, 1, 16).view(1, 1, 4, 4).expand(1, 8, 4, 4)
    passes = [Pass(lambda: layer(inputs), 1), Pass(lambda: layer(factor * inputs), 1, is_extreme=True)]
    assert collect_statistics({"": layer}, passes)[""].high.tolist() == [expected] * 8


@pytest.mark.parametrize("kind", ["3x3", "1x1 without bias", "linear"])
def test_it_is_far_more_exact_than_min_max_rounding(kind):
    plain, layer, _, inputs = quantized(kind, True)
    step = (inputs.max() - inputs.min()) / 255
    scale = plain.weight.abs().flatten(1).amax(1).view(-1, *[1] * (plain.weight.ndim - 1)) / 63
    naive = with_weights(plain, (plain.weight / scale).round() * scale, plain.bias, (inputs / step).round() * step)
    assert relative_error(layer(inputs), plain(inputs)) < 0.3 * relative_error(naive, plain(inputs))
    assert abs(float((layer(inputs) - plain(inputs)).mean())) < 1e-3 * float(plain(inputs).std())


@pytest.mark.parametrize("kernel", [1, 3])
@pytest.mark.parametrize(("channels", "pattern"), [(64, [1.0]), (64, [1, 0]), (12, [0, 1, 1, 0]), (10, [1, 0])])
def test_the_largest_products_do_not_saturate(channels, pattern, kernel, onnxruntime):
    layer = nn.Conv2d(channels, 16, kernel, bias=False).requires_grad_(False)
    layer.weight[:] = torch.tensor(pattern).repeat(channels // len(pattern)).view(-1, 1, 1)
    inputs = torch.rand(1, channels, 24, 24, generator=torch.Generator().manual_seed(0))
    statistics = collect_statistics({"": layer}, [Pass(lambda: layer(inputs), 1)])[""]
    layer.forward = quantization.Int8Forward(layer, quantization.quantize(layer, statistics))
    brightest = torch.ones_like(inputs)
    graph = export_graph(layer, layer, [brightest], {"input": {}}, {"output": {}})
    other = onnxruntime.InferenceSession(graph).run(None, {"input": brightest.numpy()})[0]
    for output in (Session(graph)(brightest)[0], other):
        np.testing.assert_allclose(output, float(layer.weight[0].sum()), rtol=0.02)


def test_masking_cuts_rare_values_and_makes_flat_regions_more_exact():
    torch.manual_seed(0)
    layer = nn.Conv2d(16, 16, 3, padding=1).requires_grad_(False)
    flat = 0.05 * torch.randn(4, 16, 64, 64)
    with_edges = flat + torch.randn_like(flat) * (torch.rand(4, 1, 64, 64) < 0.005)
    passes, errors, ranges = [Pass(functools.partial(layer, frame[None]), 1) for frame in with_edges], [], []
    for masking in (False, True):
        statistics = collect_statistics({"": layer}, passes, masking=masking)[""]
        forward = quantization.Int8Forward(layer, quantization.quantize(layer, statistics))
        errors.append(relative_error(forward(flat), layer(flat)))
        ranges.append(torch.stack(statistics.range(255)).abs())
    assert (ranges[1] < ranges[0]).all() and (ranges[1] > 0.3).all() and errors[1] < 0.6 * errors[0]


def test_silent_inputs_stay_finite_and_nan_inputs_get_no_statistics():
    layer = nn.Conv2d(8, 8, 3).requires_grad_(False)
    zeros = torch.zeros(1, 8, 8, 8)
    statistics = collect_statistics({"": layer}, [Pass(lambda: layer(zeros), 1)])[""]
    torch.testing.assert_close(
        quantization.Int8Forward(layer, quantization.quantize(layer, statistics))(zeros), layer(zeros)
    )
    assert collect_statistics({"": layer}, [Pass(lambda: layer(zeros / 0), 1)]) == {}


def test_layers_without_a_kernel_say_why():
    class Scaled(nn.Conv2d):
        def forward(self, x):
            return F.conv2d(x, 2 * self.weight)

    assert "forward" in quantization.exclusion(Scaled(8, 8, 1))
    assert "channels" in quantization.exclusion(nn.Conv2d(3, 64, 3))
    assert "grouped" in quantization.exclusion(nn.ConvTranspose2d(16, 16, 2, groups=2))
    assert all(quantization.exclusion(make()) is None for make, _ in LAYERS.values())


def test_nearly_constant_inputs_are_quantised():
    torch.manual_seed(0)
    layer = nn.Linear(256, 8).requires_grad_(False)
    inputs = (1 + torch.rand(256)) * (1 + 1e-6 * torch.randn(1, 20_000, 256))
    expected = layer(inputs)
    parameters = quantization.quantize(layer, collect_statistics({"": layer}, [Pass(lambda: layer(inputs), 1)])[""])
    assert relative_error(quantization.Int8Forward(layer, parameters)(inputs), expected) < 0.01
