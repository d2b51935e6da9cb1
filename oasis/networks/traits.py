"""Find out by trial what a model cannot declare: how far it sees, whether it draws noise or has a state."""

import functools
import weakref
from collections.abc import Callable
from typing import Any, TypeVar

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor
from torch.overrides import TorchFunctionMode

from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.seeding import seeded
from oasis.networks.deploy.dispatch import GraphCall, remove_graphs
from oasis.networks.deploy.runtime import running_crops
from oasis.networks.keyframes.selection import CONTEXT, MIN_CONTEXT
from oasis.networks.stack import drift
from oasis.networks.state import copy_module

_Result = TypeVar("_Result")
MAX_RADIUS = 48
"""The largest radius of interest, in pixels. Beyond it, computing only part of a frame saves almost nothing."""
MAX_CROP_SHIFT = 1.5
"""Levels of 255 by which the mean colour of a crop's output may differ from that of the whole frame's."""
_STRIP = (16, 4 * MAX_RADIUS)  # rows and columns of the trial image; it is also tried turned
_SHIFT = 5  # columns; no common stride or window divides it
_ROUNDING = 1e-3  # of the range from -1 to 1; a level of 255 is 8 times as much
_CLIP_SIDE = 64
_SAMPLERS = frozenset({"rand", "rand_like", "randn", "randn_like", "normal", "normal_", "uniform_"})


def _probe(trial: Callable[[Any], _Result]) -> Callable[[Any], _Result | None]:
    """Run a trial once for each model and type, whatever the caller's torch settings. If it fails, it gives None."""
    results = weakref.WeakKeyDictionary[Any, dict[torch.dtype, _Result | None]]()

    @functools.wraps(trial)
    def probe(model: Any) -> _Result | None:
        known = results.setdefault(model, {})
        if model.dtype not in known:
            try:
                with torch.no_grad(), torch.autocast(model.device.type, enabled=False), seeded(), running_crops():
                    known[model.dtype] = trial(model)
            except Exception as error:  # such as a network of a fixed size; a user's code may raise anything
                if is_out_of_memory(error):
                    raise
                known[model.dtype] = None
        return known[model.dtype]

    return probe


@_probe
def measure_receptive_field(model: Any) -> int | None:
    """Return the radius of the receptive field in input pixels, or None if it exceeds `MAX_RADIUS`.

    The result is also None if the network is not shift-equivariant, as with window attention, if it pads its input, or
    if half precision would make crops differ.
    """
    if model.dtype != torch.float32 or model.padded((1, 1, 1)) != (1, 1, 1):
        return None
    if any(isinstance(value, GraphCall) for module in model.modules() for value in vars(module).values()):
        model = copy_module(model)
        remove_graphs(model)  # NaN does not pass their int8 layers
    radii = [_radius_along_strip(model, transposed) for transposed in (False, True)]
    return None if None in radii else max(radius for radius in radii if radius is not None)


@_probe
def takes_crops(model: Any) -> bool:
    """Return whether the bright and the dark end of a frame keep their colours as crops, unlike with global pooling."""
    width, margin = 4 * MIN_CONTEXT, CONTEXT * model.scale
    texture = F.interpolate(_noise(12, 32)[None], (MIN_CONTEXT + 16, width), mode="bicubic")[0]
    image = 0.2 * texture + torch.linspace(-0.7, 0.7, width, device="cpu")
    whole, side = _upscale(model, image), MIN_CONTEXT * model.scale
    pairs = (
        (_upscale(model, image[..., :MIN_CONTEXT]), whole[..., :side]),
        (_upscale(model, image[..., -MIN_CONTEXT:]), whole[..., -side:]),
    )
    shifts = ((part - expected)[..., margin:-margin].mean((1, 2)).abs().max() for part, expected in pairs)
    return all(127.5 * shift <= MAX_CROP_SHIFT for shift in shifts)


@_probe
def is_deterministic(model: Any) -> bool:
    """Return whether two calls on one frame give the same output, up to rounding."""
    image = _noise(MIN_CONTEXT, MIN_CONTEXT)
    return not _differ(_upscale(model, image), _upscale(model, image))


@_probe
def carries_state(model: Any) -> bool:
    """Return whether an output depends on frames that a restart would cut off, or on their number.

    A whole-clip model that draws noise counts as stateless: a restart would only draw another sample.
    """
    length = 2 * drift.WINDOW + 3
    clip = 0.5 * _noise(length * _CLIP_SIDE, _CLIP_SIDE).unflatten(1, (length, _CLIP_SIDE))
    seems_stateful: bool = model.capabilities.context == "recurrent"  # also if its state is a random generator
    with model.isolated():
        with _SamplerWatch() as watch:
            sample = _upscale_clip(model, clip[:, :3])
        if watch.has_sampled or _differ(sample, _upscale_clip(model, clip[:, :3])):
            return seems_stateful and _reaches_far(model, clip)
        if seems_stateful or _reaches_far(model, clip):
            return True
        whole = _upscale_clip(model, clip)
        start = _upscale_clip(model, clip[:, : drift.WINDOW])
        end = _upscale_clip(model, clip[:, -drift.WINDOW :])
        return _differ(whole[:, 0], start[:, 0]) or _differ(whole[:, -1], end[:, -1])


class _SamplerWatch(TorchFunctionMode):
    """Notices noise that is drawn from a fixed seed, and is therefore the same in every call."""

    has_sampled = False

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        self.has_sampled |= function.__name__ in _SAMPLERS
        return function(*args, **(kwargs or {}))


def _reaches_far(model: Any, clip: Float[Tensor, "3 t h w"]) -> bool:
    """Return whether NaN around a window of frames reaches its centre, or is removed, which leaves that unknown."""
    marked = clip[:, : drift.WINDOW + 2].clone()
    marked[:, [0, -1]] = torch.nan
    reached = _upscale_clip(model, marked).isnan().any(0).flatten(1).any(1)
    return bool(reached[len(reached) // 2] or not reached.any())


def _differ(one: Tensor, other: Tensor) -> bool:
    return not (one - other).abs().max() < _ROUNDING


def _upscale_clip(model: Any, clip: Float[Tensor, "3 t h w"]) -> Float[Tensor, "3 t y x"]:
    return model.forward(clip[None].to(model.device, model.dtype))[0].float()


def _noise(height: int, width: int) -> Float[Tensor, "3 h w"]:
    generator = torch.Generator().manual_seed(0)
    return torch.rand(3, height, width, generator=generator, device="cpu", dtype=torch.float32) * 2 - 1


def _upscale(model: Any, image: Float[Tensor, "3 h w"]) -> Float[Tensor, "3 y x"]:
    return _upscale_clip(model, image[:, None])[:, 0]


def _radius_along_strip(model: Any, transposed: bool) -> int | None:
    def upscale(strip: Float[Tensor, "3 h w"]) -> Float[Tensor, "3 y x"]:
        return _upscale(model, strip.mT).mT if transposed else _upscale(model, strip)

    strip, middle = _noise(*_STRIP), _STRIP[1] // 2
    marked = strip.clone()
    marked[..., middle] = torch.nan  # it spreads to all that is computed from it, whatever the weights
    reached = upscale(marked).isnan().any(0).any(0).nonzero().flatten() // model.scale
    if not len(reached) or (radius := int((reached - middle).abs().max())) > MAX_RADIUS:
        return None  # without NaN in the output, as after a cast to integers, its reach is unknown
    whole, part = upscale(strip), upscale(strip[..., _SHIFT:])
    difference = whole[..., (_SHIFT + radius) * model.scale :] - part[..., radius * model.scale :]
    return radius if difference.abs().max() < _ROUNDING else None
