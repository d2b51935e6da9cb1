"""Measure the receptive field of a network empirically. Some networks see a few pixels, others the whole image."""

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.deploy.dispatch import GraphCall, remove_graphs
from oasis.networks.base import SingleImage
from oasis.networks.state import copy_module

MAX_RADIUS = 48
"""The largest radius of interest, in pixels. Beyond it, computing only part of a frame saves almost nothing."""
_STRIP = (16, 4 * MAX_RADIUS)  # rows and columns of the trial image; it is also tried turned
_SHIFT = 5  # columns; no common stride or window divides it
_ROUNDING = 1e-3  # of the range from -1 to 1; a level of 255 is 8 times as much


def measure_receptive_field(model: SingleImage) -> int | None:
    """Return the radius of the receptive field in input pixels, or None if it exceeds `MAX_RADIUS`.

    The result is also None if the network is not shift-equivariant, as with window attention.
    """
    if any(isinstance(value, GraphCall) for module in model.modules() for value in vars(module).values()):
        model = copy_module(model)
        remove_graphs(model)  # NaN does not pass their int8 layers
    with torch.no_grad():
        radii = [_radius_along_strip(model, transposed) for transposed in (False, True)]
    return None if None in radii else max(radius for radius in radii if radius is not None)


def _radius_along_strip(model: SingleImage, transposed: bool) -> int | None:
    def upscale(strip: Float[Tensor, "3 h w"]) -> Float[Tensor, "3 y x"]:
        image = strip.mT if transposed else strip
        output = model(image[None, :, None].to(model.device, model.dtype))[0, :, 0]
        return output.mT if transposed else output

    strip = torch.rand(3, *_STRIP, generator=torch.Generator().manual_seed(0)) * 2 - 1
    middle = _STRIP[1] // 2
    marked = strip.clone()
    marked[..., middle] = torch.nan  # it spreads to all that is computed from it, whatever the weights
    reached = upscale(marked).isnan().any(0).any(0).nonzero().flatten() // model.scale
    radius = int((reached - middle).abs().max()) if len(reached) else 0
    if radius > MAX_RADIUS:
        return None
    whole, part = upscale(strip), upscale(strip[..., _SHIFT:])
    difference = whole[..., (_SHIFT + radius) * model.scale :] - part[..., radius * model.scale :]
    return radius if difference.abs().max() < _ROUNDING else None
