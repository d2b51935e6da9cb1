"""Tell which weights of a script are the same: in several processes, or in a model that was loaded again."""

from collections import defaultdict
from collections.abc import Hashable, Sequence

from oasis.scripts.jobs import Entry

Model = dict[str, Entry]
"""The reported weights of one module without a parent, by their names in it."""


def identify_weights(entries: Sequence[Entry]) -> dict[str, Hashable]:
    """Return an identity for the key of each reported weight. Copies of a model share their identities."""
    models = defaultdict[str, Model](dict)
    for entry in entries:
        models[entry["model"]][entry["name"]] = entry
    distinct: list[Model] = []
    numbers = {}
    for key, model in models.items():
        numbers[key] = next((n for n, other in enumerate(distinct) if _is_copy(model, other)), len(distinct))
        if numbers[key] == len(distinct):
            distinct.append({})
        distinct[numbers[key]].update(model)
    return {entry["key"]: (numbers[entry["model"]], entry["name"]) for entry in entries}


def _is_copy(model: Model, other: Model) -> bool:
    """Return whether two models have one class and equal weights. If their values tell nothing, their names decide."""
    pairs = [(model[name], other[name]) for name in model.keys() & other.keys()]
    if any(one[field] != two[field] for one, two in pairs for field in ("type", "size", "sample")):
        return False
    return any(one["sample"] or (one["variable"] and one["variable"] == two["variable"]) for one, two in pairs)
