"""Statistics of the inputs of layers, from which `quantization` chooses scales and rounds weights."""

import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float
from torch import Tensor, nn

MAX_FEATURES = 1200
"""Largest Gram matrix. A layer with larger patches gets several, each for some of its input channels."""
ROWS_PER_FEATURE, MIN_ROWS, MAX_ROWS = 16, 4096, 10_000
"""Patches that are sampled from all clips together."""
MAX_GROWTH = 4
"""An extreme clip may widen the ranges of a layer by this factor. Beyond it the float network itself blows up, as SPAN
does on saturated colours, and steps that covered that would be too coarse for everything else."""
MASKING, TAIL = 0.01, 512
"""Errors at strong edges are masked, and count this much of those in flat regions. So many of the most extreme values
of each channel are kept, to find how far its range may be cut."""
FLAT = 0.1
"""The variance below which a patch counts as flat, as a share of that in a detailed clip."""
TRANSPOSED = (nn.ConvTranspose1d, nn.ConvTranspose2d, nn.ConvTranspose3d)


@dataclass(frozen=True)
class Pass:
    """One forward pass over a calibration clip: how to run it, its number of frames, and the weight of its errors.

    A pass that `is_extreme` counts only if it stays within `MAX_GROWTH` of the earlier ones.
    """

    run: Callable[[], object]
    frames: int
    weight: float = 1.0
    is_extreme: bool = False


@dataclass
class LayerStatistics:
    """The range of each input channel of a layer, and the moments of its input patches.

    Attributes:
        low: The smallest value of each channel.
        high: The largest.
        grams: Weighted sums of products of features, for each block of `channel_blocks`.
        sums: Weighted sums of all features.
        weight: The sum of the weights.
        masking: Whether flat patches weigh more than others. Only then are the following recorded.
        tails: The `TAIL` largest values of each channel and of its negative, and their weights.
        pixels: The sum of the weights of all values of a channel.
        variance: The largest mean variance within the patches of one call.
    """

    low: Any = torch.inf
    high: Any = -torch.inf
    grams: list[Tensor] = field(default_factory=list)
    sums: Any = 0.0
    weight: float = 0.0
    masking: bool = False
    tails: tuple[Float[Tensor, "2 c n"], ...] = ()
    pixels: float = 0.0
    variance: float = 1e-20

    def range(self, levels: int) -> tuple[Float[Tensor, "c"], Float[Tensor, "c"]]:
        """Return the range of each channel. With masking, it ends where clipping costs what finer steps gain."""
        if not self.tails:
            return self.low.cpu(), self.high.cpu()
        values, order = self.tails[0].cpu().sort(descending=True)
        weights = self.tails[1].cpu().gather(2, order)
        excess = ((weights * values).cumsum(2) - weights.cumsum(2) * values) / self.pixels
        ends = values[..., :1]
        for _ in range(3):  # the derivatives of both squared errors are equal at the best end
            allowed = ends.sum(0) / (12 * levels**2 * MASKING)
            ends = values.gather(2, ((excess <= allowed).sum(2, keepdim=True) - 1).clamp(min=0))
        return -ends[1, :, 0], ends[0, :, 0]


def channel_blocks(layer: Any) -> list[slice]:
    """Split the input channels into blocks within one group, whose patches have at most `MAX_FEATURES`."""
    channels = layer.in_features if isinstance(layer, nn.Linear) else layer.in_channels
    per_group = channels // getattr(layer, "groups", 1)
    size = -(-per_group // -(-per_group * taps_of(layer) // MAX_FEATURES))
    return [
        slice(start, min(start + size, first + per_group))
        for first in range(0, channels, per_group)
        for start in range(first, first + per_group, size)
    ]


def taps_of(layer: Any) -> int:
    """Return the pixels in a patch. Each tap of a transposed convolution is treated as a filter of its own."""
    return 1 if isinstance(layer, TRANSPOSED) else int(layer.weight.shape[2:].numel())


def padding_of(layer: Any) -> list[int]:
    """Return a convolution's padding as `F.pad` takes it. With zeros, torch obeys later changes of the attribute."""
    if layer.padding_mode == "zeros" and not isinstance(layer.padding, str):
        sides = [layer.padding] * len(layer.kernel_size) if isinstance(layer.padding, int) else layer.padding
        return [side for side in reversed(sides) for _ in range(2)]
    return list(layer._reversed_padding_repeated_twice)


def collect_statistics(
    layers: Mapping[str, nn.Module], passes: Sequence[Pass], *, masking: bool = False
) -> dict[str, LayerStatistics]:
    """Run the calibration passes, and return the statistics of every layer that ran with finite inputs."""
    statistics = {name: LayerStatistics(masking=masking) for name in layers}
    generator, total_frames = torch.Generator().manual_seed(0), sum(clip.frames for clip in passes)
    for clip in passes:
        if clip.is_extreme and _blows_up(clip, layers, statistics):
            continue
        with contextlib.ExitStack() as hooks, torch.no_grad():
            for name, layer in layers.items():
                record = functools.partial(_record, statistics[name], clip.weight, total_frames, len(passes), generator)
                hooks.enter_context(layer.register_forward_pre_hook(record, with_kwargs=True))
            clip.run()
    return {name: layer for name, layer in statistics.items() if layer.weight and _is_finite(layer)}


def _blows_up(clip: Pass, layers: Mapping[str, nn.Module], statistics: Mapping[str, LayerStatistics]) -> bool:
    is_tame = list[bool]()

    def check(known: LayerStatistics, layer: Any, args: Sequence[Tensor], kwargs: Mapping[str, Tensor]) -> None:
        if known.weight and (inputs := _inputs(layer, args, kwargs)).numel():
            low, high = _widened(known, inputs)
            is_tame.append(bool((high - low).mean() <= MAX_GROWTH * (known.high - known.low).mean() + 1e-6))

    with contextlib.ExitStack() as hooks, torch.no_grad():
        for name, layer in layers.items():
            hook = functools.partial(check, statistics[name])
            hooks.enter_context(layer.register_forward_pre_hook(hook, with_kwargs=True))
        clip.run()
    return not all(is_tame)


def _inputs(layer: Any, args: Sequence[Tensor], kwargs: Mapping[str, Tensor]) -> Float[Tensor, "b c ..."]:
    inputs = (args[0] if args else kwargs["input"]).float()
    if not inputs.numel():
        return inputs
    if isinstance(layer, nn.Linear):
        inputs = inputs.reshape(-1, inputs.shape[-1]).T[None]
    return inputs.reshape(-1, *inputs.shape[-max(layer.weight.ndim - 1, 2) :])


def _widened(statistics: LayerStatistics, inputs: Float[Tensor, "b c ..."]) -> tuple[Tensor, Tensor]:
    others = [0, *range(2, inputs.ndim)]
    return inputs.amin(others).clamp(max=statistics.low), inputs.amax(others).clamp(min=statistics.high)


def _is_finite(statistics: LayerStatistics) -> bool:
    return all(values.isfinite().all() for values in (*statistics.grams, statistics.high - statistics.low))


def _record(
    statistics: LayerStatistics,
    weight: float,
    total_frames: int,
    passes: int,
    generator: torch.Generator,
    layer: Any,
    args: Sequence[Tensor],
    kwargs: Mapping[str, Tensor],
) -> None:
    inputs = _inputs(layer, args, kwargs)
    if not inputs.numel():
        return
    statistics.low, statistics.high = _widened(statistics, inputs)
    blocks, taps = channel_blocks(layer), taps_of(layer)
    rows = min(max(MIN_ROWS, ROWS_PER_FEATURE * taps * blocks[0].stop), MAX_ROWS)
    rows = -(-rows * len(inputs) // total_frames) if layer.weight.ndim == 4 else -(-rows // passes)
    patches = sample_patches(layer, inputs, rows, generator)
    weights = patches.new_full((len(patches), 1), weight)
    if statistics.masking:
        _record_tails(statistics, inputs, weight)
        variance = patches.var(2, correction=0).mean(1, keepdim=True)
        statistics.variance = max(statistics.variance, float(variance.mean()))
        weights /= FLAT + variance / statistics.variance
    features = [patches[:, block].flatten(1) for block in blocks]
    statistics.grams = statistics.grams or [block.new_zeros(block.shape[1], block.shape[1]) for block in features]
    for gram, block in zip(statistics.grams, features, strict=True):
        gram.addmm_(block.T, block * weights)
    statistics.sums = statistics.sums + (patches * weights[..., None]).sum(0)
    statistics.weight += float(weights.sum())


def _record_tails(statistics: LayerStatistics, inputs: Float[Tensor, "b c ..."], weight: float) -> None:
    channels = inputs.transpose(0, 1).flatten(1)
    statistics.pixels += weight * channels.shape[1]
    values = torch.stack([channels, -channels])
    weights = torch.full_like(values, weight)
    if statistics.tails:
        values, weights = (torch.cat(pair, 2) for pair in zip(statistics.tails, (values, weights), strict=True))
    values, order = values.topk(min(TAIL, values.shape[2]), sorted=False)
    statistics.tails = values, weights.gather(2, order)


def sample_patches(layer: Any, inputs: Tensor, count: int, generator: torch.Generator) -> Float[Tensor, "n c taps"]:
    """Return the patches that the layer's filters see at some random positions."""
    kernel = list(zip(layer.kernel_size, layer.dilation, strict=True)) if taps_of(layer) > 1 else []
    if kernel:
        mode = "constant" if layer.padding_mode == "zeros" else layer.padding_mode
        inputs = F.pad(inputs, padding_of(layer), mode=mode)
    # Pixels are numbered, and gathered as whole rows of channels: indexing unfolded patches is several times slower.
    corners, offsets = torch.arange(inputs[:, 0].numel()).view(inputs[:, 0].shape), torch.tensor([0])
    for dim, (size, dilation) in enumerate(kernel, start=1):
        offsets = (offsets[:, None] + torch.arange(size) * dilation * corners.stride(dim)).flatten()
        corners = corners.narrow(dim, 0, corners.shape[dim] - (size - 1) * dilation)
    chosen = corners.flatten()[torch.randperm(corners.numel(), generator=generator)[:count]]
    pixels = inputs.movedim(1, -1).reshape(-1, inputs.shape[1])
    rows = pixels.index_select(0, (chosen[:, None] + offsets).flatten().to(inputs.device))
    return rearrange(rows, "(n taps) c -> n c taps", taps=len(offsets)).contiguous()
