"""The stages of a run, and which of them can take their weights off the GPU while the others run."""

import itertools
from collections import defaultdict
from collections.abc import Iterable

from oasis.profiling.gpu.estimate import Scope
from oasis.profiling.names import joined, lineage
from oasis.profiling.trace.records import NONE
from oasis.profiling.trace.steps import Step, Storage


def weights_in(storage: Storage) -> frozenset[int]:
    """Return the numbers of the parameters behind a storage, or else that of its buffer."""
    return storage.weights or frozenset([storage.buffer]) - {NONE}


class Stages:
    """The parts of a script, or the children of a module, that apply weights.

    A stage within another one, as `vae.decoder` is within `vae`, moves with it. The outermost is their *unit*.

    Attributes:
        intervals: Each stage with its steps, until another stage begins.
    """

    def __init__(self, scope: Scope, prefix: str = "") -> None:
        """`prefix` is what our wrappers add to the names of a module's children."""
        self._scope = scope
        self._prefix = prefix
        # Weights that never run are described when they move, before the script may have put their model anywhere.
        self._variables = {x.model: x.variable for x in scope.run.weights.values() if x.is_used and x.model != NONE}
        steps = scope.run.steps
        names = [self.part_of(step) for step in steps]
        applying = (
            name for name, step in zip(names, steps, strict=True) if any(step.weights) and not step.is_on_weights
        )
        self._names = set(applying) - {""}
        self.intervals: list[tuple[str, range]] = []
        in_stages = (pair for pair in enumerate(names) if pair[1] in self._names)
        for name, pairs in itertools.groupby(in_stages, key=lambda pair: pair[1]):
            indices = [index for index, _ in pairs]
            self.intervals.append((name, range(indices[0], indices[-1] + 1)))
        self._holders = defaultdict[int, set[str]](set)
        for call in {(id(call.owners), call.caller.part): call for call in scope.run.calls}.values():
            for weight, modules in call.owners.items():
                parts = [call.caller.part] if scope.is_script else map(self.child_of, modules)
                self._holders[weight].update(map(self._unit_of, parts))

    def part_of(self, step: Step) -> str:
        """Return the part of the script, or the child of the module, that a step is charged to; "" if there is none."""
        if self._scope.is_script:
            return self._scope.part_of(step) or ""
        return self.child_of(step.module)

    def child_of(self, module: str) -> str:
        """Return the child of the recorded module in which a module lies."""
        return module.removeprefix(self._prefix).partition(".")[0] if module.startswith(self._prefix) else ""

    def module_of(self, step: Step) -> str:
        """Return the full name of the module that runs a step; "" for the recorded module, or outside a script's."""
        if self._scope.is_script:
            return joined(self.part_of(step), step.module) if self.part_of(step) else ""
        return step.module.removeprefix(self._prefix) if step.module.startswith(self._prefix) else ""

    def layer_of(self, storage: Storage) -> str:
        """Return the name of the layer that holds some weights, within their `owner_of`."""
        number = min(weights_in(storage))
        if self._scope.is_script:
            return self._scope.run.weights[number].name.rpartition(".")[0]
        return self._module_with(number).removeprefix(self._prefix).partition(".")[2]

    def owner_of(self, storage: Storage) -> str:
        """Return the name of the module that holds some weights, although it may never run."""
        number = min(weights_in(storage))
        if self._scope.is_script:
            weight = self._scope.run.weights[number]
            return self._variables.get(weight.model) or weight.variable or weight.type
        return self.child_of(self._module_with(number))

    def _module_with(self, weight: int) -> str:
        return next((name for call in self._scope.run.calls for name in call.owners_of(weight)), "")

    def _unit_of(self, part: str) -> str:
        return next((name for name in reversed(lineage(part)) if name in self._names), "")

    def running_unit(self, step: Step) -> str:
        """Return the unit that is running at a step, or ""."""
        return self._unit_of(self.part_of(step) if self._scope.is_script else self.child_of(step.modules[-1]))

    def holders_of(self, storage: Storage) -> set[str]:
        """Return the units that would take a storage with them if they moved."""
        return {unit for weight in weights_in(storage) for unit in self._holders[weight]} - {""}

    def intervals_of(self, unit: str) -> Iterable[range]:
        """Return the steps in which a unit runs."""
        for name, pairs in itertools.groupby(self.intervals, key=lambda pair: self._unit_of(pair[0])):
            if name == unit:
                intervals = [steps for _, steps in pairs]
                yield range(intervals[0].start, intervals[-1].stop)
