"""Profile scoring (PSNR and SSIM of RGB and Y, decoding included) against pyiqa, as ratios within one run.

Arguments:
    --outputs FOLDER  clips to score (default: blurred built-in ones)
    --gt FOLDER       their ground truth, with the same names
    --clips N=2       how many built-in clips
    --shape T H W     their frames, rows and columns (default: 33 368 640)
    --rounds N=1      number of rounds; the median is reported
    --side ours|pyiqa  measure one side alone, and print it as JSON
    --csv OUT.csv     also write the rows to this file
"""

import json
import os
import re
import resource
import tempfile
import time
from pathlib import Path

import av
import cv2
import numpy as np
import pandas as pd
import torch
from einops import rearrange
from scripts import run_jobs, run_script, software_and_cores

from oasis.cli.values import parse_sizes
from oasis.core import files
from oasis.core.runs.executor import process_pool
from oasis.core.runs.timing.machine import processor_name
from oasis.data import builtin
from oasis.data.video.reading import frame_tensors
from oasis.data.video.source import clip_info, count_frames
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score.metrics import pixel
from oasis.score.metrics.meter import Frame, Setting

NAMES = ("psnr@rgb", "psnr@y", "ssim@rgb", "ssim@y")
PYIQA_METRICS = {"psnr": {}, "psnry": {"color_space": "ycbcr"}, "ssimc": {}, "ssim": {"color_space": "ycbcr"}}
Pair = tuple[Path, Path]


def write_builtin_pairs(folder: Path, count: int, shape: tuple[int, int, int]) -> None:
    for name in builtin.builtin_clip_names("test")[:count]:
        clear = builtin.render_clip(name, frames=shape[0], height=shape[1], width=shape[2]).hr
        blurred = np.stack([cv2.GaussianBlur(image, (0, 0), 1) for image in clear])
        for kind, images in {"gt": clear, "outputs": blurred}.items():
            (folder / kind).mkdir(exist_ok=True)
            write_clip(folder / kind / f"{name}.mkv", frames_to_tensor(images), fps=builtin.FPS)


def peak_resident_mib() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def score_pair(pair: Pair) -> tuple[int, int, float]:
    """Score a clip frame by frame; return its frames, this process and the most memory of its own so far (Linux)."""
    cv2.setNumThreads(1)  # there is one worker per core
    info = clip_info(pair[0])
    frames = count_frames(pair[0])
    meter = pixel.make(NAMES, Setting(clip=pair[0].stem, frames=frames, height=info.height, width=info.width))
    for images in zip(*map(frame_tensors, pair), strict=True):
        meter.add(*(Frame(np.ascontiguousarray(rearrange(image, "c h w -> h w c").numpy())) for image in images))
    libraries = re.search(r"RssFile:\s*(\d+)", Path("/proc/self/status").read_text(encoding="ascii"))
    assert libraries  # pages of files: the processes share them, and `ours` counts them once
    meter.result()
    return frames, os.getpid(), peak_resident_mib() - int(libraries[1]) / 1024


def score_with_oasis(pairs: list[Pair]) -> tuple[int, float]:
    """Return the frames scored, and the memory of all processes together, each at its highest."""
    results = run_jobs(score_pair, pairs, os.cpu_count() or 1)
    peaks = {os.getpid(): peak_resident_mib()} | {
        process: peak for _, process, peak in sorted(results, key=lambda result: result[2])
    }
    return sum(frames for frames, _, _ in results), sum(peaks.values())


def score_with_pyiqa(pairs: list[Pair]) -> tuple[int, float]:
    """Do as pyiqa's users do: read a clip into one tensor, call the metrics on it."""
    from pyiqa import create_metric

    metrics = [create_metric(name, device="cpu", **args) for name, args in PYIQA_METRICS.items()]
    frames = 0
    for pair in pairs:
        clips = []
        for path in pair:
            with av.open(str(path)) as container:
                images = np.stack([frame.to_ndarray(format="rgb24") for frame in container.decode(video=0)])
            clips.append(rearrange(torch.from_numpy(images), "t h w c -> t c h w").float() / 255)
        frames += len(clips[0])
        _ = [metric(*clips).mean().item() for metric in metrics]
    return frames, peak_resident_mib()


SIDES = {"ours": score_with_oasis, "pyiqa": score_with_pyiqa}


def measure_side(side: str, pairs: list[Pair]) -> dict[str, float]:
    start = time.perf_counter()
    frames, peak = SIDES[side](pairs)
    return {"frames_per_s": frames / (time.perf_counter() - start), "peak_MiB": peak}


def measure_in_new_process(side: str, pairs: list[Pair]) -> dict[str, float]:
    """Return what a side does in a process of its own, whose peak is that of no other."""
    with process_pool(1) as fresh:
        return fresh.submit(measure_side, side, pairs).result()


def profile_scoring(
    outputs: Path | None,
    gt: Path | None,
    clips: int,
    shape: list[str] | None,
    rounds: int,
    side: str | None,
    csv: Path | None,
) -> None:
    size = "x".join(shape or ("33", "368", "640"))
    with tempfile.TemporaryDirectory() as scratch:
        if not outputs:
            write_builtin_pairs(Path(scratch), clips, parse_sizes("--shape", size, 3))
        gt_folder = gt or Path(scratch, "gt")
        pairs = [(path, gt_folder / path.name) for path in sorted((outputs or Path(scratch, "outputs")).iterdir())]
        if side:
            print(json.dumps(measure_side(side, pairs)))
            return
        measured = pd.concat(
            {
                number: pd.DataFrame({name: measure_in_new_process(name, pairs) for name in SIDES})
                for number in range(rounds)
            }
        )
    table = measured.assign(ratio=measured["ours"] / measured["pyiqa"]).groupby(level=1, sort=False).median()
    print(table.to_string(float_format="%.4f"))
    if csv:
        metadata = {"data": "given clips" if outputs else f"{clips} built-in clips of {size}", "rounds": rounds}
        machine = {
            "processor": processor_name("cpu"),
            **software_and_cores("torch", "opencv-python-headless", "av", "pyiqa"),
        }
        files.write_csv(csv, table.rename_axis("quantity").reset_index().assign(**metadata, **machine), digits=None)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_scoring, ("quantity", "ours", "pyiqa", "ratio")))
