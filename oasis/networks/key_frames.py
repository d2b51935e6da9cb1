"""Let a loaded model run its network on key frames only. See `oasis.keyframes` for the method."""

import functools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis import files, video
from oasis.deploy.runtime import running_crops
from oasis.errors import UserError
from oasis.keyframes.fitting import fit_settings
from oasis.keyframes.settings import KeyFrameSettings
from oasis.keyframes.stream import KeyFrameStream, Network
from oasis.networks.inference import is_frame_wise
from oasis.networks.loaded import LoadedModel
from oasis.networks.loading.custom import CustomNetwork, window_indices
from oasis.networks.state import copy_module, seeded
from oasis.video.regions import Box

FITTED_CLIPS = 3


def unsuitable_reason(model: nn.Module) -> str | None:
    """Return why a model cannot be asked for single output frames, or None if it can."""
    if is_frame_wise(model):
        return None
    if isinstance(model, CustomNetwork) and not model.convention.takes_clips:
        return "it keeps state between frames" if model.convention.stateful else None
    return "it takes whole clips"


def single_frames(model: Any, frames: Float[Tensor, "t 3 h w"]) -> Network:
    """Return a function that gives a model's output for one frame of a clip in [-1, 1], or for a crop of it."""

    def network(number: int, crop: Box | None) -> Float[Tensor, "3 y x"]:
        if crop is None:
            return upscale(frames, number)
        with running_crops():
            return upscale(frames[..., *crop.slices()], number)

    def upscale(clip: Tensor, number: int) -> Float[Tensor, "3 y x"]:
        if is_frame_wise(model):
            return type(model).forward(model, clip[number][None, :, None].contiguous())[0, :, 0]
        window = clip[window_indices(number, len(frames), model.convention)].float()
        with model.running():
            return model._restore((window + 1) / 2, 1)[0] * 2 - 1

    return network


def fit(model: Any, clips: Sequence[Float[Tensor, "1 3 t h w"]] = ()) -> KeyFrameSettings:
    """Return the settings for a model, from the first three frames of some clips; by default of built-in ones.

    Raises:
        UserError: If the model cannot be asked for single output frames.
    """
    if reason := unsuitable_reason(model):
        raise UserError(f"{model.name} cannot use key frames, because {reason}; run it on every frame")
    clips = clips or list(_builtin_clips(model.scale))
    triples = [clip[0, :, :3].transpose(0, 1).to(model.device, model.dtype) for clip in clips[:FITTED_CLIPS]]
    return fit_settings(functools.partial(single_frames, model), triples, model.scale)


def _builtin_clips(scale: int) -> Iterator[Float[Tensor, "1 3 3 h w"]]:
    from oasis.data import builtin  # the light package lacks its dependencies

    for name in builtin.builtin_clip_names("train")[:FITTED_CLIPS]:
        frames = builtin.render_clip(name, frames=5, height=64 * scale, width=64 * scale, degraded=False).hr[::2]
        clean = video.to_network(video.frames_to_tensor(frames))
        yield F.interpolate(clean, (64, 64), mode="bicubic", antialias=True).clamp(-1, 1).transpose(0, 1)[None]


class KeyFrameForward:
    """Stands in for the `forward` of a model, so that the model keeps its class, attributes and state dict.

    Every frame is computed for gradients, while tracing, and on the meta device.

    Attributes:
        computed: The share of each frame of the last clip that went through the network; 1 for a key frame.
    """

    __slots__ = ("computed", "model", "settings")
    chunk_frames = 33
    """Frames that `oasis upscale` passes at a time; the first and the last of them are always key frames."""

    def __init__(self, model: Any, settings: KeyFrameSettings) -> None:
        self.model, self.settings, self.computed = model, settings, list[float]()

    def __call__(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a clip."""
        model, (batch, _, length, height, width) = self.model, lq.shape
        is_trained = torch.is_grad_enabled() and any(tensor.requires_grad for tensor in (lq, *model.parameters()))
        is_traced = torch.compiler.is_compiling() or torch.jit.is_tracing()  # type: ignore[attr-defined]
        if length < 3 or batch > 1 or lq.is_meta or is_trained or is_traced:
            self.computed = [1.0] * length
            return type(model).forward(model, lq)
        clip, computed = torch.empty(length, model.scale * height, model.scale * width, 3, device=lq.device), []
        frames = lq[0].transpose(0, 1)
        stream = KeyFrameStream(frames, single_frames(model, frames), model.scale, self.settings, clip)
        for frame, output in zip(clip, stream.outputs(), strict=True):
            if output.frame.data_ptr() != frame.data_ptr():  # a repeated frame
                frame.copy_(output.frame)
            computed.append(output.computed)
        self.computed = computed
        return clip.permute(3, 0, 1, 2)[None].to(lq.dtype)


def key_frames_of(model: nn.Module) -> KeyFrameForward | None:
    """Return what makes a model use key frames, or None if it computes every frame."""
    forward = vars(model).get("forward")
    return forward if isinstance(forward, KeyFrameForward) else None


def use_key_frames(model: nn.Module, settings: KeyFrameSettings | None) -> nn.Module:
    """Make a model use key frames, in place, and return it. With None it computes every frame again."""
    if settings is not None:
        vars(model)["forward"] = KeyFrameForward(model, settings)
    elif key_frames_of(model):
        del vars(model)["forward"]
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
