"""`HeadTable`: collect head statistics from any model while it runs, and save or plot them."""

import warnings
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pandas as pd
from torch import nn

from oasis import files
from oasis.errors import UserError
from oasis.heads.adapters import PATTERNS, parse_local_patterns
from oasis.heads.calls import AttentionCall
from oasis.heads.hooks import unwrap
from oasis.heads.notebook import html_of_needs
from oasis.heads.recorder import QUERIES, HeadProbe, grid_columns
from oasis.heads.weight_hash import weights_sha256
from oasis.routing.grid import Grid
from oasis.routing.heads import COLUMNS, DENSITY, check_heads
from oasis.routing.needs import Needs

if TYPE_CHECKING:
    from matplotlib.figure import Figure

FIGURE_SUFFIXES = (".png", ".svg", ".pdf", ".jpg", ".jpeg")
"""File suffixes that request a figure. JPEG is listed so that it is rejected rather than written as CSV."""


class HeadTable:
    """An observer for `watch` that collects the head statistics of your own model, as `oasis profile` does.

    Each forward pass counts as one clip; in a padded batch of texts, each text does. Printing the table shows how many
    heads are local, and a notebook shows which.

    Args:
        model: The model to profile.
        patterns: The local patterns to compare with global attention, as names or one comma-separated string.
        weights: The file or folder that the model was loaded from; by default the one that its config names.
        queries: Queries sampled per frame for diagnostics (entropy, distance); None uses all.

    Raises:
        UserError: While the model is watched, if its weights differ from those at construction, or if layers differ in
            their number of heads or token grid.
    """

    layers = 1  # at least, see `Observer`
    whole_layers = True

    def __init__(
        self,
        model: nn.Module,
        patterns: Sequence[str] | str = PATTERNS,
        *,
        weights: Path | str | None = None,
        queries: int | None = QUERIES,
    ) -> None:
        names = patterns.split(",") if isinstance(patterns, str) else patterns
        self.patterns, self.queries = parse_local_patterns(names), queries
        self.model, self.weights = unwrap(model), weights
        self.columns = {"model": type(self.model).__name__, "weights_sha256": weights_sha256(model, weights)}
        self.parameter_versions, self.parameter_ids = _parameter_versions(self.model), _parameter_ids(self.model)
        self.rows: list[dict[str, Any]] = []
        self.first_layer: tuple[str, int, Grid] | None = None
        """Module name, number of heads and grid of the first layer."""
        self.forwards = 0
        self._forward = -1
        """The index that `watch` gave to the last forward pass; every `watch` counts from 0."""
        self._layers_of_forward: set[int] = set()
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
            return
        if self.path and not f"{call.module}.".startswith(f"{self.path}."):
            raise UserError(
                f"{call.module} is outside {self.path}, the submodule that this HeadTable was created for; pass that "
                "submodule to watch()"
            )
        if call.forward != self._forward or call.layer in self._layers_of_forward:
            self._forward, self._layers_of_forward = call.forward, set()
            self.forwards += 1
            self._check_weights()
        self._layers_of_forward.add(call.layer)
        self._check_size(call)
        for clip, part in call.texts(f"forward {self.forwards - 1}"):
            probe = HeadProbe(self.patterns, queries=self.queries, bit_identical=False)
            probe(part)
            columns = {**self.columns, "backend": "sdpa", "clip": clip, **grid_columns(part.grid)}
            columns["timestep"] = call.timestep or 0.0
            self.rows += [{**columns, **row} for row in probe.head_rows]

    def _check_size(self, call: AttentionCall) -> None:
        heads, grid = call.query.shape[1], call.grid
        self.first_layer = self.first_layer or (call.module, heads, grid)
        module, first_heads, first_grid = self.first_layer
        if call.is_masked_text:  # texts may differ in length
            grid = first_grid
        if grid != first_grid and module == call.module and self.forwards > 1 and len(self._layers_of_forward) == 1:
            raise UserError(
                f"this forward pass has a token grid of {grid}, but earlier ones had {first_grid}; create one "
                "HeadTable per input size"
            )
        for what, one, other in (("numbers of heads", first_heads, heads), ("grids", first_grid, grid)):
            if one != other:
                raise UserError(
                    f"{module} and {call.module} have different {what} ({one} and {other}), but all layers of a "
                    "HeadTable must match; select matching layers with heads.watch(..., layers=[...])"
                )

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
        heads = pd.DataFrame(self.rows, columns=[*COLUMNS, DENSITY])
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

    def draw(self) -> "Figure":
        """Return a matplotlib figure of the pattern that each head needs, by layer."""
        return _head_map().draw(Needs.of(self.dataframe()))

    def __repr__(self) -> str:
        try:
            return str(Needs.of(self.dataframe()))
        except ValueError as error:
            return f"HeadTable of {self.columns['model']}: {error}"

    def _repr_html_(self) -> str | None:
        try:
            return html_of_needs(Needs.of(self.dataframe()))
        except ValueError:
            return None  # a notebook then shows the text, which says why


def _head_map() -> ModuleType:
    """Import the plotting module; UserError if matplotlib is missing."""
    if find_spec("matplotlib") is None:
        raise UserError("plotting needs matplotlib; run `pip install matplotlib`, or save the table as CSV")
    from oasis.report import head_map

    return head_map


def _parameter_versions(model: nn.Module) -> int:
    """Return the sum of the version counters of a model's parameters, which count in-place updates."""
    return sum(0 if tensor.is_inference() else tensor._version for tensor in model.parameters())


def _parameter_ids(model: nn.Module) -> list[int]:
    """Return the identities of a model's parameters."""
    return [id(tensor) for tensor in model.parameters()]
