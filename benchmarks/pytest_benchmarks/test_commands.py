"""Time our commands as a user types them, from start to exit. Times are recorded, not asserted."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from oasis.data.builtin import render_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor

TRACE = Path(__file__).resolve().parents[2] / "reports" / "traces" / "dove-720p.trace"
BENCH = "bench --methods bicubic,tiny --metrics psnr,ssim --no-timing --out out"
COMMANDS = {
    "profile": "profile --out out",
    "bench": BENCH,
    "score": "score clip.mkv clip.mkv --metrics psnr,ssim --out out",
    "flops": "flops --model tiny --time --size 5x48x80",
    "memory": "memory --model dove.trace --gpu a100",
    "upscale": "upscale clip.mkv out/clip.mp4 --model tiny",
}
REPEATS = {"bench": BENCH, "report": "report --folder out"}
"""Commands on the folder of a finished benchmark."""


def run(command: str, folder: Path) -> None:
    subprocess.run([sys.executable, "-m", "oasis", *command.split()], cwd=folder, check=True, capture_output=True)


@pytest.mark.parametrize("name", COMMANDS)
def test_first_run(benchmark: BenchmarkFixture, name: str, tmp_path: Path) -> None:
    shutil.copy(TRACE, tmp_path / "dove.trace")
    frames = render_clip("chelsea-zoom", frames=9, height=96, width=128).hr
    write_clip(tmp_path / "clip.mkv", frames_to_tensor(frames), fps=25)

    def remove_results() -> None:
        shutil.rmtree(tmp_path / "out", ignore_errors=True)

    benchmark.pedantic(run, (COMMANDS[name], tmp_path), setup=remove_results, rounds=3)


@pytest.mark.parametrize("name", REPEATS)
def test_second_run(benchmark: BenchmarkFixture, name: str, tmp_path: Path) -> None:
    run(BENCH, tmp_path)
    benchmark.pedantic(run, (REPEATS[name], tmp_path), rounds=3)
