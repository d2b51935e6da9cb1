"""Perceptual loss (feature distance in a frozen network), with three feature networks."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from einops import rearrange
from jaxtyping import Float
from torch import Tensor, nn

from oasis.data import weights
from oasis.errors import UserError
from oasis.score.metrics.loading import fill_network, load_tensors, naming_wrong_file
from oasis.train.stages import FEATURES

WIDTHS = (32, 64, 128, 128)
"""Channels of the random network's layers."""
VGG_AFTER = (3, 8, 15, 22, 29)
"""The layers of VGG-16 that LPIPS looks at; the last one needs frames of 16 pixels."""
SQUEEZENET_AFTER, SQUEEZENET_MEAN = (1, 4, 7, 9, 10, 11, 12), (123.68, 116.779, 103.939)
NORM_EPS = 0.1
"""Soft lower bound on feature norms; near zero, directions are noise and gradients are unbounded."""


class Features(nn.Module):
    """A frozen sequential network that returns the outputs of the layers listed in `after`.

    Inputs are RGB frames in [-1, 1] with sides of at least `side` pixels, normalised per channel by `mean` and `std`.
    """

    mean: Float[Tensor, "3 1 1"]
    std: Float[Tensor, "3 1 1"]

    def __init__(
        self, layers: nn.Sequential, after: tuple[int, ...], *, mean: Sequence[float], std: Sequence[float], side: int
    ) -> None:
        super().__init__()
        self.layers, self.after, self.side = layers, after, side
        self.register_buffer("mean", torch.tensor(mean)[:, None, None])
        self.register_buffer("std", torch.tensor(std)[:, None, None])
        self.eval().requires_grad_(False)

    def forward(self, frames: Float[Tensor, "n 3 h w"]) -> list[Float[Tensor, "n _c _y _x"]]:
        """Return the features of frames in [-1, 1]; ValueError if they are too small."""
        height, width = frames.shape[-2:]
        if min(height, width) < self.side:
            raise UserError(
                f"the perceptual loss needs frames of at least {self.side}x{self.side} pixels, got {height}x{width}"
            )
        outputs = []
        hidden = (frames - self.mean) / self.std
        for number, layer in enumerate(self.layers):
            hidden = layer(hidden)
            if number in self.after:
                outputs.append(hidden)
        return outputs


def perceptual_loss(
    network: Features, predicted: Float[Tensor, "b 3 t h w"], target: Float[Tensor, "b 3 t h w"]
) -> Float[Tensor, ""]:
    """Squared distance of the features of clips in [-1, 1], frame by frame; gradients reach `predicted` only.

    Per layer, the vector of channels at each position is scaled to length 1, as in LPIPS (Zhang et al. 2018, arXiv
    1801.03924) without its learned weights; squared distances are averaged over positions and frames, then over layers.
    Computed in the type of the network's weights (float32 unless it was converted), under autocast too.
    """
    with torch.autocast(predicted.device.type, enabled=False):
        predicted_features = network(_frames_of_clip(predicted, network))
        with torch.no_grad():
            target_features = network(_frames_of_clip(target, network))
        layers = [
            (_normalise_channels(a) - _normalise_channels(b)).square().sum(dim=1).mean()
            for a, b in zip(predicted_features, target_features, strict=True)
        ]
        return torch.stack(layers).mean()


def load_features(name: str) -> Features:
    """Return a network of `FEATURES`, or SqueezeNet from the file `name`; `MissingWeights` without those of VGG-16."""
    if name in FEATURES:
        return {"random": random_features, "vgg16": vgg_features}[name]()
    if not Path(name).is_file():
        allowed = f"{', '.join(FEATURES)}, or a weights file of SqueezeNet 1.1"
        raise UserError(f"unknown feature network {name!r}; use {allowed}")
    return squeezenet_features(Path(name))


def features_without_values(name: str) -> Features:
    """Return the layers of `load_features` on the meta device. That needs no download."""
    from torchvision.models import vgg16

    if name != "vgg16":
        return load_features(name).to("meta")
    with torch.device("meta"):
        layers = vgg16(init_weights=False).features[: VGG_AFTER[-1] + 1]
        return Features(layers, VGG_AFTER, mean=3 * [0.0], std=3 * [1.0], side=16)


def random_features(seed: int = 0) -> Features:
    """Return four convolutions of 3x3 pixels with stride 2, each followed by a ReLU, with random orthogonal weights.

    No file, no licence. Much of what a perceptual loss gives comes from the structure of its network: with random
    weights, super-resolution came out on par with trained ones (Liu et al. 2021, arXiv 2103.10571), and textures and
    styles can be made (He et al. 2016, arXiv 1606.04801). As a quality metric, random features are well below
    trained ones (Zhang et al. 2018).

    Rows of a layer's weights, or its columns where there are more rows, are orthogonal with a gain of sqrt(2), which
    keeps variances through a ReLU; biases are zero.
    """
    generator = torch.Generator().manual_seed(seed)
    layers: list[nn.Module] = []
    for inputs, outputs in zip((3, *WIDTHS), WIDTHS, strict=False):
        layer = nn.utils.skip_init(nn.Conv2d, inputs, outputs, 3, stride=2, padding=1)
        nn.init.orthogonal_(layer.weight, gain=2**0.5, generator=generator)
        nn.init.zeros_(layer.bias)
        layers += [layer, nn.ReLU()]
    return Features(nn.Sequential(*layers), tuple(range(1, len(layers), 2)), mean=3 * [0.0], std=3 * [1.0], side=1)


def vgg_features() -> Features:
    """Return torchvision's VGG-16 without its classifier, the trunk of LPIPS, with the published weights `vgg16`."""
    from torchvision.models import vgg16

    tensors = load_tensors(weights.find_weights("vgg16"))
    state = {name: tensor for name, tensor in tensors.items() if name.startswith("features.")}
    mean, std = (0.485, 0.456, 0.406), (0.229, 0.224, 0.225)  # of ImageNet, in [0, 1]
    return _features_of_trained_network(
        vgg16, state, VGG_AFTER, mean=[2 * value - 1 for value in mean], std=[2 * value for value in std], side=16
    )


def squeezenet_features(path: Path) -> Features:
    """Return SqueezeNet 1.1 (Iandola et al. 2016, arXiv 1602.07360) as trained in Caffe, without its classifier.

    `path` holds the feature weights under torchvision's names. The first layer expects RGB in 0..255 minus ImageNet's
    means. torchvision's own checkpoint expects another range, and is rejected because it has a classifier.
    """
    from torchvision.models import squeezenet1_1

    mean = [value / 127.5 - 1 for value in SQUEEZENET_MEAN]
    with naming_wrong_file(path, "SqueezeNet 1.1's features"):
        return _features_of_trained_network(
            squeezenet1_1, load_tensors(path), SQUEEZENET_AFTER, mean=mean, std=3 * [1 / 127.5], side=17
        )


def _features_of_trained_network(
    build: Callable[..., nn.Module], state: Mapping[str, Tensor], after: tuple[int, ...], **options: Any
) -> Features:
    with torch.device("meta"):
        network: Any = build(weights=None)
    del network.classifier
    fill_network(network, dict(state))
    for module in network.modules():
        if isinstance(module, nn.ReLU):
            module.inplace = False  # would overwrite the collected features
    return Features(network.features[: after[-1] + 1], after, **options)


def _frames_of_clip(clip: Float[Tensor, "b 3 t h w"], network: Features) -> Float[Tensor, "n 3 h w"]:
    return rearrange(clip, "b c t h w -> (b t) c h w").to(network.mean.dtype)


def _normalise_channels(vectors: Float[Tensor, "n c h w"]) -> Float[Tensor, "n c h w"]:
    return vectors * (vectors.square().sum(dim=1, keepdim=True) + NORM_EPS * NORM_EPS).rsqrt()
