"""Measure the CPU time of `oasis bench` on folders of outputs, against a plain loop over pyiqa and lpips.

Both score PSNR (Y), SSIM (Y) and LPIPS of PNG frames, each in a process of its own with one thread per worker. The
outputs are interpolated. The loop keeps its freed memory, or page faults would triple its time.

Arguments:
    clips PATH...      ground-truth videos or folders of frames
    --methods N=3      how many folders of outputs
    --frames N=100     the most frames of each clip
    --workers N=1      the workers of `oasis bench`, and the threads of the loop
    --loop FOLDER      run only the loop, on the folders gt and out in FOLDER, and print its means as JSON
    --csv OUT.csv      also write the rows to this file
"""

import itertools
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
from PIL import Image
from result_rows import KEEPING_MEMORY, append_rows, software_and_cores

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files.dataframes import read_csv
from oasis.core.runs.timing.machine import processor_name
from oasis.data.video.source import frame_arrays
from oasis.data.weights import find_weights

METRICS = ("psnr@y", "ssim@y", "lpips@alex")
FILTERS = (Image.Resampling.BICUBIC, Image.Resampling.BILINEAR, Image.Resampling.LANCZOS)


class Run(NamedTuple):
    """The seconds of a process and its children, and what it printed."""

    cpu_seconds: float
    seconds: float
    output: str


def write_job(folder: Path, clips: Sequence[Path], methods: int, frames: int) -> None:
    """Write gt/CLIP and out/METHOD/CLIP. Each method has its own pair of filter and reduction."""
    for clip in clips:
        for number, rgb in enumerate(itertools.islice(frame_arrays(clip), frames)):
            gt = Image.fromarray(rgb)
            images = {"gt": gt}
            for method in range(methods):
                width, height = (side // 4 + method // len(FILTERS) for side in gt.size)
                small = gt.resize((width, height), Image.Resampling.BICUBIC)
                images[f"out/method{method}"] = small.resize(gt.size, FILTERS[method % len(FILTERS)])
            for name, image in images.items():
                (folder / name / clip.stem).mkdir(parents=True, exist_ok=True)
                image.save(folder / name / clip.stem / f"{number:08d}.png", compress_level=1)


def plain_loop(folder: Path) -> dict[str, list[float]]:
    """Score as users of the two packages do. They lack the download of AlexNet here, so it is loaded from our file."""
    import cv2
    import lpips
    import pyiqa
    import torch

    from oasis.score.metrics.loading import load_tensors

    cv2.setNumThreads(torch.get_num_threads())
    psnr, ssim = (pyiqa.create_metric(name, test_y_channel=True, color_space="ycbcr") for name in ("psnr", "ssim"))
    network = lpips.LPIPS(pretrained=False, pnet_rand=True, verbose=False).eval()
    network.load_state_dict(load_tensors(Path(lpips.__file__).parent / "weights/v0.1/alex.pth"), strict=False)
    backbone = load_tensors(find_weights("alexnet"))
    network.net.load_state_dict(
        {key: backbone[f"features.{key.partition('.')[2]}"] for key in network.net.state_dict()}
    )

    def read(path: Path) -> torch.Tensor:
        rgb = cv2.cvtColor(np.asarray(cv2.imread(str(path))), cv2.COLOR_BGR2RGB)
        return torch.from_numpy(rgb).permute(2, 0, 1).contiguous()[None].float() / 255

    rows = []
    for path in sorted(folder.glob("out/*/*/*.png")):
        output, gt = read(path), read(folder / "gt" / path.parent.name / path.name)
        with torch.no_grad():
            values = psnr(output, gt), ssim(output, gt), network(output, gt, normalize=True)
        rows.append((path.parent.parent.name, path.parent.name, *map(float, values)))
    means = pd.DataFrame(rows).groupby([0, 1]).mean().groupby(level=0).mean()
    return {str(method): list(values) for method, values in means.iterrows()}


def measure(arguments: Sequence[object], folder: Path, variables: dict[str, str]) -> Run:
    def cpu_seconds() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    command = [sys.executable, *map(str, arguments)]
    before, start = cpu_seconds(), time.perf_counter()
    done = subprocess.run(
        command, cwd=folder, env=os.environ | variables, stdout=subprocess.PIPE, text=True, check=True
    )
    return Run(cpu_seconds() - before, time.perf_counter() - start, done.stdout)


def largest_differences(folder: Path, of_loop: dict[str, list[float]]) -> dict[str, float]:
    """Return by how much the means of the two sides differ. pyiqa rounds the luma of SSIM."""
    rows = pd.concat(map(read_csv, folder.glob("bench/results/measured/*.csv")))
    ours = rows.pivot_table(index="method", columns="measure", values="value")
    return dict((ours - pd.DataFrame(of_loop, index=METRICS).T).abs().max())


def profile_whole_job(
    clips: list[Path], methods: int, frames: int, workers: int, loop: Path | None, csv: Path | None
) -> None:
    if loop:
        print(json.dumps(plain_loop(loop)))
        return
    paths = [files.existing_path(Path(clip)) for clip in clips]
    bench = ["-m", "oasis", "bench", "--data", "gt", "--metrics", ",".join(METRICS), "--device", "cpu"]
    bench += ["--workers", str(workers), "--out", "bench", *(f"--method=out/method{n}" for n in range(methods))]
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        write_job(folder, paths, methods, frames)
        of_loop = KEEPING_MEMORY | {"OMP_NUM_THREADS": str(workers), "CUDA_VISIBLE_DEVICES": ""}
        runs = {"loop": measure([Path(__file__).absolute(), folder, "--loop", folder], folder, of_loop)}
        runs |= {side: measure(bench, folder, {"OMP_NUM_THREADS": "1"}) for side in ("bench", "second run")}
        differences = largest_differences(folder, json.loads(runs["loop"].output.splitlines()[-1]))
    table = pd.DataFrame([{"side": side, **run._asdict()} for side, run in runs.items()]).drop(columns="output")
    table["share_of_cpu_seconds"] = table["cpu_seconds"] / runs["loop"].cpu_seconds
    print(table.to_string(index=False, float_format="%.3f"))
    print("largest differences:", ", ".join(f"{name} {value:.1e}" for name, value in differences.items()))
    job = {"clips": " ".join(path.stem for path in paths), "methods": methods, "frames": frames, "workers": workers}
    machine = {"processor": processor_name("cpu"), **software_and_cores("torch", "pyiqa", "lpips")}
    append_rows(csv, table.assign(**job, **machine))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_whole_job, ("side", "cpu_seconds", "share_of_cpu_seconds")))
