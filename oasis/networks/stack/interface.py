"""What passes between the wrappers of a stack."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Literal, TypeAlias, TypeVar

import torch
from jaxtyping import Float, Shaped
from torch import Tensor

_Item = TypeVar("_Item")
Made: TypeAlias = Literal["computed", "transferred", "repeated", "restarted"]


@dataclass(frozen=True, eq=False)
class State:
    """What a resumable network needs in order to continue after a frame.

    Attributes:
        frame: That input frame.
        features: The network's recurrent features.
        tail: The outputs of a restart for the following frames, from which they fade.
    """

    frame: Float[Tensor, "1 3 h w"]
    features: Tensor
    tail: Sequence[Float[Tensor, "1 3 y x"]] = ()


@dataclass(frozen=True, eq=False)
class Frame:
    """An input frame.

    Attributes:
        pixels: RGB in [-1, 1]. The top of a stack also takes levels of 8 or 16 bits.
        number: Its position in the video.
        starts_scene: It does not follow from the frame before it.
        window: For a sliding-window network, the pixels of all frames from which it restores this one.
        state: In the first frame of a call: the `state` of the previous frame's output, to continue an earlier call.
    """

    pixels: Shaped[Tensor, "3 h w"]
    number: int
    starts_scene: bool = False
    window: Sequence[Shaped[Tensor, "3 h w"]] = ()
    state: State | None = None

    def transformed(self, transform: Callable[[Tensor], Tensor]) -> "Frame":
        """Return the frame with a function applied to its pixels, and to those of its window."""
        return replace(self, pixels=transform(self.pixels), window=[transform(pixels) for pixels in self.window])


@dataclass(frozen=True, eq=False)
class Output:
    """An upscaled frame, and how it was made.

    Attributes:
        source: The input frame.
        pixels: RGB in about [-1, 1], in at least float32. Outputs may share them, so they must not be modified.
        made: By the network, from key frames, as a copy of the previous output, or by a restarted network.
        computed: The share of its pixels that went through the network.
        state: Lets another call of a resumable network continue after this frame.
        overlap: In the last output of a chunk: its outputs for the frames that it shares with the next chunk.
    """

    source: Frame
    pixels: Float[Tensor, "3 y x"]
    made: Made = "computed"
    computed: float = 1.0
    state: State | None = None
    overlap: Sequence["Output"] = ()


Stream: TypeAlias = Callable[[Iterable[Frame]], Iterator[Output]]
"""Yields an output for each frame, in order.

Calls may overlap. Only a model that keeps its state in itself, and runs without a tiling, raises UserError for that.
Around a frame-wise model, a stream yields each output before it reads the next frame, unless it uses key frames.
"""
Step: TypeAlias = Callable[[Frame, State | None], Output]
"""Upscales the next frame of a video from the state before it."""
Stepper: TypeAlias = Callable[[Iterable[Frame]], Step]
"""A stream whose caller passes the state from frame to frame, and so can replace it. It may read ahead."""


def as_stream(stepper: Stepper) -> Stream:
    """Return the stream that passes every state on unchanged."""

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        frames, ahead = twice(frames)
        step = stepper(ahead)
        state = None
        for frame in frames:
            output = step(frame, state or frame.state)
            state = output.state
            yield output

    return stream


def as_stepper(stream: Stream) -> Stepper:
    """Return the steps of a stream that has no explicit state."""

    def start(frames: Iterable[Frame]) -> Step:
        outputs = stream(frames)
        return lambda frame, state: next(outputs)

    return start


def numbered(frames: Iterable[Shaped[Tensor, "3 h w"]]) -> Iterator[Frame]:
    """Return the frames of a video from its start."""
    return (Frame(pixels, number) for number, pixels in enumerate(frames))


def clips_of(frames: Iterable[Frame], *, one_by_one: bool) -> Iterator[list[Frame]]:
    """Return each frame as a clip, or all as one."""
    return ([frame] for frame in frames) if one_by_one else filter(None, [list(frames)])


def as_clip(frames: Sequence[Frame]) -> Float[Tensor, "1 3 t h w"]:
    """Return frames in the layout that models take."""
    pixels = frames[0].pixels[None] if len(frames) == 1 else torch.stack([frame.pixels for frame in frames])
    return pixels.transpose(0, 1)[None]


def twice(items: Iterable[_Item]) -> tuple[Iterator[_Item], Iterator[_Item]]:
    """Like `itertools.tee`, which would keep up to 57 frames that both iterators have passed."""
    source = iter(items)
    queues = deque[_Item](), deque[_Item]()

    def read(queue: deque[_Item], other: deque[_Item]) -> Iterator[_Item]:
        while queue or (item := next(source, None)) is not None:
            if not queue:
                queue.append(item)  # type: ignore[arg-type]
                other.append(queue[0])
            yield queue.popleft()

    return read(*queues), read(*reversed(queues))
