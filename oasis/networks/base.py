"""Wrappers that give published networks the interface of OASIS: RGB clips in [-1, 1] as input and output."""

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Self

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.core.runs.seeding import seeded
from oasis.model.tiling import Tiling
from oasis.networks import traits
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.stack.build import upscale_frames
from oasis.networks.stack.capabilities import Capabilities
from oasis.networks.state import preserved_state

SCALE = 4
"""The upscaling factor of the published networks."""
CHUNK, KEY_FRAME_CHUNK = 16, 33
"""The default number of frames per chunk. With key frames, its first and last frame always get the network."""
OVERLAP = 16
"""Overlap of tiles in pixels, used if whole frames do not fit into memory."""


class PublishedNetwork(nn.Module):
    """Base class of the wrappers. `name` identifies the network in records."""

    place: Tensor
    key_frames: KeyFrameSettings | None = None
    is_channels_last_on_cpu = False

    def __init__(self, name: str, scale: int, network: nn.Module) -> None:
        super().__init__()
        self.name = name
        self.scale = scale
        self.network = network
        # Tracks the device and dtype, also of networks without parameters.
        self.register_buffer("place", torch.zeros(()), persistent=False)

    @property
    def capabilities(self) -> Capabilities:
        """What the network can do; by default, that of a diffusion model."""
        return self._declare(is_tiled=True)

    def _declare(self, **declared: Any) -> Capabilities:
        return Capabilities(
            scale=self.scale,
            key_frames=self.key_frames,
            isolated=self.isolated,
            crop_radius=partial(traits.measure_receptive_field, self),
            takes_crops=partial(traits.takes_crops, self),
            is_deterministic=partial(traits.is_deterministic, self),
            **declared,
        )

    def with_channels_last_on_cpu(self) -> Self:
        """Store the weights channels last on a CPU, where that is faster. On a GPU, it pays only with tensor cores."""
        self.is_channels_last_on_cpu = True
        self.use_layout_for("cpu")
        return self

    def use_layout_for(self, device_type: str) -> None:
        """Give the weights the layout that they have on a kind of device."""
        if self.is_channels_last_on_cpu:
            self.network.to(memory_format=torch.channels_last if device_type == "cpu" else torch.contiguous_format)

    def _apply(self, fn: Callable[[Tensor], Tensor], recurse: bool = True) -> Self:
        was_on_gpu = self.place.is_cuda
        super()._apply(fn, recurse)
        if self.place.is_cuda != was_on_gpu:
            self.use_layout_for(self.device.type)
        return self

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

    def pieces(self, lq: Float[Tensor, "1 3 t h w"]) -> Iterator[Float[Tensor, "3 y x"]]:
        """Yield the frames that `forward` gives without key frames, each as early as possible."""
        for piece in lq.split(self.capabilities.max_frames or lq.shape[2], dim=2):
            yield from self.forward(piece)[0].unbind(1)

    @contextlib.contextmanager
    def isolated(self) -> Iterator[None]:
        """Let the calls in a block leave no trace in the network or in the random generators."""
        with seeded(), preserved_state(self):
            yield

    def _on_key_frames(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"] | None:
        """Return what `oasis upscale` gives with key frames; None for gradients, batches, traces and meta tensors."""
        if self.key_frames is None or lq.shape[2] < 3 or len(lq) > 1 or lq.is_meta:
            return None
        is_trained = torch.is_grad_enabled() and any(tensor.requires_grad for tensor in (lq, *self.parameters()))
        if is_trained or torch.compiler.is_compiling() or torch.jit.is_tracing():  # type: ignore[attr-defined]
            return None
        clip = lq.new_empty(lq.shape[2], self.scale * lq.shape[3], self.scale * lq.shape[4], 3).permute(0, 3, 1, 2)
        for output in upscale_frames(self, lq[0].transpose(0, 1).cpu(), check=False):  # cuts are found on the CPU
            clip[output.source.number] = output.pixels
        return clip.transpose(0, 1)[None]

    def tiling(self, height: int, width: int) -> Tiling:
        """Return a tiling that uses whole frames."""
        overlap = min(OVERLAP, height // 4, width // 4)
        frames = KEY_FRAME_CHUNK if self.key_frames else CHUNK
        return Tiling(frames=frames, height=height, width=width, overlap_frames=0, overlap=overlap)

    def padded(self, size: tuple[int, int, int]) -> tuple[int, int, int]:
        """Return `size` unchanged: any internal padding is negligible."""
        return size


class SingleImage(PublishedNetwork):
    """A single-image network, which takes "1 3 h w" with values from 0 to `white`."""

    def __init__(self, name: str, scale: int, network: nn.Module, *, white: float = 1.0) -> None:
        super().__init__(name, scale, network)
        self.white = white

    @property
    def capabilities(self) -> Capabilities:
        """What the network can do."""
        return self._declare(context="none", max_frames=1)

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale every frame on its own."""
        if (clip := self._on_key_frames(lq)) is not None:
            return clip
        images = (lq + 1) * (self.white / 2)
        outputs = [(self.network(image) * (2 / self.white) - 1)[:, :, None] for image in images.unbind(2)]
        return outputs[0] if len(outputs) == 1 else torch.cat(outputs, dim=2)  # one frame can be large: no copy


class Recurrent(PublishedNetwork):
    """A recurrent network that implements `oasis.networks.stack.capabilities.Recurrence`."""

    network: Any

    @property
    def capabilities(self) -> Capabilities:
        """What the network can do."""
        return self._declare(context="recurrent", max_frames=1, recurrence=self.network)

    def pieces(self, lq: Float[Tensor, "1 3 t h w"]) -> Iterator[Float[Tensor, "3 y x"]]:
        """Yield the frames of the forward pass."""
        frames = lq.unbind(2)
        return (output[0] for output, _ in self.network.upscale_forward(frames, self.network.features_ahead(frames)))

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a whole clip."""
        frames = lq.unbind(2)
        steps = self.network.upscale_forward(frames, self.network.features_ahead(frames))
        return torch.stack([output for output, _ in steps], dim=2)


class Bicubic(nn.Module):
    """Bicubic enlargement (Keys 1981, a = -0.5), as MATLAB's imresize and Pillow do it."""

    def __init__(self, scale: int = SCALE) -> None:
        super().__init__()
        self.scale = scale

    def forward(self, image: Float[Tensor, "b 3 h w"]) -> Float[Tensor, "b 3 y x"]:
        """Return the enlarged images, in floating point."""
        # `antialias` changes nothing where images grow, but takes a = -0.5 in place of torch's -0.75.
        return F.interpolate(image, scale_factor=self.scale, mode="bicubic", antialias=True)


def conv3x3(inputs: int, outputs: int) -> nn.Conv2d:
    """Return a 3x3 convolution that preserves the spatial size."""
    return nn.Conv2d(inputs, outputs, 3, padding=1)
