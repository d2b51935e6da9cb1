"""The version of the code of OASIS that a stored result records: a hash of its files and its libraries' versions.

Any edit or update gives another version. That discards no output by itself: the benchmark then compares a few clips.
"""

import contextlib
import functools
import hashlib
import importlib.metadata
import json
import os
from pathlib import Path

from oasis.core import files

ROOT = Path(__file__).parents[2]
UNKNOWN = "unknown"
"""The version of code of which nothing is known, and which therefore counts as changed."""
_AROUND_COMMANDS = ("data/", "core/luma.py", "benchmark/methods/command.py", "benchmark/methods/script_inputs.py")
_LIBRARIES_AROUND_COMMANDS = ("av", "imageio-ffmpeg", "numpy", "opencv-python-headless", "pillow")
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


@functools.cache  # a process keeps running the code that it has imported, even if the files are edited
def _contents() -> dict[str, bytes]:
    """Return the source files and the YAML files of the package, by their relative paths."""
    contents = {}
    for folder, subfolders, names in os.walk(ROOT):
        subfolders[:] = [name for name in subfolders if name != "__pycache__"]
        for path in (Path(folder, name) for name in names if name.endswith((".py", ".c", ".yaml"))):
            if path.is_file():  # an editor's lock is a dangling link
                contents[path.relative_to(ROOT).as_posix()] = path.read_bytes()
    return dict(sorted(contents.items()))


@functools.cache
def hash_of_package(included: tuple[str, ...] = ("",), excluded: tuple[str, ...] = ()) -> str:
    """Return a hash of all code, or of the files whose relative paths begin with `included` but not `excluded`.

    Raises:
        LookupError: If no file has one of these prefixes. After a move, stale results would otherwise stay valid.
    """
    for prefix in (*included, *excluded):
        if not any(path.startswith(prefix) for path in _contents()):
            raise LookupError(f"no file of OASIS begins with {prefix}")
    digest = hashlib.sha256()
    for path, content in _contents().items():
        if path.startswith(included) and not path.startswith(excluded):
            digest.update(f"{path} {len(content)} ".encode() + content)
    return digest.hexdigest()


def current() -> str:
    """Return the version of all code, and of the libraries that it runs models with."""
    return _hash_with(hash_of_package(), library_versions())


def hash_around_commands() -> str:
    """Return a hash of the code that makes the input of a command and converts its output.

    The output of a command that OASIS only observes depends on no other code of ours. Such a command may be random or
    take hours, so that a comparison of clips could not save its outputs after every edit.
    """
    libraries = {name: library_versions()[name] for name in _LIBRARIES_AROUND_COMMANDS}
    return _hash_with(hash_of_package(_AROUND_COMMANDS), libraries)


def _hash_with(code: str, libraries: dict[str, str | None]) -> str:
    return files.sha256_of_text(json.dumps({"code": code, "libraries": libraries}, sort_keys=True))


def is_outdated(version: str) -> bool:
    """Return whether a recorded version is not that of the running code. "" stands for no code at all."""
    return version not in ("", current(), hash_around_commands())
