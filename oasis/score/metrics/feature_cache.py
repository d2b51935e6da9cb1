"""Disk cache of the work on ground-truth frames, used while several methods are scored against them.

For a 1280x720 frame, the features of DISTS take 450 MB, those of LPIPS 38 MB, and a flow 8 MB. They are cached only
where `$OASIS_FEATURES` names a folder. Whatever cannot be stored or read is computed, with the same result.
"""

import contextlib
import fcntl
import itertools
import os
import secrets
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from unittest import mock

import numpy as np
import torch
import xxhash
from numpy import ndarray

from oasis.core.provenance.code_version import hash_of_package

VARIABLE = "OASIS_FEATURES"
BYTES_PER_PIXEL = 500
"""Approximate size of a frame's VGG-16 features, in bytes per pixel."""
MAX_BYTES = 10e9
"""Size at which a folder stops growing: enough for the default metrics of 100 frames of 1280x720."""
SPARED_BYTES = 20e9
"""Disk space that the cache leaves free."""
Compute = Callable[[], Iterable[ndarray]]


@contextlib.contextmanager
def caching_in(folder: Path) -> Iterator[None]:
    """Share the work on ground-truth frames with all processes that use `folder`. The caller deletes the folder."""
    with mock.patch.dict(os.environ, {VARIABLE: str(folder.absolute())}):
        yield


def cached_arrays(name: str, inputs: Sequence[ndarray], compute: Compute, size: int) -> Iterator[ndarray]:
    """Yield the arrays of `compute`, one at a time. One process computes them, and the others wait for it.

    Args:
        name: Identifies the computation, including its weights.
        inputs: The frames that it depends on.
        compute: Returns or yields arrays that are not empty.
        size: Their approximate total size in bytes.
    """
    delivered = 0
    if folder := os.environ.get(VARIABLE):
        path = Path(folder) / f"{_hash_inputs(name, inputs)}.arrays"
        with contextlib.suppress(OSError):  # a full disk, or a folder that was deleted
            _store(path, compute, size)
        with contextlib.suppress(OSError, ValueError, EOFError), path.open("rb") as file:
            while (array := np.load(file)).size:
                yield array
                delivered += 1
            return
    yield from itertools.islice(compute(), delivered, None)


def _hash_inputs(name: str, inputs: Sequence[ndarray]) -> str:
    layouts = [(array.shape, array.dtype) for array in inputs]
    software = f"{hash_of_package()} {torch.__version__} {torch.get_num_threads()}"
    digest = xxhash.xxh3_128(f"{name} {layouts} {software}".encode())
    for array in inputs:
        digest.update(array.tobytes())
    return digest.hexdigest()


def _store(path: Path, compute: Compute, size: int) -> None:
    """Write the arrays and an empty one that marks their end, unless the file exists or there is no space."""
    path.parent.mkdir(parents=True, exist_ok=True)
    unfinished = path.with_suffix(f".{secrets.token_hex(4)}.part")  # the lock may hold only on this machine
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # the kernel releases it if the process is killed
        if path.exists():
            return
        for abandoned in path.parent.glob(f"{path.stem}.*part"):  # if it is still written, its writer computes again
            abandoned.unlink(missing_ok=True)
        try:
            with unfinished.open("wb") as file:
                file.truncate(size)  # so that other processes count it
                if not _has_space(path.parent, size):
                    return
                for array in itertools.chain(compute(), [np.empty(0)]):
                    np.save(file, array)
                file.truncate()
            unfinished.replace(path)
        finally:
            unfinished.unlink(missing_ok=True)


def _has_space(folder: Path, size: int) -> bool:
    used = 0
    for entry in folder.iterdir():
        with contextlib.suppress(FileNotFoundError):  # another process has just renamed it
            used += entry.stat().st_size
    return used <= MAX_BYTES and shutil.disk_usage(folder).free > SPARED_BYTES + size
