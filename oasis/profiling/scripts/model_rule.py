"""The rule that says what a script's model is.

The model is every module and every matrix product that the script calls, with the torch functions that run between
them or in the same method of a module, except for loading, warm-up calls and metrics.

The rule is applied to the callers of the trace. The timed runs log the same callers, and so get the same model.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from oasis.errors import UserError
from oasis.profiling.gpu.estimate import Scope
from oasis.profiling.kinds import is_expensive
from oasis.profiling.names import joined
from oasis.profiling.scripts.part_names import LOOSE, PartChoice, matches
from oasis.profiling.trace.counts import is_uncounted
from oasis.profiling.trace.dataflow import reachable
from oasis.profiling.trace.model import Trace
from oasis.profiling.trace.records import EXPORT, Caller, Layout
from oasis.profiling.trace.steps import Call, Run, Step

EXCLUDED = "excluded"
METRIC = "a metric"
LOADING = "loading"
UNUSED = "calls that do not lead to the frames"


class UnknownPart(UserError):
    """The user's choice of parts does not fit the script."""


@dataclass
class CallerSummary:
    """All calls that a script made from one call stack.

    Attributes:
        record: What is known about the call stack.
        order: The position of its first call among the first calls of all callers.
        part: The row of the table to which it belongs.
        has_cost: Whether it has FLOPs, or an expensive operator without a formula.
        has_weights: Whether it applies weights.
        is_idle: Whether it moves no data and calls no module.
        modules: The modules that it called, by their names within the part.
        reads: The callers whose results it read.
        loaded_by: The callers that wrote to its weights.
        exports: What it took out of PyTorch: "numbers", "features" or "frames".
    """

    record: Caller
    order: int
    part: str
    has_cost: bool = False
    has_weights: bool = False
    is_idle: bool = True
    modules: set[str] = field(default_factory=set)
    reads: set[str] = field(default_factory=set)
    loaded_by: set[str] = field(default_factory=set)
    exports: set[str] = field(default_factory=set)

    @property
    def is_module(self) -> bool:
        """Whether it calls a module."""
        return self.record.kind == "module"

    @property
    def needs_row(self) -> bool:
        """Whether its part gets a row. A method that runs no operator, such as an idle `to`, gives it none."""
        return self.has_cost or self.is_module or bool(self.record.type and not self.is_idle)

    @property
    def name(self) -> str:
        """The full name of its module, or that of the function that makes the call."""
        return joined(self.record.part, self.record.path)

    @property
    def names(self) -> tuple[str, ...]:
        """All that the user may call it: its full name, its part and its classes."""
        return (self.name, self.part, *self.record.classes)

    def add(self, call: Call) -> None:
        """Learn from one call."""
        self.modules.update(module.name for module in call.module_calls)
        self.has_weights |= bool(call.used)
        for step in call.steps:
            self._follow_tensors(step)
            if step.overwrites_weight:
                self.loaded_by.add(self.record.key)
            elif step.operator.name == EXPORT:
                self._note_export(step)
            else:
                self._note_work(step)

    def _follow_tensors(self, step: Step) -> None:
        for weights, writer in zip(step.weights, step.writers, strict=False):
            if writer is None:
                continue
            if not weights:
                self.reads.add(writer.call.caller.key)
            elif not step.overwrites_weight and step.operator.name != EXPORT:
                self.loaded_by.add(writer.call.caller.key)

    def _note_export(self, step: Step) -> None:
        (layout,) = step.operator.operands
        if not any(step.weights):
            self.exports.add("features" if layout.holds_features else "numbers")
            if _has_shape_of_frames(layout):
                self.exports.add("frames")

    def _note_work(self, step: Step) -> None:
        operator = step.operator
        self.is_idle = self.is_idle and not operator.moved_bytes
        self.has_weights |= any(step.weights) and not step.is_on_weights
        self.has_cost = self.has_cost or bool(step.flops or (is_uncounted(step) and is_expensive(operator.name)))
        if any(result.dtype == "uint8" and _has_shape_of_frames(result) for result in operator.results):
            self.exports.add("frames")


class ScriptModel:
    """The callers of a trace, divided into the model and the rest.

    Attributes:
        callers: All callers by their keys, in the order of their first calls.
        members: The keys of those that are the model.
        left_out: Why each other module or product is not.
        parts: The part of each member.
    """

    def __init__(self, trace: Trace, choice: PartChoice) -> None:
        """Apply the rule. Raises UserError if the user's `choice` names no part."""
        self.trace = trace
        self.choice = choice
        self.callers = _callers_of(trace)
        _check_names(self.callers, choice)
        self._sources = {key: caller.reads & self.callers.keys() for key, caller in self.callers.items()}
        self._readers = defaultdict[str, set[str]](set)
        for key, sources in self._sources.items():
            for source in sources:
                self._readers[source].add(key)
        excluded = {key for key, caller in self.callers.items() if choice.excludes(*caller.names)}
        included = {key for key, caller in self.callers.items() if choice.includes(*caller.names)} - excluded
        work = {key for key, caller in self.callers.items() if caller.is_module or caller.has_cost}
        metrics = {key for key, caller in self.callers.items() if caller.record.is_metric}
        loading = self._loading()
        scoring, warming_up = self._beside_the_frames(work - metrics - loading)
        rules = (  # the first that has a caller leaves it out, unless the user includes it
            (excluded, EXCLUDED),
            (metrics, METRIC),
            (loading, LOADING),
            (scoring, METRIC),
            (warming_up, UNUSED),
        )
        reasons = {key: reason for keys, reason in reversed(rules) for key in keys - included}
        self.left_out = {key: reasons[key] for key in self.callers if key in work and key in reasons}
        self.members = (self._with_functions(work - reasons.keys()) - reasons.keys()) | included
        self.parts = {key: caller.part for key, caller in self.callers.items() if key in self.members}

    def calls_in(self, run: Run) -> list[Call]:
        """Return the model's calls in one process."""
        return [call for call in run.calls if call.caller.key in self.parts]

    def scope_of(self, run: Run) -> Scope:
        """Return what belongs to the model in one process."""
        return Scope(run, lambda step: self.parts.get(step.call.caller.key), run.storages, is_script=True)

    def possible_warm_ups(self) -> list[str]:
        """Return the modules that are called from several lines, if no frames tell which of these calls matter."""
        if self.trace.metadata.why_no_flops or self.members & self._exporting("frames"):
            return []
        last_callers = {caller.record.callee: key for key, caller in self.callers.items() if key in self.members}
        earlier = (key for key in self.parts if self.callers[key].is_module and key not in last_callers.values())
        return list(dict.fromkeys(self.callers[key].name for key in earlier if not self._readers[key]))

    def _before(self, keys: Iterable[str]) -> set[str]:
        """Return some callers, and all whose results lead to them."""
        return reachable(keys, self._sources.__getitem__)

    def _after(self, keys: Iterable[str]) -> set[str]:
        """Return some callers, and all to which their results lead."""
        return reachable(keys, self._readers.__getitem__)

    def _loading(self) -> set[str]:
        """Return the callers that construct a module, or that compute weights, as merging a LoRA does."""
        writers = {key for caller in self.callers.values() for key in caller.loaded_by if key in self.callers}
        inference = self._after(key for key, caller in self.callers.items() if caller.is_module)
        constructing = {key for key, caller in self.callers.items() if caller.record.is_loading}
        return self._before(writers - inference) | constructing

    def _beside_the_frames(self, work: set[str]) -> tuple[set[str], set[str]]:
        """Return the work that only computes scores, and the warm-up calls, in a script that outputs frames."""
        if not work & self._exporting("frames"):
            return set(), set()
        useful = work & self._exporting("frames", "features")
        gives_numbers = self._exporting("numbers")
        last = max(self.callers[key].order for key in useful)
        first_uses: dict[str, int] = {}
        for caller in (caller for key, caller in self.callers.items() if key in useful):
            first_uses.setdefault(caller.record.callee, caller.order)
        others = {key: self.callers[key] for key in work - useful}
        late = {key for key, caller in others.items() if caller.order > last}
        also_useful = {key for key, caller in others.items() if caller.record.callee in first_uses}
        early = {key for key in also_useful if others[key].order < first_uses[others[key].record.callee]}
        return (late - also_useful) & gives_numbers, (late & also_useful) | (early - gives_numbers)

    def _exporting(self, *kinds: str) -> set[str]:
        return self._before(key for key, caller in self.callers.items() if caller.exports.intersection(kinds))

    def _with_functions(self, work: set[str]) -> set[str]:
        """Add the functions that apply weights to the same tensors, that lie in between, or that share a method."""
        work = work | {key for key in self._before(work) | self._after(work) if self.callers[key].has_weights}
        work -= self.left_out.keys()
        methods = {self.callers[key].record.method for key in work} - {""}
        in_methods = {key for key, caller in self.callers.items() if caller.record.method in methods}
        return (self._before(work) & self._after(work)) | in_methods

    def leaving_torch(self) -> list[str]:
        """Return the lines at which the model hands features to other code between its calls."""
        costly = [caller for key, caller in self.callers.items() if key in self.members and caller.has_cost]
        last = max((caller.order for caller in costly), default=0)
        downstream = self._after(self.members) - self._after(self.left_out)
        callers = (caller for key, caller in self.callers.items() if key in downstream and not caller.is_module)
        exits = (caller for caller in callers if "features" in caller.exports and caller.order < last)
        return list(dict.fromkeys(caller.record.callee for caller in exits if "frames" not in caller.exports))


def _has_shape_of_frames(tensor: Layout) -> bool:
    """Return whether a tensor may be images with three channels or, as luma is, with one."""
    is_luma = tensor.dtype == "uint8" or (tensor.ndim == 4 and tensor.shape[1] == 1)
    return sum(side >= 8 for side in tensor.shape) >= 2 and (3 in tensor.shape or is_luma)


def _callers_of(trace: Trace) -> dict[str, CallerSummary]:
    callers: dict[str, CallerSummary] = {}
    for call in (call for run in trace.runs for call in run.calls):
        if call.caller.kind in ("compiled", "graph"):  # the calls within them are callers of their own
            continue
        if call.caller.key not in callers:
            callers[call.caller.key] = CallerSummary(call.caller, len(callers), call.caller.part)
        caller = callers[call.caller.key]
        caller.add(call)
        caller.has_cost |= bool(trace.metadata.why_no_flops and call.used)
    for key, caller in callers.items():
        caller.reads.discard(key)
    with_rows = {caller.part for caller in callers.values() if caller.needs_row}
    for caller in callers.values():
        if caller.part not in with_rows:
            caller.part = LOOSE
    return callers


def _check_names(callers: Mapping[str, CallerSummary], choice: PartChoice) -> None:
    inner = [joined(caller.record.part, name) for caller in callers.values() for name in caller.modules]
    for option, names in choice._asdict().items():
        for wanted in names:
            is_caller = any(matches(wanted, *caller.names) for caller in callers.values())
            if not is_caller and not (option == "include" and any(matches(wanted, name) for name in inner)):
                parts = dict.fromkeys(caller.part for caller in callers.values() if caller.is_module or caller.has_cost)
                raise UnknownPart(
                    f"--{option} {wanted}: the script called no such part; choose from {', '.join(parts)}"
                )
