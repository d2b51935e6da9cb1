"""Turn the layers that a script reported into the tables and maps of `oasis profile`."""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import pandas as pd
from torch import Tensor

from oasis.attention.map_format import LayerMaps, Placement, spread
from oasis.attention.patterns.grid import Grid
from oasis.errors import UserError
from oasis.heads.explorer import storage
from oasis.heads.explorer.sampled_maps import add_images, image_of_frame
from oasis.heads.explorer.storage import Recording
from oasis.heads.probe import HeadTables
from oasis.heads.profile.summaries import OUTPUT_CHANGE
from oasis.heads.table import with_common_grids
from oasis.profiling.names import joined
from oasis.profiling.scripts.jobs import Entry, Reports
from oasis.profiling.scripts.programs import Program
from oasis.routing import candidates
from oasis.routing.candidates import Candidates
from oasis.routing.heads import COLUMNS, DENSITY, KEY_COLUMNS
from oasis.routing.layers import joined_rows

MAX_ASPECT_ERROR = 0.2
"""Frames are not drawn behind maps whose aspect ratio differs by more than this, because those are of a tile."""
_BASE64 = re.compile(r"[A-Za-z0-9+/=]*")
Runs = Sequence[tuple[Program, Reports]]
Layer = tuple[str, str]
"""The name of a part, and that of a layer within it."""


class ScriptLayers:
    """The self-attention of all parts of a script, in all forward passes and at all input sizes.

    Attributes:
        runs: The runs that measured it.
        tables: Its statistics.

    Raises:
        UserError: If a part had different weights in several runs.
    """

    def __init__(self, runs: Runs) -> None:
        self.runs = runs
        self._entries = [entry for _, reports in runs for entry in reports.of("layer")]
        parts = list(dict.fromkeys(entry["part"] for entry in self._entries))
        ordered = sorted(self._entries, key=lambda entry: (parts.index(entry["part"]), entry["layer"]))
        self._numbers = {layer: number for number, layer in enumerate(dict.fromkeys(map(_layer_of, ordered)))}
        self._models = {part: _model_of(runs, part) for part in parts}
        self.tables = HeadTables(
            self._heads(),
            self._rows(runs, "layer", "profiles").reindex(columns=["clip", "layer", "head", "dt", "mass"]),
            self._rows(runs, "layer", "text").reindex(columns=["clip", "layer", "head", "text_mass"]),
        )

    def _rows(self, runs: Runs, kind: str, table: str) -> pd.DataFrame:
        """Return the rows in a field of all entries of a kind, with their clip, part and layer."""
        rows = []
        for program, reports in runs:
            names = _names_of_passes(program, reports.of(kind))
            for entry in (entry for entry in reports.of(kind) if _layer_of(entry) in self._numbers):
                where = {"clip": names[_pass_of(entry)], "layer": self._numbers[_layer_of(entry)]}
                where |= {"timestep": entry.get("timestep"), **self._models[entry["part"]]}
                rows += [row | where for row in entry[table]]
        return pd.DataFrame(rows)

    def _heads(self) -> pd.DataFrame:
        grids = defaultdict[int, list[Grid]](list)
        for entry in self._entries:
            grids[self._numbers[_layer_of(entry)]].append(Grid(*entry["grid"]))
        ragged = {self._numbers[_layer_of(entry)] for entry in self._entries if entry["is_ragged"]}
        heads = with_common_grids(self._rows(self.runs, "layer", "heads"), grids, ragged)
        return joined_rows(heads.assign(backend="sdpa"), [*COLUMNS, DENSITY])

    def candidates(self, runs: Runs) -> Candidates:
        """Return the table of the runs that tried summary keys."""
        rows = self._rows(runs, "changes", "rows")
        if rows.empty:
            raise UserError("nothing attended in the second run; the script must not skip existing outputs")
        if rows["saves_nothing"].all():
            raise UserError(rows["saves_nothing"].iloc[0])
        merged = {"error": "mean", "time": "mean", "flops": "sum", "dense_flops": "sum"}
        merged = dict.fromkeys(rows.columns.difference(KEY_COLUMNS), "first") | merged
        rows["flops"] = rows["flops"].mask(rows["saves_nothing"].astype(bool), rows["dense_flops"])
        rows = rows.groupby(KEY_COLUMNS, as_index=False).agg(merged).assign(statistic=OUTPUT_CHANGE)
        return Candidates(joined_rows(rows, candidates.COLUMNS))

    @property
    def _masked_layers(self) -> dict[Layer, str]:
        return {_layer_of(entry): entry["saves_nothing"] for entry in self._entries if entry["saves_nothing"]}

    @property
    def saves_nothing(self) -> str:
        """Why no routing can save work, or ""."""
        reasons = self._masked_layers
        return Counter(reasons.values()).most_common(1)[0][0] if len(reasons) == len(self._numbers) else ""

    def notes(self) -> Iterator[str]:
        """Yield what the routing covers, and where it cannot save work."""
        if self.saves_nothing:
            yield f"ROUTING SAVES NOTHING for this model, because {self.saves_nothing}. It only masks scores"
        elif masked := self._masked_layers:
            layer, reason = next(iter(masked.items()))
            yield f"routing saves nothing in {len(masked)} layers, such as {joined(*layer)}, because {reason}"
        layers = Counter(part for part, _ in self._numbers)
        counts = (f"{count} {'layers' if count > 1 else 'layer'} of {part}" for part, count in layers.items())
        yield f"the routing covers {' and '.join(counts)}"

    def recordings(self) -> list[Recording]:
        """Return up to four recordings. The n-th of a run has the n-th recorded call of each layer, or its last."""
        choices = []
        for program, reports in self.runs:
            by_layer = defaultdict[Layer, list[Entry]](list)
            for entry in reports.of("maps"):
                by_layer[_layer_of(entry)].append(entry)
            for index in range(max(map(len, by_layer.values())) if len(by_layer) == len(self._numbers) else 0):
                choices.append((program, reports, [calls[: index + 1][-1] for calls in by_layer.values()]))
        chosen = spread(storage.MAX_RECORDINGS, len(choices)) if choices else []
        return [self._recording(*choices[index]) for index in chosen]

    def _recording(self, program: Program, reports: Reports, entries: Sequence[Entry]) -> Recording:
        latest = max(entries, key=lambda entry: entry["forward"])
        name = _names_of_passes(program, reports.of("layer"))[_pass_of(latest)]
        recording = Recording(name + (f", timestep {latest['timestep']:g}" if latest["timestep"] else ""))
        frames = _frames_behind(program.frames, latest["extent"])
        note = "The images are not known." if not frames else "The images assume that this pass covers the whole clip."
        lengths = defaultdict[Layer, float](float)  # those of a stream grow with each chunk
        for entry in reports.of("layer"):
            lengths[_layer_of(entry)] = max(lengths[_layer_of(entry)], (entry["extent"] or entry["grid"])[0])
        for entry in entries:
            layer = self._numbers[_layer_of(entry)]
            recording.layers[layer] = maps = _layer_maps(entry["maps"], note)
            if frames:
                sizes: Entry = {"token_frames": lengths[_layer_of(entry)], "images": len(frames)}
                add_images(recording, layer, frames, partial(image_of_frame, item=maps.placement.item, **sizes))
        return recording


def _layer_of(entry: Entry) -> Layer:
    return entry["part"], entry["module"]


def _pass_of(entry: Entry) -> tuple[object, ...]:
    return tuple(map(entry.get, ("part", "source", "forward", "chunk")))


def _names_of_passes(program: Program, entries: Sequence[Entry]) -> dict[tuple[object, ...], str]:
    """Name each forward pass, or chunk of a stream, by its clip and by its number within its part."""
    counts = Counter[object]()
    numbers = {}
    for key in dict.fromkeys(map(_pass_of, entries)):
        numbers[key] = counts[key[0]]
        counts[key[0]] += 1
    if program.clip and not any(numbers.values()):
        return dict.fromkeys(numbers, program.clip)
    return {key: ", ".join(filter(None, (program.clip, f"forward {number}"))) for key, number in numbers.items()}


def _model_of(runs: Runs, part: str) -> dict[str, str]:
    watched = [entry for _, reports in runs for entry in reports.of("watched") if entry["part"] == part]
    if len({entry["weights_sha256"] for entry in watched}) > 1:
        raise UserError(f"{part} ran with different weights; profile one model at a time, and seed random weights")
    return {name: watched[0][name] for name in ("part", "model", "weights_sha256")}


def _layer_maps(fields: Entry, note: str) -> LayerMaps:
    if not all(map(_BASE64.fullmatch, (*fields["heads"], *fields["thumbnails"]))):  # they are written into scripts
        raise UserError("the attention maps that the script reported are damaged; run the command again")
    return LayerMaps(**fields | {"placement": replace(Placement(**fields["placement"]), note=note)})


def _frames_behind(path: Path | None, extent: Sequence[float] | None) -> list[Tensor]:
    if path is None or not extent:
        return []
    from oasis.data.video.reading import frame_tensors  # the light package lacks PyAV
    from oasis.data.video.source import clip_info

    info = clip_info(path)
    if abs(math.log(extent[1] / extent[2] * info.width / info.height)) > MAX_ASPECT_ERROR:
        return []
    return list(frame_tensors(path))
