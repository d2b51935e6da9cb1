"""Turn key frames on or off for a loaded model. `oasis.networks.stack.key_frames` runs them."""

from dataclasses import replace

from torch import nn

from oasis.core import files
from oasis.errors import UserError
from oasis.networks.keyframes.settings import SELF_FITTING, KeyFrameSettings
from oasis.networks.loaded import LoadedModel
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.state import copy_module


def unsuitable_reason(model: nn.Module) -> str | None:
    """Return why a model cannot be asked for single output frames, or None if it can."""
    reasons = {"recurrent": "it keeps state between frames", "clip": "it takes whole clips"}
    return reasons.get(capabilities_of(model).context)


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
    if reason := unsuitable_reason(loaded.model):
        raise UserError(f"{loaded.model.name} cannot use key frames, because {reason}; run it on every frame")
    settings = SELF_FITTING if wanted else None
    model = copy_module(loaded.model)
    use_key_frames(model, settings)
    digest = files.sha256_of_text(f"{loaded.weights_sha256} {settings}")  # the output changes as with other weights
    unverified = "key frames are not verified for this model; `oasis redundancy` measures what they cost"
    assumed = (*loaded.assumed, unverified) if wanted else loaded.assumed
    return replace(loaded, model=model, weights_sha256=digest, spec=None, assumed=assumed)
