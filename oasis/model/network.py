"""Base class of the OASIS network: submodules, device, tiling and cached constants."""

from collections.abc import Callable
from typing import NamedTuple, Self

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.core.runs.sections import section
from oasis.errors import UserError
from oasis.model.configs import OasisConfig
from oasis.model.dit import Conditioning, DiT
from oasis.model.feather import tile_spans
from oasis.model.skip import LinearSkip
from oasis.model.tiling import Tiling, padded_size
from oasis.model.vae import SmallVAE, build_decoder, upscale_bicubically
from oasis.model.wan_decoder import WanDecoder


class Tiles(NamedTuple):
    """Rows and columns of latents that a decoder takes at a time, and how many of them neighbours share."""

    size: tuple[int, int]
    overlap: int


class Network(nn.Module):
    """The submodules and runtime state of an OASIS network; `oasis.model.oasis.Oasis` adds the forward pass.

    Until `fold_constants`, the parts that only timestep and prompt feed are evaluated in every forward.
    """

    def __init__(self, config: OasisConfig) -> None:
        super().__init__()
        self.config = config
        self.name, self.scale = config.name, config.scale
        self.prompt = nn.Parameter(torch.zeros(1, config.prompt_tokens, config.dit.text_dim))
        self.dit = DiT(config.dit)
        self.skip = LinearSkip(config) if config.skip else None
        self.vae = build_decoder(config)
        self._folded: Conditioning | None = None
        self.graphed: Callable[[Tensor], Tensor] | None = None
        """Replaces `latents` in `forward`: the same step in CUDA graphs (`oasis.model.cuda_graphs`)."""
        self.decoder_tiles: Tiles | None = None

    @property
    def device(self) -> torch.device:
        """Where its weights are."""
        return self.prompt.device

    @property
    def dtype(self) -> torch.dtype:
        """The dtype of its weights."""
        return self.prompt.dtype

    def tiling(self, height: int, width: int) -> Tiling:
        """Return the tiles to use by default, which callers halve where memory runs out.

        They have the size that the model was trained at, if its configuration names one. Tiles change the
        output, so they are the same on every device.
        """
        return Tiling() if self.config.tile is None else Tiling.of(*self.config.tile)

    def padded(self, size: tuple[int, int, int]) -> tuple[int, int, int]:
        """Return the (t, h, w) that an LQ clip is padded to."""
        return padded_size(size, self.config.scale, self.config.dit.patch)

    def run_decoder(
        self, latents: Float[Tensor, "b c t4 h8 w8"], lq: Float[Tensor, "b 3 t h w"]
    ) -> Float[Tensor, "b 3 t y x"]:
        """Return the clip of latents, not clamped.

        In strong motion or across a cut, the small VAE's latents hold little of a group of frames. The part of the clip
        outside their span is taken from the bicubically upscaled `lq`; within the span the latents are the better
        estimate.
        """
        with section("decoder"):
            if isinstance(self.vae, WanDecoder):
                tile, overlap = self.decoder_tiles or (None, 0)
                return self.vae.decode(latents, tile=tile, overlap=overlap)
            clip = self.vae.decode(latents, lq)
            if not isinstance(self.vae, SmallVAE):
                return clip
        with section("bicubic"):
            upscaled = upscale_bicubically(lq, self.config.scale)
            return clip + upscaled - self.vae.decode_linearly(self.vae.encode(upscaled))

    def set_decoder_tiles(self, size: tuple[int, int], overlap: int) -> None:
        """Let the Wan decoder work in tiles of `size` (rows, columns of latents) that share `overlap`.

        UserError for other decoders, and for tiles that share half of their size or more.
        """
        if not isinstance(self.vae, WanDecoder):
            raise UserError(
                f"tiled decoding needs a decoder of kind 'wan', but {self.config.name!r} has one of kind "
                f"{self.config.vae.kind!r}; decode it without tiles"
            )
        for side in size:
            tile_spans(side, side, overlap)
        self.decoder_tiles = Tiles(size, overlap)

    def condition(self) -> Conditioning:
        """Return everything that depends on timestep and prompt alone, from the folded constants if there are any."""
        if self._folded is not None:
            return self._folded
        timestep = torch.full((1,), self.config.timestep, dtype=torch.float64, device=self.prompt.device)
        return self.dit.condition(timestep, self.prompt)

    @torch.no_grad()
    def fold_constants(self) -> None:
        """Evaluate modulation and cross-attention keys and values now, once; the weights must not change afterwards."""
        self._folded = None
        self._folded = self.condition()

    def unfold_constants(self) -> None:
        """Forget the constants, so that modulation and cross-attention follow the weights again."""
        self._folded = None

    def _apply(self, fn: Callable[[Tensor], Tensor], recurse: bool = True) -> Self:
        """Move or convert the folded constants together with the weights; UserError after CUDA graph capture."""
        if self.graphed is not None:
            raise UserError(
                "a network cannot be moved or converted after its CUDA graphs were captured; call .to() first"
            )
        super()._apply(fn, recurse)
        if self._folded is not None:
            self._folded = Conditioning._make(None if tensor is None else fn(tensor) for tensor in self._folded)
        return self
