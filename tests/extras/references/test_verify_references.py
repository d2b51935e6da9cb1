"""`oasis verify --references`, the fixture for pytest, and traces of attention, as people use them."""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import numpy as np
import pytest
import torch
from drifting import draw_run
from PIL import Image
from torch import nn

from oasis import cli, heads
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.extras.references import runs

ROOT = Path(__file__).parents[3]
LIGHT = """
import sys
for name in ("torch", "pandas", "scipy", "matplotlib", "imageio_ffmpeg", "einops", "cv2", "skimage"):
    sys.modules[name] = None  # importing it is an error
from oasis import cli
sys.exit(cli.main(sys.argv[1:]))
"""
TEST = """
import os
import numpy as np

def test_hiker(oasis_references):
    frames = np.load(os.environ["RUN"])
    oasis_references.check(frames, "wan/hiker")
"""


@pytest.fixture
def folders(tmp_path: Path) -> Path:
    """Three references of two prompts, and new videos that are as good."""
    for prompt, name in enumerate(("hiker", "wan/noodles")):
        (tmp_path / "refs" / name).mkdir(parents=True)
        for seed in range(3):
            np.save(tmp_path / "refs" / name / f"{seed}.npy", draw_run(seed, 1.0, prompt))
        (tmp_path / "new" / name).parent.mkdir(parents=True, exist_ok=True)
        np.save(tmp_path / "new" / f"{name}.npy", draw_run(9, 1.0, prompt))
    return tmp_path


def spoil(path: Path) -> None:
    frames = np.load(path)
    frames[4] = 0
    np.save(path, frames)


def verify(folders: Path, *options: str) -> int:
    arguments = ["verify", "--references", str(folders / "refs"), str(folders / "new"), "--out", str(folders / "out")]
    return cli.main([*arguments, *options])


@pytest.mark.slow
def test_answers_and_statuses(folders: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert verify(folders) == 0
    assert capsys.readouterr().out.splitlines()[-1].startswith("noise: 2 prompts")
    assert not (folders / "out").exists()
    (folders / "refs/hiker/0.npy").unlink()
    assert verify(folders) == 2
    assert capsys.readouterr().out.splitlines()[-1].startswith("too few references: record 1 ")
    spoil(folders / "new/wan/noodles.npy")
    assert verify(folders) == 1
    lines = capsys.readouterr().out.splitlines()
    assert "frame 4, in the whole frame" in lines[1]
    assert lines[-2] == str(folders / "out/changed.png")
    assert lines[-1] == "changed: 1 of 2 prompts differs by more than noise (wan/noodles)"
    with Image.open(folders / "out/changed.png") as image:
        left, middle, right = np.split(np.asarray(image)[30:-10, : image.width // 3 * 3], 3, axis=1)
    assert left[..., :3].mean() > 60 and middle[:, 10:-10].mean() < 5  # the reference, and the black frame
    assert (right[:, 10:-10, 0].astype(int) - right[:, 10:-10, 2]).mean() > 80  # orange all over


@pytest.mark.slow
def test_answers_for_programs(folders: Path, capsys: pytest.CaptureFixture[str]) -> None:
    spoil(folders / "new/hiker.npy")
    assert verify(folders, "--json") == 1
    record = json.loads(capsys.readouterr().out)
    assert (record["answer"], record["status"], record["picture"]) == ("changed", 1, str(folders / "out/changed.png"))
    assert record["prompts"][0]["begins"] == {"first_frame": 4, "last_frame": 4, "region": "the whole frame"}
    os.rename(folders / "refs/wan", folders / "refs/a|b")
    os.rename(folders / "new/wan", folders / "new/a|b")
    assert verify(folders, "--markdown") == 1
    table = [line for line in capsys.readouterr().out.splitlines() if line.startswith("|")]
    assert len(table) == 4 and table[2].startswith(r"| a\|b/noodles | **noise** | 3 |")


@pytest.mark.slow
def test_it_takes_a_few_small_packages(folders: Path) -> None:
    spoil(folders / "new/hiker.npy")
    command = [sys.executable, "-c", LIGHT, "verify", "--references", "refs", "new", "--out", "out"]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=folders, env=environment, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (1, "")
    assert "changed: 1 of 2" in done.stdout and (folders / "out/changed.png").exists()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--gt", "refs"], "--gt"),
        (["new"], "(new)"),
        (["--metrics", "psnr"], "--metrics psnr: "),
    ],
)
def test_options_of_other_comparisons_are_refused(
    options: list[str], message: str, folders: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(folders)
    assert verify(folders, *options) == 2
    assert message in capsys.readouterr().err


@pytest.mark.slow
def test_the_fixture_records_and_judges(folders: Path) -> None:
    (folders / "test_wan.py").write_text(TEST)
    (folders / "pytest.ini").write_text("[pytest]\noasis_references = known\n")

    def run(path: str, *options: str) -> tuple[int, str]:
        command = [sys.executable, "-m", "pytest", "-q", "-p", "pytest_oasis", "-p", "no:cacheprovider", *options]
        environment = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "RUN": path}
        done = subprocess.run(command, cwd=folders, env=os.environ | environment, capture_output=True, text=True)
        return done.returncode, done.stdout

    status, output = run("refs/hiker/0.npy")
    assert status == 1 and "too few references: record 3 more" in output and "pytest --record-references" in output
    status, output = run("refs/hiker/0.npy", "--record-references")
    assert status == 0 and output.count(": recorded") == 1
    status, output = run("refs/hiker/0.npy", "--try-faults")  # as of a pipeline that gives the same bits every time
    assert status == 0 and "1 reference catches" in output and "and misses 0" in output
    (recorded,) = (folders / "known/wan/hiker").iterdir()
    assert runs.sketch_video(recorded).sha256 == runs.sketch_video(folders / "refs/hiker/0.npy").sha256
    for number in (1, 2):  # runs of any kind may lie there
        shutil.copy(folders / f"refs/hiker/{number}.npy", recorded.parent)
    assert run("new/hiker.npy")[0] == 0
    spoil(folders / "new/hiker.npy")
    status, output = run("new/hiker.npy")
    assert status == 1 and "only frame 4" in output and "changed.png" in output


def test_pytest_finds_the_fixture_by_itself() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert project["entry-points"]["pytest11"] == {"oasis": "pytest_oasis"}


class Attending(nn.Module):
    """A layer of attention, with the usual scale or another."""

    def __init__(self, scale: float | None) -> None:
        super().__init__()
        self.project, self.scale = nn.Linear(8, 24), scale

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        query, key, value = (part[:, None] for part in self.project(x).chunk(3, dim=-1))
        return x + nn.functional.scaled_dot_product_attention(query, key, value, scale=self.scale)[:, 0]


def test_the_first_layer_that_attends_otherwise_is_named(folders: Path, capsys: pytest.CaptureFixture[str]) -> None:
    clip = torch.randn(1, 2 * 3 * 4, 8, generator=torch.Generator().manual_seed(0))

    def write_trace(path: Path, seed: int, other: int | None = None) -> None:
        torch.manual_seed(0)
        model = nn.Sequential(*(Attending(0.1 if number == other else None) for number in range(4)))
        trace = heads.AttentionTrace()
        noise = torch.randn(clip.shape, generator=torch.Generator().manual_seed(seed))
        with torch.no_grad(), heads.watch(model, trace, tokens={"video": (2, 3, 4)}):
            model(clip + 1e-4 * noise)
        trace.write(path)

    for seed in range(3):
        write_trace(folders / f"refs/hiker/{seed}.attention.npz", seed)
    write_trace(folders / "new/hiker.attention.npz", 5, other=2)
    spoil(folders / "new/hiker.npy")
    assert verify(folders) == 1
    assert "step 0, layer 2 (2)" in capsys.readouterr().out.splitlines()[0]


@pytest.mark.slow
def test_a_metric_adds_its_distance_between_videos(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def write(name: str, frames: np.ndarray) -> None:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        write_clip(tmp_path / name, torch.from_numpy(frames).permute(0, 3, 1, 2), FPS)

    for seed in range(4):
        write(f"refs/hiker/{seed}.mkv", draw_run(seed))
    for frames, status, (least, most) in ((draw_run(9), 0, (0.5, 2)), (draw_run(9) // 4, 1, (5, 20))):
        write("new/hiker.mkv", frames)
        assert verify(tmp_path, "--metrics", "gmsd", "--json") == status
        (prompt,) = json.loads(capsys.readouterr().out)["prompts"]
        assert least < prompt["times"]["gmsd@pyiqa"] < most
