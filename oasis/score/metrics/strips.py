"""Run convolutional layers on a CPU in horizontal strips, which stay in the CPU's cache.

A layer receives an image strip by strip and keeps the rows that it still needs. So no row is computed twice, and no
whole feature map is ever in memory.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from functools import cache, cached_property

import numpy as np
import torch
from einops import rearrange
from jaxtyping import Float
from numpy.polynomial.polynomial import polyfromroots, polyvander
from torch import Tensor, nn
from torch.nn import functional

Strip = Float[Tensor, "h w c"]
Layer = Callable[[list[Strip], bool], list[Strip]]
"""Takes the next strips of one image and whether they are its last, and returns the output strips that are complete."""
STRIP_PIXELS = 2560
"""Approximate number of output pixels per strip."""
WINOGRAD_CHANNELS = 128
WINOGRAD_PIXELS = 1000
"""With fewer channels (for a 3x3 kernel) or pixels, Winograd's transforms cost more than they save."""
WINOGRAD_STRIP_PIXELS = 4096
"""Output pixels per strip of a whole image. With fewer, the time goes into reading the transformed kernel."""
_POINTS = (0, 1, -1, 2, -2, 0.5, -0.5)


def as_batch(strip: Strip) -> Float[Tensor, "1 c h w"]:
    """Return a view in the layout of torch's layers."""
    return strip[None].permute(0, 3, 1, 2)


def as_strip(batch: Float[Tensor, "1 c h w"]) -> Strip:
    """Return a view with the channels last."""
    return batch[0].permute(1, 2, 0)


def run_layers(layers: Sequence[Layer], image: Strip) -> Iterator[tuple[int, Strip]]:
    """Yield the output strips of all layers, each with its layer's index. Their order depends only on the size."""
    parts = image.split(_strip_height(image.shape[1]))
    for number, part in enumerate(parts, start=1):
        strips = [part]
        for index, layer in enumerate(layers):
            strips = layer(strips, number == len(parts))
            yield from ((index, strip) for strip in strips)


def _strip_height(width: int) -> int:
    return 4 * max(1, round(STRIP_PIXELS / 4 / max(1, width)))


class Filter:
    """A `Layer` that applies a function with a kernel of `size` 1, 2 or 3.

    For size 3 the image gets a row of zeros above and below, and the function pads the columns. Outputs of equal width
    get strips of equal height, so the branches of a network stay aligned.
    """

    def __init__(self, function: Callable[[Strip], Strip], size: int = 3, stride: int = 1) -> None:
        self._function = function
        self._size = size
        self._stride = stride
        self._pending: list[Strip] = []

    def __call__(self, strips: list[Strip], is_last: bool) -> list[Strip]:
        """Return the output strips that these input strips complete."""
        pending = self._pending + strips
        if not pending or not (strips or is_last):
            return []
        if self._size == 3 and not self._pending:
            pending.insert(0, torch.zeros_like(pending[0][:1]))
        if self._size == 3 and is_last:
            pending.append(torch.zeros_like(pending[0][:1]))
        step = _strip_height(pending[0].shape[1] // self._stride) * self._stride
        window = step + self._size - self._stride
        outputs = []
        while (available := sum(map(len, pending))) >= (self._size if is_last else window):
            parts = _rows(pending, 0, window)
            outputs.append(self._function(parts[0] if len(parts) == 1 else torch.cat(parts)))
            pending = _rows(pending, step, available)
        self._pending = pending
        return outputs


def _rows(strips: list[Strip], start: int, stop: int) -> list[Strip]:
    parts = []
    for strip in strips:
        if start < len(strip) and stop > 0:
            parts.append(strip[max(start, 0) : stop])
        start -= len(strip)
        stop -= len(strip)
    return parts


def average_pool(stride: int) -> Layer:
    """Return `nn.AvgPool2d(stride)` as a layer, for a stride of 1 or 2."""

    def pool(window: Strip) -> Strip:
        return window if stride == 1 else as_strip(functional.avg_pool2d(as_batch(window), stride))

    return Filter(pool, stride, stride)


class Convolution:
    """A 1x1, 3x3 or 5x5 convolution that pads only the columns, with the batch norm that follows it folded in."""

    def __init__(self, layer: nn.Conv2d, norm: nn.BatchNorm2d | None = None) -> None:
        if norm is not None:
            layer = nn.utils.fuse_conv_bn_eval(layer, norm)
        assert layer.bias is not None
        self.weight = layer.weight.detach()
        self.bias = layer.bias.detach()
        self.stride = layer.stride[0]

    def __call__(self, window: Strip) -> Strip:
        """Return the output for some rows."""
        _, channels, size, _ = self.weight.shape
        if size == 1:
            return functional.linear(window, self.weight.flatten(1), self.bias)
        is_large = channels * size**2 >= 9 * WINOGRAD_CHANNELS and window[..., 0].numel() >= WINOGRAD_PIXELS
        if self.stride == 1 and is_large:
            return self._winograd(window)
        return as_strip(functional.conv2d(as_batch(window), self.weight, self.bias, self.stride, (0, size // 2)))

    def of_image(self, image: Float[Tensor, "1 c h w"]) -> Float[Tensor, "1 d h w"]:
        """Return the output for a whole image, padded on all sides. The stride must be 1."""
        _, _, height, width = image.shape
        reach = self.weight.shape[-1] // 2
        padded = functional.pad(as_strip(image), (0, 0, 0, 0, reach, reach))
        step = 4 * math.ceil(height / 4 / math.ceil(height * width / WINOGRAD_STRIP_PIXELS))
        strips = [self(padded[top : top + step + 2 * reach]) for top in range(0, height, step)]
        return as_batch(strips[0] if len(strips) == 1 else torch.cat(strips))

    def with_relu(self) -> Layer:
        """Return a new layer of this convolution and a ReLU."""
        return Filter(lambda window: self(window).relu_(), self.weight.shape[-1], self.stride)

    @cached_property
    def _transformed_kernel(self) -> Float[Tensor, "points inputs outputs"]:
        _, transform, _ = _winograd_transforms(self.weight.shape[-1])
        taps = rearrange(self.weight, "outputs inputs y x -> (y x) (inputs outputs)")
        return (torch.kron(transform, transform).float() @ taps).view(len(transform) ** 2, -1, len(self.weight))

    def _winograd(self, window: Strip) -> Strip:
        size = self.weight.shape[-1]
        side, reach = size + 3, size // 2
        of_input, _, of_output = _winograd_transforms(size)
        height, width, channels = window[reach:-reach].shape
        padded = functional.pad(window, (0, 0, reach, reach + -width % 4, 0, -height % 4))
        tiles = rearrange(padded.unfold(0, side, 4).unfold(1, side, 4), "h w c y x -> y x (h w c)")
        products = _transform(of_input, tiles).view(side**2, -1, channels) @ self._transformed_kernel
        products[side + 1] += self.bias  # the output transform adds element (1, 1) to every pixel of a tile
        tiles = _transform(of_output, products.view(side, side, -1))
        output = rearrange(tiles, "y x (h w c) -> (h y) (w x) c", h=math.ceil(height / 4), c=len(self.bias))
        return output[:height, :width].contiguous()


@cache
def _winograd_transforms(size: int) -> list[Float[Tensor, "rows columns"]]:
    """Return the transforms of input, kernel and output for tiles of 4x4 outputs (Lavin and Gray 2016).

    They evaluate polynomials at some `_POINTS` and at infinity, and interpolate their product. A tile then takes 36
    multiplications instead of 144 with a 3x3 kernel, and 64 instead of 400 with a 5x5 one.
    """
    points = np.array(_POINTS[: size + 2])
    others = [np.delete(points, index) for index in range(len(points))]
    of_input = np.stack([*(np.append(polyfromroots(roots), 0) for roots in others), polyfromroots(points)])
    of_kernel, of_output = (np.vstack([polyvander(points, count - 1), np.eye(count)[-1]]) for count in (size, 4))
    of_kernel[:-1] /= np.prod(points[:, None] - others, axis=1, keepdims=True)
    return [torch.tensor(matrix) for matrix in (of_input, of_kernel, of_output.T)]


def _transform(matrix: Float[Tensor, "y side"], tiles: Float[Tensor, "side side n"]) -> Float[Tensor, "y x n"]:
    matrix = matrix.to(tiles).contiguous()
    return matrix @ (matrix @ tiles.flatten(1)).view(len(matrix), len(tiles), -1)
