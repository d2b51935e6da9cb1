"""Check the weights of a model in memory against a hash, or against the files that the user names."""

import contextlib
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path

from torch import Tensor, nn

from oasis.attention.capture.weights import (
    different_tensor,
    hashes_of,
    loaded_from,
    sha256_of_state,
    state_of,
    weight_paths,
)
from oasis.attention.capture.wrappers import unwrap
from oasis.errors import UserError
from oasis.model import tensors


def weights_sha256(model: nn.Module, weights: Path | str | None = None) -> str:
    """Return the SHA-256 of a model's files if it still has their weights, and otherwise that of its tensors.

    Args:
        model: The model, which may be compiled, offloaded or wrapped for data parallelism.
        weights: The file or folder that it was loaded from; by default the one that its config names.

    Returns:
        The hash in hexadecimal. A cast to a lower precision does not change the hash of files.

    Raises:
        UserError: If `weights` is given and does not hold this model's weights.
    """
    if not weights:
        return next(hashes_of(model))
    model = unwrap(model)
    state = state_of(model)
    paths = weight_paths(Path(weights))
    different = None
    for path in paths:
        stored = tensors.read(path)
        different = different_tensor(state, stored)
        if different and is_transformers_model(model):
            different = different_tensor(*_as_transformers_saves(model, state, stored))
        if not different:
            return tensors.sha256(path)
    name = type(model).__name__
    if paths:
        raise UserError(
            f"{paths[-1]} does not hold the weights of this {name} (tensor {different} differs); set weights= to the "
            "folder that the model was loaded from"
        )
    raise UserError(
        f"no weights were found at {weights}; set weights= to the file or folder that this {name} was loaded from"
    )


def check_weights_match(model: nn.Module, expected: str, weights: Path | str | None) -> None:
    """Raise UserError unless `expected` is the hash of a model's files or of its tensors."""
    actual = weights_sha256(model, weights)
    if expected == actual or expected == sha256_of_state(state_of(model)):
        return
    if not weights and (location := loaded_from(model)):
        with contextlib.suppress(UserError, OSError):
            if expected == weights_sha256(model, location):
                return
    raise UserError(
        f"the routing table is for weights {expected}, but this model has {actual}. Set weights= to the folder that "
        "the model was loaded from. To apply the routing to fine-tuned, merged or cast weights, pass "
        "check_weights=False"
    )


def is_transformers_model(model: nn.Module) -> bool:
    """Return whether a model is a `PreTrainedModel`, without importing transformers."""
    return any(base.__module__ == "transformers.modeling_utils" for base in type(model).__mro__)


def _as_transformers_saves(
    model: nn.Module, state: Mapping[str, Tensor], stored: Mapping[str, Tensor]
) -> tuple[dict[str, Tensor], dict[str, Tensor]]:
    """Return the tensors of a model and of its checkpoint under common names.

    transformers renames and splits tensors as it loads them, adds or drops the prefix of the base model, stores tied
    tensors once, ignores what the class has no use for, and initialises task heads that the checkpoint lacks.
    """
    with contextlib.suppress(ImportError):  # transformers 4 converts nothing
        state = import_module("transformers.core_model_loading").revert_weight_conversion(model, dict(state))
    prefix = f"{getattr(model, 'base_model_prefix', '')}."
    loaded, saved = ({name.removeprefix(prefix): tensor for name, tensor in part.items()} for part in (state, stored))
    common = {name: tensor for name, tensor in saved.items() if name in loaded}
    if not common:
        return loaded, saved
    parts = {name.partition(".")[0] for name in saved}
    tied = {loaded[name].data_ptr() for name in common}
    added = {name: x for name, x in loaded.items() if name.partition(".")[0] in parts and x.data_ptr() not in tied}
    return added | {name: loaded[name] for name in common}, common
