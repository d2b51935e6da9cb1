"""Remove the rounding noise of int8 from the flat regions of an output, where nothing masks it.

It is a local Wiener filter on an image pyramid: a band fades out where it has hardly more energy than the noise has.
Edges and textures pass unchanged.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

FACTORS = (4, 2, 2)
"""By which each level of the pyramid is smaller than the previous one."""
NOISE_QUANTILE = 0.25
"""Of the local energy of the error. Higher quantiles lie at edges, where the error is larger but masked."""
MARGIN = 2.5
"""A band keeps half of its amplitude where it has this many times the energy of the noise."""
Image = Float[Tensor, "n 3 y x"]


@dataclass(frozen=True)
class NoiseFilter:
    """A forward hook for a loaded model. `noise` is the root mean square of the noise in each band, in 0..1."""

    noise: tuple[float, ...]

    @classmethod
    def fit(cls, errors: Sequence[Image]) -> "NoiseFilter":
        """Measure the noise in the differences between some int8 outputs and their float outputs."""
        noise = []
        for factor in FACTORS:
            coarse = [_down(error, factor) for error in errors]
            bands = (error - _up(low, error) for error, low in zip(errors, coarse, strict=True))
            energies = torch.cat([_energy(band, factor).flatten() for band in bands])
            noise.append(max(float(energies.nanquantile(NOISE_QUANTILE).sqrt()), 1e-6))
            errors = coarse
        return cls(tuple(noise))

    def __call__(self, _: nn.Module, __: Any, clip: Float[Tensor, "b 3 t y x"]) -> Float[Tensor, "b 3 t y x"]:
        """Filter the output of a loaded model, which is in [-1, 1]."""
        return 2 * self.apply(clip.transpose(1, 2) / 2).transpose(1, 2)

    def apply(self, frames: Float[Tensor, "... 3 y x"]) -> Float[Tensor, "... 3 y x"]:
        """Filter frames in 0..1."""
        if frames.ndim == 4:
            return self._filter(frames, 0)
        return self._filter(frames.flatten(0, -4), 0).reshape(frames.shape)

    def _filter(self, image: Image, level: int) -> Image:
        if level == len(FACTORS):
            return image
        band = image - _up(self._filter(_down(image, FACTORS[level]), level + 1), image)
        energy = _energy(band * (1 / self.noise[level]), FACTORS[level]) / MARGIN
        return image - band * _up(1 / (1 + energy * energy), image)


def filters_of(model: nn.Module) -> dict[int, NoiseFilter]:
    """Return the noise filters among the forward hooks of a model, by their keys."""
    return {key: hook for key, hook in model._forward_hooks.items() if isinstance(hook, NoiseFilter)}


def _energy(band: Image, factor: int) -> Float[Tensor, "n 1 h w"]:
    return _down((band * band).mean(1, keepdim=True), factor)


def _down(image: Tensor, factor: int) -> Tensor:
    """Average overlapping windows, which are centred where `_up` expects them. Even one pixel fills a window."""
    padded = F.pad(image, [factor // 2, factor // 2 + factor - 1] * 2, mode="replicate")
    return F.avg_pool2d(padded, 2 * factor, factor)


def _up(coarse: Tensor, like: Tensor) -> Tensor:
    """Enlarge each channel as an image of its own: OpenVINO would pad three channels to eight, at thrice the time."""
    planes = F.interpolate(coarse.reshape(-1, 1, *coarse.shape[2:]), like.shape[2:], mode="bilinear")
    return planes.reshape(like.shape[0], -1, *like.shape[2:])
