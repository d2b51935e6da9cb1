"""Score every frame of real clips, for the study of frame sampling. An interrupted run resumes.

Outputs are centre crops of 384x288 pixels; LPIPS and CLIP-IQA score their central 192x192. A clip with ground truth is
downscaled bicubically. The calibration clips, on which the constants of the interval are chosen, are in no test set.

Arguments:
    --csv OUT.csv=reports/studies/sampling/scores.csv  table to extend, with one row per clip, method and metric
    --whole FOLDER  outputs to score uncropped as well: METHOD/CLIP.mkv
    [required]
    --data FOLDER  folder with testsets/, peers/, train/ and lq_real/
"""

import importlib
import itertools
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
import torch
from einops import rearrange
from PIL import Image

import oasis
from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files.dataframes import read_csv
from oasis.data.video.source import frame_arrays
from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.score.metrics.groups import module_of
from oasis.score.metrics.meter import measure_clip

COLUMNS = ("set", "clip", "method", "metric", "scores")
CROP = (288, 384)
LQ_CROP = (72, 96)
SMALL_CROP = (192, 192)
MAX_FRAMES = 100
FULL_REFERENCE = ("psnr@y", "lpips@alex")
SLOW = ("lpips@alex", "clipiqa@dove")
FAST = ("niqe@basicsr", "sharpness@laplacian")
METRICS: tuple[str, ...] = ("psnr@y", *SLOW, *FAST, "ewarp@dis-output-full-occ-x1000")
NETWORKS: tuple[str, ...] = ("bicubic", "rlfn", "rlfn+keys")
# Set, files, and whether they are ground truth.
SOURCES = (
    ("calibration", "lq_real/*.mp4", False),
    ("calibration", "train/*0p.mp4", True),
    ("videolq", "testsets/videolq/*", False),
    ("vid4", "testsets/vid4/*", True),
    ("reds4", "testsets/reds4/011_truth.mp4", True),
    ("reds4", "peers/reds4_015/gt.mp4", True),
    ("reds4", "testsets/reds4/000_input.mkv", False),
)
PUBLISHED = {
    "reds4_015": ("StreamDiffVSR", "VideoGigaGAN-HFShuttle"),
    "udm10_003": (
        "StreamDiffVSR",
        *(f"OASIS-page-{name}" for name in ("STAR", "SeedVR", "SeedVR2", "VEnhancer", "OASIS")),
    ),
    "spmcs_hitachi": ("DOVE", "FlashVSR-Full", "STAR", "SeedVR2-7B"),
    "oasis_real_2": ("STAR", "SeedVR", "SeedVR2", "OASIS"),
}


class Output(NamedTuple):
    """A method's output for a clip: (set, clip, method), a function that returns its frames, and what to score."""

    key: tuple[str, str, str]
    frames: Callable[[], np.ndarray]
    gt: Path | None
    metrics: tuple[str, ...]


def score_frames(csv: Path, whole: Path | None, data: Path) -> None:
    """Add the outputs that the table lacks."""
    csv.parent.mkdir(parents=True, exist_ok=True)
    done = {tuple(row[:3]) for row in read_csv(csv).to_numpy()} if csv.exists() else set()
    for output in itertools.chain(_computed(data), _published(data), _uncropped(whole)):
        if output.key not in done:
            rows = [read_csv(csv) if csv.exists() else None, pd.DataFrame(_score(output), columns=list(COLUMNS))]
            files.write_csv(csv, pd.concat(rows), digits=None)
            print(*output.key, flush=True)


def _computed(data: Path) -> Iterator[Output]:
    for name, pattern, is_gt in SOURCES:
        networks, metrics = NETWORKS, METRICS
        if name == "calibration":
            networks = ("bicubic", "rlfn+keys")
            metrics = tuple(metric for metric in METRICS if metric not in SLOW)
        for path, network in itertools.product(sorted(data.glob(pattern)), networks):
            key = (name, f"{path.parent.name}/{path.stem}", network)
            yield Output(key, partial(_upscale, path, is_gt, network), path if is_gt else None, metrics)


def _published(data: Path) -> Iterator[Output]:
    for clip, methods in PUBLISHED.items():
        gt = data / "peers" / clip / "gt.mp4"
        for method in methods:
            key = ("published", clip, method.removeprefix("OASIS-page-"))
            yield Output(key, partial(_read, gt.with_stem(method), CROP), gt if gt.exists() else None, METRICS)


def _uncropped(folder: Path | None) -> Iterator[Output]:
    for path in sorted(folder.glob("*/*.mkv")) if folder else ():
        key = ("uncropped", f"{path.parents[1].name}/{path.stem}", path.parent.name)
        yield Output(key, partial(_read, path, None), None, FAST)


def _crop(pixels: np.ndarray, size: tuple[int, int] | None) -> np.ndarray:
    if size is None:
        return pixels
    top, left = (pixels.shape[-3] - size[0]) // 2, (pixels.shape[-2] - size[1]) // 2
    return pixels[..., top : top + size[0], left : left + size[1], :].copy()


def _read(path: Path, size: tuple[int, int] | None) -> np.ndarray:
    return np.stack([_crop(frame, size) for frame in itertools.islice(frame_arrays(path), MAX_FRAMES)])


def _upscale(path: Path, is_gt: bool, network: str) -> np.ndarray:
    lq = _read(path, CROP if is_gt else LQ_CROP)
    if is_gt:
        lq = np.stack(
            [np.array(Image.fromarray(frame).resize(LQ_CROP[::-1], Image.Resampling.BICUBIC)) for frame in lq]
        )
    name, _, keys = network.partition("+")
    model = oasis.load_model(name, key_frames=bool(keys)).model
    with torch.inference_mode():
        output = model(rearrange(to_network(frames_to_tensor(lq)), "t c h w -> 1 c t h w"))
    levels = from_network(rearrange(output, "1 c t h w -> t c h w"))
    return rearrange(levels, "t c h w -> t h w c").contiguous().numpy()


def _score(output: Output) -> Iterator[tuple[str, ...]]:
    frames = output.frames()
    gt = _read(output.gt, CROP) if output.gt else None
    for metric in output.metrics:
        size = SMALL_CROP if metric in SLOW else None
        clips = [_crop(frames, size)]
        if metric in FULL_REFERENCE:
            if gt is None:
                continue
            clips.append(_crop(gt, size))
        result = measure_clip(importlib.import_module(module_of(metric)).make, [metric], *clips)[metric]
        yield *output.key, metric, " ".join(f"{score:.5g}" for score in result.series)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, score_frames, COLUMNS))
