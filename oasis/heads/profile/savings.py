"""Whole-model FLOP savings of a routing, for the run.json of `oasis profile`."""

import math
from functools import partial
from typing import Any

from jaxtyping import UInt8
from torch import Tensor

from oasis.errors import errors_as_warnings
from oasis.heads.models import ModelAdapter
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.savings import count_forwards
from oasis.model.configs import OasisConfig
from oasis.routing import RoutingTable


def attention_share(config: OasisConfig, tokens: int) -> float:
    """Return the share of self-attention scores and values in the FLOPs of the dense model without its decoder.

    This closed form equals the count of `oasis.model.cost`, whose imports would take a tenth of a default run.
    """
    dit = config.dit
    prompt_keys = min(config.prompt_tokens + 1, dit.text_len)
    attention = dit.layers * 2 * tokens
    blocks = dit.layers * (6 * dit.dim + 2 * dit.ffn_dim + 2 * prompt_keys)
    ends = math.prod(dit.patch) * (dit.in_channels + dit.out_channels)
    skip = 9 * math.prod(dit.patch) * dit.in_channels * dit.out_channels / dit.dim if config.skip else 0
    return attention / (attention + blocks + ends + skip)  # each in multiply-adds per token and channel


def record_of_savings(
    adapter: ModelAdapter, frames: UInt8[Tensor, "t 3 h w"], table: RoutingTable, *, counted: bool
) -> dict[str, Any]:
    """Return the entries of run.json that relate a routing to the rest of the model.

    Args:
        adapter: The dense model.
        frames: One of the profiled clips.
        table: The routing.
        counted: Run the dense and the routed model. If that fails, a warning says so and the entry is left out.

    Returns:
        `attention_share` for an OASIS model, and `savings` (FLOPs and the change of the output) if counted.
    """
    record: dict[str, Any] = {}
    if isinstance(adapter, OasisAdapter):
        record["attention_share"] = round(attention_share(adapter.loaded.model.config, adapter.grid(frames).tokens), 4)
    if counted and table.ratio < 1:
        with errors_as_warnings("the FLOP count of the routed model"):
            counts = count_forwards(partial(adapter.routed, frames, None), partial(adapter.routed, frames, table))
            if counts["dense_flops"] and math.isfinite(counts["error"]):
                record["savings"] = counts
    return record
