"""Upscale a scene in chunks of frames, so that memory does not grow with its length."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import TypeAlias

from oasis.model.feather import linear_ramp
from oasis.networks.stack.chunking import Chunk
from oasis.networks.stack.interface import Frame, Output, Stream

ChunkStream: TypeAlias = Callable[[Iterable[Chunk[Frame]], Sequence[Output]], Iterator[Output]]
"""Yields the outputs for the final frames of consecutive chunks, given the `overlap` of the output before them."""


def in_chunks(inner: Stream) -> ChunkStream:
    """Call `inner` for each chunk, and fade linearly over the frames that two chunks share."""

    def stream(chunks: Iterable[Chunk[Frame]], overlap: Sequence[Output]) -> Iterator[Output]:
        for chunk in chunks:
            outputs = _blended(list(inner(chunk.frames)), overlap, chunk.final_count)
            overlap = outputs[-1].overlap
            yield from outputs
            del outputs

    return stream


def without_overlap(inner: Stream, *, chunk_by_chunk: bool) -> ChunkStream:
    """Give `inner` every frame once, for a model whose outputs do not depend on where a chunk ends."""

    def stream(chunks: Iterable[Chunk[Frame]], overlap: Sequence[Output]) -> Iterator[Output]:
        if chunk_by_chunk:
            return (output for chunk in chunks for output in inner(chunk.final_frames))
        return inner(frame for chunk in chunks for frame in chunk.final_frames)

    return stream


def _blended(outputs: list[Output], overlap: Sequence[Output], final_count: int) -> list[Output]:
    for index, (earlier, weight) in enumerate(zip(overlap, linear_ramp(len(overlap)), strict=True)):
        later = outputs[index]
        weight = weight.to(earlier.pixels.dtype)
        made = "restarted" if earlier.made == "restarted" else later.made
        outputs[index] = replace(later, pixels=earlier.pixels * (1 - weight) + later.pixels * weight, made=made)
    # Copies, because a view that outlives the chunk would keep all of it in memory beside the next one.
    last, *shared = (replace(output, pixels=output.pixels.clone()) for output in outputs[final_count - 1 :])
    return [*outputs[: final_count - 1], replace(last, overlap=shared)]
