"""Restart the state of a recurrent network where it drifts. See `drift` for how that is detected."""

import itertools
import warnings
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace

from jaxtyping import Float
from torch import Tensor

from oasis.core.runs.failures import is_out_of_memory
from oasis.errors import one_line
from oasis.model.tiling import Tiling
from oasis.networks.stack import drift
from oasis.networks.stack.chunking import Chunk, chunks
from oasis.networks.stack.interface import Frame, Output, State, Step, Stepper, Stream, as_clip, as_stream, twice

_WINDOWS = Tiling(frames=drift.WINDOW, overlap_frames=drift.OVERLAP)


def with_restarts(
    inner: Stepper,
    afresh: Stream,
    name: object,
    tolerance: float = drift.TOLERANCE,
    may_drift: Callable[[], bool] = lambda: True,
) -> Stream:
    """Replace the outputs of `inner` by those of `afresh` in windows of frames that drift.

    If outputs have a `state`, `inner` continues from that of the restart, and the last output of each window gets one.
    Otherwise all later windows are restarted too. A network that fails on short clips is left alone, with a warning
    that starts with `name`. `may_drift` is asked only for clips that are long enough to drift.
    """

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        frames = iter(frames)
        first = list(itertools.islice(frames, drift.SAFE_LENGTH + 1))
        state = first[0].state if first else None
        is_long = len(first) > drift.SAFE_LENGTH or state is not None
        frames = itertools.chain(iter(first), frames)
        del first
        if not (is_long and may_drift()):
            yield from as_stream(inner)(frames)
            return
        frames, ahead = twice(frames)
        restarter = _Restarter(inner(ahead), afresh, name, tolerance, state, tail=state.tail if state else ())
        for window in chunks(((frame, False) for frame in frames), _WINDOWS):
            yield from restarter.upscale(window)

    return stream


@dataclass
class _Restarter:
    """One call: the network's `state` before the next window, and the `tail` of a restart from which that fades."""

    step: Step
    afresh: Stream | None
    name: object
    tolerance: float
    state: State | None
    tail: drift.Frames

    def upscale(self, window: Chunk[Frame]) -> list[Output]:
        """Return the outputs for the final frames of a window."""
        is_first = window.first == 0 and self.state is None
        outputs = [self._advance(frame) for frame in window.final_frames]
        current = [output.pixels[None] for output in outputs]
        lq = as_clip(window.frames)
        fading = 0 if self.state else len(self.tail)
        fresh = self._restart(window, lq, current, is_forced=fading > 0)
        joined, self.tail = drift.join_window(lq, current, fresh, self.tail, is_first=is_first)
        changed = fading if fresh is None else len(joined)
        results = [
            replace(output, pixels=pixels[0], made="restarted" if index < changed else output.made)
            for index, (output, pixels) in enumerate(zip(outputs, joined, strict=True))
        ]
        if self.state:
            results[-1] = replace(results[-1], state=replace(self.state, tail=self.tail))
        return results

    def _advance(self, frame: Frame) -> Output:
        output = self.step(frame, self.state)
        self.state = output.state
        return replace(output, state=None)  # a state is larger than an output frame

    def _restart(
        self, window: Chunk[Frame], lq: Float[Tensor, "1 3 t h w"], current: drift.Frames, *, is_forced: bool
    ) -> drift.Frames | None:
        """Return the output of a fresh state, and continue from that state; None if the window needs no restart."""
        if (afresh := self.afresh) is None:
            return None
        fresh_state = None

        def run(clip: Float[Tensor, "1 3 t h w"]) -> drift.Frames:
            nonlocal fresh_state
            outputs = list(afresh(map(Frame, clip[0].unbind(1), (frame.number for frame in window.frames))))
            fresh_state = outputs[window.final_count - 1].state
            return [output.pixels[None] for output in outputs]

        try:
            fresh = run(lq) if is_forced else drift.restart_if_drifting(run, lq, current, self.tolerance)
        except Exception as error:  # a user's code may raise anything
            if is_out_of_memory(error):
                raise
            self.afresh = None
            reason = f"the network fails on clips of up to {drift.WINDOW} frames ({one_line(error)})"
            warnings.warn(f"{self.name}: drift cannot be ruled out, because {reason}", stacklevel=2)
            return None
        if fresh is not None:
            self.state = fresh_state
        return fresh
