"""How a reduced folder refers to the architecture of the original."""

import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from safetensors.torch import save_file
from torch import nn

from oasis import files, networks
from oasis.data.weights import WEIGHTS
from oasis.deploy.dispatch import remove_graphs
from oasis.errors import UserError
from oasis.networks import loader
from oasis.networks.spec import ModelSpec
from oasis.redundancy.network import root_of
from oasis.runs.user_code import split_reference

ARCHITECTURE = "original.safetensors"


def save_architecture(folder: Path, original: loader.LoadedModel) -> dict[str, Any]:
    """Write what is needed to build the original's architecture, and return the entries that the recipe gets."""
    assert original.spec is not None
    spec = replace(original.spec, weights=None, weights_key=None)
    if _is_built_by_spandrel(spec.source):  # spandrel reads the architecture off the tensors
        save_weights(root_of(loader.load(original.spec).model), folder / ARCHITECTURE)  # as it was before folding
        spec = ModelSpec(ARCHITECTURE)
    return {"original": spec.to_json()}


def load_architecture(folder: Path, recipe: Mapping[str, Any]) -> nn.Module:
    """Return the original model; its weights are about to be replaced, so they need not be installed."""
    spec = ModelSpec.from_json(recipe["original"])
    if spec.source == ARCHITECTURE:
        return loader.load(folder / ARCHITECTURE).model
    if spec.source in networks.NAMES:
        return networks.build(spec.source).eval().requires_grad_(False)
    if os.path.abspath(spec.source) == os.path.abspath(folder):
        raise UserError(f"{folder} names itself as the original; run `oasis redundancy` again")
    if loader.kind_of(spec.source) == "code" and (parts := split_reference(spec.source)):
        place, expression = parts
        if place.endswith(".py") and not Path(place).is_file():
            copy = folder / Path(place).name
            if not copy.is_file():
                raise UserError(f"{folder} needs the source file {place}, which is missing; put a copy at {copy}")
            place = str(copy)
        sys.stderr.write(f"{folder}: importing {place!r} for the architecture {expression!r}\n")
        spec = replace(spec, source=f"{place}:{expression}")
    model = loader.load(spec).model
    remove_graphs(model)  # the original may be a reduced model itself
    return model


def _is_built_by_spandrel(source: str) -> bool:
    return loader.kind_of(source) == "spandrel" or (source in WEIGHTS and WEIGHTS[source].network == "spandrel")


def save_weights(module: nn.Module, path: Path) -> None:
    """Write a module's state dict as safetensors."""
    state = {name: tensor.cpu().contiguous().clone() for name, tensor in module.state_dict().items()}
    with files.replacing_file(path) as temporary:
        save_file(state, temporary)
