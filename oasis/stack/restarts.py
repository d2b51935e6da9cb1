"""Restart the state of a recurrent network where it drifts. See `drift` for how that is detected."""

import itertools
import warnings
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from jaxtyping import Float
from torch import Tensor

from oasis.errors import one_line
from oasis.model.tiling import Tiling
from oasis.runs.failures import is_out_of_memory
from oasis.stack import drift
from oasis.stack.chunking import Chunk, chunks
from oasis.stack.interface import Frame, Output, Stream, as_clip, twice

_WINDOWS = Tiling(frames=drift.WINDOW, overlap_frames=drift.OVERLAP)


def with_restarts(inner: Stream, afresh: Stream, name: object, tolerance: float = drift.TOLERANCE) -> Stream:
    """Replace the outputs of `inner` by those of `afresh` in windows of frames that drift.

    If outputs have a `state`, `inner` continues from that of the restart, and the last output of each window gets one.
    Otherwise all later windows are restarted too. A network that fails on short clips is left alone, with a warning
    that starts with `name`.
    """

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        frames = iter(frames)
        first = list(itertools.islice(frames, drift.SAFE_LENGTH + 1))
        state = (first and first[0].state) or {}
        if len(first) <= drift.SAFE_LENGTH and not state:
            yield from inner(first)
            return
        inputs, ahead = twice(itertools.chain(iter(first), frames))
        del first
        tail = [state[key] for key in sorted(state) if key.startswith("tail")]
        restarter, outputs = _Restarter(afresh, name, tolerance, tail, is_first=not state), inner(inputs)
        for window in chunks(((frame, False) for frame in ahead), _WINDOWS):
            yield from restarter.corrected(window, _collect(itertools.islice(outputs, window.final_count), window))

    return stream


@dataclass
class _Restarter:
    """The state of one call. `tail` has the frames of a restart from which the next window fades."""

    afresh: Stream | None
    name: object
    tolerance: float
    tail: drift.Frames
    is_first: bool

    def corrected(self, window: Chunk[Frame], outputs: Sequence[Output]) -> list[Output]:
        lq, current, state = as_clip(window.frames), [output.pixels[None] for output in outputs], outputs[-1].state
        restarted: list[Output] = []

        def run(clip: Float[Tensor, "1 3 t h w"]) -> drift.Frames:
            assert self.afresh is not None
            frames = [
                Frame(pixels, frame.number) for pixels, frame in zip(clip[0].unbind(1), window.frames, strict=True)
            ]
            restarted[:] = _collect(self.afresh(frames), window)
            return [output.pixels[None] for output in restarted]

        fresh, fading = None, 0 if state else len(self.tail)
        try:
            if self.afresh is not None:
                fresh = run(lq) if fading else drift.restart_if_drifting(run, lq, current, self.tolerance)
        except Exception as error:  # a user's code may raise anything
            if is_out_of_memory(error):
                raise
            self.afresh, reason = None, f"the network fails on clips of up to {drift.WINDOW} frames ({one_line(error)})"
            warnings.warn(f"{self.name}: drift cannot be ruled out, because {reason}", stacklevel=2)
        joined, self.tail = drift.join_window(lq, current, fresh, self.tail, is_first=self.is_first)
        self.is_first, changed = False, fading if fresh is None else len(joined)
        results = [
            replace(output, pixels=pixels[0], made="restarted" if index < changed else output.made)
            for index, (output, pixels) in enumerate(zip(outputs, joined, strict=True))
        ]
        if state:
            state.update({} if fresh is None else restarted[len(outputs) - 1].state)
            results[-1] = replace(results[-1], state=state | {f"tail-{n}": frame for n, frame in enumerate(self.tail)})
        return results


def _collect(outputs: Iterable[Output], window: Chunk[Frame]) -> list[Output]:
    """Keep only the state after the final frames of a window: each is larger than an output frame."""
    last = window.final_count - 1
    return [output if index == last else replace(output, state=None) for index, output in enumerate(outputs)]
