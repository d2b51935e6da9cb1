"""Measure CPU time per frame and peak memory of metrics on one thread, beside pyiqa.

Each measurement has its own process. By default, frames are 1280x720 with ground truth, and 2560x1440 without.

Arguments:
    clip PATH          a video or a folder of frames, which are resized
    --metrics NAMES    metrics, separated by commas (default: five expensive ones)
    --height N         the rows of the frames, which are 16:9
    --seconds N=5      stop scoring further frames after this time; the median is reported
    --csv OUT.csv      also write the rows to this file
"""

import itertools
import multiprocessing
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import torch
from PIL import Image
from result_rows import KEEPING_MEMORY, append_rows, software_and_cores

from oasis.cli.programs import run_script
from oasis.core.runs import allocator, limits, with_variables
from oasis.data.video.source import frame_arrays
from oasis.data.weights import find_weights
from oasis.errors import UserError
from oasis.score import registry
from oasis.score.metrics import groups, loading, perceptual
from oasis.score.metrics.meter import Frame, Framewise, Meter, Pairwise, Setting

DEFAULT_METRICS = ("ewarp@dis-output-full-occ-x1000", "niqe@basicsr", "clipiqa@pyiqa", "dists@pyiqa", "lpips@alex")
IN_PYIQA = DEFAULT_METRICS[1:]
MAX_FRAMES = 6


def reference_score(name: str) -> Callable[[Frame, Frame], float]:
    """Return the unchanged forward pass of pyiqa (for LPIPS, of the lpips package) with our weight files."""
    paths = [find_weights(weight) for weight in registry.find(name).weights]
    if name == "niqe@basicsr":
        from pyiqa.archs.niqe_arch import calculate_niqe

        pristine = {key: torch.from_numpy(np.load(paths[0])[key]) for key in ("mu_pris_param", "cov_pris_param")}
        return lambda output, _: float(calculate_niqe(output.tensor, color_space="ycbcr", **pristine))
    if name == "clipiqa@pyiqa":
        with loading.clip_importable():
            from pyiqa.archs import clip_model, clipiqa_arch
        clip = clip_model.build_model(loading.load_tensors(paths[0])).float()
        with mock.patch.object(clipiqa_arch, "load", return_value=clip):
            network = clipiqa_arch.CLIPIQA().eval()
        return lambda output, _: float(network(output.tensor))
    distance = (
        perceptual._load_dists(paths[0], paths[1], "cpu") if name == "dists@pyiqa" else perceptual.lpips_network("alex")
    )
    return lambda output, gt: float(distance(output.tensor, gt.tensor))


def make_meter(name: str, side: str, setting: Setting) -> Meter:
    if side == "pyiqa":
        return Framewise({name: reference_score(name)}, setting)
    allocator.keep_freed_memory()
    meters, errors = groups.make_meters([name], setting)
    if errors:
        raise UserError(str(errors[name]))
    return meters[0].meter


def measure(clip: Path, name: str, side: str, seconds: int, height: int) -> dict[str, object]:
    width, height = size = height * 16 // 9, height
    images = [Image.fromarray(rgb) for rgb in itertools.islice(frame_arrays(clip), MAX_FRAMES)]
    idle = limits.peak_memory()
    meter = make_meter(name, side, Setting(clip=clip.stem, frames=len(images), height=height, width=width))
    times: list[float] = []
    for number, image in enumerate(images):
        output, gt = (Frame(np.array(image.reduce(factor).resize(size))) for factor in (2, 1))
        start = time.process_time()
        meter.add(output, gt)
        if number or not isinstance(meter, Pairwise):
            times.append(time.process_time() - start)
        if sum(times) > seconds:
            break
    result = meter.result()[name]
    if not result.series:
        raise UserError(f"{name} scores whole clips; choose a metric of frames or of pairs of frames")
    return {
        "metric": name,
        "side": side,
        "size": f"{width}x{height}",
        "frames": len(times),
        "seconds": round(statistics.median(times), 3),
        "idle_mb": round(idle / 1e6),
        "peak_mb": round(limits.peak_memory() / 1e6),
        "first_value": result.series[0],
    }


def measure_in_process(clip: Path, name: str, side: str, seconds: int, height: int) -> dict[str, object]:
    variables = {"OMP_NUM_THREADS": "1", "GLIBC_TUNABLES": ""} | (KEEPING_MEMORY if side == "pyiqa" else {})
    with with_variables(variables), ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        return process.submit(measure, clip, name, side, seconds, height).result()


def profile_metrics(clip: Path, metrics: str | None, height: int | None, seconds: int, csv: Path | None) -> None:
    names = registry.parse_names(metrics) if metrics else DEFAULT_METRICS
    heights = {name: height or (720 if registry.find(name).needs_gt else 1440) for name in names}
    rows = []
    for name in names:
        sides = ("ours", "pyiqa") if name in IN_PYIQA else ("ours",)
        rows += [measure_in_process(clip, name, side, seconds, heights[name]) for side in sides]
    table = pd.DataFrame(rows)
    print(table.to_string(index=False))
    append_rows(csv, table.assign(**software_and_cores("torch", "pyiqa")))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_metrics, ("metric", "side", "seconds", "peak_mb")))
