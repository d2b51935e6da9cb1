"""Run a recurrent network over a whole video file, in resumable spans."""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice, tee
from pathlib import Path
from typing import Any

import torch
from jaxtyping import Float
from safetensors.torch import load_file, save_file
from torch import Tensor

from oasis import files, video
from oasis.errors import UserError
from oasis.networks.base import Recurrent
from oasis.networks.basicvsr import Features, Frame
from oasis.runs import limits
from oasis.video import source
from oasis.video.source import Source


def feature_bytes(model: Recurrent, clip: Source) -> int:
    """Return the bytes of features that a recurrent network stores per frame until that frame is upscaled."""
    return int(model.network.stored_channels) * clip.height * clip.width * model.dtype.itemsize


class WholeClipUpscaler:
    """Upscales a clip with a recurrent network, span by span, with the result of a single pass.

    Some networks run a backward pass first, over the first `frames` of the clip; its features stay in memory until
    their frame is done. The state of the forward pass after each span is stored in `folder`, so that a stopped
    run resumes with bit-identical output.
    """

    def __init__(self, model: Recurrent, clip: Source, frames: int, folder: Path, log: Callable[[str], Any]) -> None:
        self.model = model
        self.clip = clip
        self.frames = frames
        self.folder = folder
        self.log = log
        self.features_ahead: Iterator[tuple[Frame, Features]] | None = None
        self.next = 0  # the frame that `features_ahead` gives next

    @torch.no_grad()
    def upscale(self, span: range) -> Iterator[Float[Tensor, "1 3 y x"]]:
        """Yield the upscaled frames of a span; spans must come in order, but finished ones may be skipped."""
        if self.features_ahead is None:
            self.features_ahead = self._frames_with_features(span.start)
            self.next = span.start
        pairs = islice(self.features_ahead, span.start - self.next, span.stop - self.next)
        frames, following = zip(*pairs, strict=True)
        self.next = span.stop
        past = None
        if span.start:  # restore the previous frame and the recurrent state
            state = load_file(self._state_path(span.start), device=str(self.model.device))
            past = state["frame"], state["features"]
        state = {}
        steps = self.model.network.upscale_forward(frames, following, past)
        for frame, (output, features) in zip(frames, steps, strict=True):
            state = {"frame": frame, "features": features}
            yield output
        with files.replacing_file(self._state_path(span.stop)) as temporary:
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
