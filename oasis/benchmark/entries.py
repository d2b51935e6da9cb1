"""One method or dataset as the user asked for it, with its options. It may stand for several rows or tables."""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, fields, is_dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, TypeAlias

from oasis.benchmark.methods.script_spec import ScriptSpec, is_script
from oasis.benchmark.options import CITATION, DTYPE, INPUTS, METRICS, ROUTINGS, TILE, kinds_of, variable
from oasis.core import options, vary
from oasis.core.convention_options import NUMBER_OR_TEXT, ConventionOptions
from oasis.core.options import Kind, check_options, option
from oasis.errors import UserError, suggest_word
from oasis.routing import RoutingTable

if TYPE_CHECKING:
    from oasis.networks.loader import LoadedModel
    from oasis.networks.spec import ModelSpec

MethodSource: TypeAlias = "str | Path | ModelSpec | ScriptSpec | LoadedModel | Callable[..., Any]"
"""A method: a name that OASIS knows, a model, a folder of outputs, FILE.py:NAME, a command, or a function."""
SourceKind = Literal["model", "command", "outputs", "object"]
DENSE = "none"
"""The routing that stands for dense attention."""
_OF_CONVENTION = {
    options.COUNT: variable(options.COUNT),
    options.WHOLE: variable(options.WHOLE),
    NUMBER_OR_TEXT: Kind(NUMBER_OR_TEXT.expected, str),
    options.SWITCH: variable(options.SWITCH),
}
"""What an entry takes for each kind of the calling convention. Any other is text."""


def _convention_setup() -> dict[str, Kind]:
    """Return the options of the calling convention in the order of stored hashes: by kind, and the output's last."""
    kinds = {name: _OF_CONVENTION.get(kind, options.TEXT) for name, kind in kinds_of(ConventionOptions).items()}
    order = [options.TEXT, *_OF_CONVENTION.values()]
    return dict(sorted(kinds.items(), key=lambda item: (order.index(item[1]), item[0].startswith("output_"))))


SCRIPT_SETUP = {
    **dict.fromkeys(("clone", "python", "formulas"), variable(options.PATH)),
    **dict.fromkeys(("exclude", "include"), options.TEXTS),
}
SETUP = {"weights": variable(options.PATH), **SCRIPT_SETUP, "weights_key": options.TEXT, **_convention_setup()}
"""The fields of `ModelSpec` and `ScriptSpec`, which check them further when the method is loaded.

Records of runs hash them in this order.
"""


@dataclass(frozen=True, kw_only=True)
class MethodEntry:
    """A method and its options. Texts may have placeholders of --vary.

    Attributes:
        source: A name, a path, a command, or an object in memory. In a text, `${NAME}` is an environment variable.
        kind: What the source is, if that is known.
        title: Its name in tables; by default it is derived from the source.
        cite: The BibTeX key of its paper.
        dtype: Its precision.
        tile: Its chunks and tiles.
        routing: Its routings, which give a row each.
        names: Rules that map the names of its outputs to clips.
        setup: Its weights, calling convention or environment; see `SETUP`.
        version: The cache key of an object.
    """

    source: Any
    kind: SourceKind | None = field(default=None, compare=False)
    title: str = option(options.TEXT, "")
    cite: str = option(CITATION, "")
    dtype: str | None = option(DTYPE)
    tile: str | None = option(TILE)
    routing: tuple[RoutingTable | str, ...] = option(ROUTINGS, ())
    names: tuple[str, ...] = option(options.TEXTS, ())
    setup: Mapping[str, Any] = field(default_factory=dict)
    version: str | None = option(options.TEXT, is_stored=False)

    def __post_init__(self) -> None:
        check_options(self)
        setup = {name: kind.checked(name, self.setup[name]) for name, kind in SETUP.items() if name in self.setup}
        object.__setattr__(self, "setup", setup)

    @classmethod
    def of(cls, source: MethodSource, **values: Any) -> "MethodEntry":
        """Return the entry of anything that `oasis.bench` takes as a method."""
        if is_dataclass(source) and isinstance(getattr(source, "source", None), str | Path):  # a spec
            given = {entry.name: getattr(source, entry.name) for entry in fields(source)}
            setup = {name: value for name, value in given.items() if value not in (None, (), [])}
            kind: SourceKind | None = "command" if isinstance(source, ScriptSpec) else None
            return cls(source=os.fspath(setup.pop("source")), kind=kind, setup=setup, **values)
        if isinstance(source, Path):  # a folder may have the name of a network or a recipe
            is_namesake = str(source).isidentifier() and source.is_dir()
            return cls(source=f"{os.curdir}{os.sep}{source}" if is_namesake else str(source), **values)
        return cls(source=source, kind=None if isinstance(source, str) else "object", **values)

    @property
    def is_command(self) -> bool:
        """Whether it is a command or a recipe."""
        if self.kind in ("command", "object"):
            return self.kind == "command"
        return is_script(self.source) or not SCRIPT_SETUP.keys().isdisjoint(self.setup)

    def texts(self) -> Iterator[str]:
        """Yield all that may have placeholders."""
        for value in (self.source, self.dtype, self.tile, self.routing, self.names, *self.setup.values()):
            for item in value if isinstance(value, tuple) else [value]:
                if isinstance(item, str | Path):
                    yield str(item)

    def filled(self, setting: vary.Setting) -> "MethodEntry":
        """Return the entry with the values of a setting. An option that is left empty takes its default."""

        def fill(value: Any) -> Any:
            if isinstance(value, tuple):
                return tuple(filter(None, map(fill, value)))
            is_text = isinstance(value, str | Path) and vary.placeholders(str(value))
            return vary.filled(str(value), setting) or None if is_text else value

        setup = {name: SETUP[name].from_text(fill(value)) for name, value in self.setup.items()}
        changes = {name: fill(getattr(self, name)) for name in ("source", "dtype", "tile", "routing", "names")}
        return replace(self, **changes, setup={name: value for name, value in setup.items() if value is not None})


@dataclass(frozen=True, kw_only=True)
class DatasetEntry:
    """A test set, or a folder of several, and its options.

    Attributes:
        path: Its folder, or a single clip.
        title: Its heading in tables. With one, plain clips in several subfolders are one dataset.
        name: What the results of the user's own clips are stored under; by default the name of their folder.
        metrics: Replaces the metrics of the request.
        inputs: Replaces its LQ inputs.
        sets: The names of the datasets to take, if the folder has several.
    """

    path: Path = option(options.PATH)
    title: str = option(options.TEXT, "")
    name: str = option(options.TEXT, "")
    metrics: tuple[str, ...] = option(METRICS, ())
    inputs: str | None = option(INPUTS)
    sets: tuple[str, ...] = option(options.NAMES, ())

    def __post_init__(self) -> None:
        if self.path is None:
            raise UserError("a dataset needs a path")
        check_options(self)

    @classmethod
    def all_of(cls, value: Any) -> "tuple[DatasetEntry, ...]":
        """Return the entries of a path, of a mapping of options, or of a list of these."""
        entries = []
        for item in [value] if isinstance(value, str | os.PathLike | Mapping) else value:
            given = item if isinstance(item, Mapping) else {"path": item}
            if unknown := [key for key in given if key not in kinds_of(cls)]:
                raise UserError(f"a dataset has no key {unknown[0]!r}{suggest_word(unknown[0], kinds_of(cls))}")
            entries.append(item if isinstance(item, cls) else cls(**given))
        return tuple(entries)


DATASETS = Kind("a path, or a list of datasets", DatasetEntry.all_of)


def split_routing(text: str) -> tuple[str, str | None]:
    """Return the file of a routing, and its rule: "" for the default one, and None if the file is a routing.json."""
    match = re.fullmatch(r"(.+?\.csv)(?::(.*))?", text, re.IGNORECASE | re.DOTALL)
    return (match[1], match[2] or "") if match else (text, None)
