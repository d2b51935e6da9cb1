"""The machine on which examples run: one core, no network, and what OASIS brings along is small.

Python imports this file as it starts, so it holds for worker processes, too. Only sizes change, never a path, an option
or a rule. The real sizes run in the README's first command, and in the tests of each room.
"""

import dataclasses
import importlib.machinery
import os
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

LAYERS = 2
"""How many layers of the tiny models are left."""
SHRINKERS: dict[str, Callable[[Any], None]] = {}


def shrinks(module: str) -> Callable[[Callable[[Any], None]], Callable[[Any], None]]:
    """Call the decorated function with a module as soon as that is imported."""
    return lambda shrink: SHRINKERS.setdefault(module, shrink)


def change(module: ModuleType, **values: object) -> None:
    """Give names of a module other values; AttributeError for one that it has lost."""
    for name, value in values.items():
        getattr(module, name)
        setattr(module, name, value)


@shrinks("oasis.runs.limits")
def one_core(limits: Any) -> None:
    change(limits, available_cpus=lambda: 1)


@shrinks("oasis.data.builtin")
def small_clips(builtin: Any) -> None:
    builtin.render_clip.__kwdefaults__.update(frames=9, height=96, width=144)


@shrinks("oasis.model.configs")
def few_layers(configs: Any) -> None:
    tiny = dataclasses.replace(configs.TINY, dit=dataclasses.replace(configs.TINY.dit, layers=LAYERS))
    change(configs, TINY=tiny, PRESETS=configs.PRESETS | {"tiny": tiny})


@shrinks("oasis.model.loading")
def cut_weights(loading: Any) -> None:
    change(loading, _ASSETS=Path(os.environ["SMALL_MODELS"]))


@shrinks("oasis.studies.resampling")
def few_resamples(resampling: Any) -> None:
    change(resampling, RESAMPLES=100)


class Shrinking:
    """A finder of modules that hands those of `SHRINKERS` to their function."""

    def find_spec(self, name: str, path: Any, target: Any = None) -> importlib.machinery.ModuleSpec | None:
        spec = importlib.machinery.PathFinder.find_spec(name, path) if name in SHRINKERS else None
        if spec is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_shrink(module: ModuleType) -> None:
            execute(module)
            SHRINKERS[name](module)

        spec.loader.exec_module = execute_and_shrink
        return spec


def refuse_other_machines(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "socket.getaddrinfo" and arguments[0] not in (None, "localhost", "127.0.0.1", "::1", os.uname()[1]):
        raise OSError(f"{arguments[0]} cannot be reached: examples run without a network")


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, Shrinking())
    sys.addaudithook(refuse_other_machines)
