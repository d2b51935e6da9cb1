"""The worker that upscales one process's segments of a clip, chunk by chunk."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from statistics import fmean
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.core.progress import logger
from oasis.core.runs.threads import read_ahead, thread_pool, write_behind
from oasis.data.video.source import upright_frames
from oasis.data.video.tensors import frames_to_tensor, from_network
from oasis.data.video.upright import Pixels
from oasis.errors import UserError
from oasis.model.tiling import Tiling
from oasis.networks.stack import drift
from oasis.networks.stack.build import build_chunk_stack, build_stack
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.stack.chunking import Chunk
from oasis.networks.stack.interface import Frame, Output
from oasis.networks.stack.tiles import retry_in_smaller_tiles
from oasis.networks.upscaler import Network
from oasis.upscaling import recurrent
from oasis.upscaling.job import FinishedSegments, Job, Segment, frame_range
from oasis.upscaling.memory import stored_bytes, tiles_that_fit
from oasis.upscaling.processes import ProcessRank


@dataclass(eq=False)
class SegmentWorker:
    """One process's share of a clip."""

    model: Network
    job: Job
    store: FinishedSegments
    process: ProcessRank
    progress: Callable[[int], Any]

    def __post_init__(self) -> None:
        model, job, world = self.model, self.job, self.process.world
        if model.scale % job.scale:
            raise UserError(f"scale is {job.scale}; it must be a divisor of {model.scale}, the scale of {model.name!r}")
        if job.whole_clip and world > 1:
            raise UserError(
                f"{model.name} processes whole clips, which cannot be split across {world} processes; pass "
                "--tile, or use one process"
            )
        self.capabilities = capabilities_of(model)
        self.tiling = job.tiling
        self.finished_frames = 0  # frames finished in the current segment
        self.checked_memory = False  # whether the tile size was checked against free memory
        self.records = self.store.intact_notes()  # read once: what others finish meanwhile must not change the plan
        self.previous_chunk: Chunk[Frame] | None = None
        self.last_output: Output | None = None  # of the last segment that this process made
        self.whole_clip: Iterator[Output] | None = None  # the one call that makes all segments of a whole clip
        self._written: Future[None] | None = None  # the writing of the last segment

    def run(self, segments: Iterable[Segment]) -> int:
        """Make this process's segments that are missing; return the number of all segments."""
        number = -1
        with thread_pool(2) as self._writers:  # one finishes a segment while the next is being made
            for number, segment in enumerate(segments):
                record = self.records.get(number, {})
                frames = frame_range(segment)
                if record.get("frames") == [frames.start, frames.stop]:  # finished, and with the same frames
                    self.tiling = _recorded_tiling(self.job.tiling, record["tile"])
                    self.progress(len(frames))
                elif self.process.shares_segments or number % self.process.world == self.process.rank:
                    self._upscale_segment(number, segment)
                self.previous_chunk = segment[-1]
            if self._written:
                self._written.result()
        return number + 1

    def _upscale_segment(self, number: int, segment: Segment) -> None:
        if (self.capabilities.is_frame_wise or self.capabilities.key_frames) and not self.checked_memory:
            self.checked_memory = True  # check only once: it takes seconds for some networks
            size = (self.job.source.height, self.job.source.width)
            fitting = tiles_that_fit(self.model, self.job.source.path, size, self.tiling)
            if fitting != self.tiling:
                logger.info(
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
            can_tile=not self.job.whole_clip,
        )

    def _attempt_segment(self, number: int, segment: Segment, tiling: Tiling) -> None:
        self.progress(-self.finished_frames)  # take back the frames of a failed attempt
        self.tiling = tiling
        self.finished_frames = 0
        span = frame_range(segment)
        shares: list[float] = []
        restarted: list[range] = []
        last: Output | None = None
        resumable: Output | None = None

        def images() -> Iterator[Pixels]:
            nonlocal last, resumable
            for output in self._within(self._outputs(segment), span):
                if last is None or output.pixels is not last.pixels:
                    image = self._levels(output)
                last = output
                shares.append(output.computed)
                if output.made == "restarted":
                    restarted.append(range(output.source.number, output.source.number + 1))
                if output.state:
                    resumable = output
                yield image
                self.finished_frames += 1
                self.progress(1)

        if self.process.is_first or not self.process.shares_segments:
            add = partial(self.store.add, number, target=self.job.target, frames=span, tile=str(tiling))
            add = partial(add, computed_share=partial(fmean, shares), restarted=restarted)
            self._write(add, images(), lambda: resumable)
        else:
            deque(images(), maxlen=0)  # shares the work on frames; the first process writes them
        self.finished_frames = 0
        self.last_output = last

    def _write(
        self, add: Callable[[Iterator[Pixels]], None], images: Iterator[Pixels], resumable: Callable[[], Output | None]
    ) -> None:
        """Make a segment's images, which another thread writes. Returns when the segment before it is stored."""
        previous = self._written

        def write(levels: Iterator[Pixels]) -> None:
            add(levels)
            if previous:
                previous.result()  # a state is stored only once all segments before it are
            self._save_state(resumable())

        self._written = write_behind(self._writers, write, images, self.job.target.queued_frames)
        if previous:
            previous.result()
        if self._written.done():  # early, after an error
            self._written.result()

    def _save_state(self, output: Output | None) -> None:
        if not recurrent.can_checkpoint(self.model):
            return
        if output and output.state and (following := output.source.number + 1) < len(self.job.times):
            recurrent.save_checkpoint(self.store.folder, following, output.state)

    def _within(self, outputs: Iterator[Output], span: range) -> Iterator[Output]:
        for output in outputs:
            if output.source.number in span:
                yield output
            if output.source.number == span[-1]:
                return
        raise UserError(f"{self.job.source.path}: the video has lost frames since the run started; run again")

    def _levels(self, output: Output) -> Pixels:
        frame = downscale(output.pixels[None], self.model.scale // self.job.scale)
        levels = from_network(frame, torch.uint8 if self.job.target.bits == 8 else torch.uint16)
        return levels[0].permute(1, 2, 0).cpu().numpy()

    def _outputs(self, segment: Segment) -> Iterator[Output]:
        """Return outputs from the start of a segment or before it. They are the same whichever segments came before."""
        job = self.job
        if job.whole_clip:
            restarts = job.restarts and drift.can_drift(self.model, len(job.times))
            stack = build_stack(self.model, None, restarts=restarts, name=job.source.path)
            self.whole_clip = self.whole_clip or stack(self._frames_from_checkpoint(segment[0].first))
            return self.whole_clip
        chunk_stack = build_chunk_stack(self.model, self.tiling, restarts=job.restarts, name=job.source.path)
        if self.capabilities.gives_single_frames or not segment[0].overlap_before:
            return chunk_stack(segment, ())
        if self.last_output and self.last_output.source.number + 1 == segment[0].first:
            return chunk_stack(segment, self.last_output.overlap)
        assert self.previous_chunk is not None
        return chunk_stack((self.previous_chunk, *segment), ())

    def _frames_from_checkpoint(self, needed: int) -> Iterator[Frame]:
        """Yield all frames from the last stored state before one; a backward pass reads them all at once."""
        model = self.model
        source = self.job.source
        stop = len(self.job.times)
        first, state = recurrent.load_checkpoint(self.store.folder, needed, model.device)
        if stored_bytes(model, source.height, source.width):
            recurrent.check_memory(model, source, stop - first)
            logger.info(f"{source.path}: {model.name} first runs a backward pass over all {stop - first} frames")
        for number, frame in enumerate(read_ahead(islice(upright_frames(source), first, stop), 4), first):
            yield Frame(frames_to_tensor(frame), number, state=state)
            state = None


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
