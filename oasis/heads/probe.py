"""Run a model adapter on clips and return the tables of its head statistics."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

import pandas as pd
import torch
from jaxtyping import UInt8
from torch import Tensor

from oasis.attention.calls import AttentionCall, CombinedObserver, Observer
from oasis.attention.costs import grid_columns, with_costs
from oasis.attention.statistics import QUERIES, LayerStatistics, head_statistics
from oasis.core.versions.pytorch import is_autocast_enabled
from oasis.heads.models import ModelAdapter
from oasis.routing import Pattern
from oasis.routing.heads import COLUMNS, DENSITY
from oasis.routing.layers import joined_rows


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


def measure_heads(
    adapter: ModelAdapter,
    clips: Iterable[tuple[str, UInt8[Tensor, "t 3 h w"]]],
    patterns: Sequence[Pattern],
    *,
    tick: Callable[[], Any] = lambda: None,
    queries: int | None = QUERIES,
    beside: Mapping[str, Observer] | None = None,
) -> HeadTables:
    """Run a model on clips (name, RGB 0..255) and return its head statistics, with heads in checkpoint order.

    `patterns` must include the model's text tokens, and all clips must have the same token grid. `tick` is called after
    every layer of every clip. `queries` is as in `head_statistics`. `beside` maps clip names to additional observers.
    """
    info = adapter.description
    has_names = getattr(adapter, "is_whole", False)
    layers: list[tuple[int, LayerStatistics]] = []

    def record(call: AttentionCall) -> Tensor | None:
        """Measure a layer, and let the model reuse the output unless it has a kernel of another kind."""
        if call.layer is None:
            return None
        measured = head_statistics(call, patterns, queries=queries, fast=True)
        heads = with_costs(call, measured.heads) if has_names else measured.heads
        layers.append((call.layer, measured._replace(heads=heads, output=None)))
        tick()
        is_sdpa = info.backend in ("folded", "sdpa") and not is_autocast_enabled(call.query.device.type)
        return measured.output if is_sdpa else None

    head_rows, profile_rows, text_rows = [], [], []
    for name, frames in clips:
        layers.clear()
        with torch.inference_mode():
            adapter.run(frames, CombinedObserver([record, beside[name]]) if beside and name in beside else record)
        columns = {"timestep": info.timestep, "backend": info.backend, **grid_columns(adapter.grid(frames))}
        columns |= {"model": info.name, "weights_sha256": info.weights_sha256, "clip": name}
        for layer, measured in sorted(layers, key=itemgetter(0)):  # layers need not run in the order of their numbers
            order = info.head_order[layer]
            head_rows += [{**columns, **row, "head": order[row["head"]]} for row in measured.heads]
            profile_rows += [{"clip": name, **row, "head": order[row["head"]]} for row in measured.profiles]
            text_rows += [{"clip": name, **row, "head": order[row["head"]]} for row in measured.text]
    names = [*COLUMNS, DENSITY]
    return HeadTables(
        joined_rows(pd.DataFrame(head_rows), names) if has_names else pd.DataFrame(head_rows, columns=names),
        pd.DataFrame(profile_rows),
        pd.DataFrame(text_rows, columns=["clip", "layer", "head", "text_mass"]),
    )
