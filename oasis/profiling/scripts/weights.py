"""Tell which weights of a script are the same: in several processes, or in a model that was loaded again."""

from collections import defaultdict
from collections.abc import Hashable, Sequence

from oasis.profiling.trace.records import NONE, Weight
from oasis.profiling.trace.steps import Run

Model = dict[str, Weight]
"""The weights of one module without a parent, by their names in it."""


def identify_weights(runs: Sequence[Run]) -> list[dict[int, Hashable]]:
    """Return an identity for each weight of each run. Copies of a model share their identities."""
    distinct: list[Model] = []
    identities: list[dict[int, Hashable]] = []
    for process, run in enumerate(runs):
        models = defaultdict[int, Model](dict)
        for weight in run.weights.values():
            if weight.is_used and weight.model != NONE:
                models[weight.model][weight.name] = weight
        numbers = {key: _number_of(model, distinct) for key, model in models.items()}
        identities.append(
            {
                key: (numbers[weight.model], weight.name) if weight.model in numbers else (process, key)
                for key, weight in run.weights.items()
            }
        )
    return identities


def _number_of(model: Model, distinct: list[Model]) -> int:
    """Return the position of a model's copy among the distinct ones, to which it is added if it has none."""
    number = next((number for number, other in enumerate(distinct) if _is_copy(model, other)), len(distinct))
    if number == len(distinct):
        distinct.append({})
    distinct[number].update(model)
    return number


def _is_copy(model: Model, other: Model) -> bool:
    """Return whether two models have one class and equal weights. If their values tell nothing, their names decide."""
    pairs = [(model[name], other[name]) for name in model.keys() & other.keys()]
    if any((one.type, one.size, one.sample) != (two.type, two.size, two.sample) for one, two in pairs):
        return False
    return any(one.sample or (one.variable and one.variable == two.variable) for one, two in pairs)
