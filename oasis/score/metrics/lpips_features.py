"""LPIPS v0.1 (Zhang et al. 2018) as a distance of features, so that those of a frame serve several comparisons.

The linear layers are those of the package lpips, whose forward pass is the reference. It takes seconds to import.
"""

from collections.abc import Iterable, Iterator
from importlib.metadata import distribution
from pathlib import Path
from typing import Literal

import torch
from jaxtyping import Float
from torch import Tensor, nn
from torch.nn import functional

from oasis.data import weights
from oasis.score.metrics import loading
from oasis.score.metrics.batch import Pixels
from oasis.score.metrics.strips import Convolution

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
        shift, scale = torch.tensor([_SHIFT, _SCALE])
        self._normalisation = torch.stack([(-1 - shift) / scale, 2 / 255 / scale]).to(device)
        self._layout = torch.channels_last if device == "cpu" else torch.contiguous_format  # the faster in float32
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
        self._linear = torch.cat([linear[f"lin{number}.model.1.weight"].flatten() for number in range(5)]).to(device)

    def features(self, frames: Pixels) -> Iterator[Float[Tensor, "n c y x"]]:
        """Yield the five feature maps of frames, with unit length at each position. A CPU takes a single frame."""
        offset, gain = self._normalisation.repeat(1, frames.shape[2])  # broadcasting over 3 channels is slow
        images = torch.addcmul(offset, frames.flatten(2).float(), gain).view(frames.shape).permute(0, 3, 1, 2)
        images = images.contiguous(memory_format=self._layout)
        for number, layer in self._layers.items():
            if size := _POOLED[self._net].get(number):
                images = functional.max_pool2d(images, size, stride=2)
            images = layer(images).relu_()
            if number in _COMPARED[self._net]:
                yield images / torch.linalg.vector_norm(images, dim=1, keepdim=True).add_(1e-10)

    def distance(self, first: Iterable[Tensor], second: Iterable[Tensor]) -> Float[Tensor, "n"]:
        """Return LPIPS of some frames to as many others, or to one, given their `features`."""
        means = [(x - y).square_().mean(dim=(2, 3)) for x, y in zip(first, second, strict=True)]
        return (torch.cat(means, dim=1).double() * self._linear).sum(dim=1)


def load(net: Backbone, device: str) -> Lpips:
    """Return LPIPS, which stays loaded. Raises `weights.MissingWeights` without the weights of its backbone."""
    return loaded(net, weights.find_weights(WEIGHTS[net]), device)


loaded = loading.kept_loaded(Lpips)
