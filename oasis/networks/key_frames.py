"""Turn key frames on or off for a loaded model. `oasis.stack.key_frames` runs them."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis import files, video
from oasis.errors import UserError
from oasis.keyframes.fitting import fit_settings
from oasis.keyframes.settings import KeyFrameSettings
from oasis.keyframes.stream import Network
from oasis.networks.loaded import LoadedModel
from oasis.networks.state import copy_module, seeded
from oasis.stack.capabilities import capabilities_of
from oasis.stack.interface import numbered
from oasis.stack.key_frames import single_frames
from oasis.stack.network import network

FITTED_CLIPS = 3


def unsuitable_reason(model: nn.Module) -> str | None:
    """Return why a model cannot be asked for single output frames, or None if it can."""
    reasons = {"recurrent": "it keeps state between frames", "clip": "it takes whole clips"}
    return reasons.get(capabilities_of(model).context)


def fit(model: Any, clips: Sequence[Float[Tensor, "1 3 t h w"]] = ()) -> KeyFrameSettings:
    """Return the settings for a model, from the first three frames of some clips; by default of built-in ones.

    Raises:
        UserError: If the model cannot be asked for single output frames.
    """
    if reason := unsuitable_reason(model):
        raise UserError(f"{model.name} cannot use key frames, because {reason}; run it on every frame")
    clips, capabilities = clips or list(_builtin_clips(model.scale)), capabilities_of(model)
    triples = [clip[0, :, :3].transpose(0, 1).to(model.device, model.dtype) for clip in clips[:FITTED_CLIPS]]

    def network_for(frames: Float[Tensor, "t 3 h w"]) -> Network:
        return single_frames(network(model), list(numbered(frames.contiguous())), capabilities)

    return replace(fit_settings(network_for, triples, model.scale), regions=bool(capabilities.takes_crops()))


def _builtin_clips(scale: int) -> Iterator[Float[Tensor, "1 3 3 h w"]]:
    from oasis.data import builtin  # the light package lacks its dependencies

    for name in builtin.builtin_clip_names("train")[:FITTED_CLIPS]:
        frames = builtin.render_clip(name, frames=5, height=64 * scale, width=64 * scale, degraded=False).hr[::2]
        clean = video.to_network(video.frames_to_tensor(frames))
        yield F.interpolate(clean, (64, 64), mode="bicubic", antialias=True).clamp(-1, 1).transpose(0, 1)[None]


def key_frames_of(model: nn.Module) -> KeyFrameSettings | None:
    """Return the settings with which a model uses key frames, or None if it computes every frame."""
    return capabilities_of(model).key_frames


def use_key_frames(model: nn.Module, settings: KeyFrameSettings | None) -> nn.Module:
    """Make a model use key frames, in place, and return it. With None it computes every frame again."""
    if settings or key_frames_of(model):
        vars(model)["key_frames"] = settings
    return model


def with_key_frames(loaded: LoadedModel, wanted: bool | None) -> LoadedModel:
    """Return a model that uses key frames, or does not; None leaves it as it is. See `oasis.load_model`."""
    if wanted is None or wanted == bool(key_frames_of(loaded.model)):
        return loaded
    with seeded():
        settings = fit(loaded.model) if wanted else None
    model = copy_module(loaded.model)
    use_key_frames(model, settings)
    digest = files.sha256_of_text(f"{loaded.weights_sha256} {settings}")  # the output changes as with other weights
    unverified = "key frames are not verified for this model; `oasis redundancy` measures what they cost"
    assumed = (*loaded.assumed, *[unverified] * wanted)
    return replace(loaded, model=model, weights_sha256=digest, spec=None, assumed=assumed)
