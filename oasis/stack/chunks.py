"""Upscale a scene in chunks of frames, so that memory does not grow with its length."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from oasis.model.feather import linear_ramp
from oasis.model.tiling import Tiling
from oasis.stack.chunking import chunks
from oasis.stack.interface import Frame, Output, Stream


def in_chunks(inner: Stream, tiling: Tiling, *, is_frame_wise: bool = False) -> Stream:
    """Call `inner` for each chunk, and fade linearly over the frames that two chunks share.

    The `state` of the last output before such frames is the chunk's outputs for them. A frame-wise model sees shared
    frames only once.
    """
    stride = tiling.frames - tiling.overlap_frames

    def blended(frames: Sequence[Frame], tail: Sequence[Output]) -> tuple[list[Output], list[Output]]:
        outputs = list(inner([replace(frames[0], state=None), *frames[1:]]))
        for index, (earlier, weight) in enumerate(zip(tail, linear_ramp(len(tail)), strict=True)):
            later, weight = outputs[index], weight.to(earlier.pixels.dtype)
            made = "restarted" if earlier.made == "restarted" else later.made
            outputs[index] = replace(later, pixels=earlier.pixels * (1 - weight) + later.pixels * weight, made=made)
        # Copies, because a view that outlives the chunk would keep all of it in memory beside the next one.
        count = stride if len(outputs) == tiling.frames else len(outputs)
        last, *tail = (replace(output, pixels=output.pixels.clone()) for output in outputs[count - 1 :])
        return [*outputs[: count - 1], replace(last, state=tail), *tail], tail

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        tail: Sequence[Output] = ()
        for chunk in chunks(((frame, False) for frame in frames), tiling):
            if is_frame_wise:
                yield from inner(chunk.frames[: chunk.final_count])
            else:
                outputs, tail = blended(chunk.frames, chunk.frames[0].state or tail)
                yield from outputs[: chunk.final_count]
                del outputs

    return stream
