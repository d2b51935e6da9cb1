"""LPIPS v0.1 (Zhang et al. 2018) as a distance of features, so that those of a frame serve several comparisons.

The linear layers are those of the package lpips, whose forward pass is the reference. It takes seconds to import.
"""

import functools
from collections.abc import Iterable, Iterator
from importlib.metadata import distribution
from pathlib import Path
from typing import Literal

import torch
from jaxtyping import Shaped
from numpy import ndarray
from torch import nn
from torch.nn import functional

from oasis.data import weights
from oasis.score.metrics import loading
from oasis.score.metrics.strips import Convolution, Strip, as_batch, as_strip

Backbone = Literal["alex", "vgg"]
WEIGHTS = {"alex": "alexnet", "vgg": "vgg16"}
_SHIFT, _SCALE = (-0.030, -0.088, -0.188), (0.458, 0.448, 0.450)
_COMPARED = {"alex": (0, 3, 6, 8, 10), "vgg": (2, 7, 14, 21, 28)}
"""The convolutions whose rectified outputs are compared, by torchvision's numbers."""
_POOLED = {"alex": {3: 3, 6: 3}, "vgg": dict.fromkeys((5, 10, 17, 24), 2)}
"""The convolutions that follow a max pooling, with its size."""


def _convolutions(net: Backbone) -> dict[int, nn.Conv2d]:
    if net == "alex":
        layers = {3: (64, 192, 5), 6: (192, 384, 3), 8: (384, 256, 3), 10: (256, 256, 3)}
        later = {number: nn.Conv2d(*sizes, padding=sizes[2] // 2) for number, sizes in layers.items()}
        return {0: nn.Conv2d(3, 64, 11, stride=4, padding=2), **later}
    numbers = (0, 2, 5, 7, 10, 12, 14, 17, 19, 21, 24, 26, 28)
    widths = (3, 64, 64, 128, 128, 256, 256, 256, *[512] * 6)
    return {number: nn.Conv2d(widths[i], widths[i + 1], 3, padding=1) for i, number in enumerate(numbers)}


class Lpips:
    """LPIPS with the backbone's weights in `path`. Raises UserError for wrong ones."""

    def __init__(self, net: Backbone, path: Path, device: str) -> None:
        self._net = net
        self._device = device
        with torch.random.fork_rng(devices=[]):  # the meta device would take longer, for its imports
            layers = _convolutions(net)
        backbone = nn.ModuleDict({str(number): layer for number, layer in layers.items()})
        with loading.naming_wrong_file(path, "LPIPS's backbone"):
            stored = loading.load_tensors(path)
            loading.fill_network(backbone, {name: stored[f"features.{name}"] for name in backbone.state_dict()})
        backbone.to(device)
        self._layers = {
            number: Convolution(layer).of_image if device == "cpu" and number else layer
            for number, layer in layers.items()
        }
        linear = loading.load_tensors(Path(str(distribution("lpips").locate_file(f"lpips/weights/v0.1/{net}.pth"))))
        self._linear = [linear[f"lin{number}.model.1.weight"].flatten().to(device) for number in range(5)]

    def features(self, rgb: Shaped[ndarray, "h w 3"]) -> Iterator[Strip]:
        """Yield the five feature maps of a frame in 0..255, with unit length at each position."""
        shift, scale = (torch.tensor(each, device=self._device).repeat(rgb.shape[1]) for each in (_SHIFT, _SCALE))
        rows = torch.from_numpy(rgb).to(self._device).flatten(1).float()  # broadcasting over 3 channels is slow
        image = as_batch(torch.addcmul((-1 - shift) / scale, rows, 2 / 255 / scale).view(rgb.shape))
        for number, layer in self._layers.items():
            if size := _POOLED[self._net].get(number):
                image = functional.max_pool2d(image, size, stride=2)
            image = layer(image).relu_()
            if number in _COMPARED[self._net]:
                yield as_strip(image) / (torch.linalg.vector_norm(as_strip(image), dim=-1, keepdim=True) + 1e-10)

    def distance(self, first: Iterable[Strip], second: Iterable[Strip]) -> float:
        """Return LPIPS of two frames, given their `features`."""
        layers = zip(first, second, self._linear, strict=True)
        return float(sum(((x - y).square_() @ linear).mean() for x, y, linear in layers))


def load(net: Backbone, device: str) -> Lpips:
    """Return LPIPS, which stays loaded. Raises `weights.MissingWeights` without the weights of its backbone."""
    return loaded(net, weights.find_weights(WEIGHTS[net]), device)


loaded = functools.cache(Lpips)
