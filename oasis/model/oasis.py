"""The OASIS model (arXiv 2509.23980): video super-resolution with a single diffusion step.

1. Pixel-unshuffle folds the LQ clip onto the latent grid, replacing the VAE encoder (`unshuffle.py`).
2. The transformer runs once, at a fixed timestep. Each head attends to the clip, its frame or a window (`dit.py`).
3. The predicted velocity gives the clean latents.
4. The VAE decoder converts them to pixels (`wan_decoder.py`).

Submodules, devices, tiling and cached constants are in `network.py`.
"""

from typing import Any

import torch
import torch.nn.functional as F
from einops import reduce
from jaxtyping import Float
from torch import Tensor
from torch.overrides import TorchFunctionMode

from oasis.core.runs.sections import section
from oasis.model.configs import OasisConfig
from oasis.model.dit import Probe
from oasis.model.network import Network
from oasis.model.unshuffle import crop_clip, pad_clip, unshuffle
from oasis.model.vae import upscale_bicubically

COLOUR_BOX = 5
"""Side, in LQ pixels, of the box filter that is applied twice; finer detail and noise are not transferred."""


class Oasis(Network):
    """One-step video super-resolution: unshuffle, transformer, decoder."""

    def forward(self, lq: Float[Tensor, "b 3 t h w"]) -> Float[Tensor, "b 3 t y x"]:
        """Upscale clips in [-1, 1] of any length and size; `scale` times the size comes back, clamped to [-1, 1]."""
        padded = pad_clip(lq, self.scale, self.config.dit.patch)
        latents = self.latents(padded) if self.graphed is None else self.graphed(padded)
        clip = self.decode(latents, padded)
        return crop_clip(clip, lq.shape[2:], self.scale).clamp(-1, 1)

    def latents(self, lq: Float[Tensor, "b 3 t h w"], *, probe: Probe | None = None) -> Float[Tensor, "b c t4 h8 w8"]:
        """Return the normalised clean latents of padded LQ clips (`pad_clip`) in [-1, 1]."""
        with section("unshuffle"):
            folded = unshuffle(lq, self.scale)
        with section("dit"):
            predicted = self.dit(folded, self.condition(), probe=probe)
        return self.add_skip(folded, predicted)

    def add_skip(
        self, folded: Float[Tensor, "b i t4 h8 w8"], predicted: Float[Tensor, "b c t4 h8 w8"]
    ) -> Float[Tensor, "b c t4 h8 w8"]:
        """Return the clean latents that the transformer's prediction for an unshuffled clip means."""
        if self.skip is None:
            return predicted
        with section("skip"):
            z = self.skip(folded)  # the latents that the step starts from: a linear map of the pixels
            if self.config.velocity:  # Wan's v = noise - clean, and z = clean + sigma * v
                return z - self.config.sigma * predicted
            return z + predicted * self.skip.residual_std[:, None, None, None]  # the tiny model predicts z's error

    def decode(
        self, latents: Float[Tensor, "b c t4 h8 w8"], lq: Float[Tensor, "b 3 t h w"]
    ) -> Float[Tensor, "b 3 t y x"]:
        """Return the clip of latents, not clamped."""
        clip = self.run_decoder(latents, lq)
        return with_colours_of(lq, clip, self.scale) if self.config.colours == "input" else clip


def network_without_values(config: OasisConfig) -> Oasis:
    """Return a network on torch's meta device: its tensors have shapes, and take no memory."""
    with torch.device("meta"), _SkipInitialisers():
        return Oasis(config)


class _SkipInitialisers(TorchFunctionMode):
    """Skips `torch.nn.init`, which on the meta device sets nothing but imports SymPy, for about a second."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if getattr(func, "__module__", None) == "torch.nn.init":
            return args[0] if args else kwargs["tensor"]
        return func(*args, **(kwargs or {}))


def with_colours_of(
    lq: Float[Tensor, "b 3 t h w"], clip: Float[Tensor, "b 3 t y x"], scale: int
) -> Float[Tensor, "b 3 t y x"]:
    """Return an upscaled clip with the low frequencies of the bicubically upscaled `lq` in place of its own.

    This matches its brightness and hue to the input, which also removes drift between tiles.
    """
    with section("bicubic"):
        drift = lq - reduce(clip, "b c t (h fh) (w fw) -> b c t h w", "mean", fh=scale, fw=scale)
        frames = drift.flatten(1, 2)
        for _ in range(2):
            frames = F.avg_pool2d(frames, COLOUR_BOX, stride=1, padding=COLOUR_BOX // 2, count_include_pad=False)
        return clip + upscale_bicubically(frames.reshape_as(drift), scale)
