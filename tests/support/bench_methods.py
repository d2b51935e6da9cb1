"""Load one method as `oasis.bench` does without running a benchmark, and make the default cost clip small."""

from pathlib import Path

from oasis.benchmark.entries import MethodEntry
from oasis.benchmark.method_selection import choose_methods, with_all_methods
from oasis.benchmark.methods.cost_clip import CostClip
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.store import ResultStore
from oasis.profiling.record import COST_SIZE


def method_of(source, title="mine", *, version=None, **options):
    """Return the first row of a method. `options` are those of the request."""
    request = BenchRequest(methods=[MethodEntry.of(source, title=title, version=version)], **options)
    return next(iter(choose_methods(with_all_methods(request), Path("heads"), ResultStore(Path()))))


def use_cost_size(patch, default):
    """Let the runs that name no cost size use this one."""

    def clip(source, size):
        return CostClip(source, default if size == COST_SIZE else size)

    patch.setattr("oasis.benchmark.costs.jobs.CostClip", clip)


def costs_of(rows):
    """Return the record of costs by method."""
    return {method: rows.records[file] for method, file in rows.scores[["method", "file"]].to_numpy()}
