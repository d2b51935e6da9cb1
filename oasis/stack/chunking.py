"""Divide a video into overlapping chunks of frames."""

import itertools
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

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


def chunks(frames: Iterable[tuple[_Frame, bool]], tiling: Tiling) -> Iterator[Chunk[_Frame]]:
    """Cut pairs of a frame and whether it starts a scene into chunks; no chunk crosses a scene cut.

    A chunk is yielded when the next frame arrives, because only the last chunk of a scene passes no frames on.
    """
    pending: list[_Frame] = []
    first = overlap = scene = 0
    end: Any = (None, True)  # sentinel that ends the last scene
    for frame, starts_scene in itertools.chain(frames, [end]):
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
