"""Choose the clip that the head explorer shows, and record a model adapter's attention maps on it."""

import math
from collections.abc import Sequence
from typing import Any

import torch.nn.functional as F
from jaxtyping import UInt8
from torch import Tensor

from oasis.attention.calls import AttentionCall
from oasis.attention.map_format import Placement, spread
from oasis.attention.maps import items_of, layer_maps
from oasis.data.clips import LoadedClip
from oasis.errors import UserError
from oasis.heads.explorer.sampled_maps import add_images, image_of_frame
from oasis.heads.explorer.storage import Recording
from oasis.heads.models import ModelAdapter
from oasis.heads.models.upscalers import UpscalerAdapter
from oasis.routing import Pattern

MAX_ITEMS = 3
"""How many frames are recorded of a network that takes them as a batch."""


def choose_clip(clips: Sequence[LoadedClip], name: str | None = None) -> LoadedClip:
    """Return the named clip, or else the one with the most colour and motion; UserError for an unknown name."""
    if name is None:
        return max(clips, key=lambda clip: _colour_and_motion(clip.lq))
    by_name = {clip.name: clip for clip in clips}
    if name not in by_name:
        raise UserError(f"--explorer-clip is {name!r}, but the clips are: {', '.join(by_name)}")
    return by_name[name]


def _colour_and_motion(frames: UInt8[Tensor, "t 3 h w"]) -> float:
    small = F.adaptive_avg_pool2d(frames.float(), (12, 20))  # so that noise counts as neither
    colour = (small - small.mean(dim=1, keepdim=True)).std(dim=(2, 3)).mean()
    motion = small.diff(dim=0).abs().mean(dim=(1, 2, 3)).median().nan_to_num()  # the median ignores cuts
    return float((colour + 0.1) * (motion + 0.1))


class MapRecorder:
    """An observer that records the explorer's maps while a clip is profiled. Call `finish` afterwards.

    The maps are drawn over the clip's ground truth if it has one.
    """

    def __init__(
        self, adapter: ModelAdapter, clip: LoadedClip, patterns: Sequence[Pattern], label: str, detail: float
    ) -> None:
        self.adapter, self.clip, self.patterns, self.detail = adapter, clip, patterns, detail
        self._label, self._recordings = label, dict[int, Recording]()
        self._backgrounds = list(clip.lq if clip.hr is None else clip.hr)
        self._note = "" if clip.hr is None else "The images are the ground truth of the model's input."

    def __call__(self, call: AttentionCall) -> None:
        """Record one layer."""
        if call.layer is None:
            return
        items = items_of(call)
        for item in (items[index] for index in spread(MAX_ITEMS, len(items))):
            label = f"{self._label}, batch item {item}" if len(items) > 1 else self._label
            recording = self._recordings.setdefault(item, Recording(label))
            placement = self._placement(call, item)
            recording.layers[call.layer] = layer_maps(call, self.patterns, placement, self.detail)
            if placement.frames:
                add_images(recording, call.layer, self._backgrounds, placement.frames.__getitem__)

    def _placement(self, call: AttentionCall, item: int) -> Placement:
        adapter: Any = self.adapter
        length, _, height, width = self.clip.lq.shape
        if isinstance(adapter, UpscalerAdapter):  # its token frames are the clip's, or its batch items are
            total = math.ceil((call.located.extent or [call.grid.t])[0])
            frames = [
                min(t, length - 1) if total >= length else image_of_frame(t, item, total, length) for t in range(total)
            ]
            return Placement(item=item, frames=frames, note=self._note)
        frames = [min(adapter.first_frame_of_token(t, length), length - 1) for t in range(call.grid.t)]
        rows, columns = adapter.description.token
        padded = (0, 0, call.grid.h * rows / height, call.grid.w * columns / width)
        return Placement(frames=frames, box=padded, note=self._note)

    def finish(self) -> list[Recording]:
        """Return a recording for each batch item that was kept in all layers."""
        layers = max(len(recording.layers) for recording in self._recordings.values())
        return [recording for recording in self._recordings.values() if len(recording.layers) == layers]
