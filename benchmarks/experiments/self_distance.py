"""Check the tolerance without ground truth: compare its verdicts with what variants lose against the ground truth.

    python benchmarks/experiments/self_distance.py --work runs/rule --tuning CLIPS --judging CLIPS --animation VIDEO

Each network upscales degraded crops of clean clips. Its variants (int8, pruning, key frames) range from harmless to
ruined, and five faults are planted in its output. The constants in oasis/redundancy/self_distance.py were chosen on the
tuning clips, of which the first two only calibrate. Every output is kept in --work, so the script resumes.

The off-centre network is RLFN with all outputs, and the ground truth, shifted by half a pixel.
"""

import argparse
import bisect
import functools
import itertools
import math
import shelve
import statistics
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch
import torch.nn.functional as F
from safetensors.torch import load_file, save_file
from torch import Tensor
from torchvision.transforms.functional import gaussian_blur

import oasis
from oasis.core import files
from oasis.data import clips as clip_files
from oasis.networks.inference import is_frame_wise
from oasis.networks.keyframes.flow import warp
from oasis.networks.keyframes.settings import SELF_FITTING
from oasis.networks.reduced.steps import Step
from oasis.redundancy import quality, self_distance
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Cropping, Frames, Sample, read_samples
from oasis.redundancy.options import MIN_PSNR, Options, Tolerance
from oasis.redundancy.ranking.axes import apply_steps
from oasis.redundancy.ranking.axis import merge_units
from oasis.redundancy.ranking.planning import plan_axes
from oasis.redundancy.reducing import fresh_process
from oasis.score.metrics.perceptual import lpips_network

STORED = Path(__file__).parents[2] / "reports" / "redundancy"
SETUPS = (
    ("realesr-general-x4v3", "standard"),
    ("rlfn", "standard"),
    ("rlfn", "bicubic"),
    ("basicvsr-reds4", "standard"),
)
OFF_CENTRE = ("rlfn", "bicubic")
ANIMATION_STARTS = (100, 220, 340, 460)
CROP, KEY_FRAME_LENGTH, LENGTH = (48, 64), 9, 3
SCORED = [1, 2]
"""The frames that LPIPS scores; the first is always a key frame."""
SHARES = {"precision": (0.3, 0.7, 1.0), "channels": (0.04, 0.1, 0.2, 0.35, 0.6)}
"""The shares of the FLOPs that are quantised or removed."""
KEY_FRAME_TOLERANCES = (0.5, 1.0, 2.0, 4.0, 16.0)
Outputs = dict[str, Tensor]


def cached(path: Path, compute: Callable[..., Outputs], *arguments: object) -> Outputs:
    if not path.exists():
        print(path, flush=True)
        path.parent.mkdir(parents=True, exist_ok=True)
        with files.replacing_file(path) as temporary:
            save_file({name: tensor.contiguous() for name, tensor in compute(*arguments).items()}, temporary)
    return load_file(path)


def read(path: Path, degradation: str, work: Path, start: int = 0) -> Sample:
    """Return a central crop of a clip; frames of 720 lines or more are halved, which removes their compression."""
    name = f"{path.stem}@{start}" if start else path.stem

    def crop() -> Outputs:
        frames = clip_files.read_clip(path.stem, path, start + 3 * KEY_FRAME_LENGTH).lq[-KEY_FRAME_LENGTH:]
        if min(frames.shape[2:]) >= 720:
            frames = F.avg_pool2d(frames.float(), 2).round().byte()
        cropping = Cropping(frames=KEY_FRAME_LENGTH, crop=CROP, scale=4, max_clips=1, degradation=degradation)
        sample = read_samples(None, {name: frames}, cropping)[0]
        assert sample.gt is not None
        return {"lq": sample.lq, "gt": sample.gt}

    stored = cached(work / degradation / name, crop)
    return Sample(name, stored["lq"], stored["gt"])


def outputs_of(name: str, calibration: Sequence[Sample], clips: Sequence[Sample], work: Path) -> dict[str, Outputs]:
    """Return the outputs of the original, of the original for flipped input, and of every variant."""
    model = oasis.load_model(name).model
    small = [replace(clip.part(slice(LENGTH)), gt=None) for clip in calibration]
    network = OriginalModel(model, small, Options(degradation="standard", runtime="openvino"))
    plans = functools.cache(lambda: plan_axes(network, list(SHARES)))

    def run(variant: torch.nn.Module, length: int = LENGTH, flip: tuple[int, ...] = ()) -> Outputs:
        with network.scoring_deployment.installed(variant):
            inputs = {clip.name: clip.lq[:length].flip(flip) for clip in clips}
            return {clip: fresh_process.upscale(variant, lq, "cpu").frames.flip(flip) for clip, lq in inputs.items()}

    def reduced(axis: str, share: float) -> Outputs:
        plan = plans()[axis]
        flops = list(itertools.accumulate(removal.flops for removal in plan.removals))
        removals = plan.removals[: bisect.bisect_left(flops, share * network.count.total) + 1]
        return run(apply_steps(network.copy(), [Step(axis, merge_units(removals), plan.settings)], network))

    def with_key_frames(tolerance: float) -> Outputs:
        settings, outputs = replace(SELF_FITTING, tolerance=tolerance, regions=False), {}
        for clip in clips:
            upscaled = fresh_process.upscale(model, clip.lq, "cpu", key_frames=settings)
            outputs[clip.name], outputs[f"{clip.name}/computed"] = upscaled
        return outputs

    results = {
        "original": cached(work / "original", run, model, KEY_FRAME_LENGTH if is_frame_wise(model) else LENGTH),
        "flipped": cached(work / "flipped", run, model, LENGTH, (3,)),
    }
    for tolerance in KEY_FRAME_TOLERANCES if is_frame_wise(model) else ():
        results[f"frames {tolerance:g}"] = cached(work / f"frames-{100 * tolerance:.0f}", with_key_frames, tolerance)
    for axis, shares in SHARES.items():
        for share in shares:
            results[f"{axis} {share:g}"] = cached(work / f"{axis}-{100 * share:.0f}", reduced, axis, share)
    return results


def shifted(frames: Frames, pixels: float) -> Frames:
    flow = torch.tensor([pixels, 0.0]).view(1, 2, 1, 1).expand(len(frames), 2, *frames.shape[2:])
    return warp(frames.float(), flow, "bicubic").round().clamp(0, 255).byte()


def off_centre(clip: Sample, outputs: dict[str, Outputs]) -> tuple[Sample, dict[str, Outputs]]:
    """Return a clip and its outputs as for a network that shifts its output. Flipping reverses the shift."""
    assert clip.gt is not None
    moved = {
        name: frames | {clip.name: shifted(frames[clip.name], -0.5 if name == "flipped" else 0.5)}
        for name, frames in outputs.items()
    }
    return replace(clip, gt=shifted(clip.gt, 0.5)), moved


def planted_faults(original: Frames) -> dict[str, Frames]:
    frames = original[:LENGTH].float()
    tile, noise = frames.clone(), torch.randn(frames[:, :1].shape, generator=torch.Generator().manual_seed(0))
    ruined = tile[1, :, 80:112, 112:144]  # it straddles four of the tiles that are scored
    ruined += 40 * torch.sign(127.5 - ruined.mean())
    faults = {
        "blur": gaussian_blur(frames, [9, 9], [1.5, 1.5]),
        "noise": frames + 5 * noise,
        "ghost": frames.lerp(F.pad(frames, (8, -8, 4, -4), mode="replicate"), 0.35),
        "colour": frames + torch.tensor([6.0, 0.0, -6.0]).view(3, 1, 1),
        "tile": tile,
    }
    return {f"fault {name}": fault.round().clamp(0, 255).byte() for name, fault in faults.items()}


def stored_lpips(store: shelve.Shelf[float]) -> self_distance.Distance:
    """Return LPIPS with its results on disk, so that trying other constants runs no network."""
    network = lpips_network("alex")

    def distance(one: Tensor, other: Tensor) -> Tensor:
        key = clip_files.hash_pixels(quality.to_levels(torch.cat([one, other]))).sha256
        if key not in store:
            store[key] = float(network(one, other))
        return torch.tensor(store[key])

    return distance


@torch.no_grad()
def rows_of(clip: Sample, outputs: dict[str, Outputs], lpips: self_distance.Distance) -> Iterator[dict[str, Any]]:
    """Yield what the rule sees of each variant, and what it loses against the ground truth."""
    whole, flipped = outputs["original"][clip.name], outputs["flipped"][clip.name]
    unit = self_distance.measure(whole[SCORED], flipped[SCORED], lpips)

    def against_gt(frames: Frames) -> tuple[float, float]:
        assert clip.gt is not None
        distances = [float(lpips(frames[t, None] / 255, clip.gt[t, None] / 255)) for t in SCORED]
        return quality.scores(frames / 255, clip.gt[: len(frames)], None)["psnr"], statistics.fmean(distances)

    variants = {name: frames[clip.name] for name, frames in outputs.items() if name not in ("original", "flipped")}
    for name, frames in (variants | planted_faults(whole)).items():
        original, blind = whole[: len(frames)], replace(clip.part(slice(len(frames))), gt=None)
        before, after = (quality.flicker(output / 255, blind) for output in (original, frames))
        row = {
            "clip": clip.name,
            "variant": name,
            "psnr_to_original": quality.psnr_between(frames / 255, original / 255),
        }
        row |= self_distance.compare(frames, original, unit, SCORED, lpips)
        row["flicker_change"] = (after - before) / max(before, 1.0)
        if name.startswith("frames") and (transferred := outputs[name][f"{clip.name}/computed"] < 1).any():
            row["sharpness"] = quality.sharpness_ratio(frames[transferred], original[transferred])
        psnr, distance = np.subtract(against_gt(frames), against_gt(original))
        yield row | {"gt_psnr_change": psnr, "gt_lpips_change": distance}


def rows_of_network(
    name: str, degradation: str, tuning: list[Sample], judging: list[Sample], work: Path
) -> Iterator[dict[str, Any]]:
    outputs = outputs_of(name, tuning[:2], tuning[2:] + judging, work / f"{name}-{degradation}")
    with shelve.open(str(work / "lpips")) as store:
        lpips = stored_lpips(store)
        for split, clip in [("tuning", clip) for clip in tuning[2:]] + [("judging", clip) for clip in judging]:
            networks = {name: (clip, outputs)}
            if (name, degradation) == OFF_CENTRE:
                networks[f"{name} off-centre"] = off_centre(clip, outputs)
            for label, compared in networks.items():
                labels = {"split": split, "network": f"{label}, {degradation}"}
                yield from (labels | row for row in rows_of(*compared, lpips))


def verdicts(rows: pd.DataFrame, clips: int) -> pd.DataFrame:
    """Return, for each variant and each set of so many clips, the shares of the tolerance that it uses by each rule."""
    found, unknown = [], {"flat": False, **dict.fromkeys(("psnr_original", "psnr_change", "lpips_change"), math.nan)}
    for (network, variant), group in rows.groupby(["network", "variant"], sort=False):
        for start in range(0, len(group), clips):
            part = group[start : start + clips]
            means = mean_scores(part.assign(**unknown).to_dict("records"))
            used, by_psnr = (quality.tolerance_used(means, Tolerance(min_psnr=limit)) for limit in (None, MIN_PSNR))
            losses = (
                -part["gt_psnr_change"].mean() / Tolerance.max_drop,
                part["gt_lpips_change"].mean() / Tolerance.max_lpips,
            )
            shares = {"self": max(used.values()), "45 dB": max(by_psnr.values()), "gt": max(losses)}
            found.append({"network": network, "variant": variant, "limit": max(used, key=used.__getitem__), **shares})
    return pd.DataFrame(found)


def summary(rows: pd.DataFrame, clips: int, rule: str = "self") -> pd.DataFrame:
    """Count the verdicts of a rule for each network, and where they disagree with the ground truth."""
    table = verdicts(rows, clips)
    is_fault, passes = table["variant"].str.startswith("fault"), table[rule] <= 1
    accepted, harmless = passes & ~is_fault, (table["gt"] <= 1) & ~is_fault
    counts = {"variants": ~is_fault, "accepted": accepted, "beyond the tolerance": accepted & ~harmless}
    counts |= {
        "beyond twice": accepted & (table["gt"] > 2),
        "harmless": harmless,
        "harmless but rejected": harmless & ~passes,
    }
    counts |= {"faults": is_fault, "faults accepted": is_fault & passes}
    by_network = pd.DataFrame(counts).groupby(table["network"], sort=False).sum()
    return pd.concat([by_network, by_network.sum().to_frame("all").T])


def summaries(rows: pd.DataFrame) -> pd.DataFrame:
    """Return the counts on the judging clips: four at a time, as an analysis judges them, and one at a time."""
    judging, cases = rows[rows["split"] == "judging"], [("self", 4), ("self", 1), ("45 dB", 4)]
    tables = {(rule, clips): summary(judging, clips, rule) for rule, clips in cases}
    return pd.concat(tables, names=["rule", "clips", "network"]).reset_index()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--work", type=Path, required=True)
    parser.add_argument("--tuning", type=Path, nargs="+", required=True)
    parser.add_argument("--judging", type=Path, nargs="+", required=True)
    parser.add_argument("--animation", type=Path, help="a drawn video of 500 frames, of which four scenes also judge")
    parser.add_argument("--only", nargs="+", default=[name for name, _ in SETUPS], help="these networks")
    parser.add_argument("--out", type=Path, default=STORED, help="folder for the rows and the verdicts")
    arguments = parser.parse_args()
    paths = [
        [path for source in sources for path in clip_files.find_clips(source).values()]
        for sources in (arguments.tuning, arguments.judging)
    ]
    arguments.work.mkdir(parents=True, exist_ok=True)
    rows: list[dict[str, Any]] = []
    for name, degradation in (setup for setup in SETUPS if setup[0] in arguments.only):
        tuning, judging = ([read(path, degradation, arguments.work) for path in split] for split in paths)
        if arguments.animation:
            judging += [read(arguments.animation, degradation, arguments.work, start) for start in ANIMATION_STARTS]
        rows += rows_of_network(name, degradation, tuning, judging, arguments.work)
    pd.DataFrame(rows).to_csv(arguments.out / "self_distance.csv", index=False, float_format="%.4g")
    table = summaries(pd.read_csv(arguments.out / "self_distance.csv"))
    table.to_csv(arguments.out / "self_distance_verdicts.csv", index=False)
    print(table.to_string())


if __name__ == "__main__":
    main()
