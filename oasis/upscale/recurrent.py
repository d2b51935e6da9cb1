"""Run a recurrent network over a whole video file, in resumable spans."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice, tee
from pathlib import Path
from typing import Any, TypeAlias

import torch
from jaxtyping import Float
from safetensors.torch import load_file, save_file
from torch import Tensor

from oasis import files, video
from oasis.errors import UserError
from oasis.networks.base import Recurrent
from oasis.networks.published.basicvsr import Features, Frame
from oasis.runs import limits
from oasis.upscale import drift
from oasis.video import source
from oasis.video.source import Source

Past: TypeAlias = tuple[Frame, Features]
"""The previous frame and the recurrent state after it."""


def feature_bytes(model: Recurrent, clip: Source) -> int:
    """Return the bytes of features that a recurrent network stores per frame until that frame is upscaled."""
    return int(model.network.stored_channels) * clip.height * clip.width * model.dtype.itemsize


class WholeClipUpscaler:
    """Upscales a clip with a recurrent network, span by span, with the result of a single pass unless that drifts.

    Some networks run a backward pass first, over the first `frames` of the clip; its features stay in memory until
    their frame is done. With `restarts`, a window that drifts in either direction is computed from fresh states, and
    the forward pass continues from there. After each span a state is stored in `folder`, so that a stopped run
    resumes with bit-identical output.
    """

    def __init__(
        self,
        model: Recurrent,
        clip: Source,
        frames: int,
        folder: Path,
        log: Callable[[str], Any],
        restarts: bool = True,
    ) -> None:
        self.model = model
        self.clip = clip
        self.frames = frames
        self.folder = folder
        self.log = log
        self.restarts = restarts and drift.can_drift(model, frames)
        self.restarted: list[range] = []  # the frames that restarts have replaced so far
        self.outputs: Iterator[Float[Tensor, "1 3 y x"]] | None = None
        self.next = 0  # the frame that `outputs` gives next
        self.checkpoint: tuple[int, Past, drift.Frames] | None = None  # from which the current window was made

    def upscale(self, span: range) -> Iterator[Float[Tensor, "1 3 y x"]]:
        """Yield the upscaled frames of a span; spans must come in order, but finished ones may be skipped."""
        if self.outputs is None:
            self.next = next((first for first in range(span.start, 0, -1) if self._state_path(first).exists()), 0)
            self.outputs = self._outputs_from(self.next)
        skipped, self.next = span.start - self.next, span.stop
        yield from islice(self.outputs, skipped, skipped + len(span))
        if self.checkpoint:
            self._save_state(*self.checkpoint)

    @torch.no_grad()
    def _outputs_from(self, first: int) -> Iterator[Float[Tensor, "1 3 y x"]]:
        state = load_file(self._state_path(first), device=str(self.model.device)) if first else {}
        past = (state.pop("frame"), state.pop("features")) if first else None
        tail: drift.Frames = [state.pop(name) for name in sorted(state)]
        pairs = self._frames_with_features(first)
        pending: list[tuple[Frame, Features]] = []
        for window, final in drift.windows(first, self.frames):
            pending += islice(pairs, len(window) - len(pending))
            if len(pending) < len(window):
                raise UserError(f"{self.clip.path}: the video has lost frames since the run started; run again")
            self.checkpoint = (final.start, past, tail) if past else None
            outputs, past, tail = self._upscale_window(pending, final, past, tail)
            del pending[: len(final)]
            yield from outputs
            del outputs  # before the next window is made

    def _upscale_window(
        self, pairs: Sequence[tuple[Frame, Features]], final: range, past: Past | None, tail: drift.Frames
    ) -> tuple[drift.Frames, Past, drift.Frames]:
        """Return the `final` frames of a window, the state after them, and the tail of a restart."""
        network, (frames, ahead), count = self.model.network, zip(*pairs, strict=True), len(final)
        outputs, features = _collect(network.upscale_forward(frames[:count], ahead[:count], past), count)
        fresh_features = features

        def run_afresh(clip: Float[Tensor, "1 3 t h w"]) -> drift.Frames:
            nonlocal fresh_features
            inputs = clip.unbind(2)
            results, fresh_features = _collect(network.upscale_forward(inputs, network.features_ahead(inputs)), count)
            return results

        lq = torch.stack(frames, dim=2)
        fresh = drift.restart_if_drifting(run_afresh, lq, outputs) if self.restarts else None
        if fresh is not None:
            features = fresh_features
            self.restarted.append(final)
        outputs, tail = drift.join_window(lq, outputs, fresh, tail, is_first=past is None)
        return outputs, (frames[count - 1], features), tail

    def _save_state(self, number: int, past: Past, tail: drift.Frames) -> None:
        state = {"frame": past[0], "features": past[1]} | {f"tail-{index}": frame for index, frame in enumerate(tail)}
        with files.replacing_file(self._state_path(number)) as temporary:
            save_file({name: tensor.contiguous() for name, tensor in state.items()}, temporary)

    def _frames_with_features(self, first: int) -> Iterator[tuple[Frame, Features]]:
        """Return the frames from `first` on, each with the features propagated from later frames."""
        frames: Iterable[Frame] = (
            video.to_network(video.frames_to_tensor(frame)[None]).to(self.model.device, self.model.dtype)
            for frame in islice(source.upright_frames(self.clip), first, self.frames)
        )
        if self.model.network.stored_channels:
            count = self.frames - first
            self._check_memory(count)
            frames = list(frames)
            self.log(f"{self.clip.path}: {self.model.name} first runs a backward pass over all {count} frames")
        current, frames_again = tee(frames)
        return zip(current, self.model.network.features_ahead(frames_again), strict=True)

    def _check_memory(self, count: int) -> None:
        """Raise UserError if the features of `count` frames do not fit in memory."""
        device = self.model.device
        free = limits.available_memory()
        if device.type == "cuda":  # include memory that torch has reserved but not allocated
            unused = torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)
            free = torch.cuda.mem_get_info(device)[0] + unused
        needed = count * feature_bytes(self.model, self.clip)
        if needed > free:
            raise UserError(
                f"{self.clip.path}: {self.model.name} needs {needed / 2**30:.0f} GiB for the features of {count} "
                f"frames, but only {free / 2**30:.0f} GiB are free; process fewer frames at a time, for example "
                f"with --tile 60x{self.clip.height}x{self.clip.width}"
            )

    def _state_path(self, number: int) -> Path:
        return self.folder / f"before-{number:06d}.safetensors"


def _collect(steps: Iterable[tuple[Tensor, Features]], count: int) -> tuple[drift.Frames, Features]:
    """Return all outputs of a forward pass, and its state after `count` frames."""
    outputs = []
    for output, features in steps:
        outputs.append(output)
        if len(outputs) == count:
            state = features
    return outputs, state
