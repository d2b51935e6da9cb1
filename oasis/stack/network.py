"""The bottom of every stack: a model as a stream."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor

from oasis.stack.capabilities import capabilities_of
from oasis.stack.interface import Frame, Output, Stream, as_clip, clips_of, twice


def network(model: Any, *, piecewise: bool = False) -> Stream:
    """Return the stream that gives a model all frames of a call as one clip, or a frame-wise model one at a time.

    With `piecewise`, outputs come as soon as the model has them, and the model stays in use until the last one.
    """
    capabilities = capabilities_of(model)
    call = model.forward if capabilities.key_frames else model  # whose hooks have seen the whole clip already

    def upscale(clip: Sequence[Frame]) -> Iterable[Tensor]:
        if not all(frame.is_needed for frame in clip):
            pixels = [frame.pixels for frame in clip]
            return [model.upscale_window(pixels, index) for index, frame in enumerate(clip) if frame.is_needed]
        return model.pieces(as_clip(clip)) if piecewise else call(as_clip(clip))[0].unbind(1)

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        for clip in clips_of(frames, one_by_one=capabilities.is_frame_wise and not piecewise):
            for frame, pixels in zip((frame for frame in clip if frame.is_needed), upscale(clip), strict=True):
                yield Output(frame, _promoted(pixels))

    return stream


def recurrent(model: Any) -> Stream:
    """Return the stream of a resumable model, which needs no chunks.

    The `state` of an output is a dict of tensors. The next frame is computed from what that dict holds by then.
    """

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        frames, ahead = twice(frames)
        features_ahead, state = None, None
        for frame in frames:
            if features_ahead is None:
                features_ahead, state = model.network.features_ahead(other.pixels[None] for other in ahead), frame.state
            past = state and (state["frame"], state["features"])
            ((pixels, features),) = model.network.upscale_forward([frame.pixels[None]], [next(features_ahead)], past)
            state = {"frame": frame.pixels[None], "features": features}
            yield Output(frame, _promoted(pixels[0]), state=state)

    return stream


def _promoted(pixels: Tensor) -> Tensor:
    return pixels.to(torch.promote_types(pixels.dtype, torch.float32))
