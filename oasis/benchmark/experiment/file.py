"""Read and write the text of an experiment. Its paths and variables stay as they are written."""

import contextlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import is_dataclass
from pathlib import Path
from typing import Any, get_args

import yaml

from oasis.benchmark.entries import SETUP, DatasetEntry, MethodEntry, SourceKind
from oasis.benchmark.experiment import legacy_file
from oasis.benchmark.options import given_options, kinds_of
from oasis.benchmark.request import BenchRequest
from oasis.core import files
from oasis.core.files import records
from oasis.core.options import Kind
from oasis.errors import UserError, suggest_word

NAME = "experiment.yaml"
VERSION = 2
_KEYS = {"data": "datasets"}
"""The keys of the file that differ from the names of their options."""
KINDS = {_KEYS.get(name, name): kind for name, kind in kinds_of(BenchRequest).items()}
_SOURCES = get_args(SourceKind)
_HEADING = "# Paths are relative to this file. Run it with `oasis bench --config`, and draw it with `oasis report`.\n"
_Pairs = dict[str, tuple[yaml.Node, yaml.Node]]


def read_experiment(path: Path) -> BenchRequest:
    """Return the request in a file.

    Every value is read as text first, so that YAML cannot turn the clip 011 into 9, or the title "No" into false.

    Raises:
        UserError: If the file is invalid. The message names the line.
    """
    if files.existing_path(path).is_dir() or path.suffix.lower() not in (".yaml", ".yml"):
        raise UserError(f"{path} is not an experiment; pass a .yaml file, such as runs/bench/{NAME}")
    records.parse_file(path, lambda content: content.mapping())  # rejects repeated keys and deep nesting
    return parse_experiment(records.read_text(path), path)


def parse_experiment(text: str, path: Path) -> BenchRequest:
    """Return the request in a valid YAML mapping, which errors call `path`."""
    root = yaml.compose(text, yaml.SafeLoader)
    assert root is not None  # an empty file is no mapping
    return _Reader(path).request(root)


class _Reader:
    def __init__(self, path: Path) -> None:
        self.path = path

    @contextlib.contextmanager
    def _at(self, node: yaml.Node) -> Iterator[None]:
        try:
            yield
        except UserError as error:
            raise UserError(f"{self.path}, line {node.start_mark.line + 1}: {error}") from error

    def request(self, root: yaml.Node) -> BenchRequest:
        versions = [value for key, value in root.value if key.value == "version"]
        with self._at(versions[0] if versions else root):
            if not versions:
                raise UserError(f"the version is missing; add the line `version: {VERSION}`")
            if versions[0].value == "1":
                legacy_file.upgrade(root)
            elif versions[0].value != str(VERSION):
                raise UserError(f"version is {_plain(versions[0])!r}, but this OASIS reads {VERSION}; update OASIS")
        pairs = self._pairs(root, "the file", ["version", *KINDS])
        del pairs["version"]
        methods = self._methods(pairs.pop("methods")[1]) if "methods" in pairs else []
        datasets = self._datasets(pairs.pop("datasets")[1]) if "datasets" in pairs else []
        return BenchRequest(methods=tuple(methods), data=tuple(datasets), **self._values(pairs, KINDS))

    def _pairs(self, node: yaml.Node, name: str, keys: Collection[str]) -> _Pairs:
        """Return the entries of a mapping."""
        with self._at(node):
            if not isinstance(node, yaml.MappingNode):
                raise UserError(f"{name} is {_plain(node)!r:.80}; it must be a mapping of {', '.join(keys)}")
        yaml.SafeLoader("").flatten_mapping(node)
        for key, value in node.value:
            with self._at(key):
                if key.value not in keys:
                    suggestion = suggest_word(key.value, keys)
                    raise UserError(f"{name} has no key {key.value!r}{suggestion}; its keys are {', '.join(keys)}")
                if _is_empty(value):
                    raise UserError(f"{key.value} has no value; enter one, or remove the key to get its default")
        return {key.value: (key, value) for key, value in node.value}

    def _values(self, pairs: _Pairs, kinds: Mapping[str, Kind]) -> dict[str, Any]:
        values = {}
        for name, (key, node) in pairs.items():
            if record := kinds[name].record:
                values[name] = self._record(record, name, node)
            elif (record := kinds[name].each) and isinstance(node, yaml.MappingNode):
                named = {str(word.value): self._record(record, str(word.value), item) for word, item in node.value}
                with self._at(key):
                    values[name] = kinds[name].checked(name, named)
            else:
                with self._at(key):
                    values[name] = kinds[name].checked(name, kinds[name].from_text(_plain(node)))
        return values

    def _record(self, record: type, name: str, node: yaml.Node) -> Any:
        kinds = kinds_of(record)
        return record(**self._values(self._pairs(node, name, kinds), kinds))

    def _datasets(self, node: yaml.Node) -> list[DatasetEntry]:
        kinds, entries = kinds_of(DatasetEntry), []
        for item in node.value if isinstance(node, yaml.SequenceNode) else [node]:
            is_path = isinstance(item, yaml.ScalarNode)
            values = {"path": item.value} if is_path else self._values(self._pairs(item, "a dataset", kinds), kinds)
            with self._at(item):
                entries.append(DatasetEntry(**values))
        return entries

    def _methods(self, node: yaml.Node) -> list[MethodEntry]:
        with self._at(node):
            if not isinstance(node, yaml.SequenceNode):
                raise UserError("methods must be a list, with an item such as `- {title: Ours, model: tiny}` for each")
        return [self._method(item) for item in node.value]

    def _method(self, node: yaml.Node) -> MethodEntry:
        if isinstance(node, yaml.ScalarNode) and node.value:
            return MethodEntry(source=node.value)
        kinds = kinds_of(MethodEntry) | SETUP
        pairs = self._pairs(node, "a method", [*_SOURCES, *kinds])
        sources = {kind: _plain(pairs.pop(kind)[1]) for kind in _SOURCES if kind in pairs}
        with self._at(node):
            if len(sources) != 1 or not all(source and isinstance(source, str) for source in sources.values()):
                raise UserError("a method needs one text under one of the keys model, command and outputs")
        ((kind, source),) = sources.items()
        values = self._values(pairs, kinds)
        setup = {name: values.pop(name) for name in SETUP if name in values}
        return MethodEntry(source=source, kind=kind, setup=setup, **values)


def _is_empty(node: yaml.Node) -> bool:
    return isinstance(node, yaml.ScalarNode) and node.tag.endswith(":null")


def _plain(node: yaml.Node, depth: int = 2) -> Any:
    """Return texts, and lists and mappings of them. No option is nested more deeply."""
    if isinstance(node, yaml.ScalarNode):
        return node.value
    if not depth:
        return ...
    if isinstance(node, yaml.SequenceNode):
        return [_plain(item, depth - 1) for item in node.value]
    return {str(key.value): _plain(value, depth - 1) for key, value in node.value}


def experiment_text(request: BenchRequest) -> str:
    """Return the file that `read_experiment` reads. The `kind` of each method must be known."""
    content = {"version": VERSION, **as_yaml(request)}
    return _HEADING + yaml.safe_dump(content, sort_keys=False, allow_unicode=True, default_flow_style=None, width=118)


def as_yaml(value: Any) -> Any:
    """Return a request or a part of it in plain types, without what has its default."""
    if isinstance(value, MethodEntry):
        given = given_options(value) | dict(value.setup)
        title = {"title": given.pop("title")} if value.title else {}
        is_single = len(value.routing) == 1
        routing = {"routing": value.routing[0]} if is_single else {}
        return as_yaml({**title, value.kind or "model": value.source, **given, **routing})
    if isinstance(value, DatasetEntry) and value == DatasetEntry(path=value.path):
        return str(value.path)
    if is_dataclass(value):
        return as_yaml({_KEYS.get(name, name): item for name, item in given_options(value).items()})
    if isinstance(value, Mapping):
        return {name: as_yaml(item) for name, item in value.items() if item is not None}
    if isinstance(value, tuple):
        return list(map(as_yaml, value))
    return str(value) if isinstance(value, Path) else value
