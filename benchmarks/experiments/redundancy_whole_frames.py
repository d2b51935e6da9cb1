"""Check reduced models on footage that took no part in their analysis: whole test sets, and smooth real videos.

    python benchmarks/experiments/redundancy_whole_frames.py --gt Vid4/GT --reduced runs/atlas/rlfn/reduced
    python benchmarks/experiments/redundancy_whole_frames.py --gt VIDEOS --crop 96x128 --frames 10 --reduced ...

Each folder must be in the result folder of a published network's analysis. The rows of other networks and other
footage stay in the table. An interrupted run resumes.
"""

import argparse
import functools
import json
from pathlib import Path
from typing import Any

import pandas as pd
from torch import nn

from oasis.core import files
from oasis.core.runs.store import Store
from oasis.networks import loader
from oasis.redundancy import quality
from oasis.redundancy.inputs.samples import Cropping, Sample, read_samples
from oasis.redundancy.options import MAX_SIDE
from oasis.redundancy.reducing.fresh_process import upscale

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "whole_frames.csv"
MAX_CLIPS = 30


def score(model: nn.Module, sample: Sample) -> dict[str, Any]:
    """Return the PSNR-Y and the LPIPS of a model on one clip."""
    return quality.scores(upscale(model, sample.lq, "cpu").frames / 255, sample.gt, "cpu")


def compare(folder: Path, gt: Path, frames: int, crop: tuple[int, int], store: Store) -> list[dict[str, Any]]:
    """Return what a reduced model loses on each clip."""
    record = json.loads((folder.parent / "redundancy.json").read_text(encoding="utf-8"))
    models, rows = [loader.load(source) for source in (record["model"], folder)], []
    scale, degradation = models[0].model.scale, record["options"]["degradation"]
    cropping = Cropping(frames=frames, crop=crop, scale=scale, max_clips=MAX_CLIPS, degradation=degradation)
    for clip in read_samples(None, gt, cropping):
        original, reduced = (
            store.record(f"{model.weights_sha256[:16]}-{clip.digest}", functools.partial(score, model.model, clip))
            for model in models
        )
        row = {"network": record["model"], "footage": gt.name, "clip": clip.name, "frames": len(clip.lq)}
        changes = {f"{name}_change": reduced[name] - original[name] for name in ("psnr", "lpips") if name in original}
        rows.append(row | {"psnr_original": original["psnr"]} | changes)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gt", type=Path, required=True, help="a folder of clean clips")
    parser.add_argument("--reduced", type=Path, nargs="+", required=True, help="reduced models of the atlas")
    parser.add_argument("--frames", type=int, default=50, help="use the first FRAMES of each clip")
    parser.add_argument("--crop", default=f"{MAX_SIDE}x{MAX_SIDE}", metavar="HxW", help="in LQ pixels (default: none)")
    parser.add_argument("--calibration", help="has no effect; calibration is part of `oasis redundancy`")
    parser.add_argument("--work", type=Path, default=Path("runs/whole-frames"), help="folder for the cache")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to update")
    args = parser.parse_args()
    height, width = map(int, args.crop.split("x"))
    for folder in args.reduced:
        table = pd.DataFrame(compare(folder, args.gt, args.frames, (height, width), Store(args.work)))
        print(table.to_string(), flush=True)
        if args.out.exists() and "footage" in (stored := pd.read_csv(args.out, dtype={"clip": str})):
            table = pd.concat([stored, table]).drop_duplicates(["network", "footage", "clip"], keep="last")
        files.write_csv(args.out, table, 4)


if __name__ == "__main__":
    main()
