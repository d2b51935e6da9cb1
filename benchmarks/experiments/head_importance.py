"""Check head importance from gradients against ablating every head, and against KL and random selection.

    python benchmarks/experiments/head_importance.py --gt Vid4/GT --models dat-light craft=CRAFT.pth tiny

Heads are ranked and ablated on built-in training clips. Half of them are then restricted on the held-out clips.
"""

import argparse
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from scipy.stats import spearmanr

from oasis.core import files
from oasis.model.oasis import Oasis
from oasis.networks import loader
from oasis.networks.inference import forward_clip
from oasis.networks.reduced.steps import Step
from oasis.redundancy.executing.execution import Evaluator, build
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Cropping, Sample, load_samples
from oasis.redundancy.options import Options
from oasis.redundancy.ranking.axes.heads import Heads
from oasis.redundancy.ranking.axis import Removal, merge_units
from oasis.redundancy.ranking.planning import ablate, plan_axes, rank_by_gradients

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "head_importance.csv"
OTHER_KL = {"dat-light": STORED.parents[1] / "heads" / "harm-dat-light" / "heads.csv"}
"""KL divergences that were measured on real videos, to show how much a selection by KL depends on the clips."""
ABLATED_CLIPS, RANDOM_SEEDS = 3, 12


def samples(model: Any, gt: Path) -> tuple[list[Sample], list[Sample]]:
    """Return crops of the built-in training clips, as many as an analysis takes by default, and the held-out ones."""
    frames, degradation = (5, "standard") if isinstance(model, Oasis) else (1, "bicubic")
    cropping = Cropping(
        frames=frames, crop=(32, 32), scale=model.scale, max_clips=Options.max_clips, degradation=degradation
    )
    return load_samples(None, gt, None, cropping)


def against_ablation(model: Any, gt: Path) -> dict[str, object]:
    """Return the rank correlation of importance with ablation, and the CPU time of each."""
    calibration = samples(model, gt)[0][:ABLATED_CLIPS]
    network = OriginalModel(model, calibration, Options(frames=len(calibration[0].lq)))
    axis, started = Heads(network), time.process_time()
    rank_by_gradients(network, [axis])
    ranked = time.process_time()
    errors = {site: ablate(network, steps, ABLATED_CLIPS) for site, steps in axis.single_removals().items()}
    importance = axis.effects.means()
    return {
        "rank_correlation": spearmanr(torch.cat([importance[site] for site in errors]), torch.cat([*errors.values()]))[
            0
        ],
        "importance_seconds": ranked - started,
        "ablation_seconds": time.process_time() - ranked,
    }


def half_of_the_heads(model: Any, gt: Path, other_kl: Path | None) -> dict[str, object]:
    """Return the PSNR to the dense output on the held-out clips, by selection."""
    calibration, held_out = samples(model, gt)
    network = OriginalModel(model, calibration, Options(frames=len(calibration[0].lq), seeds=RANDOM_SEEDS))
    plan = plan_axes(network, ["heads"])["heads"]
    row: dict[str, object] = {"pattern": plan.settings["pattern"], "heads": len(plan.units)}
    half = [
        replace(entry, flops_ratio=1.0, execution="simulated")
        for batch in plan.batches
        for entry in batch
        if entry.level == 0.5
    ]
    if other_kl is not None:  # layers and heads are in the order of the units
        order = pd.read_csv(other_kl).groupby(["layer", "head"])["kl_mean"].mean().to_numpy().argsort()
        lowest = [plan.units[position] for position in order[: len(order) // 2]]
        step = Step(
            "heads", merge_units(Removal({entry["module"]: [entry["unit"]]}, 1, 0) for entry in lowest), plan.settings
        )
        half.append(replace(half[0], selection="kl_other_clips", steps=(step,)))
    evaluator = Evaluator(
        held_out, [forward_clip(model, sample.input("cpu")) for sample in held_out], "cpu", with_lpips=False
    )
    results = [evaluator.score(network, variant, build(network, variant)) for variant in half]
    scores = pd.Series(
        [pd.DataFrame(result["clips"])["psnr_to_original"].mean() for result in results],
        [variant.selection for variant in half],
    )
    row |= {f"random_{name}": scores["random"].agg(name) for name in ("min", "max")}
    return row | {str(selection): value for selection, value in scores.groupby(level=0).mean().items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gt", type=Path, required=True, help="held-out clips: the ground truth of Vid4")
    parser.add_argument("--models", nargs="+", default=["dat-light", "tiny"], metavar="[NAME=]MODEL")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to write")
    args = parser.parse_args()
    rows = []
    for name, _, source in (entry.partition("=") for entry in args.models):
        model = loader.load(source or name).model
        rows.append(
            {"network": name} | half_of_the_heads(model, args.gt, OTHER_KL.get(name)) | against_ablation(model, args.gt)
        )
        print(rows[-1], flush=True)
    args.out.parent.mkdir(parents=True, exist_ok=True)
    files.write_csv(args.out, pd.DataFrame(rows), 4)


if __name__ == "__main__":
    main()
