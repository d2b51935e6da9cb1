"""The upscaling loop: frames are cut into chunks and chunks into tiles, whose overlaps are blended.

`upscale` streams frames in memory, and `worker.SegmentWorker` writes resumable segments of a file. Both compute their
output with `run_chunk` and `run_frame`.
"""

import contextlib
import itertools
import warnings
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Generic, TypeVar

import torch
from einops import rearrange
from jaxtyping import Float, UInt8
from numpy import ndarray
from torch import Tensor

from oasis import video
from oasis.deploy.runtime import running_crops
from oasis.errors import UserError, one_line
from oasis.keyframes.stream import KeyFrameStream, Output
from oasis.model import cuda_graphs
from oasis.model.feather import linear_ramp, run_in_tiles
from oasis.model.tiling import Tiling
from oasis.networks.base import SingleImage
from oasis.networks.inference import is_frame_wise
from oasis.networks.key_frames import key_frames_of
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.state import preserved_state, seeded
from oasis.runs.failures import is_out_of_memory
from oasis.upscale import drift
from oasis.upscale.network import Network
from oasis.upscale.unchanged import FrameUpscaler
from oasis.video import cuts
from oasis.video.regions import Box

_Frame = TypeVar("_Frame")
_Result = TypeVar("_Result")
_FLAT, _STRUCTURED = 0.5, 4.0  # standard deviations of grey levels, of 255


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


def blend_chunk(
    chunk: Chunk, output: Float[Tensor, "1 3 t y x"], tail: Float[Tensor, "1 3 shared y x"] | None
) -> tuple[Float[Tensor, "1 3 ready y x"], Float[Tensor, "1 3 passed_on y x"]]:
    """Blend a chunk with the `tail` of the one before; return its final frames, and its own tail, for the next chunk.

    The weights change linearly over the shared frames. This changes `output` in place, but the tail holds no blended
    frames.
    """
    if chunk.overlap_before:
        assert tail is not None and tail.shape[2] == chunk.overlap_before
        ramp = linear_ramp(chunk.overlap_before).to(output)[:, None, None]
        output[:, :, : chunk.overlap_before] = tail * (1 - ramp) + output[:, :, : chunk.overlap_before] * ramp
    passed_on = output[:, :, chunk.final_count :].clone()  # a view would keep the whole chunk in memory
    return output[:, :, : chunk.final_count], passed_on


def upscale(
    model: Network,
    frames: Iterable[UInt8[Tensor, "3 h w"]],
    tiling: Tiling,
    *,
    find_cuts: bool = False,
    restarts: bool = True,
) -> Iterator[UInt8[Tensor, "3 y x"]]:
    """Upscale frames in memory, one chunk at a time (one frame at a time for single-image networks).

    If memory runs out, it warns and retries with smaller tiles.

    Args:
        model: The network.
        frames: RGB frames, 0..255.
        tiling: The size and overlap of chunks and tiles.
        find_cuts: Detect scene cuts and never let a chunk cross one, as `oasis upscale` does.
        restarts: Restart a recurrent network's state where it drifts within a chunk, and warn once.

    Yields:
        Each frame, upscaled by the model's scale.

    Raises:
        UserError: If no tile size fits in memory, or an output is not finite or has a single colour.
    """
    if streams_key_frames(model):
        yield from _upscale_with_key_frames(model, frames, tiling)
        return
    if isinstance(model, SingleImage):
        yield from _upscale_frame_by_frame(model, frames, tiling)
        return
    tail, has_warned = None, False

    def note_restart(span: range) -> None:
        nonlocal has_warned
        if not has_warned:
            message = drift.describe_restarts([(span.start, span.stop)])
            warnings.warn(f"{message}; later drift is handled in the same way", stacklevel=5)
        has_warned = True

    marked_frames = cuts.mark_scene_cuts(frames, _as_array if find_cuts else None)
    for chunk in chunks(marked_frames, tiling):
        attempt = partial(run_chunk, model, torch.stack(chunk.frames), "the video", chunk.span)
        attempt = partial(attempt, on_restart=note_restart if restarts else None)
        failed_at = f"out of memory at frame {chunk.first}"
        output, tiling = retry_in_smaller_tiles(attempt, tiling, model, failed_at, partial(warnings.warn, stacklevel=2))
        ready, tail = blend_chunk(chunk, output, tail)
        yield from video.from_network(ready[0].transpose(0, 1))


def _upscale_frame_by_frame(
    model: SingleImage, frames: Iterable[UInt8[Tensor, "3 h w"]], tiling: Tiling
) -> Iterator[UInt8[Tensor, "3 y x"]]:
    upscaler = FrameUpscaler(model)
    levels = None
    for number, frame in enumerate(frames):
        attempt = partial(run_frame, upscaler, frame, "the video", number)
        failed_at = f"out of memory at frame {number}"
        output, tiling = retry_in_smaller_tiles(attempt, tiling, model, failed_at, partial(warnings.warn, stacklevel=3))
        if output is not None:
            levels = video.from_network(output)[0]
        assert levels is not None  # the first frame is always computed
        yield levels.clone()  # unchanged frames share a tensor, and the caller may modify it


def _upscale_with_key_frames(
    model: Network, frames: Iterable[UInt8[Tensor, "3 h w"]], tiling: Tiling
) -> Iterator[UInt8[Tensor, "3 y x"]]:
    upscaler = FrameUpscaler(model) if isinstance(model, SingleImage) else None
    for chunk in chunks(((frame, False) for frame in frames), replace(tiling, overlap_frames=0)):

        def attempt(tiling: Tiling, chunk: Chunk[Tensor] = chunk) -> list[Tensor]:
            outputs = run_key_frames(model, torch.stack(chunk.frames), "the video", chunk.span, tiling, upscaler)
            return [video.from_network(output.frame.permute(2, 0, 1)) for output in outputs]

        failed_at = f"out of memory at frame {chunk.first}"
        levels, tiling = retry_in_smaller_tiles(attempt, tiling, model, failed_at, partial(warnings.warn, stacklevel=3))
        yield from levels


def streams_key_frames(model: Network) -> bool:
    """Return whether a model is run by `run_key_frames`. A sliding-window model uses key frames within `run_chunk`."""
    return key_frames_of(model) is not None and is_frame_wise(model)


@torch.no_grad()
def run_key_frames(
    model: Network,
    frames: UInt8[Tensor, "t 3 h w"],
    name: object,
    span: range,
    tiling: Tiling,
    upscaler: FrameUpscaler | None,
) -> Iterator[Output]:
    """Like `run_chunk`, one frame at a time, for a frame-wise model with key frames.

    All chunks share the `upscaler` of a single-image network, so that its receptive field is measured once.
    """
    key_frames, lq = key_frames_of(model), video.to_network(frames).to(model.device, model.dtype)
    assert key_frames is not None
    if upscaler is not None:
        upscaler.reset()  # makes a chunk independent of process and order
    output = None

    def network(number: int, crop: Box | None) -> Float[Tensor, "3 y x"]:
        nonlocal output
        if crop is not None:
            with running_crops():
                return upscale_chunk(model, lq[number, :, None, *crop.slices()][None], tiling)[0, :, 0]
        if upscaler is None:
            return run_chunk(model, frames[number, None], name, span[number : number + 1], tiling)[0, :, 0]
        changed = run_frame(upscaler, frames[number], name, span[number], tiling)
        output = output if changed is None else changed
        assert output is not None  # the first frame is always computed
        return output[0]

    yield from KeyFrameStream(lq, network, model.scale, key_frames.settings).outputs()


def run_chunk(
    model: Network,
    frames: UInt8[Tensor, "t 3 h w"],
    name: object,
    span: range,
    tiling: Tiling,
    on_restart: Callable[[range], Any] | None = None,
) -> Float[Tensor, "1 3 t y x"]:
    """Upscale the frames `span` of the clip `name` to [-1, 1], and check the output.

    With `on_restart`, frames that drift are replaced, and it receives their numbers.
    """
    lq = rearrange(video.to_network(frames), "t c h w -> 1 c t h w")
    output = upscale_chunk(model, lq.to(model.device, model.dtype), tiling)
    if on_restart is not None and drift.can_drift(model, len(span)):
        replaced = range(0)
        with checking_drift(name):
            replaced = drift.correct_chunk(partial(run_afresh, model, tiling), lq, output)
        if replaced:
            on_restart(span[replaced.start :])
    check_output(output, lq, name, span)
    return output


def run_afresh(model: Network, tiling: Tiling, lq: Float[Tensor, "1 3 t h w"]) -> drift.Frames:
    """Upscale a clip without any effect on later calls, be it through the network's state or random numbers."""
    resets_itself = isinstance(model, CustomNetwork) and model.convention.stateful
    with seeded(), contextlib.nullcontext() if resets_itself else preserved_state(model):
        return upscale_chunk(model, lq.to(model.device, model.dtype), tiling).unbind(2)


@contextlib.contextmanager
def checking_drift(name: object) -> Iterator[None]:
    """Turn the failure of a network that only takes certain clip lengths into a warning."""
    try:
        yield
    except Exception as error:
        if is_out_of_memory(error):
            raise
        reason = f"the network fails on clips of up to {drift.WINDOW} frames ({one_line(error)})"
        warnings.warn(f"{name}: drift cannot be ruled out, because {reason}", stacklevel=3)


def run_frame(
    upscaler: FrameUpscaler, frame: UInt8[Tensor, "3 h w"], name: object, number: int, tiling: Tiling
) -> Float[Tensor, "1 3 y x"] | None:
    """Like `run_chunk`, for a single-image network. Returns None if the frame equals the previous one."""
    lq = video.to_network(frame[None])
    output = upscaler.upscale(lq.to(upscaler.model.device, upscaler.model.dtype), tiling)
    if output is not None:
        check_output(output[:, :, None], lq[:, :, None], name, range(number, number + 1))
    return output


def retry_in_smaller_tiles(
    attempt: Callable[[Tiling], _Result],
    tiling: Tiling,
    model: Network,
    failed_at: str,
    log: Callable[[str], Any],
    *,
    can_tile: bool = True,
) -> tuple[_Result, Tiling]:
    """Call `attempt` with a tiling, and with smaller ones while memory runs out; return its result and the tiling.

    `failed_at` names the clip and the frame for messages, which go to `log`. Raises UserError if there is no smaller
    tiling, or at the first failure without `can_tile`.
    """
    while True:
        try:
            return attempt(tiling), tiling
        except (MemoryError, RuntimeError) as error:
            if not is_out_of_memory(error):
                raise
        # Outside the except block, where the error no longer keeps tensors alive.
        failure = f"{failed_at} with tiles of {tiling}"
        smaller_tiling = tiling.halved() if can_tile else None
        if smaller_tiling is None:
            raise UserError(
                f"{failure}, and the tiles cannot be made smaller automatically; try fewer frames, such as --tile "
                "9x16x16"
            )
        log(f"{failure}; retrying with tiles of {smaller_tiling}")
        tiling = smaller_tiling
        cuda_graphs.release_graphs(model)
        if torch.cuda.is_available():
            torch.cuda.empty_cache()


def check_output(output: Float[Tensor, "1 3 t y x"], lq: Float[Tensor, "1 3 t h w"], name: object, span: range) -> None:
    """Raise UserError if a frame has NaN or infinity, or is a single colour although its input is not."""
    if output.sum(dtype=torch.float32).isfinite() and _contrast(output[..., ::4, ::4]).min() >= _FLAT:
        return  # fast path: the full check takes as long as some networks
    finite = output.isfinite().flatten(3).all(dim=3)[0].all(dim=0).tolist()
    contrasts, lq_contrasts = _contrast(output).tolist(), _contrast(lq).tolist()
    for number, is_finite, contrast, expected_contrast in zip(span, finite, contrasts, lq_contrasts, strict=True):
        if not is_finite:
            raise UserError(
                f"{name}: frame {number}: the network returned NaN or infinity; half precision may have overflowed, "
                "so try --dtype float32"
            )
        if contrast < _FLAT and expected_contrast > _STRUCTURED:
            raise UserError(
                f"{name}: frame {number}: the network returned a flat, single-colour image for a textured input; "
                "check the weights, or try --dtype float32"
            )


def _contrast(clip: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "t"]:
    """Return each frame's standard deviation on a 0..255 scale, taking the maximum over colour channels."""
    return (clip[0].float().flatten(2).std(dim=2, correction=0).amax(dim=0) * 127.5).cpu()


@torch.no_grad()  # not inference_mode: the next chunk is mixed into this one in place
def upscale_chunk(model: Network, lq: Float[Tensor, "1 3 t h w"], tiling: Tiling) -> Float[Tensor, "1 3 t y x"]:
    """Return a chunk in [-1, 1] upscaled tile by tile; overlaps are blended linearly, in float32 at least."""
    size = (tiling.height, tiling.width)
    return run_in_tiles(lambda tile: [model(tile)], lq, size, tiling.overlap, model.scale, frames=lq.shape[2])


def _as_array(frame: UInt8[Tensor, "3 h w"]) -> UInt8[ndarray, "h w 3"]:
    return rearrange(frame, "c h w -> h w c").contiguous().cpu().numpy()
