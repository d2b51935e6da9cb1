"""Convert attention masks from files or functions to boolean masks of visible keys."""

import pickle
from pathlib import Path
from typing import Any

import numpy as np
import torch
from jaxtyping import Bool
from torch import Tensor

from oasis.core import files
from oasis.core.files.pth import read_pth
from oasis.errors import UserError
from oasis.extras.recall.blocks import Blocks
from oasis.model import tensors

HIDING = -1e3
"""Values of an additive mask at or below this threshold mask the key."""


def read_mask(path: Path, *, ones_hide: bool = False) -> Bool[Tensor, "... q k"]:
    """Read a mask file: a single tensor, named or not, or a list with one tensor per layer.

    The values are booleans, 0 and 1, or 0 and -inf (additive). With `ones_hide`, 1 and True mean masked. Raises
    `UserError` for anything else.
    """
    stored = _load(files.existing_path(path))
    if isinstance(stored, dict):
        if len(stored) != 1:
            raise UserError(f"{path}: contains {len(stored)} tensors; save exactly one mask")
        (stored,) = stored.values()
    parts = stored if isinstance(stored, list | tuple) else [stored]
    if not parts or not all(isinstance(part, Tensor) and part.shape == parts[0].shape for part in parts):
        raise UserError(f"{path}: contains no mask; save a tensor, or a list of equally sized tensors, one per layer")
    masks = [_to_boolean(part.to_dense(), ones_hide) for part in parts]
    layers = [mask for mask in masks if mask is not None and mask.ndim >= 2]
    if len(layers) < len(masks):
        raise UserError(f"{path}: the mask must have the shape queries x keys, and contain only 0 and 1, or 0 and -inf")
    if len(layers) == 1:
        return layers[0]
    return torch.stack([mask.reshape(-1, *mask.shape[-2:]) for mask in layers])


def _load(path: Path) -> Any:
    """Load a file without executing any code in it."""
    if path.suffix == ".safetensors":
        return tensors.read(path)
    try:
        return torch.from_numpy(np.load(path)) if path.suffix == ".npy" else read_pth(path)
    except pickle.UnpicklingError as error:
        raise UserError(
            f"{path}: is truncated or contains objects other than tensors (no code in it was run); for a BlockMask, "
            "save .to_dense()"
        ) from error
    except (ValueError, EOFError, RuntimeError, LookupError, TypeError) as error:
        raise UserError(f"{path}: cannot be read as a mask ({' '.join(str(error).split())})") from error


def _to_boolean(mask: Tensor, ones_hide: bool = False) -> Tensor | None:
    """Convert an additive or 0/1 mask to a boolean mask of visible keys; return None for other values."""
    if mask.is_floating_point() and bool(((mask == 0) | (mask <= HIDING)).all()):  # all zeros: a dense layer
        return mask == 0
    if bool(((mask == 0) | (mask == 1)).all()):
        return mask.bool() != ones_hide
    return None


def mask_of_result(result: Any, title: str, blocks: Blocks) -> Bool[Tensor, "... q k"]:
    """Convert a function's result to a mask. It may be a mask, a BlockMask, or block indices (-1 for none).

    Raises `UserError`, prefixed with `title`, for anything else.
    """
    allowed = f"expected a mask, or for each query block the indices of its key blocks, 0 to {blocks.count - 1}"
    try:
        values = torch.as_tensor(result.to_dense() if hasattr(result, "to_dense") else result)
    except (TypeError, ValueError, RuntimeError) as error:
        raise UserError(f"{title} returned a {type(result).__name__}; {allowed}") from error
    if values.ndim < 2 or not values.numel() or values.is_complex():
        raise UserError(f"{title} returned {values.dtype} of shape {tuple(values.shape)}; {allowed}")
    mask = _to_boolean(values)
    # Block indices can also consist of 0 and 1 only; the length of the last axis tells them from a mask.
    if mask is not None and (values.dtype == torch.bool or values.shape[-1] in (blocks.count, len(blocks.of_token))):
        return mask
    if values.is_floating_point() or int(values.min()) < -1 or int(values.max()) >= blocks.count:
        raise UserError(f"{title} returned {values.dtype} values from {values.min()} to {values.max()}; {allowed}")
    with_none = torch.zeros(*values.shape[:-1], 1 + blocks.count, dtype=torch.bool)
    return with_none.scatter_(-1, values.long().cpu() + 1, True)[..., 1:]
