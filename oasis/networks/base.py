"""Published networks with the calls of ours: clips of RGB in [-1, 1] in and out."""

from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.model.tiling import Tiling

SCALE = 4
"""What the published networks enlarge by."""
CHUNK = 16
"""Frames that are written together where nothing else decides it."""
OVERLAP = 16
"""Pixels that tiles share where whole frames do not fit into memory."""


class PublishedNetwork(nn.Module):
    """What all have in common; `name` is what records call it."""

    place: Tensor

    def __init__(self, name: str, scale: int, network: nn.Module) -> None:
        super().__init__()
        self.name = name
        self.scale = scale
        self.network = network
        self.register_buffer("place", torch.zeros(()), persistent=False)  # bicubic has no weights that are somewhere

    @property
    def device(self) -> torch.device:
        """Where it computes."""
        return self.place.device

    @property
    def dtype(self) -> torch.dtype:
        """What it computes in."""
        return self.place.dtype

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a clip."""
        return self.network(lq)

    def tiling(self, height: int, width: int) -> Tiling:
        """Return whole frames."""
        overlap = min(OVERLAP, height // 4, width // 4)
        return Tiling(frames=CHUNK, height=height, width=width, overlap_frames=0, overlap=overlap)

    def padded(self, size: tuple[int, int, int]) -> tuple[int, int, int]:
        """Return the size: what a network pads inside changes little."""
        return size


class SingleImage(PublishedNetwork):
    """A network that takes one image "1 3 h w" at a time, from 0 to `white`."""

    def __init__(self, name: str, scale: int, network: nn.Module, *, white: float = 1.0) -> None:
        super().__init__(name, scale, network)
        self.white = white

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale every frame on its own."""
        images = (lq + 1) * (self.white / 2)
        outputs = [(self.network(image) * (2 / self.white) - 1)[:, :, None] for image in images.unbind(2)]
        return outputs[0] if len(outputs) == 1 else torch.cat(outputs, dim=2)  # one frame can be large: no copy


class Recurrent(PublishedNetwork):
    """A network that passes features through the whole clip, by `features_ahead` and `upscale_forward`.

    Its `kept` is how many channels it keeps of every frame until that is done, 0 if it looks only one frame ahead.
    """

    network: Any

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a whole clip."""
        frames = lq.unbind(2)
        return torch.stack(
            [output for output, _ in self.network.upscale_forward(frames, self.network.features_ahead(frames))], dim=2
        )


class Bicubic(nn.Module):
    """Fourfold bicubic enlargement (Keys 1981, a = -0.5), as MATLAB's imresize and Pillow do it."""

    def forward(self, image: Float[Tensor, "b 3 h w"]) -> Float[Tensor, "b 3 y x"]:
        """Return images, 4 times as large, in floating point."""
        # `antialias` changes nothing where images grow, but takes a = -0.5 in place of torch's -0.75.
        return F.interpolate(image, scale_factor=SCALE, mode="bicubic", antialias=True)


def conv3x3(inputs: int, outputs: int) -> nn.Conv2d:
    """Return a convolution that keeps the size."""
    return nn.Conv2d(inputs, outputs, 3, padding=1)
