"""Tell from the text that names a model what kind of model it is, without loading it."""

import difflib
import json
import os
from dataclasses import replace
from pathlib import Path
from typing import Literal, TypeAlias

from oasis import networks
from oasis.core.runs import user_code
from oasis.errors import UserError
from oasis.model import spandrel
from oasis.model.configs import MODELS
from oasis.networks.spec import ModelSpec

Kind: TypeAlias = Literal["published", "spandrel", "onnx", "oasis", "reduced", "diffusers", "code"]
DIFFUSERS_PREFIX = "diffusers:"
SOURCES = (
    "a weights file that spandrel supports, an .onnx file, the folder of an OASIS or reduced model, diffusers:PATH, or "
    "your own code as file.py:Name"
)


def kind_of(source: str) -> Kind:
    """Classify a model source without loading it or importing user code.

    Raises:
        UserError: If it is not a model. The message says what to pass instead.
    """
    path = Path(source)
    if source in networks.NAMES:
        return "published"
    if source in MODELS:
        return "oasis"
    if source.startswith(DIFFUSERS_PREFIX):
        return "diffusers"
    if os.path.isdir(path):
        return _kind_of_folder(path)
    if user_code.split_reference(source) and not os.path.isfile(path):
        return "code"
    if path.suffix.lower() in spandrel.SUFFIXES:
        return "spandrel"
    if networks.is_onnx(path):
        return "onnx"
    if path.suffix == ".py":
        raise UserError(f"{source}: add the name of the class or function, as in {source}:Net")
    names = (*MODELS, *networks.NAMES)
    guess = "".join(f" (did you mean {name}?)" for name in difflib.get_close_matches(source, names, n=1))
    raise UserError(f"model {source!r} is unknown{guess}; allowed: {', '.join(names)}, {SOURCES}")


def _kind_of_folder(folder: Path) -> Kind:
    if (folder / "reduced.json").is_file():
        return "reduced"
    if (folder / "transformer").is_dir() or (folder / "model_index.json").is_file():
        return "diffusers"
    try:
        config = json.loads((folder / "config.json").read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return "oasis"  # its loader names the file that is missing or damaged
    if isinstance(config, dict) and "format" not in config and config.keys() & {"model_type", "_class_name"}:
        library = "transformers" if "model_type" in config else "diffusers"
        raise UserError(
            f"{folder} is a Hugging Face {library} model, not an OASIS model. Write a function that builds it and "
            "pass --model file.py:build(); pass a whole diffusers pipeline as diffusers:PATH; or, if it is not an "
            "upscaler, record its attention in Python with oasis.heads.watch"
        )
    return "oasis"


def with_absolute_paths(spec: ModelSpec) -> ModelSpec:
    """Return a spec that names the same files from any working directory."""
    source, kind = spec.source, kind_of(spec.source)
    if kind == "code" and (parts := user_code.split_reference(source)):
        source = f"{os.path.abspath(parts[0])}:{parts[1]}" if parts[0].endswith(".py") else source
    elif source.startswith(DIFFUSERS_PREFIX):
        source = DIFFUSERS_PREFIX + os.path.abspath(source.removeprefix(DIFFUSERS_PREFIX))
    elif source not in (*networks.NAMES, *MODELS):
        source = os.path.abspath(source)
    return replace(spec, source=source, weights=spec.weights and os.path.abspath(spec.weights))
