"""Dynamic int8 on the CPU kernels of oneDNN, for reduced models of format 1; new ones use `deploy.quantization`.

Weights stay in float32 in the module and its state dict, and are packed on first use. Where there is no kernel, and
for gradients, `simulate_conv2d` computes the same values in floating point.
"""

import functools
import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn
from torch.utils.weak import WeakIdKeyDictionary

from oasis.networks.deploy.dispatch import checksum

MAX_WEIGHT = 63
"""Weights have 7 bits: without VNNI, CPUs add pairs of products in 16 bits, which would saturate."""
STEPS = 254
"""Steps between an input's extremes; one of the 255 is left for rounding the zero point."""
_packed = WeakIdKeyDictionary()


class Int8Conv2d(nn.Conv2d):
    """A convolution that runs in int8.

    Its output is channels-last, which is faster, unless `contiguous` is set, or `contiguous_batches` for a batch of
    several images: a model that calls `view` may not take that layout.
    """

    compute_dtype = torch.int8
    contiguous = contiguous_batches = False

    def forward(self, input: Tensor) -> Tensor:
        """Convolve a float tensor, and return a float tensor."""
        arguments = (self.weight, self.bias, self.stride, self.padding, self.dilation)
        needs_gradient = torch.is_grad_enabled() and (input.requires_grad or self.weight.requires_grad)
        if needs_gradient or input.ndim != 4 or not input.dtype == self.weight.dtype == torch.float32:
            return simulate_conv2d(input, *arguments)  # type: ignore[arg-type]
        output = _conv2d(input, *arguments)
        return output.contiguous() if self.contiguous or (self.contiguous_batches and len(input) > 1) else output


def convert_layers(root: nn.Module, names: Collection[str], settings: Mapping[str, Any]) -> None:
    """Apply the int8 step of a stored recipe, in place; some of its layers may have gone with a removed block."""
    layout = {name: bool(settings.get(name)) for name in ("contiguous", "contiguous_batches")}
    for name, layer in root.named_modules():
        if name in names:
            convert(layer, **layout)


def convert(layer: Any, *, contiguous: bool, contiguous_batches: bool = False) -> None:
    """Make a plain `nn.Conv2d` run in int8, in place, so that its hooks and all references to it stay."""
    if type(layer) is nn.Conv2d:
        vars(layer).update(contiguous=contiguous, contiguous_batches=contiguous_batches)
        layer.__class__ = Int8Conv2d


def round_inputs(values: Tensor) -> Tensor:
    """Round to 8 bits between the extremes of the whole tensor; zero stays exact."""
    if not values.numel():
        return values
    low, high = values.float().aminmax()
    step = ((high.clamp(min=0) - low.clamp(max=0)) / STEPS).clamp(min=1e-30)
    return ((values.float() / step).round() * step).to(values.dtype)


def round_weights(weight: Tensor) -> Tensor:
    """Round symmetrically to integers up to `MAX_WEIGHT`, with one scale for each output channel."""
    step = _weight_steps(weight.float())
    return ((weight.float() / step).round() * step).to(weight.dtype)


def simulate_conv2d(
    image: Tensor,
    weight: Tensor,
    bias: Tensor | None,
    stride: Sequence[int],
    padding: Sequence[int],
    dilation: Sequence[int],
) -> Tensor:
    """Return what the kernel computes, in floating point; gradients pass straight through the rounding."""
    image = image + (round_inputs(image) - image).detach()
    weight = weight + (round_weights(weight) - weight).detach()
    return F.conv2d(image, weight, bias, stride, padding, dilation)


@functools.cache
def has_kernel() -> bool:
    """Return whether this build of torch has an int8 convolution for the CPU that agrees with `simulate_conv2d`."""
    generator = torch.Generator().manual_seed(0)
    image, weight = (torch.randn(shape, generator=generator) for shape in ((1, 16, 6, 6), (8, 16, 3, 3)))
    arguments = (image, weight, None, [1, 1], [1, 1], [1, 1])
    try:
        return torch.allclose(_on_onednn(*arguments), simulate_conv2d(*arguments), atol=0.05)
    except (AttributeError, RuntimeError):  # the operators are not part of torch's stable interface
        return False


@torch.library.custom_op("oasis::int8_conv2d", mutates_args=())
def _conv2d(
    image: Tensor,
    weight: Tensor,
    bias: Tensor | None,
    stride: Sequence[int],
    padding: Sequence[int],
    dilation: Sequence[int],
) -> Tensor:
    """One operator, so that torch.compile and the FLOP counter see a convolution and not its parts."""
    function = _on_onednn if image.device.type == "cpu" and image.numel() and has_kernel() else simulate_conv2d
    return function(image, weight, bias, stride, padding, dilation).contiguous(memory_format=torch.channels_last)


@_conv2d.register_fake
def _output_like(image: Tensor, *arguments: Any) -> Tensor:
    return F.conv2d(image, *arguments).contiguous(memory_format=torch.channels_last)


def _on_onednn(
    image: Float[Tensor, "b c h w"],
    weight: Tensor,
    bias: Tensor | None,
    stride: Sequence[int],
    padding: Sequence[int],
    dilation: Sequence[int],
) -> Tensor:
    pixels = image.permute(0, 2, 3, 1).contiguous()
    low, high = map(float, pixels.aminmax())
    if not math.isfinite(high - low):
        return simulate_conv2d(image, weight, bias, stride, padding, dilation)
    step = max((max(high, 0) - min(low, 0)) / STEPS, 1e-30)
    zero = round(-min(low, 0) / step)
    # The casts truncate, hence the half. Going through int16 is several times as fast as a direct cast.
    levels = torch.add(pixels.new_tensor(zero + 0.5), pixels, alpha=1 / step).to(torch.int16).to(torch.uint8)
    layout = (stride, padding, dilation, 1)
    quantized_input = (levels.permute(0, 3, 1, 2), step, zero)
    float_output: Any = (1.0, 0, torch.float32, "none", [], "")  # scale, zero point, type, no fused activation
    return torch.ops.onednn.qconv_pointwise(*quantized_input, *_pack(weight, layout), bias, *layout, *float_output)


def _pack(weight: Tensor, layout: tuple[Any, ...]) -> tuple[Tensor, Tensor, Tensor]:
    """Return the packed weight, its scales and its zero points; they are cached until the weight changes."""
    version = checksum([weight]), layout
    if _packed.get(weight, (None,))[0] != version:
        steps = _weight_steps(weight.detach())
        levels = (weight.detach() / steps).round().to(torch.int8).contiguous()
        packed = torch.ops.onednn.qconv_prepack(levels, steps.flatten(), 1.0, 1, *layout, None)
        _packed[weight] = version, (packed, steps.flatten(), torch.zeros(len(weight), dtype=torch.long))
    return _packed[weight][1]


def _weight_steps(weight: Tensor) -> Tensor:
    return (weight.abs().amax(dim=tuple(range(1, weight.ndim)), keepdim=True) / MAX_WEIGHT).clamp(min=1e-30)
