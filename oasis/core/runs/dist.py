"""Map a function over jobs: in this process, in worker processes, or on a Ray cluster."""

import contextlib
import functools
import os
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal, TypeVar

from oasis.core.runs import with_variables
from oasis.core.runs.executor import Executor, LostJob, Task, local_resources
from oasis.core.runs.placement import Needs, Placement, Resources
from oasis.errors import UserError

Job = TypeVar("Job")
Result = TypeVar("Result")
Engine = Literal["local", "ray"]
RAY_STARTS = 3


def run_jobs(
    function: Callable[[Job], Result],
    jobs: Sequence[Job],
    *,
    workers: int = 1,
    engine: Engine = "local",
    device: str = "cpu",
    needs: Sequence[Needs] | None = None,
) -> Iterator[tuple[int, Result | LostJob]]:
    """Yield (job index, result) in order of completion. For retries and errors, see `Executor.results`.

    Args:
        function: Called with each job. Both must be picklable unless they stay in this process.
        jobs: The arguments. Each is read only when its job starts, so a lazy sequence may be larger than memory.
        workers: The largest number of local processes. One stays in this process.
        engine: See `open_executor`.
        device: With "cuda", all visible GPUs are used.
        needs: What each job occupies. By default one core or, on a CUDA device, one GPU.
    """
    if workers == 1 and engine == "local" and needs is None:
        yield from enumerate(map(function, jobs))
        return
    needs = needs or [Needs(gpu=device.startswith("cuda"))] * len(jobs)
    with open_executor(engine, local_resources(workers, device)) as executor:
        for number in range(len(jobs)):
            executor.submit(_JobTask(function, needs[number], number, jobs))
        yield from ((task.priority, result) for task, result in executor.results())


@dataclass(eq=False)
class _JobTask(Task):
    """Calls a function with the job whose index is the task's priority."""

    call: Callable[..., Any]
    jobs: Sequence[Any]

    def prepare(self) -> Callable[[], Any]:
        return functools.partial(self.call, self.jobs[self.priority])


def open_executor(engine: Engine, resources: Resources) -> contextlib.closing[Executor]:
    """Return an executor, as a context manager.

    Args:
        engine: Ray joins the cluster of `RAY_ADDRESS`, or else one that runs on this machine, or else starts one.
        resources: Those of this machine.
    """
    return contextlib.closing(RayExecutor(resources) if engine == "ray" else Executor(resources))


class RayExecutor(Executor):
    """Hands tasks and their needs to Ray, which places them. `resources` describes the largest node.

    Each GPU gets an actor, which keeps its networks loaded from task to task.
    """

    def __init__(self, local: Resources) -> None:
        # Under `uv run`, Ray would upload the working directory, which the nodes already share.
        os.environ.setdefault("RAY_ENABLE_UV_RUN_RUNTIME_ENV", "0")
        try:
            import ray
        except ImportError as error:
            raise UserError("--engine ray needs the package ray: pip install 'oasis-vsr[ray]'") from error
        self._has_connected = not ray.is_initialized()
        if self._has_connected:
            join_or_start_ray(local.workers)
        self._nodes = [node for node in ray.nodes() if node["Alive"] and node["Resources"].get("CPU")]
        self._references: dict[Future[Any], Any] = {}
        self._actors: list[_GpuActor] = []
        largest = self._largest_node(gpu=bool(local.gpus))
        cpus = int(largest["CPU"])
        node = replace(
            local,
            workers=cpus,
            cpus=cpus,
            memory=int(largest.get("memory", local.memory)),
            gpus=tuple(map(str, range(int(largest.get("GPU", 0))))) if local.gpus else (),
            machines=max(1, ray.cluster_resources().get("CPU", 0) / cpus),
        )
        super().__init__(node)
        self.placement = _Backlog(node)
        self.worker_deaths = (
            ray.exceptions.LocalRayletDiedError,
            ray.exceptions.NodeDiedError,
            ray.exceptions.ObjectLostError,
            ray.exceptions.OutOfMemoryError,
            ray.exceptions.RayActorError,
            ray.exceptions.WorkerCrashedError,
        )

    def on_every_node(self, call: Callable[[], Result]) -> Iterator[tuple[str, Result]]:
        """Yield the host name of each node and what a call returns there. Raises UserError if the call fails."""
        import ray
        from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

        references = [
            _remote(call, num_cpus=0, scheduling_strategy=NodeAffinitySchedulingStrategy(node["NodeID"], soft=False))
            for node in self._nodes
        ]
        for node, reference in zip(self._nodes, references, strict=True):
            try:
                yield node["NodeManagerHostname"], ray.get(reference)
            except ray.exceptions.RayError as error:
                raise UserError(
                    f"the Ray node {node['NodeManagerHostname']} cannot run jobs ({str(error).splitlines()[-1]}); "
                    f"every node needs this version of OASIS, and {Path.cwd()} on shared storage"
                ) from error

    def runs_in_caller(self, task: Task) -> bool:
        """Return whether a task runs in this process."""
        return task.needs.in_caller

    def close(self) -> None:
        """Cancel the running tasks, and leave the cluster unless the caller had joined it."""
        import ray

        self._end_actors(self._actors)
        for future, reference in list(self._references.items()):
            if not future.done():
                ray.cancel(reference, force=True)
        if self._has_connected:
            ray.shutdown()

    def _largest_node(self, *, gpu: bool) -> Mapping[str, float]:
        offers = [node["Resources"] for node in self._nodes if not gpu or node["Resources"].get("GPU")]
        return max(offers, key=lambda offer: (offer["CPU"], offer.get("memory", 0)), default={"CPU": 1})

    def _end_actors(self, actors: Sequence["_GpuActor"]) -> None:
        import ray

        self._actors = [actor for actor in self._actors if actor not in actors]
        for actor in actors:
            ray.kill(actor.handle)

    def _start_tasks(self) -> bool:
        is_running = super()._start_tasks()
        waits_for_gpu = any(needs.gpu and needs.alone for needs in self.placement.running.values())
        if waits_for_gpu or not all(actor.started.done() for actor in self._actors):
            self._end_actors([actor for actor in self._actors if actor.latest.done()])
        return is_running

    def _run_in_caller(self, task: Task) -> Future[Any]:
        if task.needs.gpu:  # this machine may be a node
            self._end_actors(self._actors)
        return super()._run_in_caller(task)

    def _start_on_actor(self, task: Task) -> Future[Any]:
        # After an error, the process may be dead, or may hold the tensors that exhausted its GPU.
        self._end_actors([actor for actor in self._actors if actor.latest.done() and actor.latest.exception()])
        actor = next((actor for actor in self._actors if actor.latest.done()), None)
        if actor is None:
            self._actors.append(actor := _GpuActor())
        return actor.start(task.prepare())

    def _start_on_worker(self, task: Task) -> Future[Any]:
        needs = task.needs
        node = self._largest_node(gpu=needs.gpu)
        if needs.gpu and "GPU" not in node:
            warnings.warn("the Ray cluster has no GPU yet; --device cuda will wait for one", stacklevel=2)
        if needs.gpu and not needs.alone:
            return self._start_on_actor(task)
        reference = _remote(
            task.prepare(),
            num_cpus=node["CPU"] if needs.alone else min(needs.cpus, node["CPU"]),
            num_gpus=int(needs.gpu),
            memory=int(min(needs.memory, node.get("memory", 0))) or None,
        )
        future: Future[Any] = reference.future()
        self._references[future] = reference
        future.add_done_callback(self._references.pop)
        return future

    def _retry(self, task: Task, error: BaseException) -> LostJob | None:
        return super()._retry(task, getattr(error, "cause", None) or error)  # Ray's wrapper prints a traceback


class _GpuActor:
    """A process that holds one GPU of the cluster. It reserves no core, so that an idle one blocks no CPU task."""

    def __init__(self) -> None:
        import ray

        self.handle: Any = ray.remote(num_gpus=1, num_cpus=0)(_Caller).remote()
        self.started: Future[Any] = self.handle.call.remote(os.getpid, Path.cwd(), {}).future()
        self.latest = self.started

    def start(self, call: Callable[[], Any]) -> Future[Any]:
        self.latest = self.handle.call.remote(call, Path.cwd(), _variables()).future()
        return self.latest


class _Caller:
    def call(self, call: Callable[[], Result], folder: Path, variables: Mapping[str, str]) -> Result:
        return _call_in(call, folder, variables)


class _Backlog(Placement[Task]):
    """Holds back all but a task for each GPU and two for each core, because Ray knows no priorities."""

    def fits(self, needs: Needs) -> bool:
        import ray

        running = list(self.running.values())
        if any(job.in_caller for job in (needs, *running)):  # this machine may be a node, and the task may be timed
            return not running
        offered = ray.cluster_resources()
        capacity = offered.get("GPU", 1) if needs.gpu else 2 * offered.get("CPU", 1)
        return bool(sum(job.gpu == needs.gpu for job in running) < capacity)


def _variables() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name.startswith("OASIS_")}


def _remote(call: Callable[[], Any], **options: Any) -> Any:
    """Start a call on Ray, with the working directory and the OASIS_* variables of this process."""
    import ray

    name = getattr(getattr(call, "func", call), "__name__", "oasis")  # Ray calls its workers by it
    # CUDA reads CUDA_VISIBLE_DEVICES once, so a reused process would stay on its first GPU, and keep memory there.
    function = ray.remote(max_calls=1)(_call_on_gpu) if options.get("num_gpus") else ray.remote(_call_in)
    # Without retries, because Ray would repeat a job that runs out of memory forever.
    return function.options(name=name, max_retries=0, **options).remote(call, Path.cwd(), _variables())


def _call_in(call: Callable[[], Result], folder: Path, variables: Mapping[str, str]) -> Result:
    with contextlib.chdir(folder), with_variables(variables):
        return call()


def _call_on_gpu(call: Callable[[], Result], folder: Path, variables: Mapping[str, str]) -> Result:
    """Do the same as `_call_in`. Ray registers `max_calls` once for each function."""
    return _call_in(call, folder, variables)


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

    with ray_on_loopback():
        start_ray_node(lambda: ray.init("local", num_cpus=workers, include_dashboard=False, log_to_driver=False))


def start_ray_node(start: Callable[[], object]) -> None:
    """Call a function that starts a Ray node, and repeat that if it times out. Raises UserError if it always does.

    A node gives its helper processes a fixed 15 seconds to start (ray-project/ray, issue 65983). That is too short on
    a busy machine, above all while Python compiles Ray's modules for the first time.
    """
    for _ in range(RAY_STARTS):
        try:
            start()
        except Exception as error:  # Ray raises no more specific class
            if "timed out during startup" not in str(error):
                raise
        else:
            return
    raise UserError(f"Ray timed out in {RAY_STARTS} attempts to start; wait for less load, or use --engine local")


@contextlib.contextmanager
def ray_on_loopback() -> Iterator[None]:
    """Keep the Ray nodes that start in a block off the network. Ray has no public setting for either patch."""
    from unittest import mock

    with (
        # On Linux Ray listens on all interfaces, even if told to use 127.0.0.1, unless it knows of no other machine.
        mock.patch("ray._private.ray_constants.ENABLE_RAY_CLUSTER", False),
        # Without a dashboard this server only gathers usage statistics, for which it asks cloud metadata services.
        mock.patch("ray._private.services.start_api_server", return_value=("", None)),
    ):
        yield
