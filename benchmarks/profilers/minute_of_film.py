"""Estimate how long each network takes to upscale one minute of video by 4x on this machine.

The video has camera motion and 25 frames per second, at 640x360 and at 1920x1080 pixels. Networks are timed on samples,
as in `oasis estimate`, so a run of days is estimated within minutes.

Arguments:
    --models NETWORKS  names as for `oasis upscale --model` (default: bicubic, tiny-routed, and three of Real-ESRGAN)
    --device cpu|cuda  where to compute (default: cuda if available)
    --csv OUT.csv      also append one row per network and size to this file
"""

import os
import sys
import tempfile
from pathlib import Path

import numpy as np
import pandas as pd
import torch
from PIL import Image
from result_rows import append_rows, software_and_cores

from oasis.cli.programs import run_script
from oasis.core.runs.timing import machine
from oasis.data import builtin
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.networks.upscaler import load_network
from oasis.score.devices import choose_device
from oasis.upscaling import defaults
from oasis.upscaling.estimate import estimate
from oasis.upscaling.planning import UpscaleOptions, plan_job

SIZES = ((360, 640), (1080, 1920))
FRAMES = 60 * 25
MODELS = ("bicubic", "tiny-routed", "realesr-animevideov3", "realesr-general-x4v3", "realesrgan-x4plus")
COLUMNS = ("model", "width", "height", "seconds", "mib")


def main(models: tuple[str, ...] | None, device: str | None, csv: Path | None) -> None:
    """Estimate every network at both sizes, and print a table."""
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        for height, width in SIZES:
            video_path = Path(folder, f"{width}.mkv")
            write_video(video_path, height, width)
            for name in models or MODELS:
                result = estimate_network(name, video_path, device)
                rows.append({"model": name, "width": width, "height": height, **result})
                print(f"{name:22} {width}x{height}  {result['seconds']:10.0f} s  {result['mib']:6.0f} MiB", flush=True)
    metadata = {
        "frames": FRAMES,
        "processor": machine.processor_name(choose_device(device)),
        "threads": torch.get_num_threads(),
    }
    append_rows(csv, pd.DataFrame(rows).assign(**metadata, **software_and_cores("torch")))


def write_video(path: Path, height: int, width: int) -> None:
    """Write a built-in clip with a moving camera in this size, there and back so often that chunks are whole."""
    clip = 2 * [*(forwards := builtin.render_clip("china-pan").hr), *forwards[::-1]]
    frames = (np.asarray(Image.fromarray(frame).resize((width, height), Image.Resampling.BICUBIC)) for frame in clip)
    write_clip(path, map(frames_to_tensor, (frame.copy() for frame in frames)), 25)


def estimate_network(name: str, video_path: Path, device: str | None) -> dict[str, float]:
    """Return the seconds that a minute of video takes, and the memory."""
    model = load_network(name, choose_device(device)).model
    options = UpscaleOptions(cheapest_tiles=name == defaults.BUILT_IN)
    job = plan_job(model, video_path, video_path.with_name("out.mp4"), options)
    result = estimate(model, job)
    seconds = (result.network_seconds + result.other_seconds) / result.frames * FRAMES
    return {"seconds": seconds, "mib": result.device_mib or result.host_mib}


if __name__ == "__main__":
    os.environ.setdefault("GOMP_SPINCOUNT", "10000")  # as `oasis` sets it
    sys.exit(run_script(__doc__ or "", main, COLUMNS))
