"""Is a smaller network on every frame as good as a reduced one? Measure the quality and the time of both.

    python benchmarks/experiments/smaller_networks.py --gt CLIPS --runs runs/atlas/rlfn --key-frames dat-light

Run it on idle cores, with clips that no analysis has seen. The networks, which must upscale fourfold, take turns on
each clip. An original runs in eager PyTorch and, if it exports as one graph, in OpenVINO.
"""

import argparse
import json
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pandas as pd
import torch

import oasis
from oasis.core import files
from oasis.core.runs.timing.machine import processor_name
from oasis.networks.deploy.deployment import OPENVINO, Deployment
from oasis.networks.reduced.graphs import FLOAT_FILE, frame_graph
from oasis.redundancy import quality
from oasis.redundancy.executing.exporting import export_frame
from oasis.redundancy.inputs.samples import Cropping, Sample, read_samples
from oasis.redundancy.reducing.fresh_process import upscale
from oasis.score.metrics import of_tensors

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "smaller_networks.csv"
INPUTS = ("bicubic", "standard")
MAX_CLIPS, MIN_SECONDS, MAX_CALLS = 30, 0.5, 5


def variants_of(run: Path) -> Iterator[tuple[str, Any]]:
    """Yield the original of an analysis, the same in OpenVINO, and the reduced model."""
    source = json.loads((run / "redundancy.json").read_text(encoding="utf-8"))["model"]
    yield "original", oasis.load_model(source).model
    if (run / "reduced" / FLOAT_FILE).exists():
        model = oasis.load_model(source).model
        Deployment(OPENVINO, [frame_graph(model, export_frame(model))]).install(model)
        yield "lossless", model
    if (run / "reduced").exists():
        yield "reduced", oasis.load_model(run / "reduced").model


def measure(model: Any, clip: Sample) -> dict[str, float]:
    """Return the scores of a clip, and the seconds per frame: the median of several calls if one is short."""
    seconds: list[float] = []
    while sum(seconds) < MIN_SECONDS and len(seconds) < MAX_CALLS:
        start = time.perf_counter()
        frames, computed = upscale(model, clip.lq, "cpu")
        seconds.append(time.perf_counter() - start)
    scores = quality.scores(frames / 255, clip.gt, "cpu")
    costs = {"seconds": statistics.median(seconds) / len(frames), "computed": float(computed.mean())}
    return costs | {metric: scores[metric] for metric in ("psnr", "lpips")}


@torch.no_grad()
def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gt", type=Path, required=True, help="a folder of clean clips")
    parser.add_argument("--runs", type=Path, nargs="+", required=True, help="analyses, named after their networks")
    parser.add_argument("--key-frames", nargs="*", default=[], metavar="NAME=MODEL", help="reduced by key frames alone")
    parser.add_argument("--frames", type=int, default=9, help="of each clip")
    parser.add_argument("--crop", type=int, nargs=2, default=(64, 88), help="LQ rows and columns")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to write")
    args = parser.parse_args()
    if of_tensors.lpips_function("cpu") is None:
        parser.error("LPIPS needs its weights; run `oasis fetch alexnet`")
    models = {(run.name, variant): model for run in args.runs for variant, model in variants_of(run)}
    for name, _, source in (pair.partition("=") for pair in args.key_frames):
        for variant in ("original", "reduced"):
            models[name, variant] = oasis.load_model(source or name, key_frames=variant == "reduced").model
    rows: list[dict[str, Any]] = []
    for kind in INPUTS:
        cropping = Cropping(frames=args.frames, crop=tuple(args.crop), scale=4, max_clips=MAX_CLIPS, degradation=kind)
        for clip in read_samples(None, args.gt, cropping):
            for (network, variant), model in models.items():
                if len(rows) < len(models):  # warm up
                    upscale(model, clip.lq[:3], "cpu")
                row = {"input": kind, "clip": clip.name, "frames": len(clip.lq), "network": network, "variant": variant}
                rows.append(row | {"size": "x".join(map(str, clip.lq.shape[2:]))} | measure(model, clip))
                print(rows[-1], flush=True)
    table = pd.DataFrame(rows).assign(processor=processor_name("cpu"), threads=torch.get_num_threads())
    files.write_csv(args.out, table, 4)


if __name__ == "__main__":
    main()
