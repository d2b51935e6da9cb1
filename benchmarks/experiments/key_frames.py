"""Measure what key frames save and lose on whole frames, against the same reduced model on every frame.

    python benchmarks/experiments/key_frames.py --gt Vid4/GT --frames 33 --reduced runs/atlas/rlfn/reduced

Run it on idle cores, or with --cpu-time. Each folder must be in the result folder of a published single-image network's
analysis. Ground truth is downscaled bicubically first. Clips are upscaled from 8-bit frames in memory to 8-bit frames
in memory, and the models take turns after every frame. Each clip's row replaces the stored one.

Arguments:
    --gt PATH      a folder of clean clips
    --lq PATH      instead, a folder of real footage, which is only timed and compared by its worst tile
    --frames N=33  of each clip
    --cpu-time     count the CPU time of one thread, on a busy machine
    --out PLACE=reports/redundancy/key_frames.csv  the table to update
    [required]
    --reduced FOLDER...  reduced models
"""

import json
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pandas as pd
import torch

import oasis
from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.runs.timing.machine import processor_name
from oasis.data.video.tensors import from_network
from oasis.errors import UserError
from oasis.networks.deploy.deployment import OPENVINO, Deployment
from oasis.networks.reduced.graphs import frame_graph
from oasis.networks.stack.build import upscale_frames
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.upscaler import Network
from oasis.redundancy import quality
from oasis.redundancy.executing.exporting import export_frame
from oasis.redundancy.inputs.samples import Cropping, Sample, read_samples
from oasis.redundancy.options import MAX_SIDE
from oasis.redundancy.reducing import tiles

MAX_CLIPS, FEW_FRAMES = 30, 3
Clock = Callable[[], float]
Outputs = dict[str, list[tuple[torch.Tensor, float]]]
"""The frames of each model, with the share of each that the network computed."""


def run(model: Network, clip: Sample) -> Iterator[tuple[torch.Tensor, float]]:
    return ((from_network(output.pixels), output.computed) for output in upscale_frames(model, clip.lq))


def load_models(network: str, folder: Path) -> dict[str, Network]:
    """Load what is compared. Each clip gets new copies, because OpenVINO compiles only the first few sizes."""
    lossless = oasis.load_model(network).model
    Deployment(OPENVINO, [frame_graph(lossless, export_frame(lossless))]).install(lossless)
    return {
        "original": oasis.load_model(network).model,
        "lossless": lossless,
        "every_frame": oasis.load_model(folder, key_frames=False).model,
        "key_frames": oasis.load_model(folder).model,
    }


def upscale_in_turns(models: dict[str, Network], clip: Sample, clock: Clock) -> tuple[Outputs, dict[str, float]]:
    """Return the outputs of each model, and its seconds for the whole clip.

    The lossless baseline is timed on a few frames only, and without ground truth the original is too.
    """
    for model in models.values():
        capabilities_of(model).takes_crops()  # a trial on first use
        list(run(model, clip.part(slice(1))))
    streams = {name: run(model, clip) for name, model in models.items()}
    counts = {name: len(clip.lq) for name in models}
    for name in ("lossless",) if clip.gt is not None else ("lossless", "original"):
        counts[name] = min(FEW_FRAMES, len(clip.lq))
    outputs: Outputs = {name: [] for name in models}
    seconds = dict.fromkeys(models, 0.0)
    for _, name in sorted((index / count, name) for name, count in counts.items() for index in range(count)):
        start = clock()
        outputs[name].append(next(streams[name]))
        seconds[name] += (clock() - start) * len(clip.lq) / counts[name]
    return outputs, seconds


def compare(models: dict[str, Network], clip: Sample, clock: Clock) -> dict[str, Any]:
    """Return the row of one clip."""
    outputs, seconds = upscale_in_turns(models, clip, clock)
    frames = {name: torch.stack([frame for frame, _ in output]) for name, output in outputs.items()}
    row: dict[str, Any] = {"clip": clip.name, "frames": len(clip.lq), "size": "x".join(map(str, clip.lq.shape[2:]))}
    row["computed"] = statistics.fmean(share for _, share in outputs["key_frames"])
    row |= {f"{name}_seconds": value for name, value in seconds.items()}
    for name in ("original", "every_frame", "key_frames") if clip.gt is not None else ():
        scores = quality.scores(frames[name] / 255, clip.gt, "cpu", lpips_frames=8)
        row |= {f"{name}_{metric}": scores.get(metric) for metric in ("psnr", "lpips")}
    return row | {"worst_tile": tiles.compare_tiles(frames["key_frames"], frames["every_frame"], clip)["worst_tile"]}


@torch.no_grad()
def main(gt: Path | None, lq: Path | None, reduced: list[Path], frames: int, cpu_time: bool, out: Path) -> None:
    if (gt is None) == (lq is None):
        raise UserError("pass either --gt or --lq")
    if cpu_time:
        torch.set_num_threads(1)
    for folder in reduced:
        network = json.loads((folder.parent / "redundancy.json").read_text(encoding="utf-8"))["model"]
        scale = oasis.load_model(network).model.scale
        cropping = Cropping(
            frames=frames, crop=(MAX_SIDE, MAX_SIDE), scale=scale, max_clips=MAX_CLIPS, degradation="bicubic"
        )
        for clip in read_samples(lq, gt, cropping):
            row = compare(load_models(network, folder), clip, time.process_time if cpu_time else time.perf_counter)
            row |= {"processor": processor_name("cpu"), "threads": torch.get_num_threads()}
            table = pd.DataFrame([{"network": network, **row}])
            print(table.round(4).to_csv(index=False), flush=True)
            if out.exists():
                table = pd.concat([pd.read_csv(out, dtype={"clip": str}), table])
            files.write_csv(out, table.drop_duplicates(["network", "clip"], keep="last"), 4)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, main))
