"""The paths in a request, which are relative to the experiment's file when stored, and to its `workdir` when run."""

import contextlib
import os
import re
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from oasis.benchmark.entries import DENSE, DatasetEntry, MethodEntry, split_routing
from oasis.benchmark.experiment import folders, variables
from oasis.benchmark.experiment.file import NAME, read_experiment
from oasis.benchmark.methods.script_spec import RECIPES
from oasis.benchmark.request import BenchRequest
from oasis.core import vary
from oasis.core.runs.user_code import split_reference
from oasis.data.weights import WEIGHTS
from oasis.errors import UserError
from oasis.model.configs import MODELS

Move = Callable[[str], str]
"""Returns a path as it is written somewhere else."""
_NAMES = {"oasis", "bicubic", *MODELS, *(name for name, weights in WEIGHTS.items() if weights.network)}
_DIFFUSERS = "diffusers:"


def between(source: Path, target: Path) -> Move:
    """Return the move of relative paths from one folder to another. Symbolic links are not followed."""
    source, target = source.absolute(), target.absolute()

    def move(path: str) -> str:
        is_fixed = os.path.isabs(path) or path.startswith(("~", "${"))
        return path if is_fixed else os.path.relpath(source / path, target)

    return move


def expanded(path: str) -> str:
    """Return a path with the values of its variables. An unknown folder stays, because an option may replace it."""
    with contextlib.suppress(UserError):
        path = folders.restored(path)
    return path if path.startswith(f"${{{folders.PREFIX}") else os.path.expanduser(variables.expanded(path))


def into(out: Path) -> Move:
    """Return the move by which every file in the folder of a run writes the paths of the working directory.

    A path within the project, or one that was typed as relative, is relative to `out`. Any other gets a variable for
    its folder, and so does the project if `out` lies elsewhere. What the experiment in `out` has written stays.
    """
    folder, here = Path(os.path.abspath(out)), Path.cwd()
    is_near = not out.is_absolute() or folder.is_relative_to(here)
    common = Path(os.path.commonpath([folder, here]))
    project = common if is_near and common.name else folder
    written = _written_in(folder)

    def move(path: str) -> str:
        whole = Path(os.path.abspath(path))
        known = next((one for one in (whole, *whole.parents) if one in written), None)
        if known and not whole.is_relative_to(folder):
            return str(written[known] / whole.relative_to(known))
        if whole.is_relative_to(project) or (is_near and not os.path.isabs(path)):
            return os.path.relpath(whole, folder)
        return folders.hidden_path(str(whole))

    return move


def _written_in(folder: Path) -> dict[Path, Path]:
    """Return how the experiment in a folder writes each place, unless by its absolute path."""
    written = {}

    def note(path: str) -> str:
        if not os.path.isabs(path):
            written[Path(os.path.abspath(folder / expanded(path)))] = Path(path)
        return path

    with contextlib.suppress(UserError, OSError):
        request = read_experiment(folder / NAME)
        note(str(request.workdir))
        moved(request, note)
    return written


def moved(request: BenchRequest, move: Move) -> BenchRequest:
    """Return a request with all its paths moved. Commands are left as they are, because they run in `workdir`."""
    return replace(
        request,
        data=tuple(_moved_dataset(entry, move) for entry in request.data),
        reported=request.reported and Path(move(str(request.reported))),
        model=_moved_model(request.model, move),
        metrics=tuple(_moved_code(name, move) for name in request.metrics),
        routing=tuple(moved_routing(routing, move) for routing in request.routing),
        methods=tuple(_moved_entry(entry, move) for entry in request.methods),
    )


def _moved_dataset(entry: DatasetEntry, move: Move) -> DatasetEntry:
    metrics = tuple(_moved_code(name, move) for name in entry.metrics)
    return replace(entry, path=Path(move(str(entry.path))), metrics=metrics)


def _moved_entry(entry: MethodEntry, move: Move) -> MethodEntry:
    setup = dict(entry.setup)
    for name in setup.keys() & {"weights", "clone", "python", "formulas"}:
        if not re.fullmatch(r"python[\d.]*", str(setup[name])):  # a program is searched for
            setup[name] = _moved_path(str(setup[name]), move)
    source = entry.source
    if entry.kind == "outputs":
        source = _moved_folder(source, move)
    elif entry.kind != "object" and not entry.is_command:
        source = _moved_model(source, move)
    routing = tuple(moved_routing(routing, move) for routing in entry.routing)
    return replace(entry, source=source, setup=setup, routing=routing)


def _moved_path(path: str, move: Move) -> str:
    """Move a path, unless a value of --vary begins it."""
    return path if path.startswith("{") else move(path)


def _moved_folder(path: str, move: Move) -> str:
    path = _moved_path(path, move)
    return os.path.join(os.curdir, path) if path in _NAMES or path.lower() in RECIPES else path


def _moved_model(source: str, move: Move) -> str:
    if source.startswith(_DIFFUSERS):
        return _DIFFUSERS + _moved_path(source.removeprefix(_DIFFUSERS), move)
    if source in _NAMES or _is_code(source):
        return _moved_code(source, move)
    return _moved_folder(source, move)


def _is_code(source: str) -> bool:
    return split_reference(vary.filled(source, dict.fromkeys(vary.placeholders(source), "x"))) is not None


def _moved_code(text: str, move: Move) -> str:
    file, is_code, name = text.partition(".py:")
    return f"{_moved_path(f'{file}.py', move)}:{name}" if is_code else text


def moved_routing(routing: Any, move: Move) -> Any:
    """Return a routing with its file moved."""
    if not isinstance(routing, str) or routing == DENSE:
        return routing
    file, rule = split_routing(routing)
    return _moved_path(file, move) + (f":{rule}" if rule else "")


def needs_workdir(request: BenchRequest) -> bool:
    """Return whether a request may mean something else in another working directory, even with its paths moved."""
    sources = (entry.source for entry in request.methods if entry.kind != "object")
    texts = (text for entry in (request.shared, *request.methods) for text in entry.texts())
    return (
        any(entry.is_command for entry in request.methods)
        or any(map(_is_code, (*sources, *request.metric_words)))
        or any(text.startswith("{") or "like=" in text for text in texts)
    )
