"""Check on whole frames what the atlas found on crops: BasicVSR with fewer channels, and its reduced model.

    python benchmarks/experiments/redundancy_whole_frames.py --gt Vid4/GT --reduced runs/atlas/basicvsr-reds4/reduced

The pruned model lacks a quarter of the hidden channels of its residual blocks; it is refitted, but not trained.
It is calibrated on the built-in clips and, with --calibration, a second time on longer crops of real videos.
Each clip runs once through each model. An interrupted run resumes.
"""

import argparse
import functools
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pandas as pd
from torch import nn

from oasis import files, runs
from oasis.networks import loader
from oasis.redundancy import quality
from oasis.redundancy.analysis import VIDEO_CROP
from oasis.redundancy.execution import build, seconds_of
from oasis.redundancy.network import Network, run
from oasis.redundancy.options import Options
from oasis.redundancy.planning import plan_axes
from oasis.redundancy.samples import Cropping, Sample, load_samples, read_samples

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "whole_frames.csv"
MODEL, HIDDEN_CHANNELS, SHARE = "basicvsr-reds4", "*trunk*.conv1", 0.25
WHOLE = (2**14, 2**14)
REAL_CLIPS, REAL_FRAMES = 10, 10


def pruned(model: nn.Module, calibration: list[Sample]) -> nn.Module:
    """Return a copy of BasicVSR without its least important hidden channels."""
    network = Network(model, calibration, Options(modules=HIDDEN_CHANNELS))
    batches = plan_axes(network, ["channels"])["channels"].batches
    return build(network, next(batch[0] for batch in batches if batch[0].level == SHARE))


def score(builder: Callable[[], nn.Module], sample: Sample) -> dict[str, Any]:
    """Return the PSNR-Y, the LPIPS and the time of a model on one clip."""
    model, lq, outputs = builder(), sample.input("cpu"), []
    run(model, lq[:, :, :2])  # warm-up
    seconds = seconds_of(lambda: outputs.append(run(model, lq)), "cpu")
    scores = quality.scores(quality.to_frames(outputs[0]), sample.gt, "cpu")
    return {"clip": sample.name, "frames": len(sample.lq), "seconds": seconds, **scores}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gt", type=Path, required=True, help="ground truth of Vid4")
    parser.add_argument("--reduced", type=Path, required=True, help="the reduced BasicVSR of the atlas")
    parser.add_argument("--calibration", type=Path, help="a folder of clean videos other than Vid4")
    parser.add_argument("--frames", type=int, default=50, help="use the first FRAMES of each clip")
    parser.add_argument("--work", type=Path, default=Path("runs/whole-frames"), help="folder for the cache")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to write")
    args = parser.parse_args()
    original, reduced = loader.load(MODEL).model, loader.load(args.reduced)
    crops = Cropping(
        frames=Options.frames, crop=VIDEO_CROP, scale=4, max_clips=Options.max_clips, degradation="bicubic"
    )
    calibration = load_samples(None, args.gt, None, crops)[0]
    clips = read_samples(None, args.gt, replace(crops, frames=args.frames, crop=WHOLE))
    builders: dict[str, Callable[[], nn.Module]] = {
        "original": lambda: original,
        "pruned": functools.cache(lambda: pruned(original, calibration)),
        "reduced": lambda: reduced.model,
    }
    if args.calibration:
        real = load_samples(None, args.gt, args.calibration, replace(crops, frames=REAL_FRAMES, max_clips=REAL_CLIPS))[
            0
        ]
        builders["pruned_on_videos"] = functools.cache(lambda: pruned(original, real))
    settings = {"clips": {clip.name: clip.digest for clip in clips}, "reduced": reduced.weights_sha256}
    with runs.Store(args.work).opened(settings, __name__) as store:
        rows = [
            {"model": name} | store.record(f"{name}-{number}", functools.partial(score, builder, clip))
            for number, clip in enumerate(clips)
            for name, builder in builders.items()
        ]
    files.write_csv(args.out, pd.DataFrame(rows), 6)
    print(pd.DataFrame(rows).groupby("model").mean(numeric_only=True))


if __name__ == "__main__":
    main()
