"""The folder of a reduced model.

reduced.json says how to change the original's architecture and how to run the result, model.safetensors has the float
weights, and the ONNX graphs have the int8 ones.
"""

import json
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from safetensors import SafetensorError
from safetensors.torch import load_file
from torch import nn

from oasis.core import files
from oasis.errors import UserError, one_line
from oasis.model.oasis import Oasis
from oasis.networks.deploy import runtime
from oasis.networks.deploy.deployment import EAGER, MODES, OPENVINO, Deployment, Graph
from oasis.networks.deploy.parts import Part
from oasis.networks.key_frames import use_key_frames
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.loaded import LoadedModel
from oasis.networks.reduced import legacy, legacy_int8
from oasis.networks.reduced.architecture import (
    Loader,
    load_architecture,
    original_spec,
    save_architecture,
    save_weights,
)
from oasis.networks.reduced.folding import apply_folds
from oasis.networks.reduced.graphs import frame_graph, part_graph
from oasis.networks.reduced.steps import HALF_TYPES, STORED_AXES, Step, apply_stored_steps, has_kernels
from oasis.networks.reduced.stored_code import permitted_code
from oasis.networks.reduced.wrappers import Wrapped

FORMAT = 7
RECIPE, WEIGHTS_FILE = "reduced.json", "model.safetensors"
_MISFITS = (AttributeError, IndexError, KeyError, TypeError, RuntimeError, SafetensorError)


def save_reduced(
    folder: Path,
    original: LoadedModel,
    model: nn.Module,
    steps: Sequence[Step],
    *,
    folds: Mapping[str, Any] | None = None,
    deployment: Deployment | None = None,
    architecture: Mapping[str, Any] | None = None,
) -> None:
    """Write a reduced model into a new folder.

    Args:
        folder: The folder to create.
        original: The model that it was made from; it must have a `spec`.
        model: The reduced model, in the loader's calling convention.
        steps: What turns the original into it.
        folds: The layers of the original that were folded before the steps.
        deployment: How it is run; by default in eager PyTorch.
        architecture: What `save_architecture` returned, if its files are in the folder already.
    """
    deployment = deployment or Deployment()
    folder.mkdir(parents=True, exist_ok=True)
    save_weights(model, folder / WEIGHTS_FILE)
    recipe = {
        "format": FORMAT,
        "name": f"{original.name}-reduced",
        "trained": original.trained,
        **(architecture or save_architecture(folder, original)),
        "original_weights_sha256": original.weights_sha256,
        "measured": {},
        "runtime": {
            "mode": deployment.mode,
            "device": original.model.device.type,
            "graphs": [_save_graph(folder, graph) for graph in deployment.graphs],
        },
        "folds": folds or {},
        "steps": [asdict(replace(step, settings=_without_readers(step.settings))) for step in steps],
    }
    files.write_text(folder / RECIPE, json.dumps(recipe, allow_nan=False) + "\n")


def update_recipe(folder: Path, **entries: Any) -> None:
    """Set entries of a recipe: what was `measured` on its folder, or the settings of its `key_frames`."""
    files.write_text(folder / RECIPE, json.dumps(_read_recipe(folder) | entries, allow_nan=False) + "\n")


def original_weights(folder: Path) -> str:
    """Return the hash of the weights from which the model in a folder was made."""
    return str(_read_recipe(folder).get("original_weights_sha256", ""))


def ask_for_consent(folder: Path) -> None:
    """Ask whether the user's code in a folder may run, before a process without a terminal loads it."""
    recipe = _read_recipe(folder)
    if recipe["format"] == legacy.FORMAT:
        legacy.permitted_code(folder, original_spec(recipe))
    else:
        permitted_code(folder, original_spec(recipe), recipe["code"])


def load_reduced(folder: Path, device: str, load: Loader) -> LoadedModel:
    """Load a reduced model, with a warning if it is slower on this device than where it was made.

    If its architecture is the user's code, the user must have made it or consent. `load` is the loader's own
    function, because the original may be any kind of model.

    Raises:
        UserError: If a file is damaged, or if the recipe does not fit the architecture.
    """
    recipe = _read_recipe(folder)
    steps = [Step(**step) for step in recipe["steps"]]
    if not (folder / WEIGHTS_FILE).is_file():
        raise UserError(f"{folder / WEIGHTS_FILE} is missing; copy the whole folder, or run `oasis redundancy` again")
    load_original = legacy.load_architecture if recipe["format"] == legacy.FORMAT else load_architecture
    architecture = use_key_frames(load_original(folder, recipe, load), None)  # it may be a reduced model itself
    try:
        apply_folds(architecture, recipe.get("folds", {}))
        model: Any = apply_stored_steps(architecture, steps)
        model.load_state_dict(load_file(folder / WEIGHTS_FILE))
        model = Wrapped(model, model) if isinstance(model, Oasis) else model
        model.name = str(recipe["name"])
        model.to(device).eval().requires_grad_(False)
        _deployment(folder, recipe, model, device).install(model)
        if settings := recipe.get("key_frames"):
            use_key_frames(model, KeyFrameSettings(**settings))
    except _MISFITS as error:
        reason = one_line(error, 200)
        raise UserError(
            f"{folder} does not fit {recipe['original']['source']} ({reason}); restore that code, or run "
            "`oasis redundancy` again"
        ) from error
    if problem := _slowdown(steps, device):
        warnings.warn(f"{folder} {problem}; run `oasis redundancy` on this device", stacklevel=2)
    graphs = "".join(graph["sha256"] for graph in recipe.get("runtime", {}).get("graphs", ()))
    key_frames = json.dumps(settings) if settings else ""
    digest = files.sha256_of_text(
        files.sha256(folder / WEIGHTS_FILE) + json.dumps(recipe["steps"]) + graphs + key_frames
    )
    return LoadedModel(model, model.name, digest, bool(recipe["trained"]))


def _read_recipe(folder: Path) -> dict[str, Any]:
    try:
        recipe = json.loads((folder / RECIPE).read_text(encoding="utf-8-sig"))
        if recipe["format"] not in range(1, FORMAT + 1):
            raise UserError(f"{folder / RECIPE} has format {recipe['format']!r}, not 1 to {FORMAT}; update OASIS")
        if missing := {"name", "trained", "original"} - recipe.keys():
            raise KeyError(min(missing))
        if any(Step(**step).axis not in STORED_AXES for step in recipe["steps"]):
            raise KeyError("steps")
        KeyFrameSettings(**recipe.get("key_frames", {}))
    except (json.JSONDecodeError, UnicodeDecodeError, RecursionError, KeyError, TypeError) as error:
        raise UserError(f"{folder / RECIPE} is not a valid recipe ({error!r}); run `oasis redundancy` again") from error
    return dict(recipe)


def _save_graph(folder: Path, graph: Graph) -> dict[str, Any]:
    path = folder / graph.file
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(graph.content)
    return {"part": asdict(graph.runner) if isinstance(graph.runner, Part) else None, "sha256": files.sha256(path)}


def _deployment(folder: Path, recipe: Mapping[str, Any], model: nn.Module, device: str) -> Deployment:
    stored = recipe.get("runtime", {"mode": EAGER})
    if stored["mode"] not in MODES:
        raise KeyError(stored["mode"])
    if stored["mode"] != OPENVINO:
        return Deployment(stored["mode"])
    if reason := (runtime.unavailable_reason() if device == "cpu" else f"OpenVINO does not run on {device}"):
        warnings.warn(
            f"{folder} was made for OpenVINO on a CPU, but {reason}. It runs in PyTorch in floating point, without "
            "the measured speed-up; run `oasis redundancy` on this device",
            stacklevel=3,
        )
        return Deployment()
    return Deployment(OPENVINO, [_load_graph(folder, graph, model) for graph in stored["graphs"]])


def _load_graph(folder: Path, stored: Mapping[str, Any], model: nn.Module) -> Graph:
    graph = part_graph(model, Part(**stored["part"]), b"") if stored["part"] else frame_graph(model, b"")
    getattr(type(model.get_submodule(graph.module)), graph.method)  # it must exist
    path = folder / graph.file
    if not path.is_file() or files.sha256(path) != stored["sha256"]:
        raise UserError(f"{path} is missing or has changed; copy the whole folder, or run `oasis redundancy` again")
    return replace(graph, content=path.read_bytes())


def _slowdown(steps: Sequence[Step], device: str) -> str | None:
    """Return why a precision that saved time where the model was made does not on this device."""
    for settings in (step.settings for step in steps if step.axis == "precision"):
        dtype = settings["dtype"]
        if dtype in HALF_TYPES and not has_kernels(dtype, device):
            return f"computes in {dtype}, for which this {device.upper()} has no kernels, so it is probably slow"
        if dtype == "int8" and not settings.get("static") and not (device == "cpu" and legacy_int8.has_kernel()):
            return f"uses int8 convolutions, which are only simulated on {device} here and save no time"
    return None


def _without_readers(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in settings.items() if name != "readers"}  # only refitting needs them
