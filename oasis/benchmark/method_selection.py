"""Resolve the methods that the user specified into `Method` objects."""

import contextlib
import json
import os
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from oasis import networks
from oasis.benchmark.leaderboard.site import GT_NAME
from oasis.benchmark.methods import exclusive_gpus, network_choices
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.command import INPUT, OUTPUT, CommandMethod
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.methods.outputs import OutputsMethod
from oasis.benchmark.methods.python import FunctionMethod, IsolatedMethod
from oasis.benchmark.methods.routing_notes import routed_title
from oasis.benchmark.methods.script_spec import RECIPES, ScriptSpec, is_script
from oasis.benchmark.request import BenchRequest, MethodSource
from oasis.benchmark.store.store import ResultStore
from oasis.core.pages.html import file_name
from oasis.core.runs.user_code import split_reference
from oasis.errors import UserError
from oasis.model.loading import NO_ROUTING
from oasis.networks.loader import LoadedModel, Routing
from oasis.networks.reduced.stored_code import require_consent
from oasis.networks.spec import ModelSpec


def has_python_objects(request: BenchRequest) -> bool:
    """Return whether a method or a metric is an object in the caller's memory."""
    is_named = (isinstance(source, str | Path | ModelSpec | ScriptSpec) for _, source in request.named)
    return bool(request.functions) or not all(is_named)


def choose_methods(request: BenchRequest, heads: Path, store: ResultStore | None = None) -> list[Method]:
    """Return all methods of a request, built-in ones first. User code is loaded and tried; networks are not yet.

    Args:
        request: The methods and their options.
        heads: See `network_choices.choose_networks`.
        store: Has what earlier runs found out about the methods.

    Raises:
        UserError: If something is not a method, or if two methods have the same name.
    """
    names = () if request.methods is None and request.named else request.methods  # None selects the defaults
    code = [name for name in names or () if split_reference(name) or is_script(name) or _is_reduced_user_code(name)]
    builtin_names = None if names is None else [name for name in names if name not in code]
    choices = network_choices.choose_networks(builtin_names, request.model, heads)
    methods = []
    for choice in choices:
        methods += _for_each_routing(partial(_networks, [choice], store=store), request, [choice.model], "")
    for name in code:
        methods += _for_each_routing(partial(_resolve, "", name, heads=heads, store=store), request, [name], "")
    for index, (title, source) in enumerate(request.named):
        resolve = partial(_resolve, title, source, heads=heads, store=store)
        rows = _for_each_routing(resolve, _with_overrides_of(request, index, title), [index, title or source], title)
        for method in rows:
            _set_naming_rules(method, index, request)
        _check_overrides(rows[-1], index, request)
        _state_routing(rows, title, request.routings_of([index, title, ""]))
        methods += rows
    for method in methods:
        method.uses_cache = request.cache
        method.may_lack_frames = not request.can_sample
        if isinstance(method, CommandMethod):
            exclusive_gpus.check_free(request.device, method.title)
            method.on_cpu = request.scripts_on_cpu
    _check_names(methods, request)
    return methods


def _state_routing(rows: Sequence[Method], title: str, given: Sequence[Routing]) -> None:
    """Add the budget of a routing that the user gave to the title that the user chose for a single row."""
    method, *others = rows
    if title and given and not others and isinstance(method, ModelMethod | CommandMethod) and method.routing:
        method.title = routed_title(method.title, method.routing)


def _check_overrides(method: Method, index: int, request: BenchRequest) -> None:
    is_command = isinstance(method, CommandMethod)
    overridden = {key for key, _ in (*request.dtypes, *request.tiles, *(() if is_command else request.routings))}
    if {index, method.title} & overridden and not isinstance(method, ModelMethod):
        options = "--dtype and --tile" if is_command else "--dtype, --tile and --routing"
        raise UserError(f"{options} apply to models, and {method.title} is none; leave them out")


def _for_each_routing(
    build: Callable[[BenchRequest], list[Method]], request: BenchRequest, keys: Sequence[object], title: str
) -> list[Method]:
    """Build a method for each routing under its `keys`. Unless the user has named that row, the routing does."""
    routings = request.routings_of(keys) or request.routings_of([""])
    methods: list[Method] = []
    labels: dict[Method, str] = {}
    for number, routing in enumerate(routings, start=1):
        built = build(replace(request, routings=(("", routing),)))
        routed = _routed(built, routing, is_own=bool(request.routings_of(keys)))
        for method in routed if len(routings) > 1 else filter(_differs_from_default, () if title else routed):
            labels[method] = _label_of_routing(routing, number)
            method.name = file_name(f"{method.name.removesuffix('-dense')}-{labels[method]}")
            method.title = routed_title(method.title, method.routing)
        methods += built if number == 1 else routed
    counts = Counter(method.title for method in methods)
    for named, label in labels.items():
        if counts[named.title] > 1:  # routings of equal cost are told apart by their files
            named.title = f"{named.title.removesuffix(')')}: {label})"
    return methods or build(request)


def _routed(methods: list[Method], routing: Routing, *, is_own: bool) -> list[ModelMethod | CommandMethod]:
    """Return the methods that have a routing. A command gets only its own, and not the one for all models."""
    commands = [method for method in methods if is_own and isinstance(method, CommandMethod)]
    for command in commands:
        command.route(routing)
    models = [method for method in methods if isinstance(method, ModelMethod) and method.overrides.routing == routing]
    return [*models, *commands]


def _differs_from_default(method: ModelMethod | CommandMethod) -> bool:
    return bool(method.routing or (isinstance(method, NetworkMethod) and method.choice.table))


def _label_of_routing(routing: Routing, number: int) -> str:
    if not isinstance(routing, str | Path):
        return f"routing-{number}"
    if routing == NO_ROUTING:
        return "dense"
    return Path(routing).absolute().parent.name if Path(routing).stem == "routing" else Path(routing).stem


def _set_naming_rules(method: Method, index: int, request: BenchRequest) -> None:
    rules = [rule for key, rule in request.names if key in (index, method.title)]
    if isinstance(method, CommandMethod | OutputsMethod):
        method.rules = rules or [rule for key, rule in request.names if key == ""]
    elif rules:
        raise UserError(f"--names does not apply to {method.title}; put it after a folder of outputs or a command")


def _check_names(methods: list[Method], request: BenchRequest) -> None:
    titles = [method.title for method in methods]
    known = {"", *titles, *dict(request.named), *range(len(request.named))}
    known |= {method.name for method in methods if isinstance(method, NetworkMethod)}
    options = {"version": request.versions, "dtype": request.dtypes, "tile": request.tiles, "names": request.names}
    known |= {source for _, source in request.named if isinstance(source, str)}
    for option, pairs in (*options.items(), ("routing", request.routings)):
        if unused := [key for key, _ in pairs if key not in known]:
            raise UserError(
                f"{option} has the key {unused[0]!r}, which is not a method; use one of {', '.join(titles)}"
            )
    counts = Counter([GT_NAME, *(method.name.casefold() for method in methods)])
    if duplicate := next((method for method in methods if counts[method.name.casefold()] > 1), None):
        raise UserError(f"the name {duplicate.title!r} is already taken; give each method a unique name with NAME=WHAT")
    if not methods:
        raise UserError("no method was given; name at least one")


def _with_overrides_of(request: BenchRequest, index: int, title: str) -> BenchRequest:
    """Return a request in which the --dtype and --tile of one entry of `named` are the default."""
    chosen = request.overrides(index, title)
    return replace(
        request,
        dtypes=(*request.dtypes, ("", chosen.dtype)) if chosen.dtype else request.dtypes,
        tiles=(*request.tiles, ("", chosen.tile)) if chosen.tile else request.tiles,
    )


def _networks(
    choices: list[network_choices.NetworkChoice], request: BenchRequest, store: ResultStore | None
) -> list[Method]:
    return [
        NetworkMethod(choice, request.device, request.overrides(choice.title, choice.name), store) for choice in choices
    ]


def _resolve(
    title: str, source: MethodSource, request: BenchRequest, heads: Path, store: ResultStore | None
) -> list[Method]:
    if isinstance(source, ScriptSpec):
        return [CommandMethod("", title, source, store)]
    if isinstance(source, ModelSpec):
        return _resolve_spec(title, source, request, heads, store)
    if isinstance(source, str | Path):
        return _resolve_text(title, source, request, heads, store)
    if not callable(source) and not isinstance(source, LoadedModel):
        raise UserError(
            f"the method {title!r} is a {type(source).__name__}; pass a callable, a ModelSpec, text or a path"
        )
    default = source.name if isinstance(source, LoadedModel) else getattr(source, "__name__", type(source).__name__)
    title = title or default
    versions = dict(request.versions)
    version = versions.get(title, versions.get(""))
    return [FunctionMethod(file_name(title), title, source, request.device, version, request.overrides(title), store)]


def _resolve_spec(
    title: str, spec: ModelSpec, request: BenchRequest, heads: Path, store: ResultStore | None
) -> list[Method]:
    if is_script(spec.source):
        return [CommandMethod("", title, ScriptSpec.from_options(**spec.to_json()), store)]
    code = split_reference(spec.source)
    if code is None and spec == ModelSpec(spec.source):
        return _resolve_text(title, spec.source, request, heads, store)
    takes_options = networks.is_onnx(spec.source) or (spec.source in networks.NAMES and not spec.declared())
    if code is None and not takes_options:
        raise UserError(
            f"--weights and the calling convention do not apply to {spec.source!r}; put them directly after the "
            "--method that names your code (file.py:Name) or an ONNX file"
        )
    title = title or (code[1].partition("(")[0] if code else Path(spec.weights or spec.source).stem)
    return [IsolatedMethod(file_name(title), title, spec, request.device, request.overrides(title), store)]


def _resolve_text(
    title: str, source: str | Path, request: BenchRequest, heads: Path, store: ResultStore | None
) -> list[Method]:
    text = os.path.expanduser(source)
    if _is_reduced_user_code(text):
        _ask_for_consent(Path(text))
        title = title or Path(text).resolve().name
        return [
            IsolatedMethod(file_name(title), title, ModelSpec(text), request.device, request.overrides(title), store)
        ]
    if _is_network(source):
        choices = network_choices.choose_networks([text], request.model, heads)
        return _networks(_renamed(choices, title), request, store)
    if is_script(text):
        return [CommandMethod("", title, text, store)]
    if os.path.exists(text) and not text.endswith((".py", ".sh")):
        title = title or Path(text).resolve().stem
        return [OutputsMethod(file_name(title), title, Path(text))]
    if split_reference(text):
        return _resolve_spec(title, ModelSpec(text), request, heads, store)
    known_names = ", ".join(("oasis", *network_choices.OASIS_MODELS, *networks.NAMES, *RECIPES))
    raise UserError(
        f"the method {text!r} does not exist; pass file.py:Name, a folder of outputs, a command with {INPUT} {OUTPUT}, "
        f"the folder or file of a model, or one of {known_names}"
    )


def _is_reduced_user_code(text: str) -> bool:
    """Return whether a folder holds a reduced version of a user's model, which must run as the original does."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):  # the loader reports a damaged recipe
        recipe = json.loads(Path(text, "reduced.json").read_text(encoding="utf-8-sig"))
        return split_reference(recipe["original"]["source"]) is not None
    return False


def _ask_for_consent(folder: Path) -> None:
    """Ask whether the code of a reduced model may run. The process that loads it has no terminal."""
    recipe = json.loads((folder / "reduced.json").read_text(encoding="utf-8-sig"))
    with contextlib.suppress(AttributeError, KeyError, TypeError):  # the loader reports a damaged recipe
        require_consent(folder, ModelSpec.from_json(recipe["original"]), recipe.get("code"))


def _is_network(source: str | Path) -> bool:
    """Return whether `source` names a network. A `Path` to a folder that merely has a network's name does not."""
    text = os.path.expanduser(source)
    is_namesake = isinstance(source, Path) and text.isidentifier() and os.path.isdir(text)
    return network_choices.is_known(text) and not is_namesake


def _renamed(choices: list[network_choices.NetworkChoice], title: str) -> list[network_choices.NetworkChoice]:
    if not title:
        return choices
    titles = [title] if len(choices) == 1 else [f"{title}-dense", f"{title}-routed"]
    return [replace(choice, name=file_name(label), title=label) for choice, label in zip(choices, titles, strict=True)]
