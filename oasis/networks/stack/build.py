"""Build the stack of wrappers around a model. Everything that upscales, times or verifies video calls this."""

from collections.abc import Collection, Iterable, Iterator
from typing import TypedDict, Unpack

import torch
from jaxtyping import Shaped
from torch import Tensor

from oasis.data.video.tensors import to_network
from oasis.model.tiling import Tiling
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.stack.capabilities import Model, SlidingWindow, capabilities_of
from oasis.networks.stack.checks import checked
from oasis.networks.stack.chunking import Chunk, chunks
from oasis.networks.stack.chunks import ChunkStream, in_chunks, without_overlap
from oasis.networks.stack.cuts import with_cuts, with_windows
from oasis.networks.stack.interface import Frame, Output, Stream, as_stepper, as_stream, numbered
from oasis.networks.stack.key_frames import on_key_frames
from oasis.networks.stack.network import network, recurrent
from oasis.networks.stack.restarts import with_restarts
from oasis.networks.stack.selection import only_chunks, only_frames, up_to_last_group
from oasis.networks.stack.tiles import in_tiles
from oasis.networks.stack.unchanged import skipping_unchanged


class StackOptions(TypedDict, total=False):
    """The keyword arguments of `build_stack`."""

    find_cuts: bool
    restarts: bool
    check: bool
    key_frames: KeyFrameSettings | None
    name: object


def build_stack(
    model: Model,
    tiling: Tiling | None,
    *,
    find_cuts: bool = True,
    restarts: bool = True,
    check: bool = True,
    key_frames: KeyFrameSettings | None = None,
    name: object = "the video",
    retries: bool = False,
    wanted: Collection[int] | None = None,
) -> Stream:
    """Return a model as a stream, inside every wrapper that its capabilities and the options allow.

    Args:
        model: The `model` of a `LoadedModel`.
        tiling: The chunks and tiles. With None, the model gets whole frames, and the video as one clip; only key
            frames are still chosen within the model's chunks.
        find_cuts: Start a new chunk at every scene cut.
        restarts: Restart the state of a recurrent network where it drifts.
        check: Raise UserError for an output that is not finite, or has a single colour.
        key_frames: Settings for key frames, instead of those of the model, if it has any.
        name: What messages call the video.
        retries: If memory runs out, log that and continue in smaller tiles.
        wanted: Compute only what the frames with these numbers need. Other frames are yielded if that gives them too.
    """
    capabilities = capabilities_of(model)
    key_frames = key_frames or capabilities.key_frames
    inner = _wrapped(model, tiling, restarts=restarts, check=check, key_frames=key_frames, name=name, retries=retries)
    if tiling is None and key_frames and capabilities.gives_single_frames:
        tiling = model.tiling(1, 1)  # the length of a chunk does not depend on the frame size
    if tiling is None or (capabilities.is_frame_wise and not key_frames):  # nothing needs a scene or a chunk
        single = wanted if capabilities.gives_single_frames else None
        return lambda frames: inner(only_frames(with_windows(frames, capabilities.sliding_window), single))
    chunk_stream = _for_chunks(inner, model, key_frames, wanted)

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        marked = with_cuts(frames) if find_cuts else frames
        return chunk_stream(plan_chunks(marked, tiling, capabilities.sliding_window), ())

    return stream


def plan_chunks(frames: Iterable[Frame], tiling: Tiling, window: SlidingWindow | None) -> Iterator[Chunk[Frame]]:
    """Divide frames whose scenes are marked into chunks, each of which has all the input that it needs."""
    return chunks(((frame, frame.starts_scene) for frame in with_windows(frames, window)), tiling)


def build_chunk_stack(model: Model, tiling: Tiling, *, restarts: bool, name: object) -> ChunkStream:
    """Return the part of `build_stack` below `plan_chunks`, for a caller that skips or distributes chunks."""
    key_frames = capabilities_of(model).key_frames
    inner = _wrapped(model, tiling, restarts=restarts, check=True, key_frames=key_frames, name=name, retries=False)
    return _for_chunks(inner, model, key_frames)


def upscale_frames(
    model: Model, frames: Shaped[Tensor, "t 3 h w"], **options: Unpack[StackOptions]
) -> Iterator[Output]:
    """Upscale a clip in memory as `oasis upscale` does by default."""
    tiling = None if capabilities_of(model).is_resumable else model.tiling(*frames.shape[2:])
    return build_stack(model, tiling, **options)(numbered(frames))


def isolated(inner: Stream, model: Model) -> Stream:
    """Let a call have no effect on other calls, be it through the state of the model or through random numbers."""

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        with capabilities_of(model).isolated():
            return iter(list(inner(frames)))

    return stream


def _wrapped(
    model: Model,
    tiling: Tiling | None,
    *,
    restarts: bool,
    check: bool,
    key_frames: KeyFrameSettings | None,
    name: object,
    retries: bool,
) -> Stream:
    """Return the wrappers that work within a chunk."""
    capabilities = capabilities_of(model)
    restarts = restarts and not (capabilities.gives_single_frames or capabilities.is_tiled)
    stepper = None
    if tiling is not None:
        stream = in_tiles(network(model), model, tiling, retries=retries)
        if capabilities.is_frame_wise:
            stream = skipping_unchanged(stream, capabilities, tiling)
    elif capabilities.recurrence is not None:
        stepper = recurrent(capabilities.recurrence)
        stream = as_stream(stepper)
    else:
        stream = network(model, lazily=not restarts)  # a restart calls the model between two of its outputs
    if restarts:
        afresh = isolated(stream, model)
        stream = with_restarts(stepper or as_stepper(stream), afresh, name, may_drift=lambda: capabilities.may_drift)
    if check:
        stream = checked(stream, name)
    if key_frames:
        stream = on_key_frames(stream, capabilities, key_frames)
    return _on_device(stream, model)


def _for_chunks(
    inner: Stream, model: Model, key_frames: KeyFrameSettings | None, wanted: Collection[int] | None = None
) -> ChunkStream:
    if not capabilities_of(model).gives_single_frames:
        return only_chunks(in_chunks(inner), wanted, blends=True)
    if key_frames:
        return only_chunks(without_overlap(up_to_last_group(inner, wanted), chunk_by_chunk=True), wanted, blends=False)
    return without_overlap(lambda frames: inner(only_frames(frames, wanted)), chunk_by_chunk=False)


def _on_device(inner: Stream, model: Model) -> Stream:
    """Convert levels to the range and the type of the model, move frames to its device, and turn gradients off."""

    def converted(pixels: Tensor) -> Tensor:
        if pixels.is_cpu and model.device.type == "cuda":
            pixels = pixels.contiguous().pin_memory().to(model.device, non_blocking=True)
        return (pixels if pixels.is_floating_point() else to_network(pixels).to(model.dtype)).to(model.device)

    @torch.no_grad()
    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        yield from inner(frame.transformed(converted) for frame in frames)

    return stream
