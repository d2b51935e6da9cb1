"""Argument handling and process safeguards shared by `oasis.evaluate` and `oasis.verify`."""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from oasis.errors import UserError
from oasis.score import custom_metrics

Metric = str | Callable[..., Any]
Metrics = Metric | Sequence[Metric] | Mapping[str, Callable[..., Any]]


def parse_metrics(metrics: Metrics | None, workers: int) -> tuple[str | None, tuple[custom_metrics.OwnMeasure, ...]]:
    """Convert `metrics` for `ScoreRequest`: return all names as one string, and the in-memory custom metrics."""
    if metrics is None:
        return None, ()
    given = _listed(metrics)
    if not given:
        raise UserError("metrics is empty; pass names from `oasis metrics`, such as ['psnr', 'ssim']")
    functions = custom_metrics.unique(each for each in given if isinstance(each, custom_metrics.OwnMeasure))
    if functions and workers > 1:
        raise UserError(
            f"workers is {workers}, but an in-memory metric needs workers=1; to use more, pass it as 'FILE.py:FUNCTION'"
        )
    return ",".join(each if isinstance(each, str) else each.name for each in given), functions


def _listed(metrics: Metrics) -> list[str | custom_metrics.OwnMeasure]:
    """Return each metric as a name or, if it is a function, as a custom metric."""
    if isinstance(metrics, Mapping):
        return [custom_metrics.of_function(each, name) for name, each in metrics.items()]
    several = [metrics] if isinstance(metrics, str) or callable(metrics) else metrics
    return [custom_metrics.of_function(each) if callable(each) else str(each) for each in several]


@contextlib.contextmanager
def undisturbed_torch() -> Iterator[None]:
    """Preserve the caller's random state, which scoring would change by building networks."""
    import torch

    with torch.random.fork_rng(devices=[]):
        yield
