"""Find the part of a script's model, such as `vae.encoder`, to which a module belongs.

A module without a parent is a part, named as the script's variable. Scripts often do not call such a root, but its
children, through `encode` or a pipeline. Each child is then a part; single layers and numbered blocks stay with the
root. A deeper module is a part if the script calls one of its own methods.
"""

from __future__ import annotations

import functools
import gc
import itertools
import sys
import threading
import traceback
import weakref
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from types import FrameType
from typing import TYPE_CHECKING, Any

from torch import nn

from ....attention.capture.wrappers import unwrap
from ....core.versions.pytorch import WeakIdKeyDictionary, on_submodule
from ...recording.variables import find_below, locals_of, members_of
from ..part_names import is_metric

NOT_THE_SCRIPT = ("torch.", "_oasis.", "contextlib", "importlib")
STARTS_WORKERS = ("threading", "multiprocessing.process")
_CONTAINERS = (nn.ModuleList, nn.ModuleDict, nn.Sequential)
_HOLDER_DEPTH = 3
"""The most attributes between a variable and a root, as in `app.pipeline.vae.model`."""
_FEW_ROOTS = 4
"""More living roots of one class are the blocks of a model, and a collection for each would take too long."""
if TYPE_CHECKING:
    Lineage = Sequence[tuple[str, nn.Module]]
    """The modules from a root down to one of its descendants, each with its name in its parent."""


@dataclass(frozen=True)
class ModulePlace:
    """Where a module lies. It keeps no module alive.

    Attributes:
        part: The name of its part.
        type: The class of that part.
        path: Its name within the part.
        model: The root or its child that holds the part, and whose attention is watched.
        model_name: The name of that module.
        classes: Its class, and those of its ancestors.
        is_metric: Whether one of these is a known metric.
    """

    part: str
    type: str
    path: str
    model: "weakref.ref[nn.Module]"
    model_name: str
    classes: tuple[str, ...] = ()
    is_metric: bool = False

    @property
    def name(self) -> str:
        """The name of the part, followed by the module's path within it."""
        return f"{self.part}.{self.path}" if self.path else self.part


class PartFinder:
    """Remembers the parents of all modules, and the places of those that were called."""

    def __init__(self) -> None:
        self._parents: Any = WeakIdKeyDictionary()
        self._locations: Any = WeakIdKeyDictionary()
        self._originals: Any = WeakIdKeyDictionary()
        self._roots: weakref.WeakValueDictionary[str, nn.Module] = weakref.WeakValueDictionary()
        self._classes: dict[str, str] = {}
        self._naming = threading.RLock()

    def install(self) -> None:
        """Follow the modules that are built, copied or unpickled from now on."""
        on_submodule(self._adopt)
        restore = nn.Module.__setstate__

        @functools.wraps(restore)
        def restore_and_adopt(module: nn.Module, state: Any) -> None:
            restore(module, state)
            for name, child in vars(module).get("_modules", {}).items():
                self._adopt(module, name, child)

        nn.Module.__setstate__ = restore_and_adopt  # type: ignore[method-assign]
        replicate = nn.Module._replicate_for_data_parallel

        def replicate_and_note(module: nn.Module) -> nn.Module:
            replica = replicate(module)
            self._originals[replica] = weakref.ref(module)
            return replica

        nn.Module._replicate_for_data_parallel = replicate_and_note  # type: ignore[method-assign]

    def original(self, module: nn.Module) -> nn.Module:
        """Return the module behind a wrapper of torch, such as DataParallel, or behind one of its replicas."""
        original = self._originals[module]() if module in self._originals else None
        return unwrap(module if original is None else original)

    def _adopt(self, parent: nn.Module, name: str, child: nn.Module | None) -> None:
        if isinstance(child, nn.Module):
            living = [other for other in self._parents.get(child, ()) if other() is not None]
            self._parents[child] = [*living, weakref.ref(parent)]

    def location_of(self, module: nn.Module) -> ModulePlace:
        """Return the location of a module that is being called."""
        module = self.original(module)
        if (location := self._locations.get(module)) is None:
            lineage = self.lineage(module)
            self._keep_name(lineage[0][1])
            location = self._locations[module] = self._locate(lineage)
        return location

    def look_up(self, module: nn.Module) -> ModulePlace:
        """Return the location of any module. Only calls settle names, so that every job finds the same ones."""
        module = self.original(module)
        return self._locations.get(module) or self._locate(self.lineage(module))

    def _keep_name(self, root: nn.Module) -> None:
        with self._naming:
            name = self.name_of_root(root)
            if "#" in name and name not in self._roots:
                self._collect_unreachable(type(root))
                name = self.name_of_root(root)
            self._roots[name] = root
            self._classes[name] = type(root).__name__

    def _collect_unreachable(self, kind: type) -> None:
        """Free the dropped roots of a class now, so that names do not depend on when the garbage collector runs."""
        if 0 < sum(type(root) is kind for root in self._roots.values()) <= _FEW_ROOTS:
            gc.collect()

    def lineage(self, module: nn.Module) -> Lineage:
        """Return a module with its ancestors, without the wrappers of torch."""
        lineage: list[tuple[str, nn.Module]] = []
        while True:
            below = [module, *(other for _, other in lineage)]
            held = (pair for pair in self._holders(module) if all(pair[1] is not other for other in below))
            name, parent = next(held, ("", None))
            is_wrapper = lineage and unwrap(module) is lineage[0][1]
            lineage.insert(0, (name, lineage.pop(0)[1] if is_wrapper else module))
            if parent is None:
                return lineage
            module = parent

    def _holders(self, module: nn.Module) -> Iterator[tuple[str, nn.Module]]:
        for reference in self._parents.get(module, ()):
            if (parent := reference()) is not None:
                yield from ((name, parent) for name, child in parent._modules.items() if child is module)

    def _locate(self, lineage: Lineage) -> ModulePlace:
        modules = [module for _, module in lineage]
        names = [self.name_of_root(modules[0]), *(name for name, _ in lineage[1:])]
        named = list(itertools.takewhile(lambda index: not names[index].isdecimal(), range(1, len(modules))))
        running = [id(module_of(frame)) for frame in script_frames()]
        parts = (index for index in named if modules[index]._modules and (index == 1 or id(modules[index]) in running))
        depth = max(parts, default=0)
        has_block = len(modules) > 1 and bool(modules[1]._modules) and not isinstance(modules[1], _CONTAINERS)
        top = int(has_block and not isinstance(modules[0], _CONTAINERS))
        return ModulePlace(
            part=".".join(names[: depth + 1]),
            type=type(modules[depth]).__name__,
            path=".".join(names[depth + 1 :]),
            model=weakref.ref(modules[top]),
            model_name=".".join(names[: top + 1]),
            classes=tuple(type(module).__name__ for module in modules),
            is_metric=any(is_metric(type(module).__module__, type(module).__name__) for module in modules),
        )

    def name_of_root(self, root: nn.Module) -> str:
        """Return a name that no other living root has. It may be that of a freed root of the same class."""
        kind = type(root).__name__
        with self._naming:
            if known := next((name for name, other in self._roots.items() if other is root), None):
                return known
            if not (root._modules or root._parameters or root._buffers):  # a script may make any number of transforms
                return kind
            variable = next(_variables_of(root), None)
            stem = kind if variable is None else _told_apart(variable, root)
            numbered = (f"{stem}#{number}" if number > 1 else stem for number in itertools.count(1))
            return next(name for name in numbered if name not in self._roots and self._classes.get(name, kind) == kind)


def script_frames() -> Iterator[FrameType]:
    """Yield the frames of the script and its libraries, the innermost first, up to the start of a worker."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        name = str(frame.f_globals.get("__name__"))
        if name in STARTS_WORKERS:
            return
        if not name.startswith(NOT_THE_SCRIPT):
            yield frame


def module_of(frame: FrameType) -> nn.Module | None:
    """Return the module whose method a frame runs, whatever that is called."""
    owner = locals_of(frame).get("self") if frame.f_code.co_varnames[:1] == ("self",) else None
    return owner if isinstance(owner, nn.Module) else None


def is_setup(frame: FrameType) -> bool:
    """Return whether a frame sets a module up: its constructor, or diffusers' switch, which tries xformers out."""
    names = ("__init__", "set_use_memory_efficient_attention_xformers")
    return frame.f_code.co_name in names and module_of(frame) is not None


def _variables_of(module: nn.Module) -> Iterator[str]:
    """Yield the names under which the running code holds a module: as a variable, or as an attribute or item of one.

    The outermost scope comes first. A name does not count where an outer scope uses it for something else.
    """
    taken: set[str] = set()
    for frame in reversed(list(script_frames())):
        variables = {**frame.f_globals, **locals_of(frame)}
        own = {name: value for name, value in variables.items() if name not in taken}
        for names in (own, *map(members_of, variables.values())):
            modules = ((name, value) for name, value in names.items() if issubclass(type(value), nn.Module))
            held = (name for name, value in modules if unwrap(value) is module and isinstance(name, str))
            yield from (name for name in held if name.isidentifier() and name not in ("self", "module"))
        taken.update(variables)


def _told_apart(name: str, module: nn.Module) -> str:
    """Return the name of an attribute, with its holders if other modules have it too: `text_encoder.model`.

    The module that is nearest to the script's variables keeps the bare name.
    """
    paths: dict[int, list[str]] = {}
    seen: set[int] = set()
    for frame in reversed(list(script_frames())):
        for path, other in find_below({**frame.f_globals, **locals_of(frame)}, (nn.Module,), seen, _HOLDER_DEPTH):
            paths.setdefault(id(unwrap(other)), path.split("."))
    own = paths.pop(id(module), [name])
    rivals = [path for path in paths.values() if path[-1] == name]
    if len(own) == 1 or own[-1] != name or all(len(path) > len(own) for path in rivals):
        return name
    endings = (own[-length:] for length in range(2, len(own) + 1) if own[-length] not in ("self", "*"))
    unique = (ending for ending in endings if all(path[-len(ending) :] != ending for path in rivals))
    return ".".join(next(unique, [type(module).__name__]))
