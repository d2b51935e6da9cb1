"""Wrappers that give published networks the interface of OASIS: RGB clips in [-1, 1] as input and output."""

from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.model.tiling import Tiling

SCALE = 4
"""The upscaling factor of the published networks."""
CHUNK = 16
"""The default number of frames per chunk."""
OVERLAP = 16
"""Overlap of tiles in pixels, used if whole frames do not fit into memory."""


class PublishedNetwork(nn.Module):
    """Base class of the wrappers. `name` identifies the network in records."""

    place: Tensor

    def __init__(self, name: str, scale: int, network: nn.Module) -> None:
        super().__init__()
        self.name = name
        self.scale = scale
        self.network = network
        # Tracks the device and dtype, also of networks without parameters. Pickled models have it under this name.
        self.register_buffer("place", torch.zeros(()), persistent=False)

    @property
    def device(self) -> torch.device:
        """The device of the network."""
        return self.place.device

    @property
    def dtype(self) -> torch.dtype:
        """The dtype of the network."""
        return self.place.dtype

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a clip."""
        return self.network(lq)

    def tiling(self, height: int, width: int) -> Tiling:
        """Return a tiling that uses whole frames."""
        overlap = min(OVERLAP, height // 4, width // 4)
        frames = getattr(vars(self).get("forward"), "chunk_frames", CHUNK)  # key frames gain from longer chunks
        return Tiling(frames=frames, height=height, width=width, overlap_frames=0, overlap=overlap)

    def padded(self, size: tuple[int, int, int]) -> tuple[int, int, int]:
        """Return `size` unchanged: any internal padding is negligible."""
        return size


class SingleImage(PublishedNetwork):
    """A single-image network, which takes "1 3 h w" with values from 0 to `white`."""

    def __init__(self, name: str, scale: int, network: nn.Module, *, white: float = 1.0) -> None:
        super().__init__(name, scale, network)
        self.white = white

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale every frame on its own."""
        images = (lq + 1) * (self.white / 2)
        outputs = [(self.network(image) * (2 / self.white) - 1)[:, :, None] for image in images.unbind(2)]
        return outputs[0] if len(outputs) == 1 else torch.cat(outputs, dim=2)  # one frame can be large: no copy


class Recurrent(PublishedNetwork):
    """A recurrent network, which implements `features_ahead` and `upscale_forward`.

    The network's attribute `stored_channels` is the number of channels that it stores per frame until that frame is
    upscaled, or 0 if it looks only one frame ahead.
    """

    network: Any

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a whole clip."""
        frames = lq.unbind(2)
        steps = self.network.upscale_forward(frames, self.network.features_ahead(frames))
        return torch.stack([output for output, _ in steps], dim=2)


class Bicubic(nn.Module):
    """Fourfold bicubic enlargement (Keys 1981, a = -0.5), as MATLAB's imresize and Pillow do it."""

    def forward(self, image: Float[Tensor, "b 3 h w"]) -> Float[Tensor, "b 3 y x"]:
        """Return images, 4 times as large, in floating point."""
        # `antialias` changes nothing where images grow, but takes a = -0.5 in place of torch's -0.75.
        return F.interpolate(image, scale_factor=SCALE, mode="bicubic", antialias=True)


def conv3x3(inputs: int, outputs: int) -> nn.Conv2d:
    """Return a 3x3 convolution that preserves the spatial size."""
    return nn.Conv2d(inputs, outputs, 3, padding=1)
