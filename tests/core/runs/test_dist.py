import contextlib
import functools
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import pytest
from messages import raises_about

from oasis.core.runs import dist
from oasis.core.runs.executor import Executor, LostJob, Task, local_resources
from oasis.core.runs.placement import Needs, Resources

pytestmark = pytest.mark.slow


def square(number: int) -> int:
    return number * number


def fail(number: int) -> int:
    raise ValueError(f"no {number}")


def die_once(folder: str) -> str:
    marks = Path(folder)
    if not (marks / "died").exists():
        (marks / "died").touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return "alive"


def sleep(folder: str) -> None:
    (Path(folder) / str(os.getpid())).touch()
    time.sleep(300)


def run_sleepers(folder: str) -> None:
    list(dist.run_jobs(sleep, [folder] * 2, workers=2))


def is_alive(process: int) -> bool:
    try:
        return Path(f"/proc/{process}/stat").read_text(encoding="ascii").rsplit(")", 1)[1].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


def soon(condition: Callable[[], bool]) -> bool:
    until = time.monotonic() + 120
    while not condition() and time.monotonic() < until:
        time.sleep(0.05)
    return condition()


def die(number: int) -> int:
    if number == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    return number


@pytest.mark.parametrize("workers", [1, 2])
def test_every_job_is_answered_once(workers: int) -> None:
    assert dict(dist.run_jobs(square, [3, 1, 2], workers=workers)) == {0: 9, 1: 1, 2: 4}


@pytest.mark.parametrize("workers", [1, 2])
def test_what_a_job_raises_is_raised(workers: int) -> None:
    with pytest.raises(ValueError, match="no 5"):
        list(dist.run_jobs(fail, [5], workers=workers))


def test_no_jobs_no_answers() -> None:
    assert list(dist.run_jobs(square, [], workers=2)) == []


def test_a_killed_worker_is_replaced(tmp_path: Path) -> None:
    assert dict(dist.run_jobs(die_once, [str(tmp_path)] * 3, workers=2)) == {0: "alive", 1: "alive", 2: "alive"}


def test_workers_that_are_killed_between_two_answers_are_replaced() -> None:
    answers = {}
    for number, answer in dist.run_jobs(square, range(6), workers=2):
        if not answers:
            for worker in multiprocessing.active_children():
                worker.kill()
                worker.join()
            time.sleep(0.2)  # until the pool has noticed
        answers[number] = answer
    assert answers == {number: number * number for number in range(6)}


def test_workers_end_when_their_parent_is_killed(tmp_path: Path) -> None:
    parent = multiprocessing.get_context("spawn").Process(target=run_sleepers, args=(str(tmp_path),))
    parent.start()
    assert soon(lambda: len(list(tmp_path.iterdir())) == 2)
    workers = [int(path.name) for path in tmp_path.iterdir()]
    assert all(map(is_alive, workers))
    parent.kill()
    parent.join()
    assert soon(lambda: not any(map(is_alive, workers)))


def test_a_job_that_always_kills_its_worker_is_lost_and_the_others_are_not() -> None:
    answers = dict(dist.run_jobs(die, [0, 1, 2, 3], workers=2))
    assert {number: answer for number, answer in answers.items() if number != 1} == {0: 0, 2: 2, 3: 3}
    assert isinstance(answers[1], LostJob)
    assert "died" in str(answers[1])


def sleep_or_wait_for_sleeper(job: tuple[str, bool]) -> None:
    folder, sleeps = job
    if sleeps:
        sleep(folder)
    assert soon(lambda: bool(os.listdir(folder)))


def test_a_run_that_is_stopped_ends_its_jobs_and_starts_none_again(tmp_path: Path) -> None:
    answers = dist.run_jobs(sleep_or_wait_for_sleeper, [(str(tmp_path), False), (str(tmp_path), True)], workers=2)
    assert next(answers) == (0, None)
    answers.close()
    (sleeper,) = os.listdir(tmp_path)
    assert not is_alive(int(sleeper))


def run_out_of_memory(job: tuple[str, str]) -> list[str]:
    """Return the jobs that run beside this one. "large" fails on its first try, and "huge" on every try."""
    folder, name = job
    is_first_try = not Path(folder, name).exists()
    with Path(folder, name).open("a") as tries:
        tries.write("x")
    if name == "huge" or (name == "large" and is_first_try):
        raise RuntimeError("CUDA out of memory")
    Path(folder, f"{name}.running").touch()
    time.sleep(0.3)
    Path(folder, f"{name}.running").unlink()
    return [path.stem for path in Path(folder).glob("*.running")]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("workers", [1, 2])
def test_a_job_that_runs_out_of_memory_is_tried_again_alone(workers: int, tmp_path: Path) -> None:
    jobs = [(str(tmp_path), name) for name in ("a", "large", "b", "huge", "c")]
    answers = dict(dist.run_jobs(run_out_of_memory, jobs, workers=workers, needs=[Needs()] * 5))
    assert answers[1] == [] and isinstance(answers[3], LostJob) and "CUDA out of memory" in str(answers[3])
    assert [len((tmp_path / name).read_text()) for _, name in jobs] == [1, 2, 1, 2, 1]


def visible_gpu(_: int) -> tuple[int, str]:
    return os.getpid(), os.environ["CUDA_VISIBLE_DEVICES"]


def test_each_declared_gpu_gets_one_worker_that_sees_only_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oasis.core.runs.limits.visible_gpus", lambda: {"3": 10**9, "GPU-a1": 10**9})
    workers = {answer for _, answer in dist.run_jobs(visible_gpu, range(12), workers=64, device="cuda")}
    assert sorted(gpu for _, gpu in workers) == ["3", "GPU-a1"]


def test_idle_workers_leave_the_gpus_before_a_task_of_the_caller_uses_them() -> None:
    with dist.open_executor("local", Resources(workers=3, cpus=3, memory=10**12, gpus=("0", "1"))) as executor:
        for number, gpu in enumerate((True, True, False)):
            executor.submit(Task(os.getpid, Needs(gpu=gpu), number))
        workers = {task.priority: pid for task, pid in executor.results()}
        script = Task(lambda: [is_alive(workers[number]) for number in range(3)], Needs(gpu=True, in_caller=True), 3)
        executor.submit(script)
        assert list(executor.results()) == [(script, [False, False, True])]


@pytest.fixture(scope="module")
def cluster() -> Iterator[None]:
    import ray

    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", os.pathsep.join(path for path in sys.path if path))  # workers import this module
        patch.setattr(ray, "init", functools.partial(ray.init, num_gpus=2))
        patch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
        dist.start_local_ray(2)
        yield
        ray.shutdown()


def test_ray_answers_every_job_although_one_of_two_workers_is_killed(tmp_path: Path, cluster: None) -> None:
    answers = dict(dist.run_jobs(die_once, [str(tmp_path)] * 4, workers=2, engine="ray"))
    assert answers == dict.fromkeys(range(4), "alive")
    assert (tmp_path / "died").exists()


def test_ray_gives_up_on_a_job_that_always_kills_its_worker(cluster: None) -> None:
    answers = dict(dist.run_jobs(die, [0, 1], workers=2, engine="ray"))
    assert answers[0] == 0
    assert isinstance(answers[1], LostJob)


def process_and_gpu(_: int) -> tuple[int, str]:
    time.sleep(0.2)
    return os.getpid(), os.environ.get("CUDA_VISIBLE_DEVICES", "")


def test_each_gpu_of_ray_has_one_process_for_its_jobs(cluster: None) -> None:
    needs = [Needs(gpu=number % 3 > 0) for number in range(9)]
    answers = dict(dist.run_jobs(process_and_gpu, range(9), engine="ray", needs=needs))
    on_gpus, on_cpus = ({answers[number] for number in answers if needs[number].gpu == gpu} for gpu in (True, False))
    assert sorted(gpu for _, gpu in on_gpus) in (["0"], ["1"], ["0", "1"])
    assert dict(on_gpus).keys().isdisjoint(dict(on_cpus))


@pytest.mark.exhaustive
def test_a_job_whose_gpu_process_died_gets_the_gpu_of_an_idle_one(tmp_path: Path, cluster: None) -> None:
    answers = dict(dist.run_jobs(die_once, [str(tmp_path)] * 4, engine="ray", needs=[Needs(gpu=True)] * 4))
    assert answers == dict.fromkeys(range(4), "alive") and (tmp_path / "died").exists()


def test_ray_is_told_before_its_import_not_to_upload_the_folder_of_uv(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setitem(sys.modules, "ray", None)
    with raises_about("package ray"):
        dist.open_executor("ray", local_resources(1, "cpu"))
    assert os.environ == {"RAY_ENABLE_UV_RUN_RUNTIME_ENV": "0"}


class LazyJobs(Sequence[int]):
    reads = 0

    def __len__(self) -> int:
        return 30

    def __getitem__(self, index: int) -> int:
        self.reads += 1
        return range(30)[index]


@pytest.mark.parametrize("engine", ["local", "ray"])
def test_jobs_are_read_only_when_they_start(engine: dist.Engine, cluster: None) -> None:
    jobs = LazyJobs()
    for finished, (number, answer) in enumerate(dist.run_jobs(square, jobs, workers=2, engine=engine)):
        assert answer == number**2
        assert jobs.reads <= finished + 4
    assert jobs.reads == 30


def test_ray_listens_on_this_machine_alone(cluster: None) -> None:
    import ray

    assert {node["NodeManagerAddress"] for node in ray.nodes()} == {"127.0.0.1"}


def test_ray_joins_a_running_cluster_before_it_starts_one(monkeypatch: pytest.MonkeyPatch) -> None:
    import ray

    calls = []

    def init(address: str, num_cpus: int | None = None, **_: object) -> None:
        calls.append((address, num_cpus))  # a running cluster refuses num_cpus
        if address == "auto":
            raise ConnectionError

    monkeypatch.setattr(ray, "init", init)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    dist.join_or_start_ray(3)
    assert calls == [("auto", None), ("local", 3)]
    monkeypatch.setenv("RAY_ADDRESS", "there:6379")
    with raises_about("RAY_ADDRESS 'there:6379'"):
        dist.join_or_start_ray(3)


WANTS_TOKEN = "RAY_AUTH_MODE=token"


@pytest.mark.parametrize("address", ["", "there:6379"])
def test_a_token_that_ray_misses_is_not_called_a_missing_cluster(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    import ray

    def refuse(*_: object, **__: object) -> None:
        raise ray.exceptions.AuthenticationError("no authentication token was found")

    monkeypatch.setattr(ray, "init", refuse)
    monkeypatch.setenv("RAY_ADDRESS", address)
    with pytest.raises(ValueError, match=WANTS_TOKEN):
        dist.join_or_start_ray(3)


def test_a_node_is_started_again_only_if_it_timed_out() -> None:
    timeout = Exception("The current node timed out during startup.")
    start = mock.Mock(side_effect=[timeout, timeout, None, *[timeout] * 3, KeyError()])
    dist.start_ray_node(start)
    assert start.call_count == 3
    with pytest.raises(ValueError, match="--engine local"):
        dist.start_ray_node(start)
    with pytest.raises(KeyError):
        dist.start_ray_node(start)


HEAD = """
import ray, sys
from oasis.core.runs import dist
dist.start_local_ray(1)
print(ray.get_runtime_context().gcs_address, flush=True)
sys.stdin.read()
"""
MEMBER = """
from ray._private import ray_constants
from oasis.core.runs import dist
ray_constants.ENABLE_RAY_CLUSTER = False  # or Ray looks for the cluster at this machine's outer address
try:
    dist.join_or_start_ray(1)
    print("joined")
except ValueError as error:
    print(error)
"""


@pytest.fixture(scope="module")
def address_of_cluster_with_token() -> Iterator[str]:
    """Start a cluster for this machine alone that wants the token "a" * 40."""
    environment = os.environ | {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": "a" * 40}
    with subprocess.Popen(
        [sys.executable, "-c", HEAD], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as head:
        assert head.stdout
        yield head.stdout.readline().strip()
        head.communicate()  # closes its input, and it ends


def test_a_real_cluster_takes_its_token_and_asks_for_it(address_of_cluster_with_token: str) -> None:
    def join(variables: dict[str, str]) -> str:
        environment = os.environ | {"RAY_ADDRESS": address_of_cluster_with_token} | variables
        return subprocess.check_output([sys.executable, "-c", MEMBER], env=environment, text=True)

    right = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": "a" * 40}
    wrong = [
        {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": "b" * 40},
        {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN_PATH": "/dev/null"},
        {"RAY_AUTH_MODE": "disabled"},
    ]
    few_retries = {"RAY_NUM_REDIS_GET_RETRIES": "3"}  # or Ray tries for 20 s before it gives up
    credentials = [right, *(variables | few_retries for variables in wrong)]
    with ThreadPoolExecutor(len(credentials)) as pool:
        accepted, *refused = pool.map(join, credentials)
    assert "joined" in accepted
    assert [WANTS_TOKEN in output for output in refused] == [True] * 3, refused


def test_a_cluster_that_is_asked_for_as_local_is_started_for_this_machine_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    import ray
    from ray._private import ray_constants

    calls = []
    monkeypatch.setattr(ray, "init", lambda address, **_: calls.append((address, ray_constants.ENABLE_RAY_CLUSTER)))
    monkeypatch.setenv("RAY_ADDRESS", "local")
    dist.join_or_start_ray(3)
    assert calls == [("local", False)]  # Ray uses 127.0.0.1 where it thinks that there is no other machine


def meet_another_process(folder: Path) -> int:
    """Stay busy until a second process runs a task, too. A worker that is free again may get the next task."""
    (folder / str(os.getpid())).touch()
    assert soon(lambda: len(os.listdir(folder)) > 1)
    return os.getpid()


@pytest.mark.exhaustive
def test_workers_that_start_early_get_the_tasks(tmp_path: Path) -> None:
    with contextlib.closing(Executor(local_resources(2, "cpu"))) as executor:
        executor.start_workers(os.getpid)
        started = {child.pid for child in multiprocessing.active_children()}
        for priority in range(4):
            executor.submit(Task(functools.partial(meet_another_process, tmp_path), Needs(), priority))
        used = {pid for _, pid in executor.results()}
    assert len(used) == 2
    assert used <= started
