"""Remove the rounding noise of int8 from the flat regions of an output, where nothing masks it.

It is a local Wiener filter on an image pyramid: a band fades out where it has hardly more energy than the noise has.
Edges and textures pass unchanged, and flat regions keep most of the finest grain that the float network gives them.
"""

import bisect
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

FACTORS = (4, 2, 2)
"""By which each level of the pyramid is smaller than the previous one."""
FLAT_SHARE = 0.25
"""The noise is measured on this share of the calibration frames, the flattest. At edges it is larger, but masked."""
MARGIN = 3.5
"""A band keeps half of its amplitude where it has this many times the energy of the noise."""
GRAINS, NOISY, KEPT = [step / 40 for step in range(41)], 1.2, 0.75
"""Where noise makes a frame `NOISY` times as sharp, the least grain that leaves `KEPT` is chosen: more flickers."""
Image = Float[Tensor, "n 3 y x"]


@dataclass(frozen=True)
class NoiseFilter:
    """A forward hook for a loaded model.

    Attributes:
        noise: The root mean square of the noise in each band, in 0..1.
        grain: The share of the highest frequencies of the removed luma that is put back.
    """

    noise: tuple[float, ...]
    grain: float = 0.0

    @classmethod
    def fit(cls, outputs: Sequence[Image], exact: Sequence[Image]) -> "NoiseFilter":
        """Return the filter for a model, given some of its outputs in int8 and in float."""
        errors = [output - target for output, target in zip(outputs, exact, strict=True)]
        levels = zip(_band_energies(errors), _band_energies(exact), strict=True)
        flat = (noise[signal <= signal.nanquantile(FLAT_SHARE)] for noise, signal in levels)
        fitted = cls(tuple(max(1e-6, float(noise.nanmedian().sqrt())) for noise in flat))

        def is_sharp(grain: float) -> bool:
            for output, target in zip(outputs, map(_sharpness, exact), strict=True):
                surplus = _sharpness(replace(fitted, grain=grain).apply(output)) - KEPT * target
                if surplus[_sharpness(output) > NOISY * target].sum() < 0:
                    return False
            return True

        return replace(fitted, grain=GRAINS[bisect.bisect_left(GRAINS, True, hi=len(GRAINS) - 1, key=is_sharp)])

    def __call__(self, _: nn.Module, __: Any, clip: Float[Tensor, "b 3 t y x"]) -> Float[Tensor, "b 3 t y x"]:
        """Filter the output of a loaded model, which is in [-1, 1]."""
        return 2 * self.apply(clip.transpose(1, 2) / 2).transpose(1, 2)

    def apply(self, frames: Float[Tensor, "... 3 y x"]) -> Float[Tensor, "... 3 y x"]:
        """Filter frames in 0..1."""
        if frames.ndim > 4:
            return self.apply(frames.flatten(0, -4)).reshape(frames.shape)
        smooth = self._filter(frames, 0)
        return smooth + self.grain / 5 * _laplacian((frames - smooth).mean(1, keepdim=True))

    def _filter(self, image: Image, level: int) -> Image:
        if level == len(FACTORS):
            return image
        band = image - _up(self._filter(_down(image, FACTORS[level]), level + 1), image)
        energy = _energy(band * (1 / self.noise[level]), FACTORS[level]) / MARGIN
        return image - band * _up(1 / (1 + energy.square().square()), image)


def filters_of(model: nn.Module) -> dict[int, NoiseFilter]:
    """Return the noise filters among the forward hooks of a model, by their keys."""
    return {key: hook for key, hook in model._forward_hooks.items() if isinstance(hook, NoiseFilter)}


def _laplacian(image: Tensor) -> Tensor:
    """Use slices: OpenVINO would pad the channels for a convolution."""
    padded = F.pad(image, [1] * 4, mode="replicate")
    return 4 * image - (padded[..., 1:-1, 2:] + padded[..., 1:-1, :-2] + padded[..., 2:, 1:-1] + padded[..., :-2, 1:-1])


def _sharpness(image: Image) -> Tensor:
    """Return the mean absolute Laplacian of green in each window of some frames, as they would be saved."""
    return _down(_laplacian((255 * image[:, 1:2]).round()).abs(), 16)


def _band_energies(images: Sequence[Image]) -> Iterator[Float[Tensor, "windows"]]:
    for factor in FACTORS:
        coarse = [_down(image, factor) for image in images]
        bands = (image - _up(low, image) for image, low in zip(images, coarse, strict=True))
        yield torch.cat([_energy(band, factor).flatten() for band in bands])
        images = coarse


def _energy(band: Image, factor: int) -> Float[Tensor, "n 1 h w"]:
    return _down((band * band).mean(1, keepdim=True), factor)


def _down(image: Tensor, factor: int) -> Tensor:
    """Average overlapping windows, which are centred where `_up` expects them. Even one pixel fills a window."""
    padded = F.pad(image, [factor // 2, factor // 2 + factor - 1] * 2, mode="replicate")
    return F.avg_pool2d(padded, 2 * factor, factor)


def _up(coarse: Tensor, like: Tensor) -> Tensor:
    """Enlarge as `F.interpolate` does bilinearly. In OpenVINO, that would take twice as long as all other steps."""
    return _interpolate(_interpolate(coarse, 3, like.shape[3]), 2, like.shape[2])


def _interpolate(image: Tensor, dim: int, length: int) -> Tensor:
    """Mix the nearest even and odd line for each new one. Positions are integers, which half precision leaves exact."""
    count = image.shape[dim]
    lines = torch.arange(count, device=image.device)
    centres = 2 * torch.arange(length, device=image.device) + 1
    after = (centres * count + length) // (2 * length)
    even = (after - after % 2).minimum(lines[-1:])
    odd = (after + after % 2 - 1).maximum(lines[:1]).minimum(lines[-1:])
    is_odd = image.new_tensor([0, 1]).index_select(0, lines % 2)
    weights = F.interpolate(is_odd.view(1, 1, 1, -1), (1, length), mode="bilinear").transpose(3, dim)
    first = image.index_select(dim, even)
    return first + (image.index_select(dim, odd) - first) * weights
