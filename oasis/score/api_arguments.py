"""Argument handling and process safeguards shared by `oasis.evaluate` and `oasis.verify`."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from oasis.errors import UserError
from oasis.score import custom_metrics

MetricLike = str | Callable[..., Any]
Metrics = MetricLike | Sequence[MetricLike] | Mapping[str, Callable[..., Any]]


def parse_metrics(metrics: Metrics | None, workers: int) -> tuple[str | None, tuple[custom_metrics.CustomMetric, ...]]:
    """Convert `metrics` for `ScoreRequest`: return all names as one string, and the in-memory custom metrics."""
    if metrics is None:
        return None, ()
    items = _listed(metrics)
    if not items:
        raise UserError("metrics is empty; pass names from `oasis metrics`, such as ['psnr', 'ssim']")
    functions = custom_metrics.unique(item for item in items if isinstance(item, custom_metrics.CustomMetric))
    if functions and workers > 1:
        raise UserError(
            f"workers is {workers}, but an in-memory metric needs workers=1; to use more, pass it as 'FILE.py:FUNCTION'"
        )
    return ",".join(item if isinstance(item, str) else item.name for item in items), functions


def _listed(metrics: Metrics) -> list[str | custom_metrics.CustomMetric]:
    """Return each metric as a name or, if it is a function, as a custom metric."""
    if isinstance(metrics, Mapping):
        return [custom_metrics.of_function(function, name) for name, function in metrics.items()]
    several = (
        [metrics] if isinstance(metrics, str) or callable(metrics) or not isinstance(metrics, Iterable) else metrics
    )
    return [custom_metrics.of_function(item) if callable(item) else str(item) for item in several]


@contextlib.contextmanager
def preserve_rng_state() -> Iterator[None]:
    """Preserve the caller's random state, which scoring would change by building networks."""
    import torch

    with torch.random.fork_rng(devices=[]):
        yield
