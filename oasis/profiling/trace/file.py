"""Save and load a trace. The file is compressed with xz, and has one line of JSON for each record.

It starts with a `Header` and the `Metadata`. Each recording follows as a `Section` and its records.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import lzma
import re
import traceback
import types
import typing
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import IO, Any, NamedTuple

from oasis.core import files
from oasis.errors import UserError, one_line
from oasis.profiling.trace import legacy, records
from oasis.profiling.trace.model import EXTRAPOLATED, SCALED, SUMMED, Metadata, Recording, Trace
from oasis.profiling.trace.reading import paused_collector

SUFFIX = ".trace"
VERSION = 2
MAX_RECORDS = 20_000_000
"""The records of about five million operators, or 100 times as many as DOVE's script runs on 33 frames."""
MAX_BYTES = 2**30
"""The limit for the file, and for its content once it is decompressed."""
MAX_LINE_BYTES = 2**22
MAX_TEXT = 2000
"""The longest name or note."""
_START = b'["Header","OASIS trace",'
_XZ_MAGIC = b"\xfd7zXZ\x00"
_COMPRESSION = {"id": lzma.FILTER_LZMA2, "preset": 3, "dict_size": 2**25}
"""A fast preset, whose dictionary is large enough to find the last step of a sampler."""
_COMPACT = {**_COMPRESSION, "preset": 6, "nice_len": 273, "depth": 24}
"""Makes a file a third smaller, in seven times the time."""
_DECODER_BYTES = 2**27
_CHUNK_BYTES = 2**20
_CACHED_LINES = 2**20
_FOLDERS = re.compile(r"(?<![\w.:/-])~?/(?:[^\s/]+/)+")
"""Matches an absolute path up to its last component."""


class Header(NamedTuple):
    """The first line of a file. It states the size of the rest, so that a reader can refuse it at once."""

    format: str
    version: int
    records: int
    bytes: int


class Section(NamedTuple):
    """The start of a recording, with the fields of `Recording`."""

    weight: float
    start: int
    end: int


_TYPES = {kind.__name__: kind for kind in (*typing.get_args(records.Record), Header, Metadata, Section)}
_TYPES |= legacy.RENAMED_TYPES


def is_trace_file(path: Path | str) -> bool:
    """Return whether a path is meant as a trace: it has the suffix of one, or is a file that is compressed as one."""
    path = Path(path).expanduser()
    with contextlib.suppress(OSError, ValueError):
        if not path.is_file():
            return path.suffix.lower() == SUFFIX and " " not in str(path)
        with path.open("rb") as file:
            return path.suffix.lower() == SUFFIX or file.read(len(_XZ_MAGIC)) == _XZ_MAGIC
    return False


def is_saved_trace(path: Path) -> bool:
    """Return whether `save_trace` wrote a file."""
    with contextlib.suppress(OSError, lzma.LZMAError), path.open("rb") as file:
        return lzma.LZMADecompressor(memlimit=_DECODER_BYTES).decompress(file.read(2**16), len(_START)) == _START
    return False


def save_trace(trace: Trace, path: Path, *, is_compact: bool = False) -> None:
    """Write a trace. Raises UserError if it is too large to be loaded again."""
    metadata = trace.metadata._replace(
        title=_FOLDERS.sub("", trace.metadata.title),
        notes=tuple(_FOLDERS.sub("", note) for note in trace.metadata.notes),
        gpus=tuple(map(dataclasses.astuple, trace.metadata.gpus)),  # type: ignore[arg-type]
    )
    lines = [records.encode(metadata)]
    for recording in trace.recordings:
        lines.append(records.encode(Section(recording.weight, recording.start, recording.end)))
        lines += map(records.encode, recording.records)
    header = Header("OASIS trace", VERSION, len(lines), sum(map(len, lines)))
    _check_size(path, header.records, header.bytes)
    path.parent.mkdir(parents=True, exist_ok=True)
    content = "".join([records.encode(header), *lines]).encode("ascii")
    files.write_bytes(path, lzma.compress(content, filters=[_COMPACT if is_compact else _COMPRESSION]))


def load_trace(path: Path | str) -> Trace:
    """Read a trace.

    Raises:
        UserError: If the file is no trace, or is damaged, too large, or of a newer version.
    """
    path = files.existing_path(Path(path).expanduser())
    _check_size(path, 0, path.stat().st_size)
    if not is_saved_trace(path):
        raise UserError(f"{path} is no trace of OASIS, or its start is damaged; record it again with --save-trace")
    with reading(path), lzma.open(path) as file:
        header = _read_header(path, file)
        content = decode(_checked_lines(header, file))
        metadata = next(content, None)
        if not isinstance(metadata, Metadata) or metadata.combination not in (SUMMED, EXTRAPOLATED, SCALED):
            raise ValueError("it has no metadata")
        recordings = _recordings(content)
        if header.version == 1:
            capability = min((gpu.capability for gpu in metadata.gpus[:1]), default=8.0)
            recordings = [dataclasses.replace(x, records=legacy.upgraded(x.records, capability)) for x in recordings]
        trace = Trace(metadata, recordings)
        if not any(run.calls for run in trace.runs):
            raise ValueError("it has no calls")
    return trace


@contextlib.contextmanager
def reading(path: Path) -> Iterator[None]:
    """Turn the errors that the content of a trace causes in a block into a UserError, and pause the collector."""
    try:
        with paused_collector():
            yield
    except UserError:
        raise
    except MemoryError as error:
        traceback.clear_frames(error.__traceback__)  # so that the message can be made
        raise UserError(
            f"the trace {path} needs more memory than this process may use, about 1 kB for each operator; raise its "
            "limit, or record fewer frames or steps"
        ) from None
    except (ValueError, LookupError, TypeError, ArithmeticError, RecursionError, EOFError, lzma.LZMAError) as error:
        reason = f"{type(error).__name__}: {_text(one_line(error, 100))}"
        raise UserError(f"the trace {path} is damaged ({reason}); copy it again, or record it again") from error


def _check_size(path: Path, number: int, size: int) -> None:
    if number > MAX_RECORDS or size > MAX_BYTES:
        found = f"{number:,} records" if number > MAX_RECORDS else f"{size:,} bytes"
        raise UserError(
            f"the trace {path} has {found}, but the limits are {MAX_RECORDS:,} records and {MAX_BYTES:,} bytes; "
            "record fewer frames or steps"
        )


def _read_header(path: Path, file: IO[bytes]) -> Header:
    first = file.readline(1000)
    version = json.loads(first)[2]
    if isinstance(version, int) and version > VERSION:
        raise UserError(f"the trace {path} has version {version}, but this OASIS reads only {VERSION}; update OASIS")
    (header,) = decode([first])
    _check_size(path, header.records, header.bytes)
    return header


def _checked_lines(header: Header, file: IO[bytes]) -> Iterator[bytes]:
    """Yield the lines after the header. Raises ValueError as soon as they are more than it states, or fewer."""
    lines = size = 0
    while lines <= header.records and size <= header.bytes and (chunk := file.read(_CHUNK_BYTES)):
        chunk += file.readline(MAX_LINE_BYTES)
        lines += chunk.count(b"\n")
        size += len(chunk)
        yield from chunk.splitlines()
    if (lines, size) != (header.records, header.bytes):
        raise ValueError("it has another size than its header states")


def _recordings(content: Iterable[Any]) -> list[Recording]:
    sections: list[tuple[Section, list[Any]]] = []
    for record in content:
        if isinstance(record, Section):
            sections.append((record, []))
        else:
            sections[-1][1].append(record)
    return [Recording(journal, *section) for section, journal in sections]


def decode(lines: Iterable[bytes]) -> Iterator[Any]:
    """Yield the record of each line, with its types checked. Equal lines give the same object."""
    known: dict[bytes, Any] = {}
    for line in lines:
        if (record := known.get(line)) is None:
            name, *fields = json.loads(line.decode())
            record = _parser_of(_TYPES[name])(fields)
            if len(known) < _CACHED_LINES:
                known[line] = record
        yield record


@functools.cache
def _parser_of(kind: Any) -> Callable[[Any], Any]:
    """Return a function that makes a value of some type from JSON, and raises ValueError or TypeError for others."""
    if kind in _SIMPLE:
        return _SIMPLE[kind]
    arguments = typing.get_args(kind)
    if typing.get_origin(kind) in (types.UnionType, typing.Union):
        parse = _parser_of(arguments[0])
        return lambda value: None if value is None else parse(value)
    if arguments and arguments[-1] is Ellipsis:
        parse = _parser_of(arguments[0])
        return lambda values: tuple(map(parse, values))
    parsers = [_parser_of(field) for field in arguments or typing.get_type_hints(kind).values()]

    def parse_fields(values: Any) -> Any:
        is_short = not arguments and len(values) < len(parsers)  # the fields that it lacks have defaults
        fields = [parse(value) for parse, value in zip(parsers, values, strict=not is_short)]
        return tuple(fields) if arguments else kind(*fields)

    return parse_fields


def _integer(value: Any) -> int:
    if type(value) is not int or abs(value) >= 2**96:
        raise ValueError("a number is no integer, or is too large")
    return value


def _number(value: Any) -> float:
    if type(value) not in (int, float) or not abs(value) < 2**96:
        raise ValueError("a value is no finite number")
    return value


def _text(value: Any) -> str:
    """Return a string without the control characters, which a terminal would execute."""
    if not isinstance(value, str):
        raise ValueError("a name is no string")
    text = value[:MAX_TEXT]
    return text if text.isprintable() else "".join(letter if letter.isprintable() else "?" for letter in text)


_SIMPLE: dict[Any, Callable[[Any], Any]] = {int: _integer, float: _number, str: _text, bool: bool}
