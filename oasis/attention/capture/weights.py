"""Identify the weights of a model in memory by a hash, so that a routing is not applied to the wrong ones."""

from __future__ import annotations

import contextlib
import hashlib
import json
from collections.abc import Iterator, Mapping
from importlib import import_module
from pathlib import Path

import torch
from torch import Tensor, nn

from ...errors import UserError
from ..tensors import raw_bytes
from .wrappers import unwrap

DERIVED = ("to_qkv", "to_kv", "to_added_qkv", "absmax", "quant_map", "quant_state", "SCB")
"""Tensors that diffusers derives from stored ones when it fuses projections, and those of quantisation packages."""


def hashes_of(model: nn.Module) -> Iterator[str]:
    """Yield the SHA-256 of the files that a model was loaded from, if it has their weights, then that of its state.

    A cast to a lower precision does not change the hash of files. Files that cannot be read are passed over.
    """
    model = unwrap(model)
    state = state_of(model)
    for path in weight_paths(Path(location)) if (location := loaded_from(model)) else ():
        with contextlib.suppress(Exception):  # the files may be anything, and the state identifies the model as well
            files = _files_in(path)
            load = import_module("safetensors.torch").load_file  # whoever loaded these files has that package
            shards = (load(str(file)) for file in files if file.suffix == ".safetensors")
            stored = {name: tensor for shard in shards for name, tensor in shard.items()}
            if stored and not different_tensor(state, stored):
                yield sha256_of_files({file.name: _sha256_of_file(file) for file in files})
    yield sha256_of_state(state)


def loaded_from(model: nn.Module) -> str | None:
    """Return the file or folder that the config of a diffusers or transformers model names."""
    return getattr(getattr(model, "config", None), "_name_or_path", None)


def weight_paths(location: Path) -> list[Path]:
    """Return the candidate weight locations; for Wan2.2, diffusers records the parent of both transformers."""
    paths = [location, *sorted(filter(Path.is_dir, location.glob("transformer*")))]
    return [path for path in paths if path.is_file() or any(path.glob("*.safetensors"))]


def _files_in(path: Path) -> list[Path]:
    """Return the one file of weights at a path, or an index and its shards. Raises ValueError if there are several."""
    if path.is_dir():
        (path,) = list(path.glob("*.safetensors.index.json")) or path.glob("*.safetensors")
    shards = json.loads(path.read_bytes())["weight_map"].values() if path.suffix == ".json" else ()
    return [path, *map(path.with_name, sorted(set(shards)))]


def _sha256_of_file(path: Path) -> str:
    digest = hashlib.sha256()
    with path.open("rb") as file:
        while block := file.read(2**20):
            digest.update(block)
    return digest.hexdigest()


def sha256_of_files(digests: Mapping[str, str]) -> str:
    """Return one SHA-256 for those of some files by name: that of the only file, or else that of their list."""
    if len(digests) == 1:
        return next(iter(digests.values()))
    listing = "".join(f"{digest}  {name}\n" for name, digest in digests.items())
    return hashlib.sha256(listing.encode()).hexdigest()


def sha256_of_state(state: Mapping[str, Tensor]) -> str:
    """Return a SHA-256 of names and values, for weights that were never a file, or of which none is known."""
    digest = hashlib.sha256()
    for name, tensor in state.items():
        digest.update(name.encode())
        digest.update(raw_bytes(tensor))
    return digest.hexdigest()


def state_of(model: nn.Module) -> dict[str, Tensor]:
    """Return a model's tensors by name, including offloaded ones; UserError if one cannot be found."""
    state = {name: tensor for key, entry in model.state_dict().items() for name, tensor in _plain_tensors(key, entry)}
    for name, tensor in state.items():
        if tensor.is_meta:
            path, _, attribute = name.rpartition(".")
            hook = getattr(model.get_submodule(path), "_hf_hook", None)
            weight_maps = [getattr(inner, "weights_map", None) for inner in getattr(hook, "hooks", [hook])]
            if not any(weight_maps):
                raise UserError(
                    f"{name} of this {type(model).__name__} is on the meta device, so the weights cannot be "
                    "identified; load the model fully, or offload it only after this call"
                )
            state[name] = next(filter(None, weight_maps))[attribute]
    return {name.replace("_orig_mod.", ""): tensor for name, tensor in state.items()}  # of compiled blocks


def _plain_tensors(name: str, entry: object) -> Iterator[tuple[str, Tensor]]:
    """Yield the tensors in an entry of a state: quantised layers keep tuples, types, and tensors of their own kinds."""
    if isinstance(entry, (tuple, list)):
        for number, item in enumerate(entry):
            yield from _plain_tensors(f"{name}.{number}", item)
    elif isinstance(entry, Tensor) and hasattr(entry, "__tensor_flatten__") and not entry.is_meta:  # as of torchao
        for inner in entry.__tensor_flatten__()[0]:
            yield from _plain_tensors(f"{name}.{inner}", getattr(entry, inner))
    elif isinstance(entry, Tensor) and entry.is_quantized:
        yield name, entry.int_repr()
        by_tensor = entry.qscheme() in (torch.per_tensor_affine, torch.per_tensor_symmetric)
        yield f"{name}.scale", torch.tensor(entry.q_scale()) if by_tensor else entry.q_per_channel_scales()
    elif isinstance(entry, Tensor):
        yield name, entry


def different_tensor(state: Mapping[str, Tensor], stored: Mapping[str, Tensor]) -> str | None:
    """Return the name of a tensor in which a model differs from stored weights, or None if there is none."""
    for name, tensor in stored.items():
        loaded = state.get(name)
        if loaded is None:
            return name
        # Packed quantised weights cannot be compared, but the biases and norms next to them can.
        packed = tensor.is_floating_point() and not loaded.is_floating_point()
        if not packed and not torch.equal(loaded.cpu(), tensor.to(loaded.dtype)):
            return name
    added = (name for name in state if name not in stored and not any(part in name for part in DERIVED))
    return next((name for name in added if name.rpartition(".")[0] not in stored), None)
