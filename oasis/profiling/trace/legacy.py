"""Give the records of version 1 the facts that were not recorded then, and say what older traces still lack."""

import re
from collections.abc import Sequence

from oasis.profiling.trace import records
from oasis.profiling.trace.records import NONE, Allocate, Execute, Free, Operator, Record
from oasis.profiling.trace.steps import Run

RENAMED_TYPES = {"Site": records.Caller}
UNSEEN_THREADS = "This older trace lacks what the module's threads read, so nothing is called idle; record it again."
_STARTED_THREAD = "started thread"
"""The assumption that a module handed work to a thread, where nothing was recorded."""
_IGNORES_FIRST_OPERAND = re.compile(r"new_\w+|\w+_like|copy|fill|zero|normal|uniform")
_TRAITS_BY_NAME = {
    records.NONDETERMINISTIC: re.compile("rand|normal$|uniform|bernoulli|dropout|multinomial|c10d"),
    records.UNINITIALISED: re.compile(r"^(new_)?empty"),
    records.BACKWARD: re.compile("backward"),
}


def has_unseen_threads(runs: Sequence[Run]) -> bool:
    """Return whether threads ran that were not recorded."""
    return any(run.assumptions.get(kind) for run in runs for kind in (records.OTHER_THREAD, _STARTED_THREAD))


def why_incomplete(runs: Sequence[Run]) -> str:
    """Return why the FLOPs of some runs cannot be stated, as the end of a sentence, or "" if they can."""
    if any(records.OTHER_THREAD in run.assumptions for run in runs):
        return "this older trace lacks the modules that ran in other threads; record it again"
    return ""


def upgraded(journal: Sequence[Record], capability: float) -> list[Record]:
    """Return the records of one process, which saw a GPU with some compute capability, in the current version.

    The facts are inferred as version 1 inferred them.
    """
    result = list(journal)
    operators: list[Operator] = []
    alive: set[int] = set()
    unused: dict[int, tuple[int, Allocate]] = {}  # the storages that no step has touched yet, with their records
    for index, record in enumerate(journal):
        if isinstance(record, Operator):
            operators.append(_with_traits(record))
            result[index] = operators[-1]
        elif isinstance(record, Allocate):
            if record.weight != NONE:
                result[index] = record._replace(origin=records.PARAMETER)
            elif record.storage not in alive:
                unused[record.storage] = index, record
            alive.add(record.storage)
        elif isinstance(record, Free):
            alive.discard(record.storage)
            unused.pop(record.storage, None)
        elif isinstance(record, Execute):
            operator = operators[record.operator]
            _add_origins(record, operator, unused, result)
            if capability < 8 and operator.attention and "softmax" in operator.name:  # that GPU's kernels were recorded
                result.append(records.Assumption(records.ASKED_ABOUT_GPU, record.line))
    return result


def _add_origins(
    step: Execute, operator: Operator, unused: dict[int, tuple[int, Allocate]], result: list[Record]
) -> None:
    """A storage that a step reads first was not made by an operator. Its shape has to tell whether it has frames."""
    for storage, layout in zip(step.operands, operator.operands, strict=True):
        if storage in unused:
            index, record = unused.pop(storage)
            has_frames = layout.dtype == "uint8" or (layout.ndim > 2 and layout.holds_features)
            of_frames = records.OUTSIDE if operator.name == "lift_fresh" else records.ARGUMENT
            result[index] = record._replace(origin=of_frames if has_frames else records.LITERAL)
    for storage in step.results:
        unused.pop(storage, None)


def _with_traits(operator: Operator) -> Operator:
    name, tensors = operator.name, (*operator.operands, *operator.results)
    traits = [*operator.traits, *(trait for trait, names in _TRAITS_BY_NAME.items() if names.search(name))]
    namespace = name.rpartition("::")[0] or "aten"
    if not tensors or not (operator.attention or namespace in (*records.TRANSPARENT_NAMESPACES, "triton")):
        traits.append(records.OPAQUE)
    if name == "_to_copy" and [(x.device, x.itemsize) for x in tensors] == [(tensors[0].device, n) for n in (4, 2)]:
        traits.append(records.AUTOCAST)
    if name == records.ATTENTION:
        query, _, value, *masks = operator.operands
        traits += (records.EFFICIENT, records.MATH)
        if query.itemsize == 2 and not masks and query.shape[-1] == value.shape[-1] <= 256:
            traits.append(records.FLASH)
    return operator._replace(traits=tuple(traits), reads_first_operand=not _IGNORES_FIRST_OPERAND.fullmatch(name))
