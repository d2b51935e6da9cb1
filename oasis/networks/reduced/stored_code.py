"""The user's code in a reduced folder: a copy of every imported file, laid out by module name and checked by hash.

The recipe's entry ``code`` has the hashes in ``files``. If the copy does not work, it has those of the original files
in ``external`` instead. ``installed`` has the hashes of the installed modules that define layers.
"""

import ast
import contextlib
import hashlib
import inspect
import json
import os
import shutil
import tempfile
import warnings
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from torch import nn

from oasis.attention.capture.fused import stand_in_finder
from oasis.core import files
from oasis.core.progress import logger
from oasis.core.runs import user_code
from oasis.errors import UserError
from oasis.networks.loaded import LoadedModel
from oasis.networks.loading.building import UserCode
from oasis.networks.loading.restrictions import NotAnArchitectureError
from oasis.networks.loading.user_models import load_user_code
from oasis.networks.reduced import consent
from oasis.networks.spec import ModelSpec

CODE, _ARGUMENTS, _BUILDER = "code", "_arguments", "_architecture"
_IMPORTABLE = (".py", ".pyc", ".so")
_REMEDY = "restore it, or run `oasis redundancy` again"


def save_code(folder: Path, original: LoadedModel, spec: ModelSpec) -> tuple[ModelSpec, dict[str, Any]]:
    """Copy the code of a model into a reduced folder; return the spec and the ``code`` entry for its recipe.

    The user has named this code, and so is not asked when the folder is loaded.
    """
    spec, entry = _copy_code(folder, original, spec)
    consent.remember(hash_of_code(spec, entry))
    return spec, entry


def _copy_code(folder: Path, original: LoadedModel, spec: ModelSpec) -> tuple[ModelSpec, dict[str, Any]]:
    module, expression = user_code.split_reference(spec.source) or ("", "")
    scope = (
        original.scope
        if original.scope and original.scope.entry
        else user_code.import_source(module, stand_ins=stand_in_finder)[1]
    )
    root = folder / CODE
    entry: dict[str, Any] = {"deferred": sorted(scope.deferred.names)}
    entry["installed"] = {
        name: digest for name, digest in _layer_hashes(original.model).items() if name not in scope.sources
    }
    for name, (path, content) in scope.sources.items():
        _write(root / _path_of(name, path), content)
    try:
        source = _working_source(root, scope, expression)
    except (Exception, SystemExit) as error:
        shutil.rmtree(root, ignore_errors=True)
        warnings.warn(
            f"the reduced model needs {module} where it is now, because a copy of the code does not work on its own "
            f"({user_code.describe_error(error)})",
            stacklevel=2,
        )
        external = {str(path): hashlib.sha256(content).hexdigest() for path, content in scope.sources.values()}
        return spec, entry | {"external": external}
    copies = {
        path.relative_to(root).as_posix(): files.sha256(path) for path in sorted(root.rglob("*")) if path.is_file()
    }
    return replace(spec, source=source), entry | {"files": copies}


def permitted_code(folder: Path, spec: ModelSpec, entry: Mapping[str, Any]) -> UserCode:
    """Check the code that a recipe names, ask for consent unless it was given, and return that code."""
    root = None if "external" in entry else (folder / CODE).resolve()
    reference = _checked_reference(folder, spec, entry)
    code = UserCode(*reference, root=root, deferred=entry.get("deferred", ()), is_restricted=True)
    require_consent(folder, code, hash_of_code(spec, entry))
    _checked_reference(folder, spec, entry)  # the files may have changed during the question
    return code


def require_consent(folder: Path, code: UserCode, digest: str) -> None:
    """Ask whether the code with this hash may run, unless the user has agreed before."""
    question = (
        f"{folder} imports {_describe(folder, code)}. That code runs with your rights, and may come from someone else."
    )
    consent.require(digest, question)


def _describe(folder: Path, code: UserCode) -> str:
    origin = f" from {str(folder / CODE)!r}" if code.root and code.root.is_dir() else ""
    return f"{code.location!r}{origin} for the architecture {code.expression!r}"


def load_code(folder: Path, spec: ModelSpec, entry: Mapping[str, Any]) -> nn.Module:
    """Build the architecture that a recipe names."""
    model = run_code(folder, spec, permitted_code(folder, spec, entry))
    _warn_of_changes(folder, model, entry.get("installed", {}))
    return model


def run_code(folder: Path, spec: ModelSpec, code: UserCode) -> nn.Module:
    """Build an architecture from code to which the user has consented."""
    logger.info(f"{folder}: importing {_describe(folder, code)}")
    try:
        return load_user_code(replace(spec, source=f"{code.location}:{code.expression}"), code).model
    except UserError as error:
        raise UserError(f"{folder}: {error}") from error


def _checked_reference(folder: Path, spec: ModelSpec, entry: Mapping[str, Any]) -> tuple[str, str]:
    """Return the module and the expression of a recipe, or raise UserError if its code is not what it records."""
    module, expression = user_code.split_reference(spec.source) or ("", "")
    if "external" in entry:
        _check_hashes(folder, {Path(path): digest for path, digest in entry["external"].items()})
        if module.endswith(".py") and os.path.realpath(module) not in map(os.path.realpath, entry["external"]):
            raise UserError(f"{folder} has no hash of {module}; run `oasis redundancy` again")
        return module, expression
    root = (folder / CODE).resolve()
    _check_copy(folder, root, module, entry["files"])
    return module, _with_absolute_arguments(expression, root)


def hash_of_code(spec: ModelSpec, entry: Mapping[str, Any]) -> str:
    """Return a hash of all that decides which code a recipe runs."""
    code = {name: entry.get(name) for name in ("files", "external", "deferred")}
    return files.sha256_of_text(json.dumps([spec.source, code], sort_keys=True))[:32]


def importable_files(root: Path) -> list[Path]:
    """Return what Python could import from a folder: source, bytecode, extensions, and links to other folders."""
    return [path for path in root.rglob("*") if path.suffix in _IMPORTABLE or (path.is_symlink() and path.is_dir())]


def _warn_of_changes(folder: Path, model: nn.Module, installed: Mapping[str, str]) -> None:
    current = _layer_hashes(model)
    for name, digest in installed.items():
        if current.get(name, digest) != digest:
            warnings.warn(f"{name} has changed since {folder} was made, so its output may differ", stacklevel=3)


def _path_of(module: str, original: Path) -> Path:
    """Return the relative path from which Python imports a module of this name."""
    *packages, name = module.split(".")
    if original.name == "__init__.py":
        return Path(*packages, name, original.name)
    return Path(*packages, f"{name}.py" if original.suffix == ".py" else original.name)


def _write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def _working_source(root: Path, scope: user_code.ImportScope, expression: str) -> str:
    """Return the ``module:expression`` that builds the model from the copy, having tried it."""
    root = root.resolve()
    relative = _with_copied_arguments(expression, root)
    try:
        _try_building(root, scope, scope.entry, _with_absolute_arguments(relative, root))
    except NotAnArchitectureError:  # such as a factory function of a library, which only code may call
        name = next(node.id for node in ast.walk(ast.parse(expression)) if isinstance(node, ast.Name))
        builder = f"def build():\n    from {scope.entry} import {name}\n\n    return {expression}\n"
        _write(root / f"{_BUILDER}.py", builder.encode())
        _try_building(root, scope, _BUILDER, "build()")
        return f"{_BUILDER}:build()"
    return f"{scope.entry}:{relative}"


def _try_building(root: Path, scope: user_code.ImportScope, module: str, expression: str) -> None:
    with tempfile.TemporaryDirectory() as empty_folder, contextlib.chdir(empty_folder), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the original has given them
        UserCode(module, expression, root=root, deferred=scope.deferred.names, is_restricted=True).load()


def _with_copied_arguments(expression: str, root: Path) -> str:
    """Copy the files that arguments name, such as the weights of a flow network, and refer to the copies."""

    def copy(text: str) -> str:
        if not os.path.isfile(text):
            return text
        relative = f"{_ARGUMENTS}/{files.sha256(Path(text))[:8]}/{Path(text).name}"
        _write(root / relative, Path(text).read_bytes())
        return relative

    return _map_strings(expression, copy)


def _with_absolute_arguments(expression: str, root: Path) -> str:
    return _map_strings(expression, lambda text: str(root / text) if text.startswith(f"{_ARGUMENTS}/") else text)


def _map_strings(expression: str, function: Callable[[str], str]) -> str:
    try:
        tree = ast.parse(expression, mode="eval")
    except SyntaxError as error:
        raise ValueError(f"{expression!r} is not an expression") from error
    keys = {key for node in ast.walk(tree) if isinstance(node, ast.Dict) for key in node.keys}
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in keys:
            node.value = function(node.value)
    return ast.unparse(tree)


def _layer_hashes(model: nn.Module) -> dict[str, str]:
    """Return the hash of every module, outside torch and OASIS, that defines the ``forward`` of a layer."""
    functions = {inspect.unwrap(inspect.getattr_static(type(layer), "forward")) for layer in model.modules()}
    paths = {function.__module__: function.__code__.co_filename for function in filter(inspect.isfunction, functions)}
    return {
        name: files.sha256(Path(path))
        for name, path in sorted(paths.items())
        if name.partition(".")[0] not in ("torch", "oasis") and os.path.isfile(path)
    }


def _check_copy(folder: Path, root: Path, module: str, hashes: Mapping[str, str]) -> None:
    expected = {(root / name).resolve(): digest for name, digest in hashes.items()}
    if module.endswith(".py") or not all(path.is_relative_to(folder.resolve()) for path in expected):
        raise UserError(f"the recipe in {folder} names code outside that folder; run `oasis redundancy` again")
    if added := sorted(set(importable_files(root)) - expected.keys()):
        raise UserError(f"{added[0]} was added after {folder} was made; remove it")
    _check_hashes(folder, expected)


def _check_hashes(folder: Path, expected: Mapping[Path, str]) -> None:
    for path, digest in expected.items():
        if not path.is_file():
            raise UserError(f"{folder} needs {path}, which is missing; {_REMEDY}")
        if files.sha256(path) != digest:
            raise UserError(f"{path} has changed since {folder} was made; {_REMEDY}")
