"""Load one method as `oasis.bench` does, without running a benchmark."""

from pathlib import Path

from oasis.benchmark.entries import MethodEntry
from oasis.benchmark.method_selection import choose_methods, with_all_methods
from oasis.benchmark.request import BenchRequest


def method_of(source, title="mine", *, version=None, **options):
    """Return the first row of a method. `options` are those of the request."""
    request = BenchRequest(methods=[MethodEntry.of(source, title=title, version=version)], **options)
    return next(iter(choose_methods(with_all_methods(request), Path("heads"))))
