"""`HeadExplorer`: record the attention maps of any model while it runs, and show them as a page."""

import math
import tempfile
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from importlib.util import find_spec
from numbers import Integral, Real
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from einops import rearrange
from jaxtyping import UInt8
from PIL import Image
from torch import Tensor, nn

from oasis.attention.calls import AttentionCall
from oasis.attention.map_format import Placement, spread
from oasis.attention.maps import items_of, layer_maps
from oasis.attention.statistics import QUERIES
from oasis.core import files
from oasis.errors import UserError
from oasis.heads.explorer import storage
from oasis.heads.explorer.sampled_maps import add_images, image_of_frame
from oasis.heads.explorer.storage import Recording
from oasis.heads.notebook import MAX_CELL_MAP_BYTES, html_of_explorer
from oasis.heads.table import HeadTable
from oasis.routing.heads import PATTERNS, read_heads

if TYPE_CHECKING:
    from oasis.heads.explorer.page import Explorer

MAX_ITEMS = 4
"""How many batch items are recorded by default."""
UNKNOWN_PLACE = "The position of these tokens in the given frames is unknown, so they have no image."


@dataclass
class _Background:
    """The images of a clip, and its length in token frames."""

    frames: list[Tensor]
    length: float

    def add_to(self, recording: Recording, layer: int, item: int) -> None:
        if self.frames:
            count = len(self.frames)
            add_images(recording, layer, self.frames, lambda frame: image_of_frame(frame, item, self.length, count))


class HeadExplorer(HeadTable):
    """A `HeadTable` that also records attention maps. A notebook shows them, and `save("heads.html")` writes a page.

    Statistics and routings use all forward passes. The page has a menu of forward passes and batch items.
    If the two halves of the batch have the same input, as under classifier-free guidance, it starts with the second
    half, which has the prompt in diffusers.

    Args:
        model: The model to profile.
        patterns: The local patterns to compare with global attention.
        frames: The clip or image to draw the maps over, cropped as the model sees it: PIL images, or an RGB tensor or
            array in uint8 or 0..1. If the input changes, set the attribute `frames` before each forward pass.
        forwards: The forward passes whose maps are kept, counted from 0. By default up to four, evenly spaced.
        items: The batch items whose maps are kept, the first of which is shown. By default up to four, evenly spaced.
        detail: Scales the number of stored weights, which is at most 0.5 MB per head, pass and item at 1.
        weights: As for `HeadTable`.
        queries: As for `HeadTable`.

    Raises:
        UserError: If an argument is invalid, or Jinja is not installed.
    """

    def __init__(
        self,
        model: nn.Module,
        patterns: Sequence[str] | str = PATTERNS,
        *,
        frames: Any = None,
        forwards: Collection[int] | None = None,
        items: Sequence[int] | None = None,
        detail: float = 1.0,
        weights: Path | str | None = None,
        queries: int | None = QUERIES,
    ) -> None:
        if find_spec("jinja2") is None:
            raise UserError("the head explorer needs Jinja; run `pip install jinja2`, or use HeadTable")
        if not (isinstance(detail, Real) and 0 < detail < math.inf):
            raise UserError(f"detail is {detail!r}; pass a positive number")
        if forwards is not None and not _are_indices(forwards):
            raise UserError(f"forwards is {forwards!r}; list forward passes counted from 0, such as [0, 10]")
        if items is not None and not _are_indices(items):
            raise UserError(f"items is {items!r}; list batch items counted from 0, such as [1]")
        super().__init__(model, patterns, weights=weights, queries=queries)
        self.frames = frames
        self._detail: float = float(detail)
        self._wanted_forwards: Collection[int] | None = forwards
        self._stride: int = 1
        self._wanted_items: Sequence[int] | None = items
        self._recordings: dict[int, dict[int, Recording]] = {}
        """By forward pass and batch item."""
        self._backgrounds: dict[tuple[int, int], _Background] = {}
        """By forward pass and layer."""
        self._streams: dict[int, _Background] = {}
        """The latest of each layer."""

    @property
    def frames(self) -> Any:
        """The frames behind the maps of the next forward passes."""
        return self._frames

    @frames.setter
    def frames(self, frames: Any) -> None:
        self._frames = [] if frames is None else _as_frames(frames)

    def __call__(self, call: AttentionCall) -> None:
        """Add the statistics and the maps of one layer."""
        super().__call__(call)
        if call.layer is None:
            return
        forward, background = self.forwards - 1, self._background(call, call.layer)
        if not self._keeps(forward):
            return
        if forward not in self._recordings:
            self._recordings[forward] = self._new_recordings(call, forward)
        self._backgrounds[forward, call.layer] = background
        texts = [text for _, text in call.texts("")]  # without padding
        note = "" if background.frames or not self._frames else UNKNOWN_PLACE
        for item in self._recordings[forward].keys() & set(items_of(call)):
            part, placement = (texts[item], Placement()) if len(texts) > 1 else (texts[0], Placement(item=item))
            recording = self._recordings[forward][item]
            recording.layers[call.layer] = layer_maps(part, self.patterns, replace(placement, note=note), self._detail)

    def _new_recordings(self, call: AttentionCall, forward: int) -> dict[int, Recording]:
        """Return an empty recording for each batch item of a forward pass, the one to show first."""
        items, clip = items_of(call), call.clip
        is_guided = clip is not None and len(clip) % 2 == len(items) % 2 == 0 and torch.equal(*clip.chunk(2))
        prompted = items[len(items) // 2 :] if is_guided else []
        chosen = self._wanted_items or [items[index] for index in spread(MAX_ITEMS, len(items))]
        if unknown := set(chosen) - set(items):
            raise UserError(f"items= names batch item {min(unknown)}, but this forward pass has {len(items)} items")
        label = f"forward {forward}" + ("" if call.timestep is None else f", timestep {call.timestep:g}")
        recordings = {}
        for item in self._wanted_items or sorted(chosen, key=lambda item: item not in prompted):
            role = (" (prompt)" if item in prompted else " (negative prompt)") if is_guided else ""
            recordings[item] = Recording(f"{label}, batch item {item}{role}" if len(items) > 1 else label)
        return recordings

    def _background(self, call: AttentionCall, layer: int) -> "_Background":
        """Return the images of a layer. The chunks of a stream share them, and its length grows with each."""
        extent, earlier = call.located.extent, self._streams.get(layer)
        if call.cache is None or earlier is None:
            earlier = self._streams[layer] = _Background(self._frames, extent[0] if extent else call.grid.t)
        is_whole_clip = not call.rest and call.cache is None and len(call.query) <= 2 * max(len(self._frames), 1)
        if earlier.frames is not self._frames or not (extent or is_whole_clip):
            return _Background([], 0)
        earlier.length = max(earlier.length, extent[0] if extent else 0)
        return earlier

    def _keeps(self, forward: int) -> bool:
        """Return whether to record a forward pass. Their number is unknown, so earlier ones are thinned out."""
        if self._wanted_forwards is not None:
            return forward in self._wanted_forwards
        if forward >= storage.MAX_RECORDINGS * self._stride:
            self._stride *= 2
            self._recordings = {n: maps for n, maps in self._recordings.items() if n % self._stride == 0}
            self._backgrounds = {key: x for key, x in self._backgrounds.items() if key[0] in self._recordings}
        return forward % self._stride == 0

    def save(self, path: Path | str) -> None:
        """Save the explorer as a page, or the table as `HeadTable.save` does.

        Args:
            path: The output file. NAME.html selects the page, which needs no other file. If the maps take more than
                40 MB, it holds fewer queries, and NAME_files/index.html has all of them.

        Raises:
            UserError: If no complete forward pass was recorded, or NAME_files holds other files.
        """
        path = Path(path)
        if path.suffix.lower() not in (".html", ".htm"):
            super().save(path)
            return
        complete = self._explorer()
        explorer = complete.fitted()
        if explorer.is_thinned:
            folder = path.with_name(f"{path.stem}_files")
            files.check_overwrite([folder], may_replace=lambda old: (old / storage.INDEX_FILE).is_file())
            storage.write_recordings(folder, self._complete_recordings())
            explorer = replace(explorer, complete_page=complete.write_complete_page(folder))
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_text(path, self._page(explorer))

    def _complete_recordings(self) -> list[Recording]:
        """Return the recordings that have all layers, with their images; only now is a stream's length known."""
        layers, complete = {row["layer"] for row in self.rows}, []
        for forward, by_item in self._recordings.items():
            for item, recording in by_item.items():
                if recording.layers.keys() == layers:
                    complete.append(recording)
                    for layer in layers:
                        self._backgrounds[forward, layer].add_to(recording, layer, item)
        return complete

    def _explorer(self) -> "Explorer":
        """Return the explorer with all recorded maps."""
        from oasis.heads.explorer import page  # imports Matplotlib and Jinja

        self.dataframe()  # raises if the table is empty
        recordings = self._complete_recordings()
        if not recordings:
            raise UserError(
                f"forwards={self._wanted_forwards} names no complete forward pass; {self.forwards} ran, counted from 0"
            )
        with tempfile.TemporaryDirectory() as temporary:  # route from the rounded file, as `oasis route` does
            path = Path(temporary, "heads.csv")
            self.save(path)
            groups = page.layer_groups(read_heads(path), files.sha256(path), layers=sorted(recordings[0].layers))
        return page.Explorer(self.columns["model"], groups, storage.Maps.of(recordings))

    def _page(self, explorer: "Explorer") -> str:
        from oasis.heads.explorer.page import standalone_page

        return standalone_page(explorer, repr(self).splitlines(), preview=super()._repr_html_() or "")

    def _repr_html_(self) -> str | None:
        table = super()._repr_html_()
        if table is None:
            return None
        return html_of_explorer(self._page(self._explorer().fitted(MAX_CELL_MAP_BYTES)), table)


def _are_indices(values: object) -> bool:
    if not isinstance(values, Collection) or len(values) == 0:
        return False
    return all(isinstance(n, Integral) and int(n) >= 0 for n in values)


def _as_frames(frames: Any) -> list[UInt8[Tensor, "3 h w"]]:
    """Convert an image or a clip to a list of frames; UserError if it is neither."""
    if isinstance(frames, list | tuple) or getattr(frames, "ndim", 0) == 4:
        return [frame for part in frames for frame in _as_frames(part)]
    if isinstance(frames, Image.Image):
        frames = np.asarray(frames.convert("RGB"))
    frame = torch.from_numpy(frames.copy()) if isinstance(frames, np.ndarray) else frames
    if not isinstance(frame, Tensor) or frame.ndim != 3 or 3 not in (frame.shape[0], frame.shape[2]):
        found = f"the shape {tuple(frame.shape)}" if isinstance(frame, Tensor) else f"a {type(frame).__name__}"
        raise UserError(f"frames contains {found}; pass PIL images, or RGB frames as (t, 3, h, w) or (t, h, w, 3)")
    frame = frame.detach().cpu()
    if frame.dtype != torch.uint8:
        if not -0.2 <= frame.min() <= frame.max() <= 1.2:  # bicubic resizing overshoots
            raise UserError(
                f"frames has values from {frame.min():.3g} to {frame.max():.3g}; pass them before normalisation, in "
                "0..1 or as uint8"
            )
        frame = (255 * frame.float().clamp(0, 1)).round().to(torch.uint8)
    return [frame if len(frame) == 3 else rearrange(frame, "h w c -> c h w")]
