"""Which sources a module runs, with their hashes: results are kept, and it is said, when one of them has changed."""

import ast
import functools
import importlib.util
import sys
from pathlib import Path

from oasis import files


def hash_sources(*modules: str) -> dict[str, str]:
    """Return the SHA-256 of every source that modules may run, by path: all that they import of their package.

    Sources are parsed, not imported, so imports within functions count, too. Other packages do not: put their versions
    into the settings.
    """
    names = [_script_name() if name == "__main__" else name for name in modules]
    package = (*filter(None, names), __name__)[0].partition(".")[0]
    spec = importlib.util.find_spec(package)
    assert spec is not None and spec.origin is not None
    root = Path(spec.origin).parents[1 if spec.submodule_search_locations else 0]
    hashes: dict[str, str] = {}
    todo = set(names)
    seen = set[str]()
    while todo:
        name = todo.pop()
        seen.add(name)
        path = root.joinpath(*name.split("."))
        path = path / "__init__.py" if path.is_dir() else path.with_suffix(".py")
        # The package around a module, or the module that a function was imported from.
        imported = {name.rpartition(".")[0]}
        if path.is_file():
            data = path.parent.glob("*.yaml" if path.stem == "__init__" else f"{path.stem}.yaml")
            hashes |= {source.relative_to(root).as_posix(): files.sha256(source) for source in (path, *data)}
            within = path.parent.relative_to(root).as_posix().replace("/", ".")
            imported |= _imported_names(path.read_bytes(), path.parent, within)
        todo |= {other for other in imported if other.partition(".")[0] == package} - seen
    return dict(sorted(hashes.items()))


def _script_name() -> str:
    """Return the name by which the program that runs could be imported, "" for what is typed in."""
    program = sys.modules["__main__"]
    return program.__spec__.name if program.__spec__ else Path(getattr(program, "__file__", "")).stem


@functools.cache  # most sources are reached from many modules, and to parse one takes 5 ms
def _imported_names(source: bytes, folder: Path, package: str) -> set[str]:
    """Return the names of everything that a source imports, as if each were a module."""
    names = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            names |= {f"{node.module}.{alias.name}" for alias in node.names}
        elif isinstance(node, ast.Attribute) and node.attr == "import_module":  # of its package, by a name made later
            names |= {f"{package}.{other.stem}" for other in folder.iterdir()}
    return names
