"""Static int8 for convolutions and linear layers.

Each input channel gets its own step, so that all use the whole range of 8 bits (equalisation). The weights absorb these
steps, are adjusted to pass on as little rounding noise as possible (a Wiener filter), and are rounded with error
feedback (GPTQ, Frantar et al. 2022). The bias absorbs the mean error that remains.

A quantised layer keeps its float weights. It computes the int8 result in floating point, and exports as the
QuantizeLinear and DequantizeLinear nodes that runtimes fuse into an int8 kernel.
"""

from dataclasses import dataclass, replace
from typing import Any

import torch
import torch.nn.functional as F
from einops import rearrange, repeat
from jaxtyping import Float
from torch import Tensor, nn

from oasis.networks.deploy.calibration import TRANSPOSED, LayerStatistics, channel_blocks, padding_of, taps_of

MAX_WEIGHT = 63
"""Weights have 7 bits: without VNNI, CPUs add pairs of products in 16 bits, which would saturate. In plain 2D
convolutions the pairs are known to be neighbouring input channels, so two weights share twice this limit."""
MAX_SYMMETRIC_WEIGHT = 127
"""TensorRT's kernels add in 32 bits, so its weights have 8."""
SYMMETRIC_PROPERTY = "oasis.symmetric_int8"
"""Marks an ONNX file with such weights. On a CPU it is exact only without int8 kernels."""
MAX_LEVEL = 255
SYMMETRIC = 128
"""The zero point of inputs that are exported as signed integers."""
DAMPING = 1e-4
"""Added to the variance of every input, as a share of it, so that weights do not fit the sampling noise."""
MIN_RANGE = 0.05
"""Of a channel, as a share of the layer's mean: one that was nearly silent during calibration may not always be."""
MIN_CHANNELS = 8
LAYERS = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d, *TRANSPOSED)
_BLOCK = 64


@dataclass(frozen=True)
class Int8Parameters:
    """What a layer needs to run in int8. The tensors are on the CPU, wherever the layer is.

    Attributes:
        gain: Multiplies each input channel, so that one level is 1.
        zero_point: The level of 0.
        weight: int8, in the shape of the layer's weight.
        scale: The value of one weight level, for each filter.
        bias: float32.
        symmetric: Whether they follow TensorRT's rules.
    """

    gain: Tensor
    zero_point: int
    weight: Tensor
    scale: Tensor
    bias: Tensor
    symmetric: bool = False


def exclusion(layer: Any) -> str | None:
    """Return why a convolution or linear layer cannot run faster in int8, or None if it may."""
    if not any(type(layer).forward is kind.forward for kind in LAYERS) or "forward" in vars(layer):
        return "with a forward of their own"
    if "weight" not in layer._parameters:
        return "with computed weights"
    groups = getattr(layer, "groups", 1)
    if isinstance(layer, TRANSPOSED) and groups > 1:
        return "both transposed and grouped, for which there is no kernel"
    if groups == 1 and layer.weight.shape[0 if isinstance(layer, TRANSPOSED) else 1] < MIN_CHANNELS:
        return f"with fewer than {MIN_CHANNELS} input channels, too few to gain"
    return None


def always_gains(layer: Any) -> bool:
    """Return whether int8 pays for a layer on any CPU. For linear, transposed and depthwise layers that depends."""
    return not isinstance(layer, (nn.Linear, *TRANSPOSED)) and layer.weight.shape[1] >= MIN_CHANNELS


@torch.no_grad()
def quantize(layer: Any, statistics: LayerStatistics, *, symmetric: bool = False) -> Int8Parameters:
    """Return the int8 parameters of a convolution or a linear layer, given the statistics of its input.

    They suit OpenVINO's kernels on any CPU, or with `symmetric` TensorRT's: signed inputs, and weights of 8 bits.
    """
    filters = _as_filters(layer)
    steps, zero_point = _input_steps(layer, filters, statistics, symmetric=symmetric)
    # Without VNNI, OpenVINO's kernel for signed inputs of transposed layers loses the last bit of the weights.
    spacing = 2 if isinstance(layer, TRANSPOSED) and zero_point == SYMMETRIC and not symmetric else 1
    largest = (MAX_SYMMETRIC_WEIGHT if symmetric else MAX_WEIGHT) // spacing
    groups, taps = len(filters), taps_of(layer)
    filters = filters * steps.view(groups, 1, -1, 1)
    means = (statistics.sums.cpu() / statistics.weight / steps[:, None]).view(groups, -1, taps)
    has_pairs = isinstance(layer, nn.Conv2d) and groups == 1 and layer.in_channels % 4 == 0 and not symmetric
    scale, limits = _paired_limits(filters) if has_pairs else _limits(layer, filters, largest)
    levels = torch.empty_like(filters)
    for block, gram in zip(channel_blocks(layer), statistics.grams, strict=True):
        group, start = divmod(block.start, filters.shape[2])
        channels = slice(start, start + block.stop - block.start)
        divisor, mean = steps[block].repeat_interleave(taps).double(), means[group, channels].flatten().double()
        covariance = gram.cpu().double() / statistics.weight / divisor / divisor[:, None] - torch.outer(mean, mean)
        target = filters[group, :, channels].flatten(1) / scale[group, :, None]
        rounded = _round_with_feedback(target, covariance, limits[:, group, :, channels].flatten(2))
        levels[group, :, channels] = rounded.unflatten(1, (-1, taps))
    error = torch.einsum("goct,gct->go", filters - levels * scale[..., None, None], means)
    parameters = _in_layout_of(layer, 1 / steps, zero_point, levels * spacing, scale / spacing, error)
    return replace(parameters, symmetric=symmetric)


def _as_filters(layer: Any) -> Float[Tensor, "groups filters channels taps"]:
    weight, groups = layer.weight.detach().float().cpu(), getattr(layer, "groups", 1)
    if isinstance(layer, TRANSPOSED):
        return rearrange(weight.flatten(2), "(g c) o k -> g (o k) c 1", g=groups)
    return rearrange(weight, "(g o) c ... -> g o c (...)", g=groups)


def _limits(layer: Any, filters: Tensor, limit: int) -> tuple[Float[Tensor, "groups filters"], Float[Tensor, "2 ..."]]:
    """Return the scale of each filter, and how many levels each weight may lie above and below zero."""
    largest = filters.abs().amax((2, 3))
    if isinstance(layer, TRANSPOSED):  # one scale for all taps of an output channel
        taps = layer.weight.shape[2:].numel()
        largest = repeat(largest.view(-1, taps).amax(1), "o -> 1 (o k)", k=taps)
    return (largest / limit).clamp(min=1e-20), torch.tensor(float(limit)).expand(2, *filters.shape)


def _paired_limits(filters: Tensor) -> tuple[Float[Tensor, "groups filters"], Float[Tensor, "2 ..."]]:
    """Return the same if the weights of one sign in two neighbouring channels may add up to 128."""
    sides = torch.stack([filters, -filters]).clamp(min=0)
    sums = repeat(sides[..., ::2, :] + sides[..., 1::2, :], "s g o c t -> s g o (c 2) t")
    scale = (sums.amax((0, 3, 4)) / (2 * MAX_WEIGHT)).clamp(min=1e-20)
    return scale, (MAX_WEIGHT + 1 + (sides - sums / 2) / scale[..., None, None]).floor()


def _in_layout_of(
    layer: Any, gain: Tensor, zero_point: int, levels: Tensor, scale: Tensor, error: Tensor
) -> Int8Parameters:
    if isinstance(layer, TRANSPOSED):
        taps = layer.weight.shape[2:].numel()
        levels, scale = rearrange(levels, "1 (o k) c 1 -> c o k", k=taps), scale[:, ::taps]
        error = error.view(-1, taps).sum(1) / torch.Size(layer.stride).numel()
    bias = error.flatten() + (0 if layer.bias is None else layer.bias.detach().float().cpu())
    weight = levels.reshape(layer.weight.shape).to(torch.int8)
    return Int8Parameters(gain, zero_point, weight, scale.flatten(), bias)


def _input_steps(
    layer: Any, filters: Tensor, statistics: LayerStatistics, *, symmetric: bool
) -> tuple[Float[Tensor, "c"], int]:
    """Return the step of each channel, and the zero point that they share, with the least noise in the output."""
    low, high = statistics.range(MAX_LEVEL)
    low, high = low.clamp(max=0), high.clamp(min=0)
    smallest = (MIN_RANGE * (high - low).mean() / MAX_LEVEL).clamp(min=1e-12)
    if not low.any() and not symmetric:
        return (high / MAX_LEVEL).clamp(min=smallest), 0
    # OpenVINO has no fast kernel with a zero point for these layers.
    is_symmetric = symmetric or isinstance(layer, (nn.Linear, *TRANSPOSED)) or layer.padding_mode == "circular"
    candidates = [SYMMETRIC] if is_symmetric else [level for level in range(1, MAX_LEVEL) if level != SYMMETRIC]
    zero_points = torch.tensor(candidates)[:, None]
    steps = torch.maximum(high / (MAX_LEVEL - zero_points), -low / zero_points).clamp(min=smallest)
    best = int((steps.square() @ filters.square().sum((1, 3)).flatten()).argmin())
    return steps[best], int(zero_points[best])


def _round_with_feedback(
    weights: Float[Tensor, "filters d"], covariance: Float[Tensor, "d d"], limits: Float[Tensor, "2 filters d"]
) -> Tensor:
    """Round weights to integers one input at a time, and let the later inputs make up for each error.

    The covariance is in squared levels of the input, so rounding the input adds 1/12 to its diagonal.
    """
    variance = covariance.diagonal().clamp(min=0)
    order = variance.argsort(descending=True)
    noise = (variance / 12).clamp(max=1 / 12)[order] + 1e-4
    hessian = covariance[order][:, order] + (noise + DAMPING * (variance[order] + variance.mean() * 0.1)).diag()
    inverse = torch.cholesky_inverse(_damped_cholesky(hessian))
    weights = weights[:, order].double()
    weights = weights - (weights * noise) @ inverse  # average correlated inputs, whose noise is independent
    feedback = torch.linalg.cholesky(inverse, upper=True)
    feedback = (feedback / feedback.diagonal()[:, None]).float().numpy()
    columns = weights.T.float().contiguous().numpy()
    above, below = limits[..., order].mT.contiguous().numpy()
    for start in range(0, len(columns), _BLOCK):
        stop = min(start + _BLOCK, len(columns))
        errors = columns[start:stop].copy()
        for index in range(start, stop):
            exact = columns[index] - feedback[start:index, index] @ errors[: index - start]
            columns[index] = exact.round().clip(-below[index], above[index])
            errors[index - start] = exact - columns[index]
        columns[stop:] -= feedback[start:stop, stop:].T @ errors
    return torch.from_numpy(columns).T[:, order.argsort()]


def _damped_cholesky(matrix: Float[Tensor, "d d"]) -> Float[Tensor, "d d"]:
    """Factorise with as much damping as it takes: rounding can leave nearly constant inputs a negative variance."""
    damping = 1e-4
    while (result := torch.linalg.cholesky_ex(matrix)).info:
        damping *= 10
        matrix = matrix + damping * torch.eye(len(matrix))
    return result.L


class Int8Forward:
    """Stands in for the `forward` of a layer, so that the layer keeps its name, its hooks and its float weights."""

    __slots__ = ("layer", "parameters")

    def __init__(self, layer: Any, parameters: Int8Parameters) -> None:
        self.layer, self.parameters = layer, parameters

    def __call__(self, input: Tensor, output_size: Any = None) -> Tensor:
        """Return what the int8 kernel computes; the arguments are those of the layer's own `forward`."""
        layer, parameters = self.layer, self.parameters
        weight = _Dequantize.apply(parameters.weight, parameters.scale, int(isinstance(layer, TRANSPOSED)))
        weight, bias = weight.to(input.device), parameters.bias.to(input.device)
        if isinstance(layer, nn.Linear):
            return (self._rounded(input) @ weight.T + bias).to(input.dtype)
        dims = len(layer.kernel_size)
        if layer.transposed:
            geometry = (layer.stride, layer.padding, layer.kernel_size, dims, layer.dilation)
            output_padding = layer._output_padding(input, output_size, *geometry)
            options: tuple[Any, ...] = (layer.padding, output_padding, 1, layer.dilation)
            convolve = getattr(F, f"conv_transpose{dims}d")
        else:
            input, padding = _padded(layer, input)
            options = (padding, layer.dilation, layer.groups)
            convolve = getattr(F, f"conv{dims}d")
        return convolve(self._rounded(input), weight, bias, layer.stride, *options).to(input.dtype)

    def _rounded(self, values: Tensor) -> Tensor:
        gain = self.parameters.gain.to(values.device).view(-1, *[1] * (self.parameters.weight.ndim - 2))
        return _RoundInput.apply(values * gain, self.parameters.zero_point)


def file_properties(model: nn.Module) -> dict[str, str]:
    """Return what the ONNX file of a model must say about its int8 layers."""
    forwards = (vars(layer).get("forward") for layer in model.modules())
    is_symmetric = any(isinstance(forward, Int8Forward) and forward.parameters.symmetric for forward in forwards)
    return {SYMMETRIC_PROPERTY: "true"} if is_symmetric else {}


def _padded(layer: Any, values: Tensor) -> tuple[Tensor, list[int]]:
    """Apply any padding that the kernel cannot, and return the padding that is left to it."""
    pads = padding_of(layer)
    if layer.padding_mode == "zeros" and pads[::2] == pads[1::2]:
        return values, list(pads[::-2])
    mode = "constant" if layer.padding_mode == "zeros" else layer.padding_mode
    return F.pad(values, pads, mode=mode), [0] * len(layer.kernel_size)


class _RoundInput(torch.autograd.Function):
    @staticmethod
    def forward(_: Any, values: Tensor, zero_point: int) -> Tensor:
        return values.round().clamp(-zero_point, MAX_LEVEL - zero_point)

    @staticmethod
    def symbolic(graph: Any, values: Any, zero_point: int) -> Any:
        level = torch.tensor(0, dtype=torch.int8) if zero_point == SYMMETRIC else torch.tensor(zero_point).byte()
        scale, zero = graph.op("Constant", value_t=torch.tensor(1.0)), graph.op("Constant", value_t=level)
        return graph.op("DequantizeLinear", graph.op("QuantizeLinear", values, scale, zero), scale, zero)


class _Dequantize(torch.autograd.Function):
    @staticmethod
    def forward(_: Any, levels: Tensor, scale: Tensor, axis: int) -> Tensor:
        return levels * scale.view(-1, *[1] * (levels.ndim - 1 - axis))

    @staticmethod
    def symbolic(graph: Any, levels: Any, scale: Any, axis: int) -> Any:
        return graph.op("DequantizeLinear", levels, scale, axis_i=axis)
