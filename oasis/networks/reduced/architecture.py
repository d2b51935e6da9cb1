"""The architecture of the original in a reduced folder, which needs nothing outside itself but installed packages."""

import shutil
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from safetensors.torch import save_file
from torch import nn

from oasis import networks
from oasis.core import files
from oasis.core.runs.user_code import split_reference
from oasis.data.weights import WEIGHTS
from oasis.errors import UserError
from oasis.model.configs import MODELS
from oasis.model.loading import load_model, trained_routing
from oasis.networks.deploy.dispatch import remove_graphs
from oasis.networks.inference import root_of
from oasis.networks.loaded import LoadedModel
from oasis.networks.loading.sources import DIFFUSERS_PREFIX, kind_of
from oasis.networks.reduced.stored_code import load_code, save_code
from oasis.networks.spec import ModelSpec
from oasis.routing import RoutingTable

Loader = Callable[[ModelSpec], LoadedModel]
ARCHITECTURE = "original.safetensors"
_COPIES = {"oasis": "original", "reduced": "original", "diffusers": "original", "onnx": "original.onnx"}
"""Where a reduced folder keeps an original of each kind that is a folder or a file."""


def save_architecture(folder: Path, original: LoadedModel) -> dict[str, Any]:
    """Write what is needed to build the original's architecture, and return the entries that the recipe gets."""
    assert original.spec is not None
    spec = replace(original.spec, weights=None, weights_key=None)
    if _is_built_by_spandrel(spec.source):  # spandrel reads the architecture off the tensors
        before_folding = networks.load(original.spec.source).model
        save_weights(root_of(before_folding), folder / ARCHITECTURE)
        spec = ModelSpec(ARCHITECTURE)
    elif (kind := kind_of(spec.source)) == "code":
        spec, code = save_code(folder, original, spec)
        return {"original": spec.to_json(), "code": code}
    elif spec.source not in (*networks.NAMES, *MODELS):
        prefix = DIFFUSERS_PREFIX if kind == "diffusers" else ""
        _copy_original(Path(spec.source.removeprefix(prefix)), folder / _COPIES[kind], with_folders=kind != "oasis")
        is_routed = kind == "oasis" and trained_routing(spec.source) is not None
        return {"original": replace(spec, source=prefix + _COPIES[kind]).to_json(), "routed": is_routed}
    return {"original": spec.to_json()}


def original_spec(recipe: Mapping[str, Any]) -> ModelSpec:
    """Return the original that a recipe names, without its weights."""
    return replace(ModelSpec.from_json(recipe["original"]), weights=None, weights_key=None)


def load_architecture(folder: Path, recipe: Mapping[str, Any], load: Loader) -> nn.Module:
    """Return the original model; its weights are about to be replaced, so they need not be installed.

    Raises:
        UserError: If the recipe names anything but an architecture, or if its code is missing or has changed.
    """
    spec = original_spec(recipe)
    if spec.source == ARCHITECTURE:
        return load(ModelSpec(str(folder / ARCHITECTURE))).model
    if spec.source in networks.NAMES:
        return networks.build(spec.source).eval().requires_grad_(False)
    if split_reference(spec.source):
        if spec.redirect_cuda is None and recipe.get("runtime", {}).get("device") == "cuda":
            spec = replace(spec, redirect_cuda=True)  # its code may never have run elsewhere
        try:
            return load_code(folder, spec, recipe["code"])
        except UserError:
            raise
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise UserError(f"{folder} has no valid recipe ({error!r}); run `oasis redundancy` again") from error
    if spec.source in MODELS:
        return load(spec).model
    name = spec.source.removeprefix(DIFFUSERS_PREFIX)
    if name not in _COPIES.values():
        raise UserError(
            f"the recipe in {folder} names {spec.source!r}, which is not in it; run `oasis redundancy` again"
        )
    return load_from_path(folder, spec, folder / name, load, is_routed=bool(recipe.get("routed")))


def load_from_path(folder: Path, spec: ModelSpec, path: Path, load: Loader, *, is_routed: bool = False) -> nn.Module:
    """Return an original that is a folder or a file. An OASIS model is dense, unless it `is_routed`."""
    path = path.resolve()
    if path == folder.resolve():
        raise UserError(f"{folder} names itself as the original; run `oasis redundancy` again")
    if not (path.is_file() or path.is_dir()):  # the loader could take any other name for file.py:Name
        raise UserError(f"{folder} needs the original model {path}, which is missing")
    source = f"{DIFFUSERS_PREFIX}{path}" if spec.source.startswith(DIFFUSERS_PREFIX) else str(path)
    if kind_of(source) == "oasis":
        return load_model(source, RoutingTable.load(path / "routing.json") if is_routed else None).model
    model = load(replace(spec, source=source)).model
    remove_graphs(model)  # the original may be a reduced model itself
    return model


def _copy_original(source: Path, target: Path, *, with_folders: bool) -> None:
    """Copy a file or a model's folder, without the results that were written into it. Weights are hard-linked."""
    if source.is_file():
        shutil.copyfile(source, target)
        return
    target.mkdir()
    for path in sorted(source.iterdir()):
        if path.name.startswith(".") or target.resolve().is_relative_to(path.resolve()):
            continue
        if path.is_dir() and with_folders:
            shutil.copytree(path, target / path.name, copy_function=_link_or_copy)
        elif path.is_file() and (with_folders or path.suffix in (".json", ".safetensors")):
            _link_or_copy(str(path), str(target / path.name))


def copy_folder(source: Path, target: Path) -> None:
    """Copy the files of a reduced model into a folder, which may exist. Weights are hard-linked."""
    ignore = shutil.ignore_patterns("__pycache__")
    shutil.copytree(source, target, copy_function=_link_or_copy, ignore=ignore, dirs_exist_ok=True)


def _link_or_copy(source: str, target: str) -> None:
    if source.endswith(".safetensors"):
        files.link_or_copy(source, target)
    else:
        shutil.copyfile(source, target)


def _is_built_by_spandrel(source: str) -> bool:
    return kind_of(source) == "spandrel" or (source in WEIGHTS and WEIGHTS[source].network == "spandrel")


def save_weights(module: nn.Module, path: Path) -> None:
    """Write a module's state dict as safetensors."""
    state = {name: tensor.cpu().contiguous().clone() for name, tensor in module.state_dict().items()}
    with files.replacing_file(path) as temporary:
        save_file(state, temporary)
