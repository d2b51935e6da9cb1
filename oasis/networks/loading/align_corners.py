"""Give code for PyTorch before 1.3 the default of ``grid_sample`` that its weights were trained with."""

from collections.abc import Sequence
from typing import Any

import torch.nn.functional as F
from torch.overrides import TorchFunctionMode

DEFAULT_WARNING = "Default grid_sample and affine_grid behavior has changed"
"""How torch's warning about a call without ``align_corners`` begins."""


class AlignedCorners(TorchFunctionMode):
    """Pass ``align_corners=True`` to the calls of `grid_sample` and `affine_grid` that leave it open."""

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        """Call a torch function."""
        kwargs = kwargs or {}
        if func in (F.grid_sample, F.affine_grid) and kwargs.get("align_corners") is None:
            kwargs = kwargs | {"align_corners": True}
        return func(*args, **kwargs)
