"""Record the attention map of one query token in every head."""

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np
import torch
from jaxtyping import Float
from torch import Tensor

from oasis.attention.calls import AttentionCall
from oasis.attention.diagnostics import attention_of_query
from oasis.attention.patterns.grid import Grid
from oasis.heads.models import ModelAdapter


@dataclass
class QueryAttention:
    """An observer that records the attention map of one query token, (t, y, x) on the grid, in every head.

    For window attention, the map is the mean over all windows.
    """

    adapter: ModelAdapter
    grid: Grid
    query: tuple[int, int, int]
    rows: dict[int, Float[Tensor, "heads n"]] = field(default_factory=dict)

    def __call__(self, call: AttentionCall) -> None:
        """Record the maps of one layer, without the mass on text keys."""
        if call.layer is not None:
            t, y, x = self.query
            grid = call.grid
            is_transposed = (grid.h, grid.w) != (self.grid.h, self.grid.w)  # this layer's window is transposed
            index = (t * grid.h + x) * grid.w + y if is_transposed else (t * grid.h + y) * grid.w + x
            query, key, _ = (tensor[:, :, self.adapter.description.text :] for tensor in call.ordered())
            rows = attention_of_query(query, key, index).mean(0).float().cpu()
            self.rows[call.layer] = rows.view(-1, grid.t, grid.h, grid.w).mT.flatten(1) if is_transposed else rows

    def maps(self, heads: Sequence[tuple[int, int]]) -> Float[np.ndarray, "k t h w"]:
        """Return the maps of some heads (layer, head), each of which adds up to 1."""
        order = self.adapter.description.head_order
        rows = [self.rows[layer][order[layer].index(head)] for layer, head in heads]
        return torch.stack(rows).view(len(heads), self.grid.t, self.grid.h, self.grid.w).numpy()
