import contextlib
import threading
import time
from pathlib import Path

import psutil
import pytest

from oasis.core.runs import dist
from oasis.score.execution import run
from oasis.score.request import ScoreRequest, plan


def kill_one_worker(victims: list[int], over: threading.Event) -> None:
    """Kill the first Ray worker that is seen to score a clip, however long a busy machine takes to start it."""
    while not victims and not over.is_set():
        for process in psutil.Process().children(recursive=True):
            with contextlib.suppress(psutil.Error):  # it ended meanwhile
                if "".join(process.cmdline()).startswith("ray::score"):
                    process.kill()
                    victims.append(process.pid)
                    return
        time.sleep(0.02)


@pytest.mark.slow
@pytest.mark.exhaustive
def test_two_ray_workers_one_killed_write_the_same_bytes(pairs: Path, tmp_path: Path) -> None:
    import ray

    request = ScoreRequest(outputs=pairs / "outputs", gt=pairs / "gt", metrics="psnr@rgb,ssim@y")
    run(plan(request), tmp_path / "one")
    victims: list[int] = []
    over = threading.Event()
    killer = threading.Thread(target=kill_one_worker, args=(victims, over))
    dist.start_local_ray(2)
    killer.start()
    try:
        done = run(plan(request), tmp_path / "ray", workers=2, engine="ray")
    finally:
        over.set()
        killer.join()
        ray.shutdown()
    assert victims and done.complete
    for name in ("scores.csv", "clips.csv", "summary.csv"):
        assert (tmp_path / "one" / name).read_bytes() == (tmp_path / "ray" / name).read_bytes()
