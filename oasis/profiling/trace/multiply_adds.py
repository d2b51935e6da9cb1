"""Find the elementwise products that are only summed: convolutions, filters and correlations that are written out."""

from collections import defaultdict
from collections.abc import Iterator

from oasis.profiling.trace.steps import Run, Step

FEWEST_TERMS = 3
"""So many products must be added one by one. Two are a blend, a modulation or a rotary embedding."""
_PRODUCTS = frozenset(("mul", "addcmul"))
_ADDITIONS = frozenset(("add", "addcmul"))
_REDUCTIONS = frozenset(("sum", "nansum", "mean"))
_COPIES = frozenset(("clone", "_to_copy", "cat", "stack", "copy"))
_ON_THE_WAY = _PRODUCTS | _ADDITIONS | _COPIES


def summed_products(run: Run) -> Iterator[Step]:
    """Yield the products that only reach a sum over an axis, or that are among many terms of one addition."""
    reduced: set[Step] = set()
    last_additions: dict[Step, Step] = {}
    terms = defaultdict[Step, list[Step]](list)
    for step, readers in reversed(_readers_of_terms(run).items()):
        if readers and all(_is_reduction(x) or (x in reduced and _passes_on(x, step)) for x in readers):
            reduced.add(step)
        is_added = len(readers) == 1 and _adds_all_of(readers[0], step)
        last_additions[step] = last_additions[readers[0]] if is_added else step
        if _is_product(step):
            terms[last_additions[step]].append(step)
    for products in terms.values():
        yield from (step for step in products if len(products) >= FEWEST_TERMS or step in reduced)


def _readers_of_terms(run: Run) -> dict[Step, list[Step]]:
    """Return the steps that may lie between a product and its sum, in their order, each with those that read it."""
    readers: dict[Step, list[Step]] = {}
    for step in run.steps:
        for writer in readers.keys() & step.writers:
            readers[writer].append(step)
        if step.operator.name in _ON_THE_WAY and step.results:
            readers[step] = []
    return readers


def _is_reduction(step: Step) -> bool:
    operator = step.operator
    return operator.name in _REDUCTIONS and operator.results[0].elements < operator.operands[0].elements


def _passes_on(reader: Step, step: Step) -> bool:
    """Return whether a step's result stays a term in that of its reader, and is no factor there."""
    name = reader.operator.name
    return name in _COPIES or name == "add" or (name == "addcmul" and reader.writers[0] is step)


def _adds_all_of(reader: Step, step: Step) -> bool:
    """Return whether a reader adds a result to a whole tensor. Tiles that are pasted into a frame add to a part."""
    if reader.operator.name not in _ADDITIONS or not _passes_on(reader, step):
        return False
    result = reader.operator.results[0]
    return result.elements == step.operator.results[0].elements and result.bytes == reader.results[0].bytes


def _is_product(step: Step) -> bool:
    """Return whether a step multiplies two tensors. A square belongs to a norm, a number scales, and a mask selects."""
    operator = step.operator
    if operator.name not in _PRODUCTS or len(step.operands) < 2 or step.is_in_norm or operator.flops is not None:
        return False
    first, second = zip(step.operands[-2:], step.offsets[-2:], operator.operands[-2:], strict=True)
    factors = zip(operator.operands[-2:], step.weights[-2:], strict=True)
    are_many = all(layout.elements > 1 or weights for layout, weights in factors)
    return are_many and first != second and all(layout.dtype != "bool" for layout in operator.operands[-2:])
