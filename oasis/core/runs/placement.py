"""Decide which waiting jobs may start on one machine, from what they need and what it has. Nothing runs here."""

import heapq
import itertools
from collections.abc import Hashable, Iterator
from dataclasses import dataclass
from typing import Generic, TypeVar

Key = TypeVar("Key", bound=Hashable)
WORKER_BYTES = 500_000_000
"""The memory of an idle worker that has imported torch."""
GPU_WORKER_BYTES = 3_000_000_000
"""The RAM that is set aside for a worker with CUDA's libraries. It is an allowance, not a measurement."""


@dataclass(frozen=True, kw_only=True)
class Resources:
    """What a machine offers.

    Attributes:
        workers: The largest number of jobs that may run at a time.
        cpus: Usable cores.
        memory: Bytes of RAM.
        gpus: The entry of each GPU in `CUDA_VISIBLE_DEVICES`.
        gpu_memory: Bytes of the smallest GPU.
        machines: How many such machines a cluster amounts to.
    """

    workers: int
    cpus: int
    memory: int
    gpus: tuple[str, ...] = ()
    gpu_memory: int = 0
    machines: float = 1

    @property
    def parallel_jobs(self) -> int:
        """How many of a run's main jobs run at a time: one for each GPU, or else for each worker."""
        return min(len(self.gpus) or self.workers, self.workers)

    @property
    def cpu_slots(self) -> int:
        """The cores for jobs without a GPU. Each GPU keeps a core for its worker."""
        return max(1, self.cpus - len(self.gpus))


@dataclass(frozen=True, kw_only=True)
class Needs:
    """What a job occupies while it runs.

    Attributes:
        cpus: Cores, if it has no GPU.
        memory: Bytes of RAM, including those of an idle worker.
        gpu: Whether it gets a GPU, which it never shares.
        gpu_memory: Bytes on that GPU.
        alone: Whether it gets the whole machine.
        in_caller: Whether it must run in the calling process. There, a GPU job occupies all GPUs.
    """

    cpus: int = 1
    memory: int = 0
    gpu: bool = False
    gpu_memory: int = 0
    alone: bool = False
    in_caller: bool = False


class Placement(Generic[Key]):
    """A queue of GPU jobs and a queue of CPU jobs. No job overtakes another in its queue, so a large one never starves.

    Attributes:
        running: The needs of the jobs that have started.
        gpu_of: The GPU of each of those that has one.
    """

    def __init__(self, resources: Resources) -> None:
        self.resources = resources
        self.running: dict[Key, Needs] = {}
        self.gpu_of: dict[Key, str] = {}
        self._queues: dict[bool, list[tuple[int, int, Key, Needs]]] = {True: [], False: []}
        self._arrivals = itertools.count()

    @property
    def memory_in_use(self) -> int:
        """The bytes that the running jobs have declared."""
        return sum(needs.memory for needs in self.running.values())

    def add(self, job: Key, needs: Needs, priority: int) -> None:
        """Queue a job. Lower priorities start first."""
        heapq.heappush(self._queues[needs.gpu], (priority, next(self._arrivals), job, needs))

    def drop_waiting(self) -> None:
        """Forget the jobs that have not started."""
        for queue in self._queues.values():
            queue.clear()

    def start(self) -> Iterator[Key]:
        """Yield the jobs that fit now, and count them as running."""
        while queue := self._next_queue():
            _, _, job, needs = heapq.heappop(queue)
            self.running[job] = needs
            if needs.gpu and (free := self._free_gpus()):
                self.gpu_of[job] = free[0]
            yield job

    def finish(self, job: Key) -> None:
        """Free the resources of a job."""
        del self.running[job]
        self.gpu_of.pop(job, None)

    def _next_queue(self) -> list[tuple[int, int, Key, Needs]] | None:
        queues = [queue for queue in self._queues.values() if queue]
        draining = [queue for queue in queues if queue[0][3].alone]
        return next((queue for queue in draining or queues if self.fits(queue[0][3])), None)

    def _free_gpus(self) -> list[str]:
        return [gpu for gpu in self.resources.gpus if gpu not in self.gpu_of.values()]

    def fits(self, needs: Needs) -> bool:
        """Return whether a job can start beside the running ones. On an idle machine any job can."""
        resources = self.resources
        running = list(self.running.values())
        if not running:
            return True
        if len(running) >= resources.workers or any(job.alone for job in (needs, *running)):
            return False
        if self.memory_in_use + needs.memory > resources.memory:
            return False
        peers = [job for job in running if job.gpu == needs.gpu]
        if not peers:
            return True
        if needs.gpu:
            return bool(self._free_gpus()) and not any(job.in_caller for job in (needs, *peers))
        return sum(job.cpus for job in (needs, *peers)) <= resources.cpu_slots
