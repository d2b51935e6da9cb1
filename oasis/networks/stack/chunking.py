"""Divide a video into overlapping chunks of frames, or into sliding windows."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Generic, TypeVar

from oasis.model.tiling import Tiling

_Frame = TypeVar("_Frame")


@dataclass(frozen=True, kw_only=True)
class Chunk(Generic[_Frame]):
    """Consecutive frames of one scene that the network sees together.

    `first` is the number of the first frame. `overlap_before` and `overlap_after`: frames shared with its neighbours.
    """

    scene: int
    first: int
    frames: tuple[_Frame, ...]
    overlap_before: int
    overlap_after: int

    @property
    def span(self) -> range:
        """The numbers of its frames."""
        return range(self.first, self.first + len(self.frames))

    @property
    def final_count(self) -> int:
        """The number of frames that are final after blending with the previous chunk."""
        return len(self.frames) - self.overlap_after

    @property
    def final_frames(self) -> tuple[_Frame, ...]:
        """The frames that the next chunk does not have."""
        return self.frames[: self.final_count]


def chunks(frames: Iterable[tuple[_Frame, bool]], tiling: Tiling) -> Iterator[Chunk[_Frame]]:
    """Cut pairs of a frame and whether it starts a scene into chunks; no chunk crosses a scene cut.

    A chunk is yielded when the next frame arrives, because only the last chunk of a scene passes no frames on.
    """
    pending: list[_Frame] = []
    first = overlap = scene = 0
    for frame, starts_scene in frames:
        if pending and (starts_scene or len(pending) == tiling.frames):
            overlap_after = 0 if starts_scene else tiling.overlap_frames
            chunk = Chunk(
                scene=scene, first=first, frames=tuple(pending), overlap_before=overlap, overlap_after=overlap_after
            )
            yield chunk
            first += chunk.final_count
            overlap = overlap_after
            pending = pending[chunk.final_count :]
            scene += starts_scene
        pending.append(frame)
    if pending:
        yield Chunk(scene=scene, first=first, frames=tuple(pending), overlap_before=overlap, overlap_after=0)


def sliding_windows(
    frames: Iterable[_Frame], reach: int, indices: Callable[[int, int], Iterable[int]]
) -> Iterator[list[_Frame]]:
    """Yield the window of each frame of a clip, holding only the frames within `reach` of it.

    `indices` returns the frames of a window, given a frame's number and the length of the clip.
    """
    held = deque[_Frame](maxlen=2 * reach + 1)
    length = 0
    for length, frame in enumerate(frames, 1):
        held.append(frame)
        if length > reach:
            yield [held[index - length] for index in indices(length - 1 - reach, length)]
    for number in range(max(length - reach, 0), length):
        yield [held[index - length] for index in indices(number, length)]
