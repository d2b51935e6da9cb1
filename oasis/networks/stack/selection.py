"""Skip the frames and chunks that some wanted frames do not depend on. None stands for all frames."""

import itertools
from collections.abc import Collection, Iterable, Iterator, Sequence

from oasis.networks.keyframes.selection import group_bounds
from oasis.networks.stack.chunking import Chunk
from oasis.networks.stack.chunks import ChunkStream
from oasis.networks.stack.interface import Frame, Output, Stream


def only_frames(frames: Iterable[Frame], wanted: Collection[int] | None) -> Iterable[Frame]:
    """Return the wanted frames, which must already have their windows."""
    if wanted is None:
        return frames
    return itertools.islice((frame for frame in frames if frame.number in wanted), len(wanted))


def frames_up_to_last_group(is_wanted: Sequence[bool]) -> int:
    """Return how many frames a chunk with key frames has up to the end of its last group with a wanted frame.

    Earlier groups cannot be skipped, because each decides how the next one is searched. The last group is finished,
    so that the time per frame does not include work for frames that were never made.
    """
    if not any(is_wanted):
        return 0
    return next(bound + 1 for bound in group_bounds(len(is_wanted)) if not any(is_wanted[bound + 1 :]))


def up_to_last_group(inner: Stream, wanted: Collection[int] | None) -> Stream:
    """Give a stream with key frames a whole chunk, and stop it after `frames_up_to_last_group`."""
    if wanted is None:
        return inner

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        chunk = list(frames)
        count = frames_up_to_last_group([frame.number in wanted for frame in chunk])
        return itertools.islice(inner(chunk), count)

    return stream


def only_chunks(inner: ChunkStream, wanted: Collection[int] | None, *, blends: bool) -> ChunkStream:
    """Run only the chunks that have a wanted frame, and yield those of their outputs that need no other chunk."""
    if wanted is None:
        return inner

    def is_needed(chunk: Chunk[Frame]) -> bool:
        return any(frame.number in wanted for frame in (chunk.frames if blends else chunk.final_frames))

    def stream(chunks: Iterable[Chunk[Frame]], overlap: Sequence[Output]) -> Iterator[Output]:
        for run in (run for needed, run in itertools.groupby(chunks, is_needed) if needed):
            first = next(run)
            outputs = inner(itertools.chain([first], run), ())
            yield from itertools.islice(outputs, first.overlap_before if blends else 0, None)

    return stream
