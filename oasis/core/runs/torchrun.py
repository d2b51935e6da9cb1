"""Join the process group of a `torchrun` launch."""

import contextlib
import datetime
import os
from collections.abc import Iterator

import torch


def process_count() -> int:
    """Return how many processes `torchrun` started, 1 without it."""
    return int(os.environ.get("WORLD_SIZE", "1"))


def local_process_count() -> int:
    """Return how many of the processes run on this host."""
    return int(os.environ.get("LOCAL_WORLD_SIZE", process_count()))


@contextlib.contextmanager
def process_group(backend: str, timeout: datetime.timedelta | None = None) -> Iterator[int]:
    """Join the process group for a block and yield the rank. A single process joins nothing and has rank 0.

    `backend` and `timeout` are passed to `torch.distributed.init_process_group`.
    """
    if process_count() == 1:
        yield 0
        return
    torch.distributed.init_process_group(backend, timeout=timeout)
    yield torch.distributed.get_rank()
    # Not after an error: NCCL would wait for the other ranks, which wait for this one, and the error would never be
    # printed. Once this process has ended, torchrun ends the others.
    torch.distributed.destroy_process_group()
