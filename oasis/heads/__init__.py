"""Record and modify the attention heads of any PyTorch model while it runs.

Start with `watching` and `calls`. `adapters` loads the models that commands accept by name.
"""

from oasis.heads.adapters import (
    PREFIX,
    DenseForward,
    ModelAdapter,
    common_grid,
    default_patterns,
    load,
    parse_local_patterns,
)
from oasis.heads.calls import AttentionCall, Observer, change
from oasis.heads.dit import OasisAdapter
from oasis.heads.explorer import HeadExplorer
from oasis.heads.table import HeadTable
from oasis.heads.tokens import Tokens
from oasis.heads.trace import AttentionTrace
from oasis.heads.watching import watch
from oasis.networks.pipelines.loading import DiffusersOptions
from oasis.runs.kernels.stand_ins import stand_ins

__all__ = [
    "PREFIX",
    "AttentionCall",
    "AttentionTrace",
    "DenseForward",
    "DiffusersOptions",
    "HeadExplorer",
    "HeadTable",
    "ModelAdapter",
    "OasisAdapter",
    "Observer",
    "Tokens",
    "change",
    "common_grid",
    "default_patterns",
    "load",
    "parse_local_patterns",
    "stand_ins",
    "watch",
]
