"""Measure the peak memory of the commands that use worker processes, at a number of jobs and at ten times as many.

Memory is the resident size of the command and its two workers, mapped files included, sampled every 0.2 s. The exit
status is 1 if it grows by more than 20 %.

Arguments:
    --commands TEXT={commands}  which to measure
    --jobs N=2             the smaller number of clips; `oasis shards` cuts four times as many crops of 21x480x480
"""

import contextlib
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil
import torch

from oasis.cli.programs import run_script
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.train.stages import PRESETS, write_stages

MAX_GROWTH = 1.2
COMMANDS = {
    "shards": "shards --out out --videos videos --stages stages.json --crops {crops}",
    "degrade": "degrade clips out",
    "score": "score outputs clips --metrics psnr,ssim --out out",
    "bench": "bench --data clips --methods bicubic --metrics psnr --no-timing --out out",
    "harm": "harm --data clips --clips {jobs} --frames 1 --crop 8x8 --patterns window-2x2 --pairs 2 --out out",
}


def write_inputs(folder: Path, jobs: int) -> None:
    """Write a clip and an output per job, and a training video with the first stage of the full-size model."""
    sizes = {f"clips/{number}.mkv": (9, 256, 256) for number in range(jobs)} | {"videos/large.mkv": (21, 480, 480)}
    for name, size in sizes.items():
        (folder / name).parent.mkdir(exist_ok=True)
        frames = torch.nn.functional.interpolate(255 * torch.rand(1, 3, 2, 32, 32), size, mode="trilinear")
        write_clip(folder / name, frames[0].transpose(0, 1).byte(), FPS)
    (folder / "outputs").mkdir()
    for path in (folder / "clips").iterdir():
        write_clip(folder / "outputs" / path.name, read_clip(path).frames ^ 1, FPS)
    write_stages(folder / "stages.json", PRESETS["wan-1.3b"].stages[:1])


def peak_bytes(command: str, jobs: int) -> int:
    """Run a command on new inputs, and return the peak memory of its processes together."""
    arguments = [sys.executable, "-m", "oasis", *command.format(jobs=jobs, crops=4 * jobs).split(), "--workers", "2"]
    peak = 0
    with tempfile.TemporaryDirectory() as folder:
        write_inputs(Path(folder), jobs)
        process = psutil.Popen(arguments, cwd=folder, stdout=subprocess.DEVNULL)
        while process.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess):
                # Until a new child has started its program, it shows the memory of its parent.
                workers = [child for child in process.children() if child.cmdline() != process.cmdline()]
                peak = max(peak, sum(member.memory_info().rss for member in (process, *workers)))
            time.sleep(0.2)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, arguments)
    return peak


def main(commands: str, jobs: int) -> int:
    """Print a line per command."""
    growths = []
    for name in commands.split(","):
        few, many = (peak_bytes(COMMANDS[name], count) for count in (jobs, 10 * jobs))
        growths.append(many / few)
        print(f"{name}: {few / 1e6:.0f} MB, and {many / 1e6:.0f} MB at ten times the jobs ({many / few:.2f}x)")
    return int(max(growths) > MAX_GROWTH)


if __name__ == "__main__":
    sys.exit(run_script(__doc__, main, commands=",".join(COMMANDS)))
