"""What runs in a script's process is imported there under another name, with only torch and einops."""

import ast
import importlib.util
from pathlib import Path

import oasis

ROOT = Path(oasis.__file__).parent
ONLY_IN_OUR_PROCESS = {"oasis"}


def file_of(module: str) -> Path | None:
    stem = ROOT.parent.joinpath(*module.split("."))
    return next(filter(Path.is_file, (stem / "__init__.py", stem.with_suffix(".py"))), None)


def imports_of(path: Path):
    """Yield each name that a file imports, and whether the import is relative."""
    package = ".".join(path.relative_to(ROOT.parent).parts[:-1])
    for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"), feature_version=(3, 9))):
        if isinstance(node, ast.Import):
            yield from ((alias.name, False) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            yield from ((name, node.level > 0) for name in (module, *(f"{module}.{x.name}" for x in node.names)))


def test_our_own_modules_are_imported_relatively() -> None:
    paths = [
        path
        for folder in ("attention", "core/observer", "profiling/scripts/inside")
        for path in (ROOT / folder).rglob("*.py")
    ]
    for path in paths:  # the list grows
        for name, is_relative in imports_of(path):
            assert is_relative or name.partition(".")[0] != "oasis", f"{path} imports {name}"
            if is_relative and name not in ONLY_IN_OUR_PROCESS and file_of(name) not in (None, *paths):
                paths.append(file_of(name))
    assert ROOT / "profiling" / "recording" / "recorder.py" in paths
