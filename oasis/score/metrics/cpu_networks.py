"""Evaluate the networks of pyiqa on a CPU in less time and memory, in float32 and without compiling.

The package's modules hold the weights. Their own forward passes are the reference, and are what runs on a GPU.
"""

import collections
import itertools
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

import torch
from einops import rearrange
from jaxtyping import Float
from torch import Tensor, nn
from torch.nn import functional

from oasis.score.metrics.strips import Convolution, Filter, Layer, Strip, as_batch, as_strip, average_pool, run_layers

Image = Float[Tensor, "1 3 h w"]
Scalar = Float[Tensor, ""]
Features = Iterable[Tensor]
_DISTS_EPSILON = 1e-6


def dists(network: Any, output: Image, gt: Image, shared: Callable[[Callable[[], Features]], Features]) -> Scalar:
    """Return DISTS (Ding et al. 2020) of two frames in [0, 1]. `shared` calls a function, or has its result."""
    stages = [[_vgg_layer(layer) for layer in stage if not isinstance(layer, nn.ReLU)] for stage in network.children()]
    moments = {end - 1: _Moments() for end in itertools.accumulate(map(len, stages))}

    def features(image: Image) -> Iterator[tuple[int, Strip]]:
        layers = [make_layer() for stage in stages for make_layer in stage]
        outputs = run_layers(layers, as_strip((image - network.mean) / network.std))
        return ((index, strip) for index, strip in outputs if index in moments)

    of_gt = shared(lambda: (strip for _, strip in features(gt)))
    for theirs, (index, ours) in zip(of_gt, features(output), strict=True):
        moments[index].add(ours, theirs)
    statistics = torch.cat([_image_moments(output, gt), *(stage.result() for stage in moments.values())], dim=1)
    mean, gt_mean, variances, covariance = statistics
    texture = (2 * mean * gt_mean + _DISTS_EPSILON) / (mean**2 + gt_mean**2 + _DISTS_EPSILON)
    structure = (2 * covariance + _DISTS_EPSILON) / (variances + _DISTS_EPSILON)
    weights = torch.cat([network.alpha, network.beta]).flatten().double()
    return weights @ (1 - torch.cat([texture, structure])) / weights.sum()


def _vgg_layer(layer: Any) -> Callable[[], Layer]:
    if isinstance(layer, nn.Conv2d):
        return Convolution(layer).with_relu
    return lambda: Filter(partial(_l2_pool, layer.filter), stride=2)


def _l2_pool(kernel: Float[Tensor, "c 1 3 3"], window: Strip) -> Strip:
    pooled = functional.conv2d(as_batch(window.square()), kernel, stride=2, padding=(0, 1), groups=len(kernel))
    return as_strip(pooled).add_(1e-12).sqrt_()


class _Moments:
    """Accumulates, per channel, the means of two feature maps, the sum of their variances, and their covariance."""

    def __init__(self) -> None:
        self._pixels = 0
        self._sums = torch.zeros((), dtype=torch.float64)

    def add(self, first: Strip, second: Strip) -> None:
        x_mean, y_mean = (strip.mean(dim=(0, 1)) for strip in (first, second))
        x = first - x_mean  # centred, or float32 would lose the variance of a flat strip
        y = second - y_mean
        product = (x * y).mean(dim=(0, 1)) + x_mean.double() * y_mean
        squares = x.square_().addcmul_(y, y).mean(dim=(0, 1)) + x_mean.double() ** 2 + y_mean.double() ** 2
        pixels = first[..., 0].numel()
        self._sums = self._sums + pixels * torch.stack([x_mean, y_mean, squares, product])
        self._pixels += pixels

    def result(self) -> Float[Tensor, "4 c"]:
        x_mean, y_mean, squares, product = self._sums / self._pixels
        return torch.stack([x_mean, y_mean, squares - x_mean**2 - y_mean**2, product - x_mean * y_mean])


def _image_moments(x: Image, y: Image) -> Float[Tensor, "4 3"]:
    """Return the result of `_Moments` with pyiqa's float32 rounding, which shows in the score of a flat frame."""
    mean = partial(torch.mean, dim=(2, 3), keepdim=True)
    x_mean, y_mean = mean(x), mean(y)
    variances = mean((x - x_mean).square_()) + mean((y - y_mean).square_())
    return torch.cat([x_mean, y_mean, variances, mean(x * y) - x_mean * y_mean]).flatten(1)


def clip_embedding(resnet: Any, image: Image) -> Float[Tensor, "1 e"]:
    """Return the output of CLIP's ResNet for a normalised image."""
    stem = [Convolution(getattr(resnet, f"conv{n}"), getattr(resnet, f"bn{n}")).with_relu() for n in (1, 2, 3)]
    layers = [*stem, average_pool(2), *map(_bottleneck, [*resnet.layer1, *resnet.layer2, resnet.layer3[0]])]
    strips = [strip for index, strip in run_layers(layers, as_strip(image)) if index == len(layers) - 1]
    del layers
    # From here on a feature map is smaller than the prepared weights, so the blocks run one after the other.
    for layer in map(_bottleneck, [*resnet.layer3[1:], *resnet.layer4]):
        inputs, strips = strips, []
        while inputs:
            strips += layer([inputs.pop(0)], not inputs)
    return resnet.attnpool(as_batch(torch.cat(strips)))


def _bottleneck(block: Any) -> Layer:
    branch = [Convolution(block.conv1, block.bn1).with_relu(), Convolution(block.conv2, block.bn2).with_relu()]
    branch.append(average_pool(block.stride))
    expand = Convolution(block.conv3, block.bn3)
    pool_shortcut = average_pool(block.stride)
    project = Convolution(*block.downsample[1:]) if block.downsample else nn.Identity()
    shortcuts = collections.deque[Strip]()

    def run(strips: list[Strip], is_last: bool) -> list[Strip]:
        shortcuts.extend(pool_shortcut(strips, is_last))
        for layer in branch:
            strips = layer(strips, is_last)
        return [expand(strip).add_(project(shortcuts.popleft())).relu_() for strip in strips]

    return run


def reduce_musiq_memory(network: Any) -> None:
    """Make MUSIQ encode a few patches at a time, and attend without storing the attention matrix."""
    encoder = nn.Sequential(network.conv_root, network.gn_root, network.root_pool, network.block1)
    network.conv_root = network.gn_root = network.root_pool = network.block1 = nn.Identity()
    project = network.embedding.forward

    def embed(pixels: Float[Tensor, "1 n values"]) -> Float[Tensor, "1 n e"]:
        patches = rearrange(pixels, "1 n (h w c) -> n c h w", c=3, h=network.patch_size).contiguous()
        tokens = [project(rearrange(encoder(part), "n c h w -> 1 n (h w c)")) for part in patches.split(64)]
        return torch.cat(tokens, dim=1)

    network.embedding.forward = embed
    for module in network.modules():
        if hasattr(module, "query"):
            module.forward = partial(_attend, module)


def _attend(layer: Any, tokens: Float[Tensor, "1 n e"], mask: Tensor) -> Float[Tensor, "1 n e"]:
    projected = layer.query(tokens), layer.key(tokens), layer.value(tokens)
    query, key, value = (rearrange(x, "b n (heads d) -> b heads n d", heads=layer.num_heads) for x in projected)
    attended = functional.scaled_dot_product_attention(query, key, value, mask.bool().view(1, 1, 1, -1))
    return layer.out(rearrange(attended, "b heads n d -> b n (heads d)"))
