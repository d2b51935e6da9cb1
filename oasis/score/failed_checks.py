"""Remember the metrics that failed their self-check, so that later runs skip them instead of reporting wrong values.

The weights stay on disk. A record applies only to the torch version and expected value that it was made with.
"""

import json
from importlib.metadata import version
from pathlib import Path

from oasis.core import files
from oasis.core.files import weights_folder
from oasis.data import weights
from oasis.score import registry
from oasis.score.registry import Metric


class FailedCheck(weights.MissingWeights):
    """The weights of a metric are present, but the metric does not reproduce the value of its official code."""


def _record_path(metric: Metric) -> Path:
    key = files.sha256_of_text(f"{metric.version} {metric.example} {version('torch')}")[:12]
    return weights_folder() / ".failed-checks" / f"{metric.name}.{key}.json"


def record(metric: Metric, failure: str | None) -> None:
    """Store the outcome of a self-check: why it failed, or None if it passed."""
    path = _record_path(metric)
    if failure is None:
        path.unlink(missing_ok=True)
    else:
        path.parent.mkdir(exist_ok=True)
        files.write_text(path, json.dumps(failure))


def reason(name: str) -> str | None:
    """Return why a metric must not be used on this machine, or None.

    A failure also applies to other protocols and metrics that use the same weights.

    Args:
        name: The full name of a metric, such as "dists@pyiqa-every10".
    """
    needed = set(registry.find(name).weights)
    for checked in registry.METRICS.values():
        if checked.example and needed.issuperset(checked.weights):
            try:
                failure = json.loads(_record_path(checked).read_text(encoding="utf-8"))
            except (OSError, ValueError):
                continue
            return f"its self-check failed: {failure}; `oasis fetch {checked.name}` repeats the check"
    return None
