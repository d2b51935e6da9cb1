"""Caches for work that thousands of tests repeat with equal results, and that a user's command does only once.

`tests/conftest.py` installs them for the whole session. Processes that tests start have none of them.
"""

import copy
import functools
import importlib
import itertools
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

MAX_COMPILED_MODELS = 40


def cached_copies(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a cached function whose callers may change what they get."""
    cached = functools.lru_cache(maxsize=64)(function)
    return functools.wraps(function)(lambda *arguments, **options: copy.deepcopy(cached(*arguments, **options)))


def build_one_parser(cli: Any, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(cli, "_MainParser", functools.cache(cli._MainParser))
    cli._MainParser()  # before a test changes what it is built from


def keep_photographs(photos: Any, patch: pytest.MonkeyPatch) -> None:
    patch.setattr(photos, "photo_planes", functools.lru_cache(maxsize=64)(photos.photo_planes.__wrapped__))


def hash_the_package_once(user: Any, patch: pytest.MonkeyPatch) -> None:
    """Cache the hashes of the package's own sources in a module that asks for them. No test edits those."""
    hash_sources, cached = user.hash_sources, cached_copies(user.hash_sources)

    def hash_unless_known(*modules: str) -> dict[str, str]:
        is_own = all(name.startswith("oasis.") for name in modules)
        return cached(*modules) if is_own else hash_sources(*modules)

    patch.setattr(user, "hash_sources", hash_unless_known)


def read_equal_scores_once(rows: Any, patch: pytest.MonkeyPatch) -> None:
    """Cache score files by their content. A benchmark reads all of them again after each step."""
    read_scores, known = rows.read_scores, {}

    def read_unless_known(path: Path, row_type: type = rows.Score) -> Any:
        if not path.is_file() or path.stat().st_size > 2**16:
            return read_scores(path, row_type)
        key = path.read_bytes(), row_type
        if key not in known:
            known[key] = read_scores(path, row_type)
        return copy.deepcopy(known[key])

    patch.setattr(rows, "read_scores", read_unless_known)


def compile_equal_graphs_once(runtime: Any, patch: pytest.MonkeyPatch) -> None:
    """Cache OpenVINO's compiled models. A test loads a file again wherever a user would start another command."""
    compile_graph, known = runtime._CompiledGraphs._compile, {}

    def compile_unless_known(graphs: Any, shapes: Any, **settings: Any) -> Any:
        content = graphs.model if isinstance(graphs.model, bytes) else graphs.model.read_bytes()
        key = graphs.model, content, shapes, graphs.threads, graphs.int8_kernels, *settings.items()
        if key in known:
            return known[key].create_infer_request()
        request = compile_graph(graphs, shapes, **settings)
        known[key] = request.get_compiled_model()
        if len(known) > MAX_COMPILED_MODELS:
            del known[next(iter(known))]
        return request

    patch.setattr(runtime._CompiledGraphs, "_compile", compile_unless_known)


def try_each_encoder_once(targets: Any, patch: pytest.MonkeyPatch) -> None:
    """Cache the sizes that an encoder accepted. ffmpeg is started to try each that is as small as those of tests."""
    accepts_size, accepted = targets._encoder_accepts_size, set()

    def try_unless_known(path: Path, target: Any) -> bool:
        key = targets.ffmpeg.program(), *targets._ffmpeg_encoder_options(target)
        if key not in accepted and accepts_size(path, target):
            accepted.add(key)
        return key in accepted

    patch.setattr(targets, "_encoder_accepts_size", try_unless_known)


class SysWithFewerModules:
    """Stands in for `sys` in code that searches all modules. The tests of one process import 7,000 of them.

    `modules` has those that were imported since the last call of `leave_out_others`, and the earlier ones that
    `is_wanted` accepted then.
    """

    def __init__(self, is_wanted: Callable[[str, Any], bool]) -> None:
        self.is_wanted = is_wanted
        self.wanted: list[str] = []
        self.marker = f"_imported_before_{id(self)}"

    def __getattr__(self, name: str) -> Any:
        return getattr(sys, name)

    @property
    def modules(self) -> dict[str, ModuleType]:
        names = [*self.wanted, *self._imported_since_marker()]
        return {name: module for name in names if (module := sys.modules.get(name))}

    def _imported_since_marker(self) -> list[str]:
        return list(itertools.takewhile(self.marker.__ne__, reversed(sys.modules)))

    def leave_out_others(self) -> None:
        self.wanted = [name for name, module in self.modules.items() if self.is_wanted(name, module)]
        sys.modules.pop(self.marker, None)
        sys.modules[self.marker] = ModuleType(self.marker)


def search_fewer_modules(patch: pytest.MonkeyPatch) -> list[SysWithFewerModules]:
    """Shorten the searches for fused kernels and for `to_dlpack`, which every forward pass that is observed begins."""
    kernels = importlib.import_module("oasis.attention.capture.fused.interception")
    modes = importlib.import_module("oasis.profiling.recording.modes")

    def is_for_modes(name: str, module: Any) -> bool:
        return name == modes.TRITON or (type(module) is ModuleType and "to_dlpack" in vars(module))

    patch.setattr(kernels, "sys", SysWithFewerModules(lambda name, _: kernels._has_kernels(name)))
    patch.setattr(modes, "sys", SysWithFewerModules(is_for_modes))
    return [kernels.sys, modes.sys]


CACHES = {
    "oasis.cli": build_one_parser,
    "oasis.data.photos": keep_photographs,
    "oasis.networks.deploy.runtime": compile_equal_graphs_once,
    "oasis.redundancy.analysis": hash_the_package_once,
    "oasis.benchmark.leaderboard.rows": read_equal_scores_once,
    "oasis.core.runs.store": hash_the_package_once,
    "oasis.data.video.target": try_each_encoder_once,
}


def install(patch: pytest.MonkeyPatch) -> None:
    """Add the caches to those modules that the collected tests have imported."""
    for name, add_cache in CACHES.items():
        if name in sys.modules:
            add_cache(sys.modules[name], patch)
