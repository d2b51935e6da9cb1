"""Say what has changed since a name was last run, and so why something is computed again."""

from collections.abc import Iterator

from oasis.benchmark.methods.outputs import OutputsMethod
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.store import legacy
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.core.files.records import flatten_record
from oasis.core.runs.formatting import list_names
from oasis.score import provenance
from oasis.score.cache import is_accepted


def describe_changes(row: BenchRow) -> Iterator[str]:
    """Yield a line on the changes to a row's method, and one on those to its data and metrics. Both are noted."""
    method, dataset = row.method, row.prepared.dataset
    earlier = row.store.recall(["method", method.name])
    row.store.note(["method", method.name], method.version.parts)
    changes = method.version.changes_since(earlier) if earlier else []
    if changes and legacy.CODE_PART not in changes:  # the check of the code has reported on that
        effect = "the stored results of this version are reused" if row.outputs else "it runs again"
        yield f"{method.title}: {list_names(changes)} changed, so {effect}"
    supplied = method.paths[dataset] if isinstance(method, OutputsMethod) else {}
    outputs: dict[str, object] = {str(path): hash_if_readable(path) for path in supplied.values()}
    for label, parts in ((dataset, _scoring_parts(row)), (f"{method.title} on {dataset}", outputs)):
        earlier = row.store.recall(["inputs", label]) or {}
        row.store.note(["inputs", label], earlier | parts)
        if changes := [name for name, value in parts.items() if earlier.get(name, value) != value]:
            yield f"{label}: {list_names(changes)} changed, so the results that depend on that are replaced"


def _scoring_parts(row: BenchRow) -> dict[str, object]:
    dataset, scoring = row.prepared.original, row.scoring
    code = dict.fromkeys(scoring.plan.measures, provenance.hash_of_all_code())
    return {
        "--limit": row.request.limit,
        "--align": row.request.align,
        **{f"the ground truth of {name}": dataset.hashes[path] for name, path in dataset.gt_paths.items()},
        **{f"the input of {name}": dataset.hashes[path] for name, path in dataset.inputs.items()},
        **{f"the code of {name}": digest for name, digest in code.items() if not is_accepted(digest)},
        **{f"the weights {name}": digest for name, digest in scoring.protocol["weights"].items()},
        **{name.removeprefix("packages."): value for name, value in flatten_record(scoring.machine).items()},
    }
