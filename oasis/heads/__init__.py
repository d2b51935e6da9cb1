"""The probes: record, measure and change the attention heads of any PyTorch model while it runs.

Start with `watch` and `HeadTable`, which build on `oasis.attention`. `models` loads the models that commands accept
by name. Names are imported on first use, so that `watch` works in environments that lack the other dependencies.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from oasis.attention.calls import AttentionCall
    from oasis.attention.capture.fused.stand_ins import stand_ins
    from oasis.attention.capture.watching import watch
    from oasis.attention.routed import change
    from oasis.heads.explorer.recorder import HeadExplorer
    from oasis.heads.profile.summaries import profile_summaries
    from oasis.heads.table import HeadTable
    from oasis.heads.trace import AttentionTrace

__all__ = [
    "AttentionCall",
    "AttentionTrace",
    "HeadExplorer",
    "HeadTable",
    "change",
    "profile_summaries",
    "stand_ins",
    "watch",
]
_MODULES = {
    "AttentionCall": "oasis.attention.calls",
    "AttentionTrace": "oasis.heads.trace",
    "HeadExplorer": "oasis.heads.explorer.recorder",
    "HeadTable": "oasis.heads.table",
    "change": "oasis.attention.routed",
    "profile_summaries": "oasis.heads.profile.summaries",
    "stand_ins": "oasis.attention.capture.fused.stand_ins",
    "watch": "oasis.attention.capture.watching",
}


def __dir__() -> list[str]:
    return __all__


if not TYPE_CHECKING:  # type checkers would accept any name

    def __getattr__(name: str) -> Any:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULES[name]), name)
