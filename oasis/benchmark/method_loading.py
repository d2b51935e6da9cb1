"""Load one method that the user has named: a network, code, a command, a folder of outputs, or an object."""

import contextlib
import json
import os
from dataclasses import replace
from pathlib import Path

from oasis import networks
from oasis.benchmark.entries import MethodEntry, SourceKind
from oasis.benchmark.methods import network_choices
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.command import INPUT, OUTPUT, CommandMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.methods.outputs import OutputsMethod
from oasis.benchmark.methods.protocol import Overrides
from oasis.benchmark.methods.python import FunctionMethod, IsolatedMethod
from oasis.benchmark.methods.script_spec import RECIPES, ScriptSpec
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.store import ResultStore
from oasis.core import files
from oasis.core.runs.user_code import split_reference
from oasis.errors import UserError, suggest_word
from oasis.networks.loader import LoadedModel, Routing
from oasis.networks.reduced.recipe import ask_for_consent
from oasis.networks.spec import ModelSpec


def kind_of(entry: MethodEntry) -> SourceKind:
    """Return the kind of a method whose placeholders are filled. Raises UserError if it is none."""
    source = entry.source
    if entry.kind == "object":
        if isinstance(source, str):
            raise UserError(
                f"{entry.title or source} was an object in Python, which the experiment could not store; pass it to "
                f"oasis.bench again under this title, or name its code as in --method '{entry.title}=file.py:{source}'"
            )
        if not callable(source) and not isinstance(source, LoadedModel):
            problem = f"the method {entry.title!r} is a {type(source).__name__}"
            raise UserError(f"{problem}; pass a callable, a ModelSpec, text or a path")
        return "object"
    if entry.is_command:
        return "command"
    if network_choices.is_known(source) or split_reference(source):
        return "model"
    if os.path.exists(source) and not source.endswith((".py", ".sh")):
        return "outputs"
    known = ("oasis", *network_choices.OASIS_MODELS, *networks.NAMES, *RECIPES)
    raise UserError(
        f"the method {source!r} does not exist{suggest_word(source, known)}; pass file.py:Name, a folder of outputs, a "
        f"command with {INPUT} {OUTPUT}, the folder or file of a model, or one of {', '.join(known)}"
    )


def load(
    entry: MethodEntry, routing: Routing | None, request: BenchRequest, heads: Path, store: ResultStore
) -> list[Method]:
    """Return the method of an entry whose placeholders are filled, with one routing. "oasis" gives two."""
    kind, source, title, device = kind_of(entry), entry.source, entry.title, request.chosen_device
    overrides = Overrides(entry.dtype, entry.tile, routing)
    if kind == "object":
        return [FunctionMethod(title or default_title(source), source, device, entry.version, overrides, store)]
    if kind == "command":
        command = CommandMethod(title, ScriptSpec.from_options(source, **entry.setup), store)
        command.rules = entry.names
        command.script.time_limit = request.timeout
        if routing:
            command.route(routing)
        return [command]
    if entry.setup or split_reference(source) or _is_reduced_user_code(source):
        spec = _spec_of(entry)
        title = title or default_title(spec.source if split_reference(source) else spec.weights or source)
        return [IsolatedMethod(title, spec, device, overrides, store, request.timeout)]
    if kind == "outputs":
        return [OutputsMethod(title or Path(source).resolve().stem, Path(source), entry.names)]
    choices = network_choices.choose_networks(source, request.model, heads)
    return [NetworkMethod(choice, device, overrides, store) for choice in _renamed(choices, title)]


def default_title(source: object) -> str:
    """Return the title of an object, of code or of a file that the user has not named."""
    if not isinstance(source, str):
        return source.name if isinstance(source, LoadedModel) else getattr(source, "__name__", type(source).__name__)
    if code := split_reference(source):
        return code[1].partition("(")[0]
    return Path(source).resolve().name if os.path.isdir(source) else Path(source).stem


def _spec_of(entry: MethodEntry) -> ModelSpec:
    spec = ModelSpec(entry.source, **entry.setup)
    if spec.weights:
        files.existing_path(spec.weights)
    takes_options = networks.is_onnx(spec.source) or (spec.source in networks.NAMES and not spec.declared())
    if not entry.setup and _is_reduced_user_code(spec.source):
        with contextlib.suppress(AttributeError, KeyError, TypeError):  # the loader reports a damaged recipe
            ask_for_consent(Path(spec.source))  # now, because the process that loads it has no terminal
    elif not (takes_options or split_reference(spec.source)):
        raise UserError(
            f"--weights and the calling convention do not apply to {spec.source!r}; put them directly after the "
            "--method that names your code (file.py:Name) or an ONNX file"
        )
    return spec


def _is_reduced_user_code(text: str) -> bool:
    """Return whether a folder holds a reduced version of a user's model, which must run as the original does."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):  # the loader reports a damaged recipe
        recipe = json.loads(Path(text, "reduced.json").read_text(encoding="utf-8-sig"))
        return split_reference(recipe["original"]["source"]) is not None
    return False


def _renamed(choices: list[network_choices.NetworkChoice], title: str) -> list[network_choices.NetworkChoice]:
    if not title:
        return choices
    titles = [title] if len(choices) == 1 else [f"{title}-dense", f"{title}-routed"]
    return [replace(choice, name=label, title=label) for choice, label in zip(choices, titles, strict=True)]
