"""The worker that upscales one process's segments of a clip, chunk by chunk."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from statistics import fmean
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis import video
from oasis.errors import UserError
from oasis.model.attention.folded import fastest_backends
from oasis.model.oasis import Oasis
from oasis.model.tiling import Tiling, latent_grid
from oasis.networks.base import Recurrent, SingleImage
from oasis.networks.key_frames import key_frames_of
from oasis.routing import GLOBAL, Pattern
from oasis.upscale.chunks import (
    Chunk,
    blend_chunk,
    check_output,
    retry_in_smaller_tiles,
    run_chunk,
    run_frame,
    run_key_frames,
    streams_key_frames,
)
from oasis.upscale.job import FinishedSegments, Job, Segment, frame_range
from oasis.upscale.memory import tiles_that_fit
from oasis.upscale.network import Network
from oasis.upscale.processes import ProcessRank
from oasis.upscale.recurrent import WholeClipUpscaler
from oasis.upscale.unchanged import FrameUpscaler
from oasis.video.source import Pixels


class SegmentWorker:
    """One process's share of a clip."""

    def __init__(
        self,
        model: Network,
        job: Job,
        store: FinishedSegments,
        process: ProcessRank,
        progress: Callable[[int], Any],
        log: Callable[[str], Any],
    ) -> None:
        if model.scale % job.scale:
            raise UserError(f"scale is {job.scale}; it must be a divisor of {model.scale}, the scale of {model.name!r}")
        self.whole_clip: WholeClipUpscaler | None = None
        self.restarted: list[range] = []  # frames of the current segment, or near it, that restarts replaced
        if job.whole_clip:
            if process.world > 1:
                raise UserError(
                    f"{model.name} processes whole clips, which cannot be split across {process.world} processes; pass "
                    "--tile, or use one process"
                )
            assert isinstance(model, Recurrent)
            self.whole_clip = WholeClipUpscaler(model, job.source, len(job.times), store.folder, log, job.restarts)
            self.restarted = self.whole_clip.restarted
        self.model = model
        self.job = job
        self.store = store
        self.process = process
        self.progress = progress
        self.log = log
        self.tiling = job.tiling
        self.finished_frames = 0  # frames finished in the current segment
        self.checked_memory = False  # whether the tile size was checked against free memory
        self.records = store.intact_notes()  # read once: what others finish meanwhile must not change the plan
        self.previous_chunk: Chunk[Pixels] | None = None
        self.tail: Tensor | None = None  # of the chunk before; None if this process did not make it
        self.frame_upscaler = FrameUpscaler(model) if isinstance(model, SingleImage) else None
        self.computed: list[float] = []  # with key frames, the share of each frame of the segment that was computed

    def run(self, segments: Iterable[Segment]) -> int:
        """Make this process's segments that are missing; return the number of all segments."""
        number = -1
        for number, segment in enumerate(segments):
            record, frames = self.records.get(number, {}), frame_range(segment)
            if record.get("frames") == [frames.start, frames.stop]:  # finished, and with the same frames
                self.tiling = _recorded_tiling(self.job.tiling, record["tile"])
                self.progress(len(frames))
                self.tail = None
            elif self.process.shares_segments or number % self.process.world == self.process.rank:
                self._upscale_segment(number, segment)
            else:
                self.tail = None
            self.previous_chunk = segment[-1]
        return number + 1

    def _upscale_segment(self, number: int, segment: Segment) -> None:
        if isinstance(self.model, SingleImage) and not self.checked_memory:
            self.checked_memory = True  # check only once: it takes seconds for some networks
            size = (self.job.source.height, self.job.source.width)
            fitting = tiles_that_fit(self.model, self.job.source.path, size, self.tiling)
            if fitting != self.tiling:
                self.log(
                    f"{self.job.source.path}: not enough memory for tiles of {self.tiling} from frame "
                    f"{segment[0].first} on; continuing with tiles of {fitting}"
                )
                self.tiling = fitting
        if self.process.shares_segments:  # no retry: the other processes would not know that memory ran out in this one
            self._attempt_segment(number, segment, self.tiling)
            return
        _, self.tiling = retry_in_smaller_tiles(
            lambda tiling: self._attempt_segment(number, segment, tiling),
            self.tiling,
            self.model,
            f"{self.job.source.path}: out of memory at frame {segment[0].first}",
            self.log,
            can_tile=self.whole_clip is None,
        )

    def _attempt_segment(self, number: int, segment: Segment, tiling: Tiling) -> None:
        self.progress(-self.finished_frames)  # take back the frames of a failed attempt
        self.tiling = tiling
        self.finished_frames = 0
        if self.process.is_first or not self.process.shares_segments:
            upscaler = None if key_frames_of(self.model) else self.frame_upscaler
            self.store.add(
                number,
                self._upscaled_frames(segment),
                self.job.target,
                frames=frame_range(segment),
                tile=str(tiling),
                computed_share=lambda: upscaler.computed_share if upscaler else fmean(self.computed or [1.0]),
                restarted=self.restarted,
            )
        else:
            deque(self._upscaled_frames(segment), maxlen=0)  # shares the work on frames; the first process writes them
        self.finished_frames = 0
        del self.restarted[:-1]  # the last may reach into the next segment

    def _upscaled_frames(self, segment: Segment) -> Iterator[Pixels]:
        dtype = torch.uint8 if self.job.target.bits == 8 else torch.uint16
        self.computed.clear()
        outputs: Iterator[Tensor | None]
        if streams_key_frames(self.model):
            outputs = self._with_key_frames(segment)
        elif self.frame_upscaler:
            outputs = self._frame_by_frame(self.frame_upscaler, segment)
        elif self.whole_clip:
            outputs = self._in_whole_clip(self.whole_clip, segment)
        else:
            outputs = self._in_chunks(segment)
        pixels = None
        for output in outputs:
            if output is not None:
                levels = video.from_network(downscale(output, self.model.scale // self.job.scale), dtype)
                pixels = levels[0].permute(1, 2, 0).cpu().numpy()
            assert pixels is not None  # the first frame of a segment is always computed
            del output  # it may hold a whole chunk, while the next one is made
            yield pixels
            self.finished_frames += 1
            self.progress(1)

    def _frame_by_frame(self, upscaler: FrameUpscaler, segment: Segment) -> Iterator[Float[Tensor, "1 3 y x"] | None]:
        """Yield upscaled frames, or None for a frame that equals the previous one."""
        upscaler.reset()  # makes a segment independent of process and order
        for chunk in segment:
            for number, frame in zip(chunk.span, chunk.frames[: chunk.final_count], strict=False):
                yield run_frame(upscaler, video.frames_to_tensor(frame), self.job.source.path, number, self.tiling)

    def _with_key_frames(self, segment: Segment) -> Iterator[Float[Tensor, "1 3 y x"]]:
        """Yield the upscaled frames of a frame-wise network that runs on key frames only."""
        for chunk in segment:
            frames = video.frames_to_tensor(np.stack(chunk.frames[: chunk.final_count]))
            name = self.job.source.path
            for output in run_key_frames(self.model, frames, name, chunk.span, self.tiling, self.frame_upscaler):
                self.computed.append(output.computed)
                yield output.frame.permute(2, 0, 1)[None]

    def _in_whole_clip(self, upscaler: WholeClipUpscaler, segment: Segment) -> Iterator[Float[Tensor, "1 3 y x"]]:
        """Yield the upscaled frames of a network that passes features from frame to frame."""
        for chunk in segment:
            for number, frame, output in zip(chunk.span, chunk.frames, upscaler.upscale(chunk.span), strict=True):
                lq = video.to_network(video.frames_to_tensor(frame)[None])
                check_output(output[:, :, None], lq[:, :, None], self.job.source.path, range(number, number + 1))
                yield output

    def _in_chunks(self, segment: Segment) -> Iterator[Float[Tensor, "1 3 y x"]]:
        """Yield the upscaled frames of chunks, whose shared frames are blended."""
        tail = self.tail
        if segment[0].overlap_before and tail is None:
            assert self.previous_chunk is not None
            tail = self._upscale(self.previous_chunk)[:, :, self.previous_chunk.final_count :].clone()
        for chunk in segment:
            ready, tail = blend_chunk(chunk, self._upscale(chunk), tail)
            self.computed += key_frames.computed if (key_frames := key_frames_of(self.model)) else []
            yield from ready.unbind(2)
            del ready
        self.tail = tail

    def _upscale(self, chunk: Chunk[Pixels]) -> Float[Tensor, "1 3 t y x"]:
        frames = video.frames_to_tensor(np.stack(chunk.frames))
        on_restart = self.restarted.append if self.job.restarts else None
        return run_chunk(self.model, frames, self.job.source.path, chunk.span, self.tiling, on_restart)


def _recorded_tiling(tiling: Tiling, tile: str) -> Tiling:
    """Return `tiling` with a segment's recorded tile size, which is smaller if memory ran out."""
    if tile == str(tiling):
        return tiling
    _, height, width = map(int, tile.split("x"))
    overlap = min(tiling.overlap, height // 4, width // 4)  # as `Tiling.halved` leaves it
    return replace(tiling, height=height, width=width, overlap=overlap)


def downscale(frame: Float[Tensor, "1 3 y x"], factor: int) -> Float[Tensor, "1 3 h w"]:
    """Downscale a frame by an integer factor, with antialiased bicubic interpolation."""
    if factor == 1:
        return frame
    size = (frame.shape[2] // factor, frame.shape[3] // factor)
    return F.interpolate(frame, size=size, mode="bicubic", antialias=True)


def fastest_kernels(model: Network, job: Job) -> dict[Pattern, str]:
    """Time the dense attention kernels on the largest tile of a clip; return the fastest for each pattern of the model.

    Nothing is timed for published networks, or if the backend makes no dense calls. The peak of memory is reset
    afterwards.
    """
    if not isinstance(model, Oasis):
        return {}
    layers = model.dit.patterns
    if model.dit.backend == "varlen":  # its other heads share one launch, for which torch chooses the kernel
        dense = (tuple(pattern for pattern in patterns if pattern == GLOBAL) for patterns in layers)
        layers = tuple(filter(None, dense))
    elif model.dit.backend not in ("folded", "ordered"):
        return {}
    frames = min(job.tiling.frames, len(job.times))

    def time_kernels(tiling: Tiling) -> dict[Pattern, str]:
        size = (frames, min(tiling.height, job.source.height), min(tiling.width, job.source.width))
        latents = latent_grid(size, model.config.scale, model.config.dit.patch)
        grid = model.dit.grid((latents.t, latents.h, latents.w))
        return fastest_backends(layers, grid, model.config.dit.head_dim, model.prompt)

    failed_at = f"{job.source.path}: out of memory"
    # Do not log smaller tiles here: the run itself will report them.
    kernels, _ = retry_in_smaller_tiles(time_kernels, job.tiling, model, failed_at, lambda text: None)
    if model.prompt.is_cuda:
        torch.cuda.empty_cache()
        torch.cuda.reset_peak_memory_stats(model.prompt.device)
    return kernels
