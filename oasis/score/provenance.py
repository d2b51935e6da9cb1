"""Provenance of a score: code hashes, package versions, hardware, and the versions and weights of metrics.

Code and package versions are read once per process, because the process keeps running what it imported even if the
files change.
"""

import functools
import importlib.metadata
import platform
from collections.abc import Iterable
from typing import Any

from oasis import runs
from oasis.data import weights
from oasis.score import clip, custom_meter, registry
from oasis.score.metrics import groups

PACKAGES = ("av", "lpips", "numpy", "opencv-python-headless", "pillow", "pyiqa", "scikit-image", "torch", "torchvision")
_COMPUTING = tuple(f"oasis/{part}" for part in ("score/", "video/", "data/", "files/pth.py", "runs/precision.py"))
"""The sources that values depend on. Scoring also imports others, for workers, files, errors and legacy names."""


def hash_of_all_code() -> str:
    """Return a hash of all sources that scoring a clip may run."""
    return runs.hash_of_values(**sources_of(clip.__name__))


def hash_of_code(metric: str) -> str:
    """Hash the sources that compute the value of one metric for a clip, excluding the code of other metrics."""
    metric_sources = sources_of(custom_meter.__name__ if registry.find_custom(metric) else groups.module_of(metric))
    sources = {
        path: digest
        for path, digest in sources_of(clip.__name__).items()
        if path.startswith(_COMPUTING) and "/weights." not in path  # weights have their own hashes
        if path in metric_sources or not path.startswith("oasis/score/metrics/")
    }
    return runs.hash_of_values(**sources)


@functools.cache
def sources_of(module: str) -> dict[str, str]:
    """Return the hashes of the sources that a module may run, by path."""
    return runs.hash_sources(module)


def environment(device: str, threads: int) -> dict[str, Any]:
    """Return the packages and the hardware."""
    return {
        "python": platform.python_version(),
        "machine": platform.machine(),
        "packages": {name: _installed_version(name) for name in PACKAGES},
        "device": f"cuda: {runs.device_name(device)}" if device == "cuda" else device,
        "threads": threads,
    }


@functools.cache
def _installed_version(package: str) -> str | None:
    try:
        return importlib.metadata.version(package)
    except importlib.metadata.PackageNotFoundError:  # a small installation has only what its metrics need
        return None


def metric_versions(names: Iterable[str]) -> dict[str, Any]:
    """Return versions of metrics and hashes of their weights, None for weights that are missing."""
    metric_by_name = {name: registry.find(name) for name in names}
    weight_names = sorted({weight for metric in metric_by_name.values() for weight in metric.weights})
    return {
        "measures": {name: metric.version for name, metric in metric_by_name.items()},
        "weights": {
            name: None if weights.weights_state(name) == "missing" else weights.hash_weights(name)
            for name in weight_names
        },
    }
