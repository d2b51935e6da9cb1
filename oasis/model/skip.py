"""The linear skip connection from LQ pixels to latents, around the transformer."""

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.model.configs import OasisConfig


class LinearSkip(nn.Module):
    """A linear map from 3x3 neighbourhoods of the unshuffled LQ clip to the latents, fitted by least squares.

    The transformer then only learns what a linear filter cannot do. `residual_std` is the standard deviation of the
    error of `estimate` in each latent channel. Around a transformer that predicts a velocity, the filter gives
    1 - sigma times the estimate: that is the share of clean latents in what it was pretrained to read at its timestep.
    """

    residual_std: Float[Tensor, "c"]

    def __init__(self, config: OasisConfig) -> None:
        super().__init__()
        self.filter = nn.Conv2d(config.dit.in_channels, config.dit.out_channels, 3)
        self.register_buffer("residual_std", torch.ones(config.dit.out_channels))
        self.share = config.clean_share

    def forward(self, folded: Float[Tensor, "b i t h w"]) -> Float[Tensor, "b c t h w"]:
        """Filter every latent frame; borders are repeated."""
        frames = [self.filter(F.pad(frame, (1, 1, 1, 1), mode="replicate")) for frame in folded.unbind(2)]
        return torch.stack(frames, dim=2)

    def estimate(self, folded: Float[Tensor, "b i t h w"]) -> Float[Tensor, "b c t h w"]:
        """Return the linear estimate of the clean latents, which a trained network has to beat."""
        return self.forward(folded) / self.share
