"""Measure a rerun of `oasis bench` that has nothing to compute, with few and with ten times as many records.

    python benchmarks/profilers/profile_rerun.py --work FOLDER

It has ten methods: a published network, a Python file, a command with a checkpoint of 10 GB (a sparse file), and seven
folders of outputs. Clips have 100 small PNG frames, because a rerun reads only their sizes and times. The first run
takes minutes, and resumes.
"""

import argparse
import os
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
from PIL import Image
from skimage import data

FRAMES = 100
SIDE = 32
FOLDERS = [f"outputs-{number}" for number in range(1, 8)]
NET = "import torch\nupscale = lambda x: torch.nn.functional.interpolate(x, scale_factor=4)\n"
SCRIPT = f"""import pathlib, sys
from PIL import Image
for path in pathlib.Path(sys.argv[1]).glob("*/*.png"):
    (folder := pathlib.Path(sys.argv[2], path.parent.name)).mkdir(exist_ok=True)
    Image.open(path).resize(({SIDE}, {SIDE})).save(folder / path.name)
"""


def write_inputs(folder: Path, clips: int) -> None:
    photo = data.astronaut()
    for noise, name in enumerate(["clips", *FOLDERS]):
        for clip in range(clips):
            (folder / name / f"c{clip}").mkdir(parents=True, exist_ok=True)
            for frame in range(FRAMES):
                pixels = photo[4 * clip :, 150 + frame :][:SIDE, :SIDE] ^ np.uint8(noise)
                Image.fromarray(pixels).save(folder / name / f"c{clip}" / f"{frame:08d}.png")
    (folder / "clone").mkdir(exist_ok=True)
    (folder / "clone" / "infer.py").write_text(SCRIPT)
    with (folder / "clone" / "weights.pth").open("wb") as checkpoint:
        checkpoint.truncate(10**10)
    (folder / "net.py").write_text(NET)


def run_bench(folder: Path) -> str:
    command = [sys.executable, "-m", "oasis", "bench", "--data=clips", "--metrics=psnr,ssim", "--align=as-is"]
    command += ["--no-timing", "--method=bicubic", "--method=net.py:upscale", "--stateless"]
    command += ["--method=infer.py {input_clips} {output}", "--clone=clone", *(f"--method={name}" for name in FOLDERS)]
    start = time.monotonic()
    with (folder / "log.txt").open("w") as log, subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as run:
        _, status, usage = os.wait4(run.pid, 0)
    if status:
        sys.exit(f"the benchmark failed; see {log.name}")
    return f"{time.monotonic() - start:.1f} s, {usage.ru_maxrss / 1e6:.2f} GB in its largest process"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--work", type=Path, default=Path("runs/rerun"))
    work = parser.parse_args().work
    for clips in (5, 50):
        folder = work / f"{clips}-clips"
        if not (folder / "net.py").exists():
            write_inputs(folder, clips)
        print(f"{clips} clips, first run: {run_bench(folder)}", flush=True)
        print(f"{clips} clips, rerun: {run_bench(folder)}", flush=True)


if __name__ == "__main__":
    main()
