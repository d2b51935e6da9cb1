"""Record calls, modules and weights. This half of the recorder also runs on torch 1, where operators are not seen."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import torch
from torch import Tensor, nn

from ...core.versions.pytorch import WeakIdKeyDictionary
from ..kinds import is_norm
from ..names import joined, lineage
from ..trace import records
from ..trace.records import NONE, Caller, Journal
from .lines import running_line
from .weights import Weight, WeightIndex


class Tree:
    """The names of the modules below one that is called. Each comes with the number of its record."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.names: Any = WeakIdKeyDictionary()


class Frame:
    """A call that has not returned.

    Attributes:
        running: Its modules that are running, the outermost first.
        names: The name of each, or None for one whose call is not recorded.
    """

    def __init__(self, root: nn.Module | None, tree: Tree) -> None:
        self.root = root
        self.tree = tree
        self.running: list[nn.Module] = []
        self.names: list[str | None] = []

    @property
    def caller(self) -> str:
        """The name of the innermost running module."""
        return next((name for name in reversed(self.names) if name is not None), "")


class _Frames(threading.local):
    def __init__(self) -> None:
        self.stack: list[Frame] = []


class CallRecorder:
    """Writes the calls of a program, and the modules and the weights that they have, to a journal."""

    def __init__(self, folder: str | None = None, describe: Callable[[Weight, Any], Any] | None = None) -> None:
        """See `Journal` for the `folder`. `describe` returns the record of a weight, given its values or None."""
        self._folder = folder
        self._describe = describe
        self._frames = _Frames()
        self.restart()

    def restart(self) -> None:
        """Begin a new journal, as a forked process must."""
        self.journal = Journal(self._folder)
        self.weights = WeightIndex(self.journal)
        self._tree_numbers = itertools.count(1)
        self._module_numbers = itertools.count()
        self._trees: Any = WeakIdKeyDictionary()
        self._tree_of_functions = Tree(0)
        self._assumed: set[tuple[str, records.Line]] = set()
        self._frames.stack[:] = [Frame(None, self._tree_of_functions) for _ in self._frames.stack]

    @property
    def frame(self) -> Frame | None:
        """The innermost call of this thread."""
        stack = self._frames.stack
        return stack[-1] if stack else None

    @contextlib.contextmanager
    def call(
        self, caller: Caller, module: nn.Module | None = None, signature: str = "", graph: int = NONE
    ) -> Iterator[Frame]:
        """Record a block as one call of a module or a function."""
        frame = Frame(module, self._tree_of_functions if module is None else self._tree_of(module))
        self.journal.add(records.Call(self.journal.number_of(caller), signature, frame.tree.number, graph))
        self._frames.stack.append(frame)
        try:
            yield frame
        finally:
            self._frames.stack.pop()
            self.journal.add(records.Return())
            if not self._frames.stack:
                self.journal.flush()

    def assume(self, kind: str) -> None:
        """Record an assumption at the running line, once."""
        line = running_line()
        if (kind, line) not in self._assumed:
            self._assumed.add((kind, line))
            self.journal.add(records.Assumption(kind, self.journal.number_of(line)))
            self.journal.flush()

    def assumed_at(self, kind: str) -> list[records.Line]:
        """Return the lines at which an assumption was recorded."""
        return sorted(line for other, line in self._assumed if other == kind)

    def is_known(self, module: nn.Module) -> bool:
        """Return whether a module lies below one that was called."""
        return any(module in tree.names for tree in list(self._trees.values()))

    def modules_by_name(self, root: nn.Module) -> dict[str, nn.Module]:
        """Return the modules below a called one, under all names that their records have."""
        return {name: module for module, known in self._trees[root].names.items() for name, _ in known}

    def _tree_of(self, root: nn.Module) -> Tree:
        with self.journal.lock:
            if root not in self._trees:
                self._trees[root] = Tree(next(self._tree_numbers))
                self._register(self._trees[root], root, "")
            return self._trees[root]

    def name_of(self, frame: Frame, module: nn.Module) -> tuple[str, int]:
        """Return the name of a module under its current caller, and the number of its record.

        One that does not lie below the called module, as in a function, is named by its class.
        """
        names = frame.tree.names
        if module not in names and frame.root is not None:  # the model may have got new layers
            self._register(frame.tree, frame.root, "")
        if module not in names:
            self._register(frame.tree, module, joined(frame.caller, type(module).__name__))
        known = names[module]
        if len(known) == 1:
            return known[0]
        return next((entry for entry in known if frame.caller in lineage(entry[0])), known[0])

    def _register(self, tree: Tree, root: nn.Module, prefix: str) -> None:
        with self.journal.lock:
            for name, module in root.named_modules(prefix=prefix, remove_duplicate=False):
                known = tree.names.setdefault(module, [])
                if all(name != other for other, _ in known):
                    weights = tuple(dict.fromkeys(weight.number for weight, _ in self.register_weights(module)))
                    is_scripted = isinstance(module, torch.jit._script.RecursiveScriptModule)
                    kind = getattr(module, "original_name", None) if is_scripted else type(module).__name__
                    self.journal.add(records.Module(tree.number, name, str(kind), weights, is_norm(type(module))))
                    known.append((name, next(self._module_numbers)))

    def register_weights(self, module: nn.Module) -> list[tuple[Weight, Tensor | None]]:
        """Follow the weights that a module itself holds now, and return each with its tensor."""
        return self.weights.register(module)

    def name_weights(self, root: nn.Module) -> None:
        """Record to which model the weights below a module belong, even if they are never used."""
        for module in root.modules():
            for weight, _ in self.register_weights(module):
                if self._describe and not weight.is_described:
                    self.journal.add(self._describe(weight, None))

    def describe(self, weight: Weight, tensor: Tensor | None) -> None:
        """Record all that identifies a weight, when it is first used."""
        if self._describe and not weight.is_described:
            weight.is_described = True
            self.journal.add(self._describe(weight, tensor)._replace(is_used=True))

    def use(self, weights: Iterable[tuple[Weight, Tensor | None]]) -> None:
        """Record that the running call uses weights where no operator shows them."""
        numbers = []
        for weight, tensor in weights:
            if weight.origin == records.PARAMETER:
                self.describe(weight, tensor)
                numbers.append(weight.number)
        self.journal.add(records.Use(tuple(numbers)))
