"""Make OASIS believe that its own source files were edited. The code that runs stays the same."""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from unittest import mock

from oasis.core.provenance import code_version


def with_statement(source: str) -> str:
    """An edit that may affect everything in its file."""
    return source + "\nprint()\n"


@contextlib.contextmanager
def edited_code(edits: Mapping[str, Callable[[str], str]]) -> Iterator[None]:
    """Apply a function to the text of each of some files, which are named as in "networks/stack/tiles.py"."""
    contents = code_version._contents()
    edited = {path: edit(contents[path].decode()).encode() for path, edit in edits.items()}
    assert all(edited[path] != contents[path] for path in edited)

    with mock.patch.dict(contents, edited):
        code_version.hash_of_package.cache_clear()
        try:
            yield
        finally:
            code_version.hash_of_package.cache_clear()
