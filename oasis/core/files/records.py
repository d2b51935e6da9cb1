"""Read and validate user-edited YAML and JSON files, and read CSV in the dialects of common programs."""

import csv
import functools
import io
import itertools
import json
import re
import reprlib
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping
from dataclasses import dataclass, is_dataclass
from pathlib import Path
from types import NoneType
from typing import Annotated, Any, Literal, NamedTuple, NoReturn, TypeVar, get_args, get_origin, get_type_hints

import yaml

from oasis.core.files import cells, legacy
from oasis.errors import UserError, one_line, prefixed

try:  # several times as fast, where PyYAML was built with it
    from yaml import CSafeLoader as SafeLoader
except ImportError:
    from yaml import SafeLoader  # type: ignore[assignment]

Record = TypeVar("Record")


@dataclass(frozen=True)
class Field:
    """A value with its key path in a file. Its methods validate and return the value, or raise UserError."""

    name: str
    value: Any

    def refuse(self, allowed: str) -> NoReturn:
        """Raise UserError, naming the field, its value and what is `allowed`."""
        where = f"field {self.name!r}" if self.name else "the whole file"
        raise UserError(f"{where} is {reprlib.repr(self.value)}; allowed: {allowed}")

    def text(self, pattern: str = r"(?s).*\S.*", allowed: str = "a string") -> str:
        """Return a string that matches a regular expression."""
        if not isinstance(self.value, str) or not re.fullmatch(pattern, self.value):
            self.refuse(allowed)
        return self.value

    def boolean(self) -> bool:
        """Return true or false."""
        if type(self.value) is not bool:
            self.refuse("true or false")
        return self.value

    def one_of(self, *allowed: str) -> str:
        """Return the value, which must be one of these strings."""
        if self.value not in allowed:
            self.refuse(", ".join(allowed))
        return self.value

    def require(self, expected: object) -> None:
        """Raise UserError unless the value equals `expected`."""
        if type(self.value) is not type(expected) or self.value != expected:
            self.refuse(repr(expected))

    def integer(self, minimum: int = 1, maximum: int = 10**12) -> int:
        """Return an integer."""
        if type(self.value) is not int or not minimum <= self.value <= maximum:
            self.refuse(
                f"an integer of at least {minimum}" if maximum == 10**12 else f"an integer from {minimum} to {maximum}"
            )
        return self.value

    def number(self, minimum: float = -1e9, maximum: float = 1e9) -> float:
        """Return a finite number."""
        if type(self.value) not in (int, float) or not minimum <= self.value <= maximum:
            self.refuse("a number" if maximum == 1e9 else f"a number from {minimum:.6g} to {maximum:.6g}")
        return float(self.value)

    def items(self, count: int | None = None) -> list["Field"]:
        """Return the items of a list, by default of any length."""
        if not isinstance(self.value, list) or count not in (None, len(self.value)):
            self.refuse("a list" if count is None else f"a list of {count} values")
        return [Field(f"{self.name}[{number}]", item) for number, item in enumerate(self.value)]

    def mapping(self) -> dict[str, "Field"]:
        """Return the fields of a mapping with string keys."""
        if not isinstance(self.value, dict) or not all(isinstance(key, str) for key in self.value):
            self.refuse("a mapping with string keys, in quotes if they look like numbers")
        return {key: Field(self._path_of(key), value) for key, value in self.value.items()}

    def record(self, required: tuple[str, ...], optional: tuple[str, ...] = ()) -> dict[str, "Field"]:
        """Return the values of a mapping that must have exactly these keys."""
        fields = self.mapping()
        allowed = ", ".join((*required, *optional))
        for key, field in fields.items():
            if key not in (*required, *optional):
                raise UserError(f"field {field.name!r} is unknown; allowed: {allowed}")
        for key in required:
            if key not in fields:
                raise UserError(f"field {self._path_of(key)!r} is missing; required: {', '.join(required)}")
        return fields

    def as_dataclass(self, kind: type[Record], optional: tuple[str, ...] = ()) -> Record:
        """Parse a mapping into a dataclass, validating each field against its type annotation."""
        hints = get_type_hints(kind, include_extras=True)
        fields = self.record(tuple(name for name in hints if name not in optional), optional)
        return kind(**{name: value.as_type(hints[name]) for name, value in fields.items()})

    def as_type(self, hint: Any) -> Any:
        """Parse the value as a type: a dataclass, a collection, a Literal, or a plain type.

        `Annotated[TYPE, function]` is parsed by calling the function with the field.
        """
        kind, inner = get_origin(hint), get_args(hint)
        if kind is Annotated:
            return inner[1](self)
        if NoneType in inner:
            return None if self.value is None else self.as_type(inner[0])
        if is_dataclass(hint):
            return self.as_dataclass(hint)  # type: ignore[arg-type]
        if kind is Literal:
            return self.one_of(*inner)
        if kind is dict:
            return {key: item.as_type(inner[1]) for key, item in self.mapping().items()}
        if kind is tuple:
            return self._as_tuple(inner)
        parsers: dict[Any, Any] = {bool: self.boolean, int: self.integer, float: self.number, str: self.text}
        return parsers[hint]()

    def _as_tuple(self, hints: tuple[Any, ...]) -> tuple[Any, ...]:
        if hints[-1] is Ellipsis:
            return tuple(item.as_type(hints[0]) for item in self.items())
        return tuple(item.as_type(hint) for item, hint in zip(self.items(len(hints)), hints, strict=True))

    def _path_of(self, key: str) -> str:
        return f"{self.name}.{key}" if self.name else key


def flatten_record(record: Mapping[str, Any], separator: str = ".") -> dict[str, Any]:
    """Flatten nested mappings, joining their keys with `separator`."""
    values: dict[str, Any] = {}
    for name, value in record.items():
        inner = flatten_record(value, separator) if isinstance(value, Mapping) else {"": value}
        values |= {f"{name}{separator}{below}" if below else name: inner_value for below, inner_value in inner.items()}
    return values


MAX_BYTES = 400_000_000
"""Maximum size of a text file: enough for a million scores, or for 40 layers of 40 heads on 200 clips."""
MAX_DEPTH = 100
"""Maximum nesting of lists and mappings. The YAML library recurses in C, where a full stack ends the process."""
MAX_REPEATED = 100_000
"""The most values that the aliases of a YAML file stand for. Nested ones multiply."""


def read_text(path: Path) -> str:
    """Read a text file in UTF-8.

    Raises:
        UserError: For other encodings, and for files larger than `MAX_BYTES`.
    """
    with prefixed(path):
        return _read_text(path)


def _read_text(path: Path) -> str:
    if (size := path.stat().st_size) > MAX_BYTES:
        limit = f"{MAX_BYTES // 10**6} MB, because text files are read into memory at once"
        raise UserError(f"the file has {size // 10**6} MB; the limit is {limit}")
    try:
        return Path(path).read_text(encoding="utf-8-sig")
    except UnicodeDecodeError as error:
        raise UserError(f"{error}; save it as UTF-8") from error


_HEADER_LINES = 30
"""The header is one of the first so many lines."""


class Sheet(NamedTuple):
    """The `header` of a table, the lines `above` it, and the line number and cells of each row that is not empty."""

    above: list[str]
    header: list[str]
    rows: Iterator[tuple[int, list[str]]]
    separator: str


def read_sheet(path: Path, is_column: Callable[[str], bool], *, strict: bool = False) -> Sheet:
    """Read a table as people type it and spreadsheets save it. Every table that a user may edit is read here.

    It is separated by commas, semicolons or tabs, and may have a title, empty rows and empty columns.

    Args:
        path: The file.
        is_column: Recognises the name of a column. The header is the first line that has the most of them.
        strict: For tables that OASIS wrote: refuse rows that seem cut off.

    Raises:
        UserError: If the file is not UTF-8, or a row cannot be parsed or does not fit the header.
    """
    *lines, rest = (read_text(path) + "\n").split("\n", _HEADER_LINES)

    def score(candidate: tuple[int, str]) -> tuple[int, bool, int, int]:
        cells = [cell.strip().strip('"').strip() for cell in lines[candidate[0]].split(candidate[1])]
        return sum(map(is_column, set(cells))), sum(map(bool, cells)) > 1, -candidate[0], len(cells)

    top, separator = max(itertools.product(range(len(lines)), ",;\t"), key=score)
    body = "\n".join([*lines[top:], rest])
    rows = _rows(path, body, separator, top, spaced=f"{separator} " in lines[top], strict=strict)
    return Sheet(lines[:top], [name.strip() for name in next(rows, (0, []))[1]], rows, separator)


def _rows(
    path: Path, body: str, separator: str, top: int, *, spaced: bool, strict: bool
) -> Iterator[tuple[int, list[str]]]:
    """Yield the header, and then rows of its width; `spaced`: blanks follow separators."""
    reader = functools.partial(csv.reader, delimiter=separator, skipinitialspace=spaced)
    lines = io.StringIO(body).readlines()
    table = reader(lines, strict=strict)
    before: list[str] = []
    start = 0
    try:
        for row in table:
            if "\n" in "".join(row):
                _check_line_breaks(lines[start : table.line_num], reader, len(before))
            start = table.line_num
            if len(row) == 1 != len(before):  # a spreadsheet that expects another separator keeps a line in one cell
                row = next(csv.reader([row[0].replace("\n", " ")], delimiter=separator), [])
            if not any(map(str.strip, row)):
                continue
            width = len(before or row)
            # Excel stops writing the last cells of a column that is empty.
            if any(map(str.strip, row[width:])) or (strict and any(before[len(row) :])):
                line = top + table.line_num
                raise UserError(f"{path}: line {line} has a different number of fields than the header")
            before = row[:width] + [""] * (width - len(row))
            yield top + table.line_num, before
    except csv.Error as error:
        problem = f"line {top + start + 1}: {error}"
        raise UserError(
            f"{path} is not a valid table ({problem}); look there for a quote that is not closed"
        ) from error


def _check_line_breaks(lines: list[str], reader: Callable[..., Iterator[list[str]]], width: int) -> None:
    """Raise `csv.Error` if the lines of one row are really several rows, which an unclosed quote has joined."""
    next(reader((re.sub('" +', '"', line) for line in lines), strict=True))  # blanks may follow a closing quote
    if width > 1 and all(len(next(reader([line.replace('"', "")]))) >= width for line in lines if line.strip()):
        raise csv.Error("a cell would hold the following rows")


class TextTable(NamedTuple):
    """A table of strings, with the line number of each row, and the fingerprint as JSON ("" if there is none)."""

    header: list[str]
    rows: list[list[str]]
    lines: list[int]
    fingerprint: str = ""


def read_csv_texts(path: Path, columns: Mapping[str, object], optional: Collection[str] = ()) -> TextTable:
    """Read known columns with `read_sheet`, in any order and among any others.

    Unless commas separate the cells, decimal commas are accepted in the `columns` whose value is true. If a column that
    is not `optional` is missing, the result has the file's own header and no rows.
    """
    expected = {name.casefold() for name in columns}
    above, header, rows, separator = read_sheet(path, lambda name: name.casefold() in expected, strict=True)
    names = [name.casefold() for name in header]
    positions = {name: names.index(name) for name in map(str.casefold, (*columns, cells.FINGERPRINT)) if name in names}
    known = [name for name in columns if name.casefold() in positions]
    if not columns.keys() - optional <= set(known):
        return TextTable(header, [], [])
    comment = legacy.fingerprint_above(above, separator)
    read_cell: Callable[[str], str] = str if comment.startswith("{") else cells.unescape_cell
    decimal = [index for index, name in enumerate(known) if columns[name] and separator != ","]
    result = TextTable(known, [], [])
    for number, row in rows:
        texts = [read_cell(row[position]) for position in positions.values()]
        for index in decimal:
            texts[index] = texts[index].replace(",", ".")
        result.lines.append(number)
        result.rows.append(texts)
    if cells.FINGERPRINT not in positions:
        return result._replace(fingerprint=comment)
    return _split_off_fingerprint(result)


def _split_off_fingerprint(table: TextTable) -> TextTable:
    """Remove the last column, and join its cells into the table's fingerprint."""
    fingerprint = "".join(row.pop() for row in table.rows)
    filled = [index for index, row in enumerate(table.rows) if any(row)]  # other rows hold only part of the fingerprint
    rows = [table.rows[index] for index in filled]
    return table._replace(rows=rows, lines=[table.lines[index] for index in filled], fingerprint=fingerprint)


def parse_integer(text: str) -> int:
    """Parse an integer, also from "5.0", which pandas writes if a column has empty cells. Raises ValueError."""
    try:
        return int(text)
    except ValueError:
        if not float(text).is_integer():
            raise
        return int(float(text))


def parse_file(path: Path, parse: Callable[[Field], Record], version: int | None = None) -> Record:
    """Parse a YAML or JSON file, depending on its suffix.

    Args:
        path: The file.
        parse: Converts the whole content, which it gets as one `Field`.
        version: The required value of the field `format`, which is removed before `parse` is called.

    Raises:
        UserError: If the content is invalid. The message names the file.
        FileNotFoundError: If the file does not exist.
    """
    path = Path(path)
    syntax = "YAML" if path.suffix.lower() in (".yaml", ".yml") else "JSON"
    try:
        if syntax == "YAML":
            data = _load_yaml(_read_text(path))
        else:
            data = json.loads(_read_text(path), object_pairs_hook=_dict_of_unique_keys)
    except RecursionError as error:
        raise UserError(f"{path}: this {syntax} is nested too deeply; the limit is {MAX_DEPTH} levels") from error
    except (yaml.YAMLError, ValueError) as error:
        raise UserError(f"{path} is not a valid {syntax} file ({one_line(error)})") from error
    with prefixed(path):
        if version is not None:
            Field("", data).mapping().get("format", Field("format", None)).require(version)
            del data["format"]
        return parse(Field("", data))


def _load_yaml(text: str) -> Any:
    opened: list[tuple[str | None, int]] = []  # the anchor of each open collection, and the values before it
    sizes: dict[str | None, int] = {}
    repeated = 0
    for written, event in enumerate(yaml.parse(text, SafeLoader)):
        if isinstance(event, yaml.CollectionStartEvent):
            opened.append((event.anchor, written + repeated))
        elif isinstance(event, yaml.CollectionEndEvent):
            anchor, start = opened.pop()
            sizes[anchor] = written + repeated - start
        elif isinstance(event, yaml.AliasEvent):
            repeated += sizes.get(event.anchor, 0)
        if len(opened) > MAX_DEPTH:
            raise RecursionError
        if repeated > MAX_REPEATED:
            raise UserError(f"its aliases and merge keys repeat more than {MAX_REPEATED:,} values; use fewer")
    return yaml.load(text, _StrictYamlLoader)


def _dict_of_unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for key, value in pairs:
        if key in result:
            raise UserError(f"the key {key!r} occurs twice")
        result[key] = value
    return result


class _StrictYamlLoader(SafeLoader):
    """A safe YAML loader that rejects duplicate keys."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        keys = set()
        for key, _ in node.value:
            if isinstance(key, yaml.ScalarNode) and key.value in keys:
                problem = f"the key {key.value!r} occurs twice"
                raise yaml.constructor.ConstructorError(None, None, problem, key.start_mark)
            keys.add(key.value if isinstance(key, yaml.ScalarNode) else id(key))
        return super().construct_mapping(node, deep)
