"""What passes between the wrappers of a stack."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias, TypeVar

import torch
from jaxtyping import Float, Shaped
from torch import Tensor

_Item = TypeVar("_Item")
Made: TypeAlias = Literal["computed", "transferred", "repeated", "restarted"]


@dataclass(frozen=True, eq=False)
class Frame:
    """An input frame.

    Attributes:
        pixels: RGB in [-1, 1]. The top of a stack also takes levels of 8 or 16 bits.
        number: Its position in the video.
        starts_scene: It does not follow from the frame before it.
        is_needed: Otherwise it only fills the window of another frame, and gets no output.
        state: In the first frame of a call: the `state` of the previous frame's output, to continue an earlier call.
    """

    pixels: Shaped[Tensor, "3 h w"]
    number: int
    starts_scene: bool = False
    is_needed: bool = True
    state: Any = None


@dataclass(frozen=True, eq=False)
class Output:
    """An upscaled frame, and how it was made.

    Attributes:
        source: The input frame.
        pixels: RGB in about [-1, 1], in at least float32. Outputs may share them, so they must not be modified.
        made: By the network, from key frames, as a copy of the previous output, or by a restarted network.
        computed: The share of its pixels that went through the network.
        state: What another call needs in order to continue after this frame, if it needs anything and can.
    """

    source: Frame
    pixels: Float[Tensor, "3 y x"]
    made: Made = "computed"
    computed: float = 1.0
    state: Any = None


Stream: TypeAlias = Callable[[Iterable[Frame]], Iterator[Output]]
"""Yields an output for each needed frame, in order. A call owns its state, so calls may overlap.

Around a frame-wise model, a stream yields each output before it reads the next frame, unless it uses key frames.
"""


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
    source, queues = iter(items), (deque[_Item](), deque[_Item]())

    def read(queue: deque[_Item], other: deque[_Item]) -> Iterator[_Item]:
        while queue or (item := next(source, None)) is not None:
            if not queue:
                queue.append(item)  # type: ignore[arg-type]
                other.append(queue[0])
            yield queue.popleft()

    return read(*queues), read(*reversed(queues))
