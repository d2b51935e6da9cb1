"""Merge modules that are linear together, but for a final activation, into one convolution.

Its kernel is the gradient of one output pixel, so it does not matter how the modules compute. If they enlarge their
input, the convolution is followed by a pixel shuffle.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from oasis.core.runs.seeding import seeded
from oasis.networks.reduced.plain_layers import WithoutActivation
from oasis.networks.state import copy_module

_CONVOLUTIONS = (nn.Conv1d, nn.Conv2d, nn.Conv3d)
_GROWTH = 12
"""Two probes differ by this many pixels, a multiple of all usual strides."""


class _Chain:
    """A float32 copy of modules that run one after the other. It is called without activation and enlargement."""

    def __init__(self, modules: Sequence[nn.Module], scale: int = 1) -> None:
        self.modules = copy_module(nn.Sequential(*modules)).float().requires_grad_(False)
        self.scale, self.activation = scale, WithoutActivation()
        self.device = next(self.modules.parameters()).device

    def __call__(self, features: Tensor) -> Tensor:
        with self.activation:
            output = self.modules(features.clone())
        return F.pixel_unshuffle(output, self.scale) if self.scale > 1 else output

    def noise(self, *shape: int) -> Tensor:
        return torch.randn(shape).to(self.device)

    def differentiate(self, shape: Sequence[int], pixel: Sequence[int], weights: Tensor) -> tuple[Tensor, Tensor]:
        """Return an output pixel for a zero input, and the gradient of each weighted sum of its channels."""
        zeros = torch.zeros(len(weights), *shape, device=self.device, requires_grad=True)
        # No transposed view: with one sample, torch's batch norm misreads the layout of such a gradient.
        values = _at(self(zeros), pixel)
        return values[0].detach(), torch.autograd.grad((values * weights).sum(), zeros)[0]


@torch.inference_mode(False)
@torch.enable_grad()
@seeded()
def find_convolution(modules: Sequence[nn.Module], shape: Sequence[int]) -> tuple[dict[str, Any], int]:
    """Return the arguments of the convolution that covers the receptive field of linear modules, and their scale.

    `shape` is that of an input. The modules may raise any error, because they get inputs of other sizes.
    """
    chain, channels, dims = _Chain(modules), shape[1], len(shape) - 2
    side = _GROWTH if dims > 2 else 2 * _GROWTH
    small, large = (chain(chain.noise(1, channels, *[size] * dims)).shape for size in (side, side + _GROWTH))
    chain.scale = max(1, (large[-1] - small[-1]) // _GROWTH)
    strides = [_GROWTH * chain.scale // (after - before) for before, after in zip(small[2:], large[2:], strict=True)]
    pixel, outputs = [side // 2 // stride for stride in strides], small[1] * chain.scale**2
    gradient = chain.differentiate([channels] + [side] * dims, pixel, chain.noise(1, outputs))[1]
    axes = []
    for positions, stride, index in zip(gradient.nonzero().T[2:], strides, pixel, strict=True):
        offsets = (positions.unique() - index * stride).tolist()
        padding = max(0, -offsets[0])
        dilation = math.gcd(*(offset + padding for offset in offsets)) or 1
        axes.append(((offsets[-1] + padding) // dilation + 1, stride, padding, dilation))
    names = ("kernel_size", "stride", "padding", "dilation")
    geometry = dict(zip(names, map(list, zip(*axes, strict=True)), strict=True))
    return {"in_channels": channels, "out_channels": outputs, **geometry}, chain.scale


@torch.inference_mode(False)
@torch.enable_grad()
@seeded()
def merge(modules: Sequence[nn.Module], convolution: Mapping[str, Any], scale: int) -> nn.Module:
    """Return new layers for a result of `find_convolution`; `compare` tells whether they equal the modules."""
    chain, original = _Chain(modules, scale), next(nn.ModuleList(modules).parameters())
    layer = _CONVOLUTIONS[len(convolution["stride"]) - 1](**convolution)
    window, pixel = [], []
    for size, stride, padding, dilation in zip(
        layer.kernel_size, layer.stride, convolution["padding"], layer.dilation, strict=True
    ):
        pixel.append(math.ceil(padding / stride))  # the first that sees no padding
        start = pixel[-1] * stride - padding
        window.append(slice(start, start + (size - 1) * dilation + 1, dilation))
    shape = [layer.in_channels, *(part.stop for part in window)]
    bias, gradient = chain.differentiate(shape, pixel, torch.eye(layer.out_channels, device=chain.device))
    layer.load_state_dict({"weight": _at(gradient, window), "bias": bias})
    rest = (nn.PixelShuffle(scale), *chain.activation.skipped) if scale > 1 else chain.activation.skipped
    merged = nn.Sequential(layer, *rest) if rest else layer
    return merged.to(original).eval().requires_grad_(original.requires_grad)


@torch.no_grad()
@seeded()
def compare(modules: Sequence[nn.Module], convolution: Mapping[str, Any], scale: int) -> tuple[bool, str | None]:
    """Return whether the merged layer equals the modules inside, and a padding mode that fits at the borders."""
    chain = _Chain(modules, scale)
    merged = merge(list(chain.modules), convolution, scale)
    layer: Any = merged[0] if isinstance(merged, nn.Sequential) else merged
    sides = [4 * size * dilation + 1 for size, dilation in zip(layer.kernel_size, layer.dilation, strict=True)]
    probe = chain.noise(
        1, layer.in_channels, *(side * stride for side, stride in zip(sides, layer.stride, strict=True))
    )
    expected = chain(probe)
    tolerance, interior = 1e-4 * expected.abs().max(), [slice(pad, pad + 2) for pad in layer.padding]
    for mode in ("zeros", "replicate", "reflect", "circular"):
        layer.padding_mode = mode
        actual = layer(probe)
        if actual.shape == expected.shape and (actual - expected).abs().max() <= tolerance:
            return True, mode
    return bool((_at(actual, interior) - _at(expected, interior)).abs().max() <= tolerance), None


def _at(tensor: Tensor, position: Sequence[int | slice]) -> Tensor:
    """Index the spatial dimensions of a tensor."""
    index: list[Any] = [..., *position]
    return tensor[tuple(index)]
