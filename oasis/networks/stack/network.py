"""The bottom of every stack: a model as a stream."""

from collections.abc import Iterable, Iterator

import torch
from torch import Tensor

from oasis.networks.stack.capabilities import Model, Recurrence, capabilities_of
from oasis.networks.stack.interface import Frame, Output, State, Step, Stepper, Stream, as_clip, clips_of, twice


def network(model: Model, *, lazily: bool = False) -> Stream:
    """Return the stream that gives a model all frames of a call as one clip, or one at a time if that is the same.

    With `lazily`, the outputs of a clip come as soon as the model has them.
    """
    capabilities = capabilities_of(model)
    call = model.forward if capabilities.key_frames else model  # whose hooks have seen the whole clip already

    def upscale(frames: Iterable[Frame]) -> Iterator[Tensor]:
        if capabilities.sliding_window:
            return map(capabilities.sliding_window.upscale, (frame.window for frame in frames))
        if lazily and capabilities.upscale_lazily:
            return capabilities.upscale_lazily(frame.pixels for frame in frames)
        clips = clips_of(frames, one_by_one=capabilities.is_frame_wise)
        return (pixels for clip in clips for pixels in call(as_clip(clip))[0].unbind(1))

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        frames, ahead = twice(frames)
        for frame, pixels in zip(frames, upscale(ahead), strict=True):
            yield Output(frame, _promoted(pixels))

    return stream


def recurrent(recurrence: Recurrence) -> Stepper:
    """Return the steps of a resumable network, which needs no chunks."""

    def start(frames: Iterable[Frame]) -> Step:
        ahead = recurrence.features_ahead(frame.pixels[None] for frame in frames)

        def step(frame: Frame, state: State | None) -> Output:
            past = None if state is None else (state.frame, state.features)
            ((pixels, features),) = recurrence.upscale_forward([frame.pixels[None]], [next(ahead)], past)
            return Output(frame, _promoted(pixels[0]), state=State(frame.pixels[None], features))

        return step

    return start


def _promoted(pixels: Tensor) -> Tensor:
    return pixels.to(torch.promote_types(pixels.dtype, torch.float32))
