"""Choose the clip that the head explorer shows, and record a model adapter's attention maps on it."""

from collections.abc import Sequence
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import UInt8
from torch import Tensor

from oasis.data.clips import LoadedClip
from oasis.errors import UserError
from oasis.explorer.storage import Placement, Recording
from oasis.heads import AttentionCall, ModelAdapter
from oasis.heads.sampled_maps import record_layer, unknown_placement
from oasis.heads.upscalers import UpscalerAdapter
from oasis.routing import Pattern

PROBES = 3
"""The number of changed pixels that must agree on the position of a window."""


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
        self.recording = Recording(label)
        self._backgrounds = list(clip.lq if clip.hr is None else clip.hr)
        self._note = "" if clip.hr is None else "The images are the ground truth of the model's input."
        self._windowed_layers: set[int | None] = set()

    def __call__(self, call: AttentionCall) -> None:
        """Record one layer."""
        if call.layer is not None:
            self._record(call, self._placement(call))

    def _record(self, call: AttentionCall, placement: Placement) -> None:
        record_layer(self.recording, call, self.patterns, placement, self._backgrounds, self.detail)

    def _placement(self, call: AttentionCall) -> Placement:
        adapter: Any = self.adapter
        length, _, height, width = self.clip.lq.shape
        grid, batch = call.grid, len(call.query)
        if not isinstance(adapter, UpscalerAdapter):
            frames = [min(adapter.first_frame_of_token(t, length), length - 1) for t in range(grid.t)]
            rows, columns = adapter.description.token
            padded = (0, 0, grid.h * rows / height, grid.w * columns / width)
            return Placement(frames=frames, box=padded, note=self._note)
        if batch == 1 or (batch == length and grid.t == 1):
            return Placement(frames=[t * length // grid.t for t in range(grid.t)], note=self._note)
        if grid.t == 1:
            self._windowed_layers.add(call.layer)
        return unknown_placement(batch // 2, batch)

    @torch.inference_mode()
    def finish(self) -> Recording:
        """Return the recording, after replacing each window of unknown position by one that can be located."""
        if not self._windowed_layers:
            return self.recording
        frame = self.clip.lq[:1]
        height, width = frame.shape[2:]
        windows = locate_windows(self.adapter, frame)
        note = f"This layer attends within windows; the central one is recorded, on this frame alone. {self._note}"

        def record(call: AttentionCall) -> None:
            if call.layer in self._windowed_layers and call.layer in windows:
                item, top, left = windows[call.layer]
                box = (top / height, left / width, call.grid.h / height, call.grid.w / width)
                self._record(call, Placement(item=item, frames=[0], box=box, note=note))

        self.adapter.run(frame, record)
        return self.recording


@torch.inference_mode()
def locate_windows(adapter: ModelAdapter, frame: UInt8[Tensor, "1 3 h w"]) -> dict[int, tuple[int, int, int]]:
    """Return, by layer, the batch index, top and left of the window at the centre of a frame.

    Networks pad, shift and order their windows in many ways, so this changes a pixel and finds the token that changes
    most. A layer is left out unless neighbouring pixels agree, which they do not if tokens are larger or dilated.
    """

    def values_by_layer(pixels: Tensor) -> dict[int, Tensor]:
        values = {}

        def keep(call: AttentionCall) -> None:
            if call.layer is not None and call.grid.t == 1:
                tokens = call.in_order(call.value)[:, :, -call.grid.tokens :]
                values[call.layer] = tokens.unflatten(2, (call.grid.h, call.grid.w)).clone()

        adapter.run(pixels, keep)
        return values

    if min(frame.shape[2:]) < PROBES:
        return {}
    original = values_by_layer(frame)
    found: dict[int, set[tuple[int, int, int]]] = {layer: set() for layer in original}
    for step in range(PROBES):
        y, x = (side // 8 * 4 + step for side in frame.shape[2:])  # borders of windows are usually multiples of 4
        changed = frame.clone()
        changed[..., y, x] = torch.where(frame[..., y, x] < 128, 255, 0)
        for layer, values in values_by_layer(changed).items():
            change = (values - original[layer]).square().sum(dim=(1, 4))
            item, row, column = map(int, torch.unravel_index(change.argmax(), change.shape))
            found[layer].add((item, y - row, x - column))
    return {layer: windows.pop() for layer, windows in found.items() if len(windows) == 1}
