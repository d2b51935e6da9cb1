"""Run a model adapter on clips and return the tables of its head statistics."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import itemgetter
from typing import Any, NamedTuple

import pandas as pd
import torch
from jaxtyping import UInt8
from torch import Tensor

from oasis.attention.calls import CombinedObserver, Observer
from oasis.attention.costs import grid_columns
from oasis.attention.statistics import QUERIES, HeadProbe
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
    """Run a model on clips (name, RGB 0..255) and return its head statistics.

    `patterns` must include the model's text tokens, and all clips must have the same token grid. `tick` is called after
    every layer of every clip. `queries` is as in `HeadProbe`. `beside` maps clip names to additional observers.
    """
    info = adapter.description
    is_sdpa = info.backend in ("folded", "sdpa")
    has_names = getattr(adapter, "is_whole", False)
    by_layer = itemgetter("layer")  # layers need not run in the order of their numbers
    head_rows, profile_rows, text_rows = [], [], []
    for name, frames in clips:
        recorder = HeadProbe(
            patterns, info.head_order, tick, is_sdpa, queries, bit_identical=False, adds_costs=has_names
        )
        with torch.inference_mode():
            adapter.run(frames, CombinedObserver([recorder, beside[name]]) if beside and name in beside else recorder)
        columns = {"timestep": info.timestep, "backend": info.backend, **grid_columns(adapter.grid(frames))}
        columns |= {"model": info.name, "weights_sha256": info.weights_sha256, "clip": name}
        head_rows += [{**columns, **row} for row in sorted(recorder.head_rows, key=by_layer)]
        profile_rows += [{"clip": name, **row} for row in sorted(recorder.profile_rows, key=by_layer)]
        text_rows += [{"clip": name, **row} for row in sorted(recorder.text_rows, key=by_layer)]
    names = [*COLUMNS, DENSITY]
    return HeadTables(
        joined_rows(pd.DataFrame(head_rows), names) if has_names else pd.DataFrame(head_rows, columns=names),
        pd.DataFrame(profile_rows),
        pd.DataFrame(text_rows, columns=["clip", "layer", "head", "text_mass"]),
    )
