"""Custom metrics: a function in a file, in a module, behind an entry point, or in memory.

A metric's name in tables, such as `fidelity@own` or `noise@own-blind-lower`, encodes all that readers of the table need
(`registry.find_custom`), so reading a table never runs user code.
"""

import contextlib
import inspect
import os
import re
import secrets
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any, NamedTuple

from oasis.attention.capture.fused import stand_in_finder
from oasis.core import files, runs
from oasis.core.observer.file_access import WEIGHTS
from oasis.core.provenance import dependencies
from oasis.core.provenance.observation import Observation
from oasis.core.runs import user_code
from oasis.core.runs.user_code import ImportScope
from oasis.errors import UserError
from oasis.score import registry
from oasis.score.metric_conventions import is_lpips

ENTRY_POINTS = "oasis.measures"
"""The entry-point group under which packages register metrics."""
Function = Callable[..., Any]


class _Loaded(NamedTuple):
    function: Function
    scope: ImportScope
    hashes: dict[Path, str]
    used: Observation


_LOADED: dict[str, _Loaded] = {}


@dataclass(frozen=True, kw_only=True)
class CustomMetric:
    """A custom metric.

    Attributes:
        name: Its name in tables.
        source: The function, or its location as FILE:NAME or MODULE:NAME so that other processes can load it.
        sha256: A hash of its source files and its `version` attribute. Cached values are reused while it and all
            that the function has `used` are unchanged.
    """

    name: str
    source: str | Function
    sha256: str

    def load(self) -> Function:
        """Return the function. Raises ValueError if it cannot be loaded."""
        return _load(self.source).function if isinstance(self.source, str) else self.source

    def scope(self) -> ImportScope:
        """Return the imports that the function needs while it runs."""
        return _load(self.source).scope if isinstance(self.source, str) else ImportScope()

    def observing(self) -> contextlib.AbstractContextManager[object]:
        """Return a context in which the function's dependencies are noted."""
        loaded = self._loaded
        return loaded.used.observing() if loaded else contextlib.nullcontext()

    @property
    def used(self) -> dict[str, str]:
        """The states of its code, and of all that it has used in this process since it was last loaded."""
        loaded = self._loaded
        code = {str(path): digest for path, digest in loaded.hashes.items()} if loaded else {}
        return dependencies.with_relative_paths(code | loaded.used.states if loaded else {})

    @property
    def _loaded(self) -> _Loaded | None:
        return _LOADED.get(self.source) if isinstance(self.source, str) else None

    def has_location_of(self, used: Mapping[str, str]) -> bool:
        """Return whether stored dependencies are its own. A copy in another folder may have other weights beside it."""
        loaded = self._loaded
        return loaded is None or all(os.path.relpath(path) in used for path in loaded.hashes)

    def version_with(self, used: Mapping[str, str]) -> str:
        """Return a hash for comparing scores: of its code, and of the weights and settings among its dependencies.

        What only libraries read is left out, because that differs between machines.
        """
        paths = self._loaded.hashes if self._loaded else ()
        code = " ".join(path.read_text(errors="replace") for path in paths if path.is_file())
        settings = sorted({state for name, state in used.items() if state and _is_setting(name, code)})
        return runs.hash_of_values(code=self.sha256, settings=settings) if settings else self.sha256


def _is_setting(name: str, code: str) -> bool:
    if name.startswith(dependencies.VARIABLE):
        return re.search(rf"\b{re.escape(name.removeprefix(dependencies.VARIABLE))}\b", code) is not None
    is_data = dependencies.is_path(name) and not name.endswith(".py") and not os.path.isdir(name)
    return is_data and (name.endswith(WEIGHTS) or not name.startswith(os.pardir) or os.path.basename(name) in code)


def entry_points() -> dict[str, str]:
    """Return the locations of the metrics that installed packages register, by name, without importing them."""
    return {entry.name.lower(): entry.value.replace(" ", "") for entry in metadata.entry_points(group=ENTRY_POINTS)}


def resolve(text: str) -> tuple[str, tuple[CustomMetric, ...]]:
    """Load the custom metrics in a list of metrics. Return the list with their table names, and the metrics.

    A word is a custom metric if it has the form FILE.py:NAME or MODULE:NAME, or names an entry point but no built-in
    metric.
    """
    names, metrics = [], []
    for word in _split(text):
        metric = _resolve_word(word)
        names.append(metric.name if metric else word)
        if metric:
            metrics.append(metric)
    return " ".join(names) if metrics else text, unique(metrics)


def is_custom(word: str) -> bool:
    """Return whether a word refers to a custom metric."""
    return bool(re.fullmatch(r".+:[A-Za-z_][\w.]*", word)) or word.lower() in entry_points()


def unique(metrics: Iterable[CustomMetric]) -> tuple[CustomMetric, ...]:
    """Remove duplicate metrics; raise UserError if two different ones have the same name."""
    by_name: dict[str, CustomMetric] = {}
    for metric in metrics:
        first = by_name.setdefault(metric.name, metric)
        if first.source != metric.source:
            raise UserError(f"{first.source} and {metric.source} would both be named {metric.name}; rename one of them")
    return tuple(by_name.values())


def of_function(function: Function, name: str | None = None) -> CustomMetric:
    """Wrap an in-memory function as a metric. Its values are never cached, because it may depend on anything."""
    name = name or str(getattr(function, "__name__", type(function).__name__))
    return CustomMetric(
        name=_table_name(name, function), source=function, sha256=registry.IN_MEMORY + secrets.token_hex(32)
    )


def _split(text: str) -> list[str]:
    """Split a list as `registry.split_words` does, but keep capitals, and the spaces in the path of a file."""
    pieces = [piece.strip() for piece in re.split("[,;]", text)]
    names: list[str] = []
    for piece in pieces:
        names += [piece] if ":" in piece and Path(piece.rpartition(":")[0]).is_file() else piece.split()
    return names


def _resolve_word(word: str) -> CustomMetric | None:
    if registry.is_metric(word) or not is_custom(word):
        return None
    module, _, attribute = entry_points().get(word.lower(), word).rpartition(":")
    if module.endswith(".py"):
        module = str(files.existing_path(Path(module).expanduser()).absolute())
    source = f"{module}:{attribute}"
    function, _, hashes, _ = _load(source)
    sha256 = files.sha256_of_text(f"{' '.join(hashes.values())} {attribute} {getattr(function, 'version', '')}")
    return CustomMetric(name=_table_name(attribute if ":" in word else word, function), source=source, sha256=sha256)


def _load(source: str) -> _Loaded:
    """Return the function at FILE:NAME or MODULE:NAME, importing it again if anything that it has used has changed."""
    cached = _LOADED.get(source)  # a metric may load a network, and every clip asks for it
    if cached is None or cached.hashes != _hashes_of(cached.hashes) or dependencies.changed(cached.used.states):
        cached = _LOADED[source] = _import(source)
    return cached


def _hashes_of(paths: Iterable[Path]) -> dict[Path, str]:
    return {path: files.sha256(path) for path in paths if path.is_file()}


def _import(source: str) -> _Loaded:
    from oasis.core.runs.seeding import seeded  # imports torch

    location, _, attribute = source.rpartition(":")
    used = Observation()
    try:
        with seeded(), used.observing():  # all workers get the same random weights
            module, scope = user_code.import_source(location, stand_ins=stand_in_finder)
        with scope.entered(), seeded(), used.observing():
            function = user_code.evaluate(module, attribute)
            function = function() if inspect.isclass(function) else function
    except (Exception, SystemExit) as error:  # user code can raise anything
        raise UserError(f"{source}: the metric cannot be loaded ({user_code.describe_error(error)})") from error
    if not callable(function):
        raise UserError(
            f"{source} is of type {type(function).__name__}; a metric must be a function, a class or a torch module"
        )
    module_file = filter(None, [getattr(module, "__file__", None)])
    return _Loaded(function, scope, _hashes_of([*map(Path, module_file), *scope.source_files()]), used)


def _table_name(name: str, function: Function) -> str:
    """Derive the table name from the function's signature and from attributes of pyiqa and torchmetrics."""
    parts = [f"{re.sub('[^a-z0-9]+', '_', name.lower()).strip('_') or 'measure'}@own"]
    if not _takes_gt(name, function):
        parts.append("blind")
    if getattr(function, "whole_clip", False):
        parts.append("clip")
    is_lower = getattr(function, "lower_better", False) or getattr(function, "higher_is_better", None) is False
    if is_lower or is_lpips(function):
        parts.append("lower")
    return "-".join(parts)


def _takes_gt(name: str, function: Function) -> bool:
    if getattr(function, "metric_mode", None) in ("FR", "NR"):
        return function.metric_mode == "FR"  # type: ignore[attr-defined]
    accumulates = hasattr(function, "update") and hasattr(function, "compute")  # torchmetrics: forward(*args)
    try:
        call = getattr(function, "update" if accumulates else "forward", function)
        parameters = inspect.signature(call).parameters.values()
    except ValueError:  # written in C
        return True
    open_ended = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    needed = [arg.name for arg in parameters if arg.default is arg.empty and arg.kind not in open_ended]
    if len(needed) > 2:
        raise UserError(f"the metric {name} takes ({', '.join(needed)}); it must take (output, gt) or (output)")
    return len(needed) != 1
