"""The folder of a reduced model: reduced.json says how to change the architecture, model.safetensors has weights."""

import json
import os
import sys
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from safetensors import SafetensorError
from safetensors.torch import load_file, save_file
from torch import nn

from oasis import files, networks
from oasis.data.weights import WEIGHTS
from oasis.errors import UserError
from oasis.model.oasis import Oasis
from oasis.networks import loader
from oasis.networks.spec import ModelSpec
from oasis.redundancy import int8
from oasis.redundancy.axes import apply_steps
from oasis.redundancy.axis import Step
from oasis.redundancy.network import root_of
from oasis.redundancy.wrappers import Wrapped
from oasis.runs.user_code import split_reference

FORMAT = 1
RECIPE, WEIGHTS_FILE, ARCHITECTURE = "reduced.json", "model.safetensors", "original.safetensors"
STORED_AXES = ("channels", "blocks", "heads", "precision")


def save_reduced(
    folder: Path, original: loader.LoadedModel, model: nn.Module, steps: Sequence[Step], measured: Mapping[str, Any]
) -> None:
    """Write a reduced model into a new folder.

    Args:
        folder: The folder to create.
        original: The model that it was made from; it must have a `spec`.
        model: The reduced model, in the loader's calling convention.
        steps: What turns the original into it.
        measured: Its scores, for people who read the recipe.
    """
    assert original.spec is not None
    folder.mkdir(parents=True)
    spec = replace(original.spec, weights=None, weights_key=None)
    if _is_built_by_spandrel(spec.source):  # spandrel reads the architecture off the tensors
        _save(root_of(original.model), folder / ARCHITECTURE)
        spec = ModelSpec(ARCHITECTURE)
    _save(model, folder / WEIGHTS_FILE)
    recipe = {
        "format": FORMAT,
        "name": f"{original.name}-reduced",
        "trained": original.trained,
        "original": spec.to_json(),
        "original_weights_sha256": original.weights_sha256,
        "measured": measured,
        "steps": [asdict(replace(step, settings=_without_readers(step.settings))) for step in steps],
    }
    files.write_text(folder / RECIPE, json.dumps(recipe, allow_nan=False) + "\n")


def load_reduced(folder: Path, device: str = "cpu") -> loader.LoadedModel:
    """Load a reduced model. If its architecture is the user's code, the file is named before it is imported.

    Raises:
        UserError: If the recipe is damaged or does not fit the architecture.
    """
    try:
        recipe = json.loads((folder / RECIPE).read_text(encoding="utf-8-sig"))
        if recipe["format"] != FORMAT:
            raise UserError(f"{folder / RECIPE} has format {recipe['format']!r}, not {FORMAT}; update OASIS")
        spec, name, trained = ModelSpec.from_json(recipe["original"]), str(recipe["name"]), bool(recipe["trained"])
        steps = [Step(**step) for step in recipe["steps"]]
        if any(step.axis not in STORED_AXES for step in steps):
            raise KeyError("steps")
    except (json.JSONDecodeError, UnicodeDecodeError, KeyError, TypeError) as error:
        raise UserError(f"{folder / RECIPE} is not a valid recipe ({error!r}); run `oasis redundancy` again") from error
    architecture = _architecture(spec, folder)
    try:
        model: Any = apply_steps(architecture, steps)
        model.load_state_dict(load_file(folder / WEIGHTS_FILE))
    except (AttributeError, IndexError, KeyError, TypeError, RuntimeError, SafetensorError) as error:
        reason = " ".join(str(error).split())[:200]
        raise UserError(
            f"{folder} does not fit {spec.source} ({reason}); restore that code, or run `oasis redundancy` again"
        ) from error
    model = Wrapped(model, model) if isinstance(model, Oasis) else model
    model.name = name
    model.to(device).eval().requires_grad_(False)
    if any(isinstance(each, int8.Int8Conv2d) for each in model.modules()) and not (
        device == "cpu" and int8.has_kernel()
    ):
        warnings.warn(
            f"{folder} uses int8 convolutions, which are only simulated on {device} here and save no time; "
            "run `oasis redundancy` on this device",
            stacklevel=2,
        )
    digest = files.sha256_of_text(files.sha256(folder / WEIGHTS_FILE) + json.dumps(recipe["steps"]))
    return loader.LoadedModel(model, name, digest, trained)


def _architecture(spec: ModelSpec, folder: Path) -> nn.Module:
    """Return the original model; its weights are about to be replaced, so they need not be installed."""
    if spec.source == ARCHITECTURE:
        return loader.load(folder / ARCHITECTURE).model
    if spec.source in networks.NAMES:
        return networks.build(spec.source).eval().requires_grad_(False)
    if os.path.abspath(spec.source) == os.path.abspath(folder):
        raise UserError(f"{folder / RECIPE} names its own folder as the original; run `oasis redundancy` again")
    if loader.kind_of(spec.source) == "code" and (parts := split_reference(spec.source)):
        place, expression = parts
        if place.endswith(".py") and not Path(place).is_file():
            copy = folder / Path(place).name
            if not copy.is_file():
                raise UserError(f"{folder} needs the source file {place}, which is missing; put a copy at {copy}")
            place = str(copy)
        sys.stderr.write(f"{folder}: importing {place!r} for the architecture {expression!r}\n")
        spec = replace(spec, source=f"{place}:{expression}")
    return loader.load(spec).model


def _is_built_by_spandrel(source: str) -> bool:
    return loader.kind_of(source) == "spandrel" or (source in WEIGHTS and WEIGHTS[source].network == "spandrel")


def _without_readers(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in settings.items() if name != "readers"}  # only refitting needs them


def _save(module: nn.Module, path: Path) -> None:
    with files.replacing_file(path) as temporary:
        save_file({name: each.cpu().contiguous().clone() for name, each in module.state_dict().items()}, temporary)
