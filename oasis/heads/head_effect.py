"""Measure how much restricting heads, or another change to a model, changes its output on one clip."""

from typing import Any

from jaxtyping import Float, UInt8
from torch import Tensor

from oasis.heads.models import DenseForward
from oasis.heads.models.description import Changes
from oasis.score.metrics.of_tensors import lpips, psnr_y
from oasis.score.metrics.psnr import psnr_from_mse


class EffectMeter:
    """Compares changed outputs of one clip with the unchanged output and, if there is one, with the ground truth.

    An effect has the columns of `tables.Harm` that say how outputs differ, and `psnr_y`: psnr@y to the ground truth in
    dB, None without one.
    """

    def __init__(self, unchanged: DenseForward, gt: UInt8[Tensor, "t 3 y x"] | None) -> None:
        self.dense = unchanged
        self.latents = unchanged.latents.double()
        self.variance = float(self.latents.var(correction=0))
        self.clip = unchanged.pixels(unchanged.latents).double()
        # No ground truth if the model's scale differs from the clips'.
        self.gt = gt if gt is not None and gt.shape == self.clip.shape else None
        self.psnr_y = self._psnr_y(self.clip)

    def effect_of(self, changes: Changes) -> dict[str, Any]:
        """Return the effect of other patterns in some heads."""
        return self.effect_of_latents(self.dense.changed(changes))

    def effect_of_latents(self, latents: Float[Tensor, "1 c t h w"]) -> dict[str, Any]:
        """Return the effect of a change, from the changed latents."""
        clip = self.dense.pixels(latents).double()
        latent_mse = float((latents.double() - self.latents).square().mean())
        pixel_mse = float((clip - self.clip).square().mean())
        return {
            "latent_mse": latent_mse,
            "latent_mse_rel": latent_mse / self.variance,
            "pixel_mse": pixel_mse,
            "psnr_to_dense": psnr_from_mse(pixel_mse, data_range=1),
            "psnr_y": self._psnr_y(clip),
        }

    def _psnr_y(self, clip: Float[Tensor, "t 3 y x"]) -> float | None:
        return None if self.gt is None else psnr_y(clip, self.gt)

    def lpips_of(self, changes: Changes, device: str) -> float | None:
        """Return the mean LPIPS to the ground truth with some heads changed; None without it or without LPIPS."""
        if self.gt is None:
            return None
        return lpips(self.dense.pixels(self.dense.changed(changes)).float(), self.gt, device)
