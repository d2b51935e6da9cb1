"""Compute per-head attention statistics (KL divergence, entropy, distances) while a model runs on clips."""

import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import pandas as pd
import torch
from jaxtyping import Float, UInt8
from torch import Tensor, nn

from oasis import files
from oasis.errors import UserError
from oasis.heads.adapters import PATTERNS, Subject, parse_local_patterns
from oasis.heads.calls import MASKED, AttentionCall, Observer
from oasis.heads.hooks import unwrap
from oasis.heads.notebook import html_of_needs
from oasis.heads.routed import weights_sha256
from oasis.model.attention import narrow
from oasis.model.attention.biased import Bias
from oasis.model.attention.lse import (
    AttentionWithLse,
    attention_lse,
    attention_of_query,
    attention_statistics,
    dense_and_frame_lse,
    narrow_lse,
    pattern_lse,
)
from oasis.model.attention.masked import pattern_mask
from oasis.model.cost import uniform_kl
from oasis.routing import FRAME, Pattern
from oasis.routing.grid import Grid
from oasis.routing.heads import COLUMNS, DENSITY, check_heads
from oasis.routing.needs import Needs

if TYPE_CHECKING:
    from matplotlib.figure import Figure

PICTURES = (".png", ".svg", ".pdf", ".jpg", ".jpeg")
"""File suffixes that request a figure. JPEG is listed so that it is rejected rather than written as CSV."""
QUERIES = 48
"""Queries sampled per latent frame for diagnostics (entropy, distance). Routing statistics use all queries."""
LARGE_FRAME = 192
"""Tokens per frame from which dense attention is computed one key frame at a time."""
BUG_KL = -1e-3
"""A KL divergence below this value (in nats) indicates a bug rather than rounding error."""


class HeadTables(NamedTuple):
    """The tables that `measure_heads` returns.

    Attributes:
        heads: The rows of heads.csv.
        profiles: Attention mass by frame offset (clip, layer, head, dt, mass).
        text: Attention mass on text keys (clip, layer, head, text_mass), averaged over the video queries. It is empty
            if the self-attention has no text tokens.
    """

    heads: pd.DataFrame
    profiles: pd.DataFrame
    text: pd.DataFrame


@dataclass
class HeadProbe:
    """An observer that collects the head statistics of every layer in one forward pass.

    Each of `patterns` is compared with global attention. `head_order` gives each head's index in the checkpoint, per
    layer (default: their current order).

    KL, mass and out_err are means over all queries. The diagnostics are means over `queries` samples per frame (None:
    all). If the sequence has tokens outside the grid, such as text, only grid tokens count as queries, and the other
    keys belong to every pattern and to `density`. Entropy, distances, self mass and frame mass use the attention to
    grid keys, renormalised to 1, so they are comparable with those of heads without text. `text_rows` holds the
    excluded mass.

    On a CPU the probe's attention is bit-identical to `scaled_dot_product_attention`, so it is returned for the model
    to reuse. Set `returns_output` to False if the model uses another kernel. `beside` is a second observer of the same
    calls. If `bit_identical` is False, the probe may use a faster kernel whose results differ by rounding.
    """

    patterns: Sequence[Pattern]
    head_order: Sequence[Sequence[int]] | None = None
    tick: Callable[[], Any] = lambda: None
    returns_output: bool = True
    queries: int | None = None
    beside: Observer | None = None
    head_rows: list[dict[str, Any]] = field(default_factory=list)
    profile_rows: list[dict[str, Any]] = field(default_factory=list)
    text_rows: list[dict[str, Any]] = field(default_factory=list)
    bit_identical: bool = True

    @torch.no_grad()
    def __call__(self, call: AttentionCall) -> Float[Tensor, "b heads n d"] | None:
        """Record one layer; attention that is not over a grid is ignored."""
        if call.layer is None:
            return None
        layer, grid = call.layer, call.grid
        query, key, value, bias = call.for_kernels()
        stands_in = self.returns_output and bias is None and _may_stand_in(call, query, value)
        query, key, value = (x.contiguous() for x in (query, key, value))  # faster, with bit-identical results
        _refuse_not_finite(layer, query=query, key=key, value=value)
        if self.beside is not None:
            self.beside(call)
        heads = range(query.shape[1]) if self.head_order is None else self.head_order[layer]
        text = query.shape[2] - grid.tokens
        dense, attend_locally = self._attend(query, key, value, grid, bias)
        video = slice(text, None)
        size = _norm_per_head(dense.out[:, :, video])
        moments = attention_statistics(query, key, dense.lse, grid, self.queries, bias)
        if text:
            masses = zip(heads, moments.text_mass.double().mean(dim=(0, 2)).tolist(), strict=True)
            self.text_rows += [{"layer": layer, "head": head, "text_mass": mass} for head, mass in masses]
        for pattern in (replace(pattern, text=text) for pattern in self.patterns):
            local = attend_locally(pattern)
            kl = (dense.lse - local.lse)[:, :, video].double()
            _check_divergence(kl, layer, pattern)
            error = _norm_per_head((dense.out - local.out)[:, :, video]) / size
            about = {"layer": layer, "pattern": pattern.name, "dtype": str(call.query.dtype).removeprefix("torch.")}
            self._add(about, heads, kl.clamp_min(0), _kl_of_uniform_head(call, pattern, bias), error, moments)
        self._add_offsets(layer, heads, moments.frame_mass.double().mean(0))
        self.tick()
        return dense.out if stands_in else None

    def _attend(
        self, query: Tensor, key: Tensor, value: Tensor, grid: Grid, bias: Bias | None
    ) -> tuple[AttentionWithLse, Callable[[Pattern], AttentionWithLse]]:
        """Return dense attention, and a function that returns the attention under a pattern."""
        fast = not self.bit_identical and bias is None and narrow.is_faster(query, key, value)
        kernel = narrow_lse if fast else attention_lse
        known = {}
        if fast and FRAME in self.patterns and query.shape[2] == grid.tokens and grid.frame >= LARGE_FRAME:
            dense, known[FRAME] = dense_and_frame_lse(query, key, value, grid, kernel)
        else:
            dense = kernel(query, key, value, None if bias is None else bias.of_queries(slice(None), query.dtype))
        return dense, lambda pattern: known.get(pattern) or pattern_lse(query, key, value, pattern, grid, bias, kernel)

    def sorted(self, kind: str) -> list[dict[str, Any]]:
        """Return the rows of a kind by layer: layers need not run in the order of their numbers."""
        return sorted(getattr(self, f"{kind}_rows"), key=lambda row: row["layer"])

    def _add_offsets(self, layer: int, heads: Sequence[int], mass: Float[Tensor, "heads t t"]) -> None:
        for head, by_frame in zip(heads, mass.cpu(), strict=True):
            for dt in range(1 - len(by_frame), len(by_frame)):
                row = {"layer": layer, "head": head, "dt": dt, "mass": by_frame.diagonal(dt).mean().item()}
                self.profile_rows.append(row)

    def _add(
        self, about: dict[str, Any], heads: Sequence[int], kl: Tensor, uniform: float, error: Tensor, moments: Any
    ) -> None:
        for index, head in enumerate(heads):
            values = kl[:, index].flatten()
            middle, high = np.quantile(values.numpy(force=True), [0.5, 0.95])
            mean = values.mean().item()
            self.head_rows.append(
                {
                    **about,
                    "head": head,
                    "kl_mean": mean,
                    "kl_p50": middle,
                    "kl_p95": high,
                    "kl_rel": mean / uniform if uniform else 0.0,
                    "mass_mean": (-values).exp().mean().item(),
                    "out_err": error[index].item(),
                    "entropy_mean": moments.entropy[:, index].double().mean().item(),
                    "dist_t": moments.dist_t[:, index].double().mean().item(),
                    "dist_xy": moments.dist_xy[:, index].double().mean().item(),
                    "self_mass": moments.self_mass[:, index].double().mean().item(),
                    "queries": moments.entropy[:, index].numel(),
                    DENSITY: moments.density[:, index].double().mean().item(),
                }
            )


def _may_stand_in(call: AttentionCall, query: Tensor, value: Tensor) -> bool:
    """Return whether the probe's output can replace the model's own, bit for bit."""
    # Neither scaled, widened nor reordered.
    are_own = query.data_ptr() == call.query.data_ptr() and value.data_ptr() == call.value.data_ptr()
    trains = any(x.requires_grad for x in (call.query, call.key, call.value))  # no gradient passes through the probe
    return are_own and query.device.type == "cpu" and not trains


def _check_divergence(kl: Tensor, layer: int, pattern: Pattern) -> None:
    if kl.min() < BUG_KL:
        raise AssertionError(
            f"layer {layer}, {pattern.name}: the KL divergence is negative ({kl.min():.4g} nats), so the dense and "
            "local log-sum-exps disagree"
        )


def _refuse_not_finite(layer: int, **tensors: Tensor) -> None:
    for name, tensor in tensors.items():
        if not torch.isfinite(torch.stack(tensor.aminmax())).all():  # both are NaN if one value is
            raise UserError(
                f"the {name} of layer {layer} contains NaN or infinity; check the input and weights, or run the model "
                "in float32"
            )


def measure_heads(
    subject: Subject,
    clips: Iterable[tuple[str, UInt8[Tensor, "t 3 h w"]]],
    patterns: Sequence[Pattern],
    *,
    tick: Callable[[], Any] = lambda: None,
    queries: int | None = QUERIES,
    beside: Mapping[str, Observer] | None = None,
) -> HeadTables:
    """Run a model on clips (name, RGB 0..255) and return its head statistics.

    `patterns` must include the model's text tokens, and all clips must have the same token grid. `tick` is called after
    every layer of every clip. `queries` is as in `HeadProbe`. `beside` maps clip names to additional observers.
    """
    about = subject.about
    dense = about.backend in ("folded", "sdpa")
    head_rows, profile_rows, text_rows = [], [], []
    for name, frames in clips:
        recorder = HeadProbe(
            patterns, about.head_order, tick, dense, queries, (beside or {}).get(name), bit_identical=False
        )
        with torch.inference_mode():
            subject.run(frames, recorder)
        columns = {"timestep": about.timestep, "backend": about.backend, **_axes(subject.grid(frames))}
        columns |= {"model": about.name, "weights_sha256": about.weights_sha256, "clip": name}
        head_rows += [{**columns, **row} for row in recorder.sorted("head")]
        profile_rows += [{"clip": name, **row} for row in recorder.sorted("profile")]
        text_rows += [{"clip": name, **row} for row in recorder.sorted("text")]
    return HeadTables(
        pd.DataFrame(head_rows, columns=[*COLUMNS, DENSITY]),
        pd.DataFrame(profile_rows),
        pd.DataFrame(text_rows, columns=["clip", "layer", "head", "text_mass"]),
    )


def _axes(grid: Grid) -> dict[str, int]:
    return {"T": grid.t, "H": grid.h, "W": grid.w}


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
        self.changes, self.places = _changes_of(self.model), _places_of(self.model)
        self.rows: list[dict[str, Any]] = []
        self.first: tuple[str, int, Grid] | None = None
        """Module name, number of heads and grid of the first layer."""
        self.forwards = 0
        self.forward: tuple[int, set[int]] = (-1, set())
        """The index that `watch` gave to the last forward pass, and its layers so far."""

        self.path = ""
        """The name of the table's model inside the one that is watched."""

    def begin_watch(self, watched: nn.Module) -> None:
        """Raise UserError unless `watched` is the table's model, its parent or child, or has the same weights."""
        self.path = next((path for path, module in watched.named_modules() if module is self.model), "")
        if self.path or any(module is watched for module in self.model.modules()):
            places = _places_of(self.model)  # replacing a tensor does not bump its version counter
            self._check_weights(always=places != self.places)
            self.places = places
        elif (found := weights_sha256(watched)) != (own := self.columns["weights_sha256"]):
            raise UserError(
                f"this HeadTable was created for a {self.columns['model']} with weights {own[:12]}, but the watched "
                f"{type(watched).__name__} has weights {found[:12]}; create one HeadTable per model"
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
        if call.forward != self.forward[0] or call.layer in self.forward[1]:  # every `watch` counts its own from 0
            self.forward, self.forwards = (call.forward, set()), self.forwards + 1
            self._check_weights()
        self.forward[1].add(call.layer)
        self._check_size(call)
        for clip, part in call.texts(f"forward {self.forwards - 1}"):
            probe = HeadProbe(self.patterns, queries=self.queries, bit_identical=False)
            probe(part)
            columns = {**self.columns, "backend": "sdpa", "clip": clip, **_axes(part.grid)}
            columns["timestep"] = call.timestep or 0.0
            self.rows += [{**columns, **row} for row in probe.head_rows]

    def _check_size(self, call: AttentionCall) -> None:
        heads, grid = call.query.shape[1], call.grid
        self.first = self.first or (call.module, heads, grid)
        module, others, known = self.first
        pairs = {"numbers of heads": (others, heads), "grids": (known, known if call.is_masked_text else grid)}
        if module == call.module and self.forwards > 1 and len(self.forward[1]) == 1 and len({*pairs["grids"]}) > 1:
            raise UserError(
                f"this forward pass has a token grid of {grid}, but earlier ones had {known}; create one HeadTable "
                "per input size"
            )
        for what, (one, other) in pairs.items():
            if one != other:
                raise UserError(
                    f"{module} and {call.module} have different {what} ({one} and {other}), but all layers of a "
                    "HeadTable must match; select matching layers with heads.watch(..., layers=[...])"
                )

    def _check_weights(self, always: bool = False) -> None:
        if (changes := _changes_of(self.model)) != self.changes or always:
            self.changes = changes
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
        if (short := layers[layers < heads["layer"].nunique()]).size:
            warnings.warn(
                f"{len(short)} of {len(layers)} forward passes were excluded because they skipped layers: "
                f"{', '.join(short.index[:3])}{', ...' if len(short) > 3 else ''}",
                stacklevel=3,
            )
            heads = heads[~heads["clip"].isin(short.index)]
        check_heads(heads)
        return heads

    def save(self, path: Path | str) -> None:
        """Save the table as CSV, or as a figure.

        Args:
            path: The output file; its folder is created if needed. The suffixes .png, .svg and .pdf select the figure
                of `draw`.
        """
        path, heads = Path(path), self.dataframe()
        if path.suffix.lower() in PICTURES:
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


@dataclass
class QueryAttention:
    """An observer that records the attention map of one query token, (t, y, x) on the grid, in every head.

    For window attention, the map is the mean over all windows.
    """

    subject: Subject
    grid: Grid
    query: tuple[int, int, int]
    rows: dict[int, Float[Tensor, "heads n"]] = field(default_factory=dict)

    def __call__(self, call: AttentionCall) -> None:
        """Record the maps of one layer, without the mass on text keys."""
        if call.layer is not None:
            t, y, x = self.query
            grid = call.grid
            lies = (grid.h, grid.w) != (self.grid.h, self.grid.w)  # this layer's window is transposed
            place = (t * grid.h + x) * grid.w + y if lies else (t * grid.h + y) * grid.w + x
            query, key, _ = (tensor[:, :, self.subject.about.text :] for tensor in call.ordered())
            rows = attention_of_query(query, key, place).mean(0).float().cpu()
            self.rows[call.layer] = rows.view(-1, grid.t, grid.h, grid.w).mT.flatten(1) if lies else rows

    def maps(self, heads: Sequence[tuple[int, int]]) -> Float[np.ndarray, "k t h w"]:
        """Return the maps of some heads (layer, head), each of which adds up to 1."""
        order = self.subject.about.head_order
        rows = [self.rows[layer][order[layer].index(head)] for layer, head in heads]
        return torch.stack(rows).view(len(heads), self.grid.t, self.grid.h, self.grid.w).numpy()


def attention_maps(
    subject: Subject, frames: UInt8[Tensor, "t 3 h w"], heads: Sequence[tuple[int, int]], query: tuple[int, int, int]
) -> Float[np.ndarray, "k t h w"]:
    """Return, for each (layer, head), the attention of the query token at (t, y, x) over the token grid."""
    attention = QueryAttention(subject, subject.grid(frames), query)
    with torch.inference_mode():
        subject.run(frames, attention)
    return attention.maps(heads)


def _changes_of(model: nn.Module) -> int:
    """Return the sum of the version counters of a model's parameters, which count in-place updates."""
    return sum(0 if tensor.is_inference() else tensor._version for tensor in model.parameters())


def _places_of(model: nn.Module) -> list[int]:
    """Return the identities of a model's parameters."""
    return [id(tensor) for tensor in model.parameters()]


def _kl_of_uniform_head(call: AttentionCall, pattern: Pattern, bias: Bias | None) -> float:
    """Return the KL of a head that attends uniformly to all keys that its mask allows.

    Masks that hide the same keys from every query, such as padding behind a text, do not count.
    """
    if call.is_plain or (call.masks_keys_alone and not call.is_masked_text):
        return uniform_kl(pattern, call.grid)
    if bias is not None:  # where all scores are 0, a log-sum-exp counts the keys
        zeros = torch.zeros(len(call.query), 1, call.query.shape[2], 8, device=call.query.device)
        bias = bias.visibility()
        everywhere = attention_lse(zeros, zeros, zeros, bias.of_queries(slice(None), zeros.dtype)).lse
        within = pattern_lse(zeros, zeros, zeros, pattern, call.grid, bias).lse
        return (everywhere.clamp(min=0) - within.clamp(min=0))[:, :, pattern.text :].mean().item()
    visible = call.in_order(call.scores(heads=[0]) > MASKED / 2)
    visible = call.in_order(visible.mT).mT[:, 0, pattern.text :]
    inside = visible & pattern_mask(pattern, call.grid, visible.device)[pattern.text :]
    return (visible.sum(dim=-1).clamp(min=1) / inside.sum(dim=-1).clamp(min=1)).log().mean().item()


def _norm_per_head(values: Float[Tensor, "b heads n d"]) -> Float[Tensor, "heads"]:
    return torch.linalg.vector_norm(values, dim=(0, 2, 3), dtype=torch.float64)
