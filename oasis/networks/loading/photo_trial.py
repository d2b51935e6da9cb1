"""Try value ranges and channel orders on photographs, where the ground truth shows which one a model was trained in.

Most networks return a plausible image in a wrong convention, and only lose a fraction of a decibel.
"""

import functools
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import NamedTuple

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.spec import Convention

_PHOTOS = ("astronaut", "chelsea", "coffee", "ihc", "motorcycle", "rocket")
_PLACES = ((0.5, 0.5), (0.25, 0.3), (0.75, 0.7), (0.4, 0.8))
_SIDE, _PHOTO_SIDE = 32, 288  # pixels of an input, and of the largest crop
_RESTORES = 0.15
"""The correlation with the detail that bicubic upscaling misses, above which a model has learned to restore it."""


class _Outcome(NamedTuple):
    """Per crop: the gain over bicubic upscaling in dB, and the correlation of the added with the missing detail."""

    gain: Tensor
    correlation: Tensor


def check_convention(model: CustomNetwork, rivals: list[Mapping[str, str]]) -> None:
    """Raise UserError if a model restores photographs clearly better in another convention than in its assumed one.

    Args:
        model: The model, with a complete convention.
        rivals: Changes of that convention to try, such as ``{"channels": "bgr"}``.
    """
    assumed = model.convention
    measure = functools.cache(functools.partial(_measure, model))
    try:
        for changes in rivals:
            rival = replace(assumed, **changes)  # type: ignore[arg-type]
            if gain := _clear_gain(measure, assumed, rival):
                kept = {name: getattr(assumed, name) or assumed.value_range for name in changes}
                raise UserError(
                    f"{model.name} restores photographs {gain:.2f} dB better with {_as_options(changes)}; pass that, "
                    f"or {_as_options(kept)} if it was trained so"
                )
    except (FileNotFoundError, ModuleNotFoundError):
        return  # the light package lacks the photographs, and cannot benchmark either
    finally:
        model.convention = assumed


def _as_options(changes: Mapping[str, str | None]) -> str:
    return " ".join(f"--{name.replace('_', '-')} {value}" for name, value in changes.items())


def _clear_gain(measure: Callable[[Convention, int], Tensor], assumed: Convention, rival: Convention) -> float:
    """Return by how many dB a rival is better, or 0 unless that is clear. The first crops often settle it."""
    is_range = rival.channels == assumed.channels
    for count in (len(_PHOTOS), len(_PHOTOS) * len(_PLACES)):
        old, new = (
            _Outcome(*torch.stack([measure(convention, number) for number in range(count)]).T)
            for convention in (assumed, rival)
        )
        gains = new.gain - old.gain
        is_mended = new.gain.mean() > -0.4 and gains.mean() > 1.5 and not rival.output_range
        # Random layers on top of a bicubic upscale do less harm in a wider range, which says nothing.
        is_restoring = new.correlation.mean() > _RESTORES
        if not ((is_mended or is_restoring) and gains.median() > (-1 if is_range else -0.02)):
            return 0.0
    if is_range:  # a network that was trained in 0..1 loses several dB in another range
        is_clear = gains.median() > 0.02 and (gains > 0).float().mean() > 0.6
    else:  # a GAN may gain PSNR in the wrong order, by adding less detail, but that detail is no more right
        is_clear = gains.median() > 0.03 and _t_value(new.correlation - old.correlation) > 2
    return float(gains.median()) if is_mended or is_clear else 0.0


def _t_value(differences: Tensor) -> Tensor:
    return differences.mean() / differences.std() * len(differences) ** 0.5


def _measure(model: CustomNetwork, convention: Convention, number: int) -> Float[Tensor, "2"]:
    """Return the fields of `_Outcome` for one crop, which a video model gets as a still clip."""
    lq, bicubic, gt = _crop(number, model.scale)
    model.convention = convention
    clip = (2 * lq - 1)[:, :, None].expand(-1, -1, 2 if convention.takes_clips else 1, -1, -1)
    try:
        with seeded():
            output = (model(clip.to(model.device))[:, :, -1].float().cpu() + 1) / 2
    except (Exception, SystemExit):  # a model may reject values outside its range
        return torch.full((2,), torch.nan)
    inner = slice(2 * model.scale, -2 * model.scale)
    added, missing = ((image - bicubic)[..., inner, inner].flatten() for image in (output.clamp(0, 1), gt))
    gain = 10 * torch.log10(missing.square().mean() / (missing - added).square().mean())
    return torch.stack([gain, F.cosine_similarity(added, missing, dim=0)])


@functools.lru_cache(maxsize=len(_PHOTOS) * len(_PLACES))
def _crop(number: int, scale: int) -> tuple[Tensor, Tensor, Tensor]:
    """Return an input, its bicubic upscale and its ground truth, in 0..1. At scale 1, the input is blurred."""
    from oasis.data import photos

    place, photo = divmod(number, len(_PHOTOS))
    planes = photos.photo_planes(_PHOTOS[photo])
    small = min(_SIDE, _PHOTO_SIDE // scale)
    side = small * max(scale, 2)
    top, left = (int((length - side) * share) for length, share in zip(planes.shape[1:], _PLACES[place], strict=True))
    gt = torch.from_numpy(planes[None, :, top : top + side, left : left + side]).float() / 255
    lq = F.interpolate(gt, size=(small, small), mode="bicubic", antialias=True).clamp(0, 1)
    bicubic = F.interpolate(lq, size=(side, side), mode="bicubic").clamp(0, 1)  # the usual skip connection
    return lq if scale > 1 else bicubic, bicubic, gt
