"""Provenance of a score: code hashes, package versions, hardware, and the versions and weights of metrics.

Code and package versions are read once per process, because the process keeps running what it imported even if the
files change.
"""

import platform
from collections.abc import Iterable
from typing import Any

from oasis.core import runs
from oasis.core.provenance import code_version
from oasis.core.provenance.code_version import library_versions
from oasis.data import weights
from oasis.score import registry

PACKAGES = ("av", "lpips", "numpy", "opencv-python-headless", "pillow", "pyiqa", "scikit-image", "torch", "torchvision")
PACKAGE_OF_FAMILY = {"maniqa": "timm", "vmaf": "imageio-ffmpeg"}
"""Further packages, each of which only one family of metrics uses."""
_SCORING = ("score/", "data/", "core/files/", "core/runs/", "core/luma.py")
_NOT_SCORING = ("score/accepted_code.py", "data/cards/", "data/weights.yaml")
"""A score's key has the settings of its dataset and the hashes of its weights instead."""


def hash_of_all_code() -> str:
    """Return a hash of all code that scoring a clip may run."""
    return code_version.hash_of_package(_SCORING, _NOT_SCORING)


def environment(device: str, threads: int) -> dict[str, Any]:
    """Return the packages and the hardware."""
    return {
        "python": platform.python_version(),
        "machine": platform.machine(),
        "packages": {name: library_versions()[name] for name in PACKAGES},
        "device": f"cuda: {runs.device_name(device)}" if device == "cuda" else device,
        "threads": threads,
    }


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
