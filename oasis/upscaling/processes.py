"""Coordinate the processes that `torchrun` started to upscale a clip together."""

import contextlib
import datetime
from collections.abc import Iterator
from dataclasses import dataclass

import torch

from oasis.core.runs import torchrun
from oasis.errors import UserError


@dataclass(frozen=True)
class ProcessRank:
    """The rank of this process among those started by torchrun.

    With `shares_segments`, all processes compute every segment together; otherwise each computes its own.
    """

    rank: int
    world: int
    shares_segments: bool = False

    @property
    def is_first(self) -> bool:
        """Whether this process prints messages and joins segments."""
        return self.rank == 0

    @contextlib.contextmanager
    def wait_for_all(self) -> Iterator[None]:
        """Wait for all processes at the end of the block; an error in one is raised in all, so they stay in step.

        Processes that share every segment also wait for one another within the block, so there an error ends the run.
        """
        local_error: Exception | None = None
        try:
            yield
        except Exception as error:
            if self.shares_segments or self.world == 1:
                raise
            local_error = error
        if self.world == 1:
            return
        errors: list[Exception | None] = [None] * self.world
        torch.distributed.all_gather_object(errors, local_error and _for_other_processes(local_error, self.rank))
        if local_error:
            raise local_error
        if other_error := next(filter(None, errors), None):
            raise other_error


def _for_other_processes(error: Exception, rank: int) -> Exception:
    """Return a picklable stand-in for an error. It is a UserError only if the user can fix the original."""
    if isinstance(error, UserError | OSError):
        return UserError(str(error) or type(error).__name__)
    return RuntimeError(f"process {rank} failed with {type(error).__name__}: {error}")


SINGLE_PROCESS = ProcessRank(rank=0, world=1)


@contextlib.contextmanager
def join_processes(device: str, *, share_segments: bool = False) -> Iterator[ProcessRank]:
    """Join the processes that `torchrun` started, if any; `device` is "cpu" or "cuda"."""
    world = torchrun.process_count()
    if world == 1:
        yield SINGLE_PROCESS
        return
    # NCCL allows one process per device, and only exchanged tensors need it.
    backend = "cpu:gloo,cuda:nccl" if share_segments and device == "cuda" else "gloo"
    # Processes with segments of their own only wait for one another at the end, and the slowest may be hours behind.
    timeout = datetime.timedelta(minutes=10) if share_segments else datetime.timedelta(days=7)
    with torchrun.process_group(backend, timeout) as rank:
        yield ProcessRank(rank=rank, world=world, shares_segments=share_segments)
