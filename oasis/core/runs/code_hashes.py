"""Hash the code that a module may run, ignoring comments, docstrings and formatting, to detect stale results."""

import ast
import contextlib
import functools
import importlib.metadata
import importlib.util
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import yaml

from oasis.core import files

LIBRARIES = (
    *("av", "diffusers", "einops", "imageio-ffmpeg", "lpips", "numpy", "onnx", "opencv-python-headless", "openvino"),
    *("pillow", "pyiqa", "scikit-image", "scipy", "spandrel", "timm", "torch", "torchvision", "transformers", "triton"),
)
"""The packages with which OASIS itself computes pixels and statistics."""


@functools.cache  # a process keeps running what it has imported
def library_versions() -> dict[str, str | None]:
    """Return the version of each of the `LIBRARIES`, or None if it is not installed."""
    versions: dict[str, str | None] = dict.fromkeys(LIBRARIES)
    for name in LIBRARIES:
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            versions[name] = importlib.metadata.version(name)
    return versions


def hash_sources(*modules: str) -> dict[str, str]:
    """Return a SHA-256 for every file of their own package that `modules` import, directly or not, by path.

    Files are parsed, not imported, so imports inside functions count. YAML files that belong to a module count too.
    Comments, docstrings and formatting do not change a hash. Other packages are left out; see `library_versions`.
    """
    names = [_script_name() if name == "__main__" else name for name in modules]
    package = (*filter(None, names), __name__)[0].partition(".")[0]
    spec = importlib.util.find_spec(package)
    assert spec is not None and spec.origin is not None
    root = Path(spec.origin).parents[1 if spec.submodule_search_locations else 0]
    hashes: dict[str, str] = {}
    todo = set(names)
    visited = set[str]()
    while todo:
        name = todo.pop()
        visited.add(name)
        # The package around a module, or the module that a function was imported from.
        imported = {name.rpartition(".")[0]}
        if path := _file_of(name, root):
            data = path.parent.glob("*.yaml" if path.stem == "__init__" else f"{path.stem}.yaml")
            hashes |= {file.relative_to(root).as_posix(): hash_yaml(file.read_bytes()) for file in data}
            relative = path.relative_to(root)
            within = relative.parent.as_posix().replace("/", ".")
            hashes[relative.as_posix()], names_in_file = _parse(path.read_bytes(), path.parent, within)
            imported |= names_in_file
        todo |= {other for other in imported if other.partition(".")[0] == package} - visited
    return dict(sorted(hashes.items()))


def _file_of(module: str, root: Path) -> Path | None:
    """Return the file of a module. Most names that are tried have none, and pathlib takes long to find that out."""
    stem = os.path.join(root, module.replace(".", os.sep))
    path = os.path.join(stem, "__init__.py") if os.path.isdir(stem) else f"{stem}.py"
    return Path(path) if os.path.isfile(path) else None


def _script_name() -> str:
    """Return the name under which the running script could be imported, or "" in an interactive session."""
    program = sys.modules["__main__"]
    return program.__spec__.name if program.__spec__ else Path(getattr(program, "__file__", "")).stem


@functools.cache  # most files are reached from many modules, and parsing one takes 5 ms
def _parse(source: bytes, folder: Path, package: str) -> tuple[str, set[str]]:
    """Return the hash of a file's syntax tree, and the names that it imports, as if each were a module."""
    sha256, nodes = hash_tree(ast.parse(source))
    return sha256, {name for node in nodes for name in _imported_names(node, folder, package)}


def hash_tree(tree: ast.AST) -> tuple[str, list[ast.AST]]:
    """Return a hash of a syntax tree that ignores docstrings and the version of Python, and the nodes of the tree."""
    nodes = []
    tokens: list[object] = []
    queue: list[object] = [tree]
    for item in queue:  # grows during the loop; breadth-first order with field names and list lengths is unambiguous
        if isinstance(item, ast.AST):
            nodes.append(item)
            fields = dict(_fields(item))
            tokens.append((type(item).__name__, *fields))
            queue += fields.values()
        elif isinstance(item, list):
            tokens.append([len(item)])
            queue += item
        else:
            tokens.append(item)
    return files.sha256_of_text(ascii(tokens)), nodes


def _fields(node: ast.AST) -> Iterator[tuple[str, object]]:
    """Yield the fields of a node without docstrings. Empty fields are skipped, since new Pythons add such fields."""
    for name, value in ast.iter_fields(node):
        content = [child for child in value if not _is_docstring(child)] if isinstance(value, list) else value
        if content not in (None, []):
            yield name, content


def _is_docstring(node: object) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and isinstance(node.value.value, str)


def _imported_names(node: ast.AST, folder: Path, package: str) -> list[str]:
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom):
        module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
        return [f"{module}.{alias.name}" for alias in node.names]
    if isinstance(node, ast.Attribute) and node.attr == "import_module":  # a sibling module, named at run time
        return [f"{package}.{other.stem}" for other in folder.iterdir()]
    return []


@functools.cache
def hash_yaml(source: bytes) -> str:
    """Return the hash of the data in a YAML file, or of its bytes if it is not plain YAML."""
    try:
        return files.sha256_of_text(ascii(yaml.load(source, getattr(yaml, "CSafeLoader", yaml.SafeLoader))))
    except yaml.YAMLError:
        return files.sha256_of_text(ascii(source))
