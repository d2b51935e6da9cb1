"""Turn what a metric raises or returns into the result that is stored."""

import contextlib
import math
import statistics
from collections.abc import Iterator, Sequence
from dataclasses import replace

from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.user_code import describe_bug
from oasis.data import opencv, weights
from oasis.errors import UserError
from oasis.score import registry
from oasis.score.metrics.meter import NoScore, Result, Unavailable
from oasis.score.metrics.psnr import MAX_PSNR, MAX_PSNR_OF_16_BITS


@contextlib.contextmanager
def errors_as_results(names: Sequence[str], values: dict[str, Result]) -> Iterator[None]:
    """Record an exception as the result of these metrics. Networks and libraries raise exceptions of any type."""
    try:
        yield
    except Exception as error:
        values |= results_of_error(names, error)


def results_of_error(names: Sequence[str], error: Exception) -> dict[str, Result]:
    """Return the results that explain an error, or raise the lack of memory that caused it."""
    cause = error.__cause__ if isinstance(error, UserError | Unavailable) else error
    if cause and is_out_of_memory(cause):
        raise cause from None
    if isinstance(error, ImportError) and error.name == "cv2":  # imported by pyiqa
        error = opencv.explain_import_error(error)
    is_explained = isinstance(error, Unavailable | ValueError | OSError)
    text = str(error) if is_explained and str(error) else f"{type(error).__name__}: {error}"
    if bug := describe_bug(error):
        text = f"unexpected {bug}; this may be a bug in OASIS"
    missing = (Unavailable, weights.MissingWeights, opencv.OpenCVMissing, ModuleNotFoundError)
    # In a group, only one metric may be at fault, so do not cache the failure for all of them.
    lasting = isinstance(error, Unavailable | NoScore) and len(names) == 1
    result = Result(status="unavailable" if isinstance(error, missing) else "failed", reason=text, lasting=lasting)
    return dict.fromkeys(names, result)


def capped(name: str, result: Result, *, has_deep_gt: bool) -> Result:
    """Cap per-frame values at the metric's `most`, because the PSNR of an identical frame is infinite."""
    metric = registry.find(name)
    cap = MAX_PSNR_OF_16_BITS if metric.most == MAX_PSNR and has_deep_gt and not metric.rounds else metric.most
    if any(value > cap for value in result.series):
        series = tuple(min(value, cap) for value in result.series)
        result = replace(result, value=statistics.fmean(series), series=series)
    if result.status == "ok" and not math.isfinite(result.value):
        error = NoScore(f"{name} is {result.value} for this clip, which cannot be averaged")
        return results_of_error([name], error)[name]
    return result
