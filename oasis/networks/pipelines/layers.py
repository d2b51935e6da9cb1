"""A transformer layer, as the analysis of attention heads sees it."""

from collections.abc import Mapping
from typing import NamedTuple

from torch import nn


class WatchedLayer(NamedTuple):
    """A layer, and the modules in it whose outputs are added to the video's tokens.

    `parts`: "self-attention" (its output projection, which reads the concatenated heads), "cross-attention" if there is
    one, "mlp".
    """

    module: nn.Module
    parts: Mapping[str, nn.Module]
