"""Map a function over jobs: in this process, in worker processes, or on a Ray cluster."""

import contextlib
import functools
import multiprocessing
import os
import threading
import warnings
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, ThreadPoolExecutor, wait
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Generic, Literal, TypeVar

from oasis.errors import UserError

Job = TypeVar("Job")
Result = TypeVar("Result")
Engine = Literal["local", "ray"]
# How often a job may lose its worker before it is given up.
MAX_TRIES = 3
_LOST_MESSAGE = f"its worker process died {MAX_TRIES} times (killed or out of memory)"
# A forked child of a process with threads (OpenCV, torch) can hang.
_SPAWN = multiprocessing.get_context("spawn")


class LostJob(Exception):
    """A job whose worker died every time."""


def run_jobs(
    function: Callable[[Job], Result],
    jobs: Sequence[Job],
    *,
    workers: int = 1,
    engine: Engine = "local",
    device: str = "cpu",
) -> Iterator[tuple[int, Result | LostJob]]:
    """Yield (job index, result) in order of completion. A job whose worker dies is retried, then gives `LostJob`.

    `function` and `jobs` must be picklable unless `workers` is 1 and `engine` "local", which stays in this process.
    What `function` raises is raised here. Ray joins the cluster of `RAY_ADDRESS`, else one that runs on this machine,
    else it starts one of `workers`. On a cluster every job whose `device` is a GPU has one to itself.
    """
    if engine == "ray":
        return _run_on_ray(function, jobs, workers, device)
    if workers == 1:
        return enumerate(map(function, jobs))
    return _run_in_processes(function, jobs, workers)


def _run_in_processes(
    function: Callable[[Job], Result], jobs: Sequence[Job], workers: int
) -> Iterator[tuple[int, Result | LostJob]]:
    waiting = deque(range(len(jobs)))
    tries = Counter[int]()
    running: dict[Future[Result | LostJob], int] = {}
    processes = _Workers(function, min(workers, len(jobs)))
    with contextlib.closing(processes), ThreadPoolExecutor(workers) as threads:
        while waiting or running:
            while waiting and len(running) < workers:  # no more, because jobs and results may be large
                number = waiting.popleft()
                tries[number] += 1
                running[threads.submit(processes.run, jobs[number])] = number
            for done in wait(running, return_when=FIRST_COMPLETED).done:
                number = running.pop(done)
                result = done.result()
                if isinstance(result, LostJob) and tries[number] < MAX_TRIES:
                    waiting.append(number)  # requeue rather than retry in the thread: Ctrl-C also kills workers
                else:
                    yield number, result


class _Workers(Generic[Job, Result]):
    """Worker processes, each in its own pool, so that a dying worker does not break other jobs."""

    def __init__(self, function: Callable[[Job], Result], count: int) -> None:
        self._function = function
        self._idle = [process_pool(1) for _ in range(count)]

    def run(self, job: Job) -> Result | LostJob:
        """Run a job on an idle worker, which must exist, and replace the worker if it dies."""
        process = self._idle.pop()
        try:
            return process.submit(self._function, job).result()
        except BrokenProcessPool:
            process = process_pool(1)
            return LostJob(_LOST_MESSAGE)
        finally:
            self._idle.append(process)

    def close(self) -> None:
        for process in self._idle:
            process.shutdown()


def process_pool(workers: int) -> ProcessPoolExecutor:
    """Return a reusable pool of worker processes, which start on demand."""
    return ProcessPoolExecutor(workers, mp_context=_SPAWN, initializer=_exit_with_parent)


def _exit_with_parent() -> None:
    # Workers of a killed parent would otherwise wait for jobs forever, and keep their memory.
    parent = multiprocessing.parent_process()
    assert parent is not None

    def exit_after_parent() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=exit_after_parent, daemon=True).start()


def _run_on_ray(
    function: Callable[[Job], Result], jobs: Sequence[Job], workers: int, device: str
) -> Iterator[tuple[int, Result | LostJob]]:
    try:
        import ray
        from ray.exceptions import (
            LocalRayletDiedError,
            NodeDiedError,
            ObjectLostError,
            OutOfMemoryError,
            WorkerCrashedError,
        )
    except ImportError as error:
        raise UserError("--engine ray needs the package ray: pip install 'oasis-vsr[ray]'") from error
    started = not ray.is_initialized()
    if started:
        join_or_start_ray(workers)
    working_directory = Path.cwd()

    @functools.wraps(function)  # Ray calls its workers by the function's name
    def run_in_working_directory(job: Job) -> Result:
        with contextlib.chdir(working_directory):  # workers have other working directories; relative paths must hold
            return function(job)

    gpus = int(device.startswith("cuda"))
    try:
        if gpus > ray.cluster_resources().get("GPU", 0):
            warnings.warn("the Ray cluster has no GPU yet; --device cuda will wait for one", stacklevel=2)
        # Without retries, because Ray would repeat a job that runs out of memory forever.
        remote = ray.remote(num_cpus=1, num_gpus=gpus, max_retries=0)(run_in_working_directory)
        tries = dict.fromkeys(range(len(jobs)), 1)
        running = {remote.remote(job): number for number, job in enumerate(jobs)}
        while running:
            (done,), _ = ray.wait(list(running))
            number = running.pop(done)
            try:
                result = ray.get(done)
            except (WorkerCrashedError, OutOfMemoryError, NodeDiedError, LocalRayletDiedError, ObjectLostError):
                if tries[number] < MAX_TRIES:
                    tries[number] += 1
                    running[remote.remote(jobs[number])] = number
                    continue
                result = LostJob(_LOST_MESSAGE)
            yield number, result
    finally:
        if started:
            ray.shutdown()


def join_or_start_ray(workers: int) -> None:
    """Join a Ray cluster or start one. Raises UserError if RAY_ADDRESS does not respond, or a token is required."""
    import ray

    address = os.environ.get("RAY_ADDRESS")
    if address == "local":  # left to Ray, the new cluster would listen on all interfaces
        start_local_ray(workers)
        return
    try:
        ray.init("auto", log_to_driver=False)
    except (ConnectionError, ray.exceptions.RayError) as error:
        if _wants_token(error):
            raise UserError(
                "the Ray cluster requires a token: set RAY_AUTH_MODE=token and set RAY_AUTH_TOKEN to the output of "
                "`ray get-auth-token` on its head node, or set RAY_AUTH_MODE=disabled if it was started without one"
            ) from error
        if not isinstance(error, ConnectionError):
            raise
        if address:
            raise UserError(
                f"RAY_ADDRESS is {address!r}, but no Ray cluster responds there; correct or unset it"
            ) from error
        start_local_ray(workers)


def _wants_token(error: BaseException | None) -> bool:
    """Return whether an error means that an authentication token is missing or wrong.

    Ray raises AuthenticationError for a missing token. A rejected token appears as a connection error, which only the
    text of its cause identifies.
    """
    while error:
        if type(error).__name__ == "AuthenticationError" or "authenticat" in str(error).lower():
            return True
        error = error.__cause__ or error.__context__
    return False


def start_local_ray(workers: int) -> None:
    """Start Ray for this machine alone."""
    import ray
    from ray._private import ray_constants

    # On Linux Ray listens on all interfaces, even if told to use 127.0.0.1, unless it thinks that there is no other
    # machine.
    cluster_allowed = ray_constants.ENABLE_RAY_CLUSTER
    ray_constants.ENABLE_RAY_CLUSTER = False
    try:
        ray.init("local", num_cpus=workers, include_dashboard=False, log_to_driver=False)
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = cluster_allowed
