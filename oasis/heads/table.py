"""`HeadTable`: collect head statistics from any model while it runs, and save or plot them."""

import html
import warnings
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from importlib.util import find_spec
from numbers import Integral
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pandas as pd
from torch import nn

from oasis.attention.calls import AttentionCall
from oasis.attention.capture.omissions import Omissions
from oasis.attention.capture.wrappers import unwrap
from oasis.attention.costs import with_costs
from oasis.attention.patterns.grid import Grid
from oasis.attention.statistics import QUERIES, head_statistics
from oasis.core import files
from oasis.errors import UserError
from oasis.heads.notebook import html_of_needs
from oasis.heads.weight_hash import weights_sha256
from oasis.routing.heads import (
    COLUMNS,
    DENSITY,
    PATTERNS,
    check_heads,
    parse_local_patterns,
)
from oasis.routing.layers import joined_rows, select_layers, shapes_of
from oasis.routing.needs import Needs

if TYPE_CHECKING:
    from matplotlib.figure import Figure

FIGURE_SUFFIXES = (".png", ".svg", ".pdf", ".jpg", ".jpeg")
"""File suffixes that request a figure. JPEG is listed so that it is rejected rather than written as CSV."""


class HeadTable:
    """An observer for `watch` that collects the head statistics of your own model, as `oasis profile` does.

    Each forward pass counts as one clip; in a padded batch of texts, each text does. Printing the table shows how many
    heads are local and which calls were left out, and a notebook shows the heads.

    The table has all self-attention, at every resolution, with the name and the FLOPs of each layer. Temporal layers
    come last. For a streaming model, the table's grid has the most frames
    that any chunk attended to; for windows of several sizes, it is the largest window.

    Args:
        model: The model to profile.
        patterns: The local patterns to compare with global attention, as names or one comma-separated string.
        weights: The file or folder that the model was loaded from; by default the one that its config names.
        queries: Queries sampled per frame for diagnostics (entropy, distance); None uses all.

    Raises:
        UserError: While the model is watched, if its weights differ from those at construction, or if the input size
            changes.
    """

    layers = 1  # at least, see `Observer`
    whole_layers = True
    axial_layers = True

    def __init__(
        self,
        model: nn.Module,
        patterns: Sequence[str] | str = PATTERNS,
        *,
        weights: Path | str | None = None,
        queries: int | None = QUERIES,
    ) -> None:
        if queries is not None and not (isinstance(queries, Integral) and queries > 0):
            raise UserError(f"queries is {queries!r}; pass a positive integer, or None for all")
        listed = patterns if isinstance(patterns, Iterable) and not isinstance(patterns, str) else [patterns]
        names = ",".join(str(getattr(pattern, "name", pattern)) for pattern in listed).split(",")
        self.patterns, self.queries = parse_local_patterns(names), queries
        self.model, self.weights = unwrap(model), weights
        self.columns = {"model": type(self.model).__name__, "weights_sha256": weights_sha256(model, weights)}
        self.parameter_versions, self.parameter_ids = _parameter_versions(self.model), _parameter_ids(self.model)
        self.rows: list[dict[str, Any]] = []
        self.omissions = Omissions()
        self._grids: dict[int, list[Grid]] = {}
        """The grids of each layer's keys."""
        self._input_grids: dict[int, Grid] = {}
        """The grid of each layer in its first call without a cache."""
        self._ragged: set[int] = set()
        """The layers with windows of several sizes."""
        self.forwards = 0
        self._forward = -1
        """The index that `watch` gave to the last forward pass; every `watch` counts from 0."""
        self._layers_of_forward = Counter[int]()
        self.path = ""
        """The name of the table's model inside the one that is watched."""

    def begin_watch(self, watched: nn.Module) -> None:
        """Raise UserError unless `watched` is the table's model, its parent or child, or has the same weights."""
        self.path = next((path for path, module in watched.named_modules() if module is self.model), "")
        if self.path or any(module is watched for module in self.model.modules()):
            ids = _parameter_ids(self.model)  # replacing a tensor does not bump its version counter
            self._check_weights(always=ids != self.parameter_ids)
            self.parameter_ids = ids
        elif (actual := weights_sha256(watched)) != (expected := self.columns["weights_sha256"]):
            raise UserError(
                f"this HeadTable was created for a {self.columns['model']} with weights {expected[:12]}, but the "
                f"watched {type(watched).__name__} has weights {actual[:12]}; create one HeadTable per model"
            )

    def __call__(self, call: AttentionCall) -> None:
        """Add the rows of one layer."""
        if call.layer is None:
            self.omissions.add(call.left_out, call.module)
            return
        if self.path and not f"{call.module}.".startswith(f"{self.path}."):
            raise UserError(
                f"{call.module} is outside {self.path}, the submodule that this HeadTable was created for; pass that "
                "submodule to watch()"
            )
        if call.forward != self._forward or (call.layer in self._layers_of_forward and call.cache is None):
            self._forward, self._layers_of_forward = call.forward, Counter()
            self.forwards += 1
            self._check_weights()
        chunk = self._layers_of_forward[call.layer]
        self._layers_of_forward[call.layer] += 1
        self._note_size(call, call.layer)
        for clip, part in call.texts(f"forward {self.forwards - 1}" + (f", chunk {chunk}" if chunk else "")):
            rows = head_statistics(part, self.patterns, queries=self.queries, fast=True).heads
            rows = with_costs(replace(part, module=part.module.removeprefix(self.path).lstrip(".")), rows)
            columns = {**self.columns, "backend": "sdpa", "clip": clip, "timestep": call.timestep or 0.0}
            self.rows += [{**columns, **row} for row in rows]

    def _note_size(self, call: AttentionCall, layer: int) -> None:
        if call.is_masked_text:  # texts may differ in length here
            return
        grids = self._grids.setdefault(layer, [])
        grids.append(call.key_tokens.grid)
        earlier = self._input_grids.setdefault(layer, call.grid) if call.cache is None else call.grid
        earlier = replace(grids[0], t=earlier.t)
        if call.grid != earlier:
            raise UserError(
                f"this forward pass has a token grid of {call.grid}, but earlier ones had {earlier}; create one "
                "HeadTable per input size"
            )
        if any(part.grid != call.grid for part in call.rest):
            self._ragged.add(layer)

    def _check_weights(self, always: bool = False) -> None:
        if (versions := _parameter_versions(self.model)) != self.parameter_versions or always:
            self.parameter_versions = versions
            if weights_sha256(self.model, self.weights) != self.columns["weights_sha256"]:
                raise UserError(
                    f"the weights of this {self.columns['model']} changed after its HeadTable was created; create a "
                    "new HeadTable"
                )

    def dataframe(self) -> pd.DataFrame:
        """Return the statistics in the format of heads.csv.

        Forward passes in which guidance or a cache skipped layers are excluded, with a warning.

        Returns:
            One row per clip, layer, head and pattern.

        Raises:
            UserError: If the table is empty or incomplete.
        """
        if not self.rows:
            raise UserError("the table has no rows; run the model inside `with heads.watch(model, table):`")
        heads = with_common_grids(pd.DataFrame(self.rows), self._grids, self._ragged)
        heads = joined_rows(heads, [*COLUMNS, DENSITY])
        layers = heads.groupby("clip", sort=False)["layer"].nunique()
        if (incomplete := layers[layers < heads["layer"].nunique()]).size:
            warnings.warn(
                f"{len(incomplete)} of {len(layers)} forward passes were excluded because they skipped layers: "
                f"{', '.join(incomplete.index[:3])}{', ...' if len(incomplete) > 3 else ''}",
                stacklevel=3,
            )
            heads = heads[~heads["clip"].isin(incomplete.index)]
        check_heads(heads)
        return heads

    def save(self, path: Path | str) -> None:
        """Save the table as CSV, or as a figure.

        Args:
            path: The output file; its folder is created if needed. The suffixes .png, .svg and .pdf select the figure
                of `draw`.
        """
        path, heads = Path(path), self.dataframe()
        if path.suffix.lower() in FIGURE_SUFFIXES:
            _head_map().save(Needs.of(heads), path)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            files.write_csv(path, heads, 9)

    def draw(self, shape: str | None = None) -> "Figure":
        """Return a matplotlib figure of the pattern that each head needs, by layer.

        Args:
            shape: Draw only the layers of one shape, such as "5 heads over 1x64x64".

        Returns:
            The figure.

        Raises:
            UserError: If no layer has that `shape`.
        """
        heads = self.dataframe()
        shapes = shapes_of(heads)
        if shape is not None and shape not in shapes:
            raise UserError(f"shape is {shape!r}; choose the layers to draw from {', '.join(map(repr, shapes))}")
        return _head_map().draw(Needs.of(heads if shape is None else select_layers(heads, shapes[shape])))

    def __repr__(self) -> str:
        try:
            heads = self.dataframe()
        except ValueError as error:
            return f"HeadTable of {self.columns['model']}: {error}"
        shapes = shapes_of(heads)
        layers = f"layers with {'; '.join(shapes)}" if len(shapes) > 1 else ""
        return "\n".join(filter(None, [str(Needs.of(heads)), layers, str(self.omissions)]))

    def _repr_html_(self) -> str | None:
        try:
            needs = Needs.of(self.dataframe())
        except ValueError:
            return None  # a notebook then shows the text, which says why
        note = f"<p>{html.escape(str(self.omissions))}</p>" if self.omissions else ""
        return html_of_needs(needs) + note


def with_common_grids(
    heads: pd.DataFrame, grids_by_layer: Mapping[int, Sequence[Grid]], ragged: Collection[int]
) -> pd.DataFrame:
    """Give all rows of a layer its largest grid. `ragged` layers get the largest window that holds theirs."""
    largest = {layer: max(grids, key=lambda grid: grid.tokens) for layer, grids in grids_by_layer.items()}
    counts = heads.groupby("layer")["head"].max()
    for layer, grid in largest.items():
        alike = [other for n, other in largest.items() if layer in ragged and counts[n] == counts[layer]]
        holding = [other for other in alike if other.t >= grid.t and other.h >= grid.h and other.w >= grid.w]
        common = max([grid, *holding], key=lambda grid: grid.tokens)
        heads.loc[heads["layer"] == layer, ["T", "H", "W"]] = common.t, common.h, common.w
    return heads


def _head_map() -> ModuleType:
    """Import the plotting module; UserError if matplotlib is missing."""
    if find_spec("matplotlib") is None:
        raise UserError("plotting needs matplotlib; run `pip install matplotlib`, or save the table as CSV")
    from oasis.heads import head_map

    return head_map


def _parameter_versions(model: nn.Module) -> int:
    """Return the sum of the version counters of a model's parameters, which count in-place updates."""
    return sum(0 if tensor.is_inference() else tensor._version for tensor in model.parameters())


def _parameter_ids(model: nn.Module) -> list[int]:
    """Return the identities of a model's parameters."""
    return [id(tensor) for tensor in model.parameters()]
