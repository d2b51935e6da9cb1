"""Build the stack of wrappers around a model. Everything that upscales, times or verifies video calls this."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Any

import torch
from jaxtyping import Shaped
from torch import Tensor

from oasis import video
from oasis.keyframes.settings import KeyFrameSettings
from oasis.model.tiling import Tiling
from oasis.stack.capabilities import capabilities_of
from oasis.stack.checks import checked
from oasis.stack.chunks import in_chunks
from oasis.stack.cuts import in_scenes
from oasis.stack.interface import Frame, Output, Stream, numbered
from oasis.stack.key_frames import on_key_frames
from oasis.stack.network import network, recurrent
from oasis.stack.restarts import with_restarts
from oasis.stack.tiles import in_tiles
from oasis.stack.unchanged import skipping_unchanged


def build_stack(
    model: Any,
    tiling: Tiling | None,
    *,
    find_cuts: bool = True,
    restarts: bool = True,
    check: bool = True,
    key_frames: KeyFrameSettings | None = None,
    name: object = "the video",
    log: Callable[[str], Any] | None = None,
) -> Stream:
    """Return a model as a stream, inside every wrapper that its capabilities and the options allow.

    Args:
        model: The `model` of a `LoadedModel`.
        tiling: The chunks and tiles. With None, the model computes every pixel, and gets the video as one clip.
        find_cuts: Start a new chunk at every scene cut.
        restarts: Restart the state of a recurrent network where it drifts.
        check: Raise UserError for an output that is not finite, or has a single colour.
        key_frames: Settings for key frames, instead of those of the model, if it has any.
        name: What messages call the video.
        log: If given, a lack of memory is reported there, and the stream continues in smaller tiles.
    """
    capabilities = capabilities_of(model)
    key_frames = key_frames or capabilities.key_frames
    if tiling is not None:
        stream = in_tiles(network(model), model, tiling, log)
        if capabilities.is_frame_wise:
            stream = skipping_unchanged(stream, capabilities, tiling)
    elif capabilities.is_resumable:
        stream = recurrent(model)
    else:
        stream = network(model, piecewise=capabilities.is_user_code and not (restarts or key_frames))
    if restarts and capabilities.may_drift:
        stream = with_restarts(stream, isolated(stream, model), name)
    if check:
        stream = checked(stream, name)
    if key_frames:
        stream = on_key_frames(stream, capabilities, key_frames)
    if tiling is None or (capabilities.is_frame_wise and not key_frames):  # nothing needs a scene or a chunk
        return _on_device(stream, model)
    stream = in_chunks(stream, tiling, is_frame_wise=capabilities.is_frame_wise)
    return in_scenes(_on_device(stream, model), find_cuts=find_cuts)


def upscale_frames(model: Any, frames: Shaped[Tensor, "t 3 h w"], **options: Any) -> Iterator[Output]:
    """Upscale a clip in memory as `oasis upscale` does by default. The options are those of `build_stack`."""
    has_tiling = hasattr(model, "tiling") and not capabilities_of(model).is_resumable
    return build_stack(model, model.tiling(*frames.shape[2:]) if has_tiling else None, **options)(numbered(frames))


def isolated(inner: Stream, model: Any) -> Stream:
    """Let a call have no effect on other calls, be it through the state of the model or through random numbers."""

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        outputs = inner(frames)
        with model.isolated():
            outputs = iter(list(outputs))
        return outputs

    return stream


def _on_device(inner: Stream, model: Any) -> Stream:
    """Convert levels to the range and the type of the model, move frames to its device, and turn gradients off."""

    def converted(frame: Frame) -> Frame:
        pixels = frame.pixels if frame.pixels.is_floating_point() else video.to_network(frame.pixels).to(model.dtype)
        return replace(frame, pixels=pixels.to(getattr(model, "device", pixels.device)))

    @torch.no_grad()
    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        yield from inner(map(converted, frames))

    return stream
