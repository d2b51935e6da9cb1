"""Disk cache of the DISTS features of ground-truth frames, used while several methods are scored against them.

The network takes most of the scoring time, half of it for the ground truth. The features of a 1280x720 frame take
450 MB, so they are cached only where `$OASIS_FEATURES` names a folder, and only while that disk has space.
"""

import contextlib
import copy
import hashlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from torch import Tensor

from oasis import files

VARIABLE = "OASIS_FEATURES"
BYTES_PER_PIXEL = 500
"""Approximate size of a frame's features, in bytes per pixel."""
SPARED_BYTES = 20e9
"""Disk space that the cache always leaves free."""


@contextlib.contextmanager
def caching_in(folder: Path) -> Iterator[None]:
    """Share the work on ground-truth frames with all processes that use `folder`. The caller deletes the folder."""
    with mock.patch.dict(os.environ, {VARIABLE: str(folder.absolute())}):
        yield


@contextlib.contextmanager
def caching_features(folder: Path) -> Iterator[None]:
    """Cache features in a hidden subfolder of `folder`, also in child processes, and remove that subfolder on exit."""
    folder = folder / ".oasis-features"
    shutil.rmtree(folder, ignore_errors=True)  # files left by a killed run may be truncated
    try:
        with caching_in(folder):
            yield
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def with_cached_gt(network: Any, weights_sha256: str) -> Callable[[Tensor, Tensor], Tensor]:
    """Wrap pyiqa's DISTS so that it caches the ground-truth features. The results are bit-identical."""
    comparison = copy.copy(network)
    comparison.forward_once = lambda features: features

    def distance(output: Tensor, gt: Tensor) -> Tensor:
        return comparison(network.forward_once(output), _gt_features(network, gt, weights_sha256))

    return distance


def _gt_features(network: Any, gt: Tensor, weights_sha256: str) -> list[Tensor]:
    if not os.environ.get(VARIABLE) or gt.device.type != "cpu":  # a GPU computes faster than a disk reads
        return network.forward_once(gt)
    folder = Path(os.environ[VARIABLE])
    key = f"{weights_sha256} {tuple(gt.shape)} {torch.__version__} {torch.get_num_threads()}"
    path = folder / f"{hashlib.sha256(key.encode() + gt.numpy().tobytes()).hexdigest()}.pt"
    if path.exists():
        return torch.load(path, weights_only=True, mmap=True)  # keeps strides, which affect rounding
    features = network.forward_once(gt)
    folder.mkdir(parents=True, exist_ok=True)
    if shutil.disk_usage(folder).free > SPARED_BYTES + sum(tensor.nbytes for tensor in features):
        with files.replacing_file(path) as temporary:
            torch.save(features, temporary)
    return features
