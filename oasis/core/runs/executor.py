"""Run tasks within the cores, memory and GPUs of this machine, and retry those that run out of memory."""

import contextlib
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass, field, replace
from typing import Any

import psutil

from oasis.core.runs import limits, with_variables
from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.placement import Needs, Placement, Resources
from oasis.errors import one_line

MAX_TRIES = 3
"""How often a task may lose its worker before it is given up."""
_SPAWN = multiprocessing.get_context("spawn")  # a forked child of a process with threads (OpenCV, torch) can hang
_SECONDS_TO_STOP = 3
_EARLY_WORKERS = 2


class LostJob(Exception):
    """A job that ran out of memory, or whose worker died, every time."""


@dataclass(eq=False)
class Task:
    """A call, which must be picklable unless it runs in the calling process. Lower priorities start first."""

    call: Callable[[], Any]
    needs: Needs
    priority: int
    tries: int = field(default=0, init=False)
    started: float = field(default=0.0, init=False)

    def prepare(self) -> Callable[[], Any]:
        """Return what to run. It is called in the calling process, whenever the task starts."""
        return self.call


class Executor:
    """Runs tasks in worker processes, which start on demand. With one worker, all run in the calling process."""

    worker_deaths: tuple[type[BaseException], ...] = (BrokenProcessPool,)

    def __init__(self, resources: Resources) -> None:
        self.resources = resources
        self.placement = Placement[Task](resources)
        self._futures: dict[Future[Any], Task] = {}
        self._workers: list[_Worker] = []
        self._warm_ups: list[Future[Any]] = []

    def limit_workers(self, workers: int) -> None:
        """Change how many of the next tasks may run at a time. `resources` stays what the machine offers."""
        self.placement.resources = replace(self.resources, workers=workers)

    def start_workers(self, warm_up: Callable[[], None]) -> None:
        """Start the first CPU workers, which run `warm_up` while the caller prepares the tasks."""
        if self.resources.workers > 1:
            self._workers += [_Worker(None) for _ in range(_EARLY_WORKERS)]
            self._warm_ups = [worker.start(warm_up) for worker in self._workers[-_EARLY_WORKERS:]]

    def submit(self, task: Task) -> None:
        """Queue a task. That is also allowed while `results` is being read."""
        self.placement.add(task, task.needs, task.priority)

    def results(self) -> Iterator[tuple[Task, Any]]:
        """Yield each task with its result, in order of completion. No task starts while the caller handles one.

        A task that runs out of memory or loses its worker is tried again alone, and then gives `LostJob`. Any other
        exception of a task is raised here.
        """
        wait(self._warm_ups)  # they would disturb a task that is timed
        while self._start_tasks():
            done = wait(self._futures, return_when=FIRST_COMPLETED).done
            for future in sorted(done, key=lambda future: future.exception() is not None):  # lose no result to an error
                task = self._futures.pop(future)
                self.placement.finish(task)
                if (error := future.exception()) is None:
                    yield task, future.result()
                elif lost := self._retry(task, error):
                    yield task, lost

    def close(self) -> None:
        """Stop the running tasks, and end the workers."""
        busy = [worker for worker in self._workers if worker.is_busy]
        for worker in busy:
            worker.send(signal.SIGINT)  # lets the task remove its temporary files
        wait([worker.latest for worker in busy], timeout=_SECONDS_TO_STOP)
        for worker in busy:
            worker.send(signal.SIGKILL)
        while self._workers:
            self._workers.pop().pool.shutdown()

    def runs_in_caller(self, task: Task) -> bool:
        """Return whether a task runs in this process."""
        return task.needs.in_caller or self.placement.resources.workers == 1

    def _start_tasks(self) -> bool:
        """Start what fits, and return whether any result is outstanding."""
        for task in sorted(self.placement.start(), key=self.runs_in_caller):  # the workers get theirs first
            task.tries += 1
            task.started = time.monotonic()
            future = self._run_in_caller(task) if self.runs_in_caller(task) else self._start_on_worker(task)
            self._futures[future] = task
        return bool(self._futures)

    def _retry(self, task: Task, error: BaseException) -> LostJob | None:
        if isinstance(error, self.worker_deaths):
            if task.tries >= MAX_TRIES:
                return LostJob(f"its worker process died {MAX_TRIES} times (killed or out of memory)")
        elif not is_out_of_memory(error):
            raise error
        elif task.tries > 1:
            return LostJob(f"it ran out of memory, also when it ran alone ({one_line(error) or 'MemoryError'})")
        task.needs = replace(task.needs, alone=True)
        self.submit(task)
        return None

    def _run_in_caller(self, task: Task) -> Future[Any]:
        if task.needs.gpu:  # it sees all GPUs, on which idle workers hold their networks and CUDA contexts
            self._retire([worker for worker in self._idle_workers() if worker.gpu is not None], spare=0)
        self._retire(self._idle_workers(), self._spare_memory(task))
        return _call_now(task)

    def _start_on_worker(self, task: Task) -> Future[Any]:
        call = task.prepare()
        gpu = self.placement.gpu_of.get(task)
        idle = self._idle_workers()
        is_retry = task.tries > 1
        chosen = None if is_retry else next((worker for worker in idle if worker.gpu == gpu), None)
        self._retire([worker for worker in idle if worker is not chosen], self._spare_memory(task))
        if chosen is not None:
            with contextlib.suppress(BrokenProcessPool):  # it died while it was idle
                return chosen.start(call)
            self._retire([chosen], spare=0)
        self._workers.append(_Worker(gpu))
        return self._workers[-1].start(call)

    def _idle_workers(self) -> list["_Worker"]:
        return [worker for worker in self._workers if not worker.is_busy]

    def _spare_memory(self, task: Task) -> int:
        """Return the bytes that idle workers may keep while a task runs: none if it has failed before."""
        return 0 if task.tries > 1 else self.resources.memory - self.placement.memory_in_use

    def _retire(self, idle: list["_Worker"], spare: int) -> None:
        """End the idle workers that do not fit into `spare` bytes; they still hold the networks that they loaded."""
        for worker in idle:
            spare -= worker.memory()
            if spare <= 0:
                self._workers.remove(worker)
                worker.pool.shutdown()


def _call_now(task: Task) -> Future[Any]:
    future: Future[Any] = Future()
    try:
        call = task.prepare()
        future.set_result(call())
    except (MemoryError, RuntimeError, ValueError) as error:
        if not is_out_of_memory(error):
            raise
        future.set_exception(MemoryError(one_line(error)))  # without the traceback, which keeps tensors alive
    return future


class _Worker:
    """A process in a pool of its own, so that its death breaks no other task. With a GPU, it sees only that one."""

    def __init__(self, gpu: str | None) -> None:
        self.gpu = gpu
        self.pool = ProcessPoolExecutor(1, mp_context=_SPAWN, initializer=_exit_with_parent)
        with with_variables({} if gpu is None else {"CUDA_VISIBLE_DEVICES": gpu}):
            self._pid = self.pool.submit(os.getpid)  # starts the process
        self.latest: Future[Any] = self._pid

    @property
    def is_busy(self) -> bool:
        return not self.latest.done()

    def start(self, call: Callable[[], Any]) -> Future[Any]:
        self.latest = self.pool.submit(call)
        return self.latest

    def memory(self) -> int:
        with contextlib.suppress(BrokenProcessPool, psutil.Error):
            return int(psutil.Process(self._pid.result()).memory_info().rss)
        return 0

    def send(self, number: signal.Signals) -> None:
        with contextlib.suppress(BrokenProcessPool, ProcessLookupError):
            os.kill(self._pid.result(), number)


def local_resources(workers: int, device: str) -> Resources:
    """Return what this process may use, within the limits of its cgroup and its Slurm job.

    Args:
        workers: The largest number of jobs at a time. It may exceed the number of cores.
        device: With "cuda", all visible GPUs are used.
    """
    gpus = limits.visible_gpus() if device == "cuda" else {}
    return Resources(
        workers=workers,
        cpus=max(workers, limits.available_cpus()),
        memory=limits.available_memory(),
        gpus=tuple(gpus)[:workers],
        gpu_memory=min(gpus.values(), default=0),
    )


def _exit_with_parent() -> None:
    # Workers of a killed parent would otherwise wait for jobs forever, and keep their memory.
    parent = multiprocessing.parent_process()
    assert parent is not None

    def exit_after_parent() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=exit_after_parent, daemon=True).start()
