"""`tox -e bench` on a machine that can download, rehearsed against a mirror on loopback.

LPIPS and Real-ESRGAN have their real weights; DOVER is a stand-in (connected/sitecustomize.py). tox creates its
environment as usual but installs nothing into it: it gets the packages of the running one through `PYTHONPATH`.
"""

import functools
import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import skimage.data
from PIL import Image

from oasis.benchmark.folder_checks import WORK_ENTRIES
from oasis.core.files.dataframes import read_csv
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.data.weights import WEIGHTS

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
NETWORK = "realesr-general-x4v3"
DOVER_ON_THE_HUB = "/hub/teowu/DOVER/resolve/main/DOVER.pth"
RAW_SCORES_OF_THE_DEMO = [-0.0788, 0.1483]


class Mirror(SimpleHTTPRequestHandler):
    def end_headers(self) -> None:
        self.send_header("X-Repo-Commit", "0" * 40)  # the Hub's client requires both
        self.send_header("ETag", '"0"')
        super().end_headers()

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        if self.command == "GET":
            self.server.answered.append((self.path, int(code)))

    def log_error(self, *_: object) -> None: ...


@pytest.fixture
def mirror(tmp_path: Path, published: Callable[..., Path]) -> Iterator[ThreadingHTTPServer]:
    """Serve real weights, and the stand-ins; `answered` lists the path and status of each request."""
    served = tmp_path / "mirror"
    dover = served / DOVER_ON_THE_HUB.lstrip("/")
    dover.parent.mkdir(parents=True)
    real = published("alexnet", "dists", NETWORK)
    for weight in (WEIGHTS["alexnet"], WEIGHTS["dists"], WEIGHTS[NETWORK], WEIGHTS[NETWORK].instead):
        if weight and (real / weight.file).exists():
            (served / weight.file).symlink_to(real / weight.file)
    (tmp_path / "DOVER.pth").write_bytes(b"stands in for 240 MB")
    dover.symlink_to(tmp_path / "DOVER.pth")
    write_clip(tmp_path / "17734.mp4", frames_to_tensor(np.zeros((2, 224, 224, 3), np.uint8)), 25)
    (served / "17734.mp4").symlink_to(tmp_path / "17734.mp4")
    with ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Mirror, directory=served)) as server:
        server.answered = []
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def run_tox(folder: Path, mirror: ThreadingHTTPServer, raw_scores: list[float]) -> pd.DataFrame:
    """Run the benchmark to its end, and return the network's scores by metric."""
    (folder / "raw.json").write_text(json.dumps(raw_scores))
    address = f"http://127.0.0.1:{mirror.server_port}"
    packages = [Path(__file__).with_name("connected"), ROOT, *(path for path in sys.path if path.endswith("-packages"))]
    command = [sys.executable, "-m", "tox", "-e", "bench", f"--workdir={folder / 'tox'}", "--skip-pkg-install"]
    command += ["--no-list-dependencies", "-x", f"testenv:bench.set_env=PYTHONPATH={':'.join(map(str, packages))}"]
    command += ["-x", "testenv:bench.deps=", "-x", "testenv:bench.commands_pre="]
    command += ["--", f"--data={folder / 'clips'}", f"--methods=bicubic,{NETWORK}", f"--out={folder / 'out'}"]
    command += [f"--work={folder / 'scratch'}", "--workers=1", "--device=cpu", "--no-timing"]
    environment = {
        **{name: os.environ[name] for name in ("PATH", "OMP_NUM_THREADS")},
        **{"VIRTUALENV_NO_SEED": "1", "PIP_NO_INDEX": "1", "HOME": str(folder), "OASIS_STAND_INS": str(folder)},
        **{"OASIS_MIRROR": address, "HF_ENDPOINT": f"{address}/hub", "OASIS_WEIGHTS": str(folder / "weights")},
    }
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert not (folder / "other-hosts.txt").exists()
    (path,) = (folder / "out" / "results" / "measured").glob(f"{NETWORK}-*.csv")
    rows = read_csv(path)
    return rows.set_index(rows["measure"].str.partition("@")[0])


def test_tox_downloads_checks_and_ends_with_a_leaderboard(tmp_path: Path, mirror: ThreadingHTTPServer) -> None:
    (tmp_path / "clips" / "cat").mkdir(parents=True)
    for number in range(3):
        frame = skimage.data.chelsea()[80:176, 130 + 2 * number : 258 + 2 * number]
        Image.fromarray(frame).save(tmp_path / "clips" / "cat" / f"{number:08d}.png")
    scratch = tmp_path / "scratch"
    users_files = [scratch / "features" / "vgg.npy", scratch / "pytest.ini"]
    for path in users_files:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("mine")

    scores = run_tox(tmp_path, mirror, raw_scores=[0.2, -0.1])  # a machine on which DOVER computes wrongly
    assert 0 < scores.loc["lpips", "value"] < 1 and scores.loc["psnr", "value"] > 20
    assert scores.loc["dists", "status"] == "unavailable" and "vgg16" in scores.loc["dists", "reason"]
    assert scores.loc["dover", "status"] == "unavailable" and "0.6930" in scores.loc["dover", "reason"]
    assert (tmp_path / "weights" / "DOVER.pth").exists() and (tmp_path / "out" / "index.html").exists()

    scores = run_tox(tmp_path, mirror, RAW_SCORES_OF_THE_DEMO)
    assert scores.loc["dover", "value"] == pytest.approx(0.693, abs=1e-3)
    assert "0.6929" in (tmp_path / "out" / "leaderboard.md").read_text()
    downloads = [path for path, status in mirror.answered if status == 200 and path != "/17734.mp4"]
    assert DOVER_ON_THE_HUB in downloads and len(downloads) == len(set(downloads)) == 4
    assert [path.read_text() for path in users_files] == ["mine", "mine"]
    declared = {path.name for pattern in WORK_ENTRIES for path in scratch.glob(pattern)}
    assert {path.name for path in scratch.glob("[!.]*")} - declared == {"features", "pytest.ini"}
