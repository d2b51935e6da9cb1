"""Test the paper's claim that routing preserves pretrained knowledge, on the miniature Wan.

    python benchmarks/studies/keep_pretraining.py CLEAN --model runs/wan --shards runs/crops

Routings and initialisations are evaluated before and after the first training stage of the preset wan-small. The
metrics are the latent errors of denoising (the pretraining task) and of super-resolution on held-out videos. Without
CLEAN, the table and figure are regenerated from the stored results.

Arguments:
    clean [FOLDER]       ground-truth videos of at least 9 frames of 160x160 pixels
    --model FOLDER       output of `oasis convert wan-small`
    --shards FOLDER      output of `oasis shards --preset wan-small --encoder wan-small`, also used to profile heads
    --seeds N=3          training runs per variant
    --work PLACE=runs/keep-pretraining  folder for cached measurements, from which an interrupted run resumes
    --out PLACE=reports/paper-questions  folder for pretraining.csv and its figure
"""

import copy
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import torch
from study_tools import check_report_files
from torch import Tensor, nn

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files.dataframes import read_csv
from oasis.core.pages import charts, plotting
from oasis.core.runs.store import Store
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.probe import measure_heads
from oasis.model import tensors
from oasis.model.configs import CELL_WINDOW, SMALL_WAN
from oasis.model.dit import DiT
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.model.unshuffle import unshuffle
from oasis.routing import RoutingTable, decide
from oasis.routing.heads import parse_local_patterns
from oasis.routing.rules import Choices, parse_rule
from oasis.score import intervals
from oasis.train.dataset import ClipCrops, Corpus
from oasis.train.encoder import read_encoder
from oasis.train.loop import TrainingRun, train
from oasis.train.shards import Shards
from oasis.train.stages import PRESETS
from oasis.train.videos import hashes_of_videos, read_videos

PRESET = PRESETS["wan-small"]
STAGE = PRESET.stages[0]
HALF, ALL = "global=0.5,frame=0.25,window=0.25", "global=0,frame=0.5,window=0.5"
"""Shares of the heads by pattern."""
DENSE, RAW, RANDOM = "dense", "raw output", "random weights"
ROUTINGS = ("half by KL", "half by harm", "half by chance", "all narrowed")
LABELS = dict(zip(ROUTINGS, ("half, by KL", "half, by importance", "half, at random", "all heads"), strict=True))
"""Figure labels that say which heads are restricted; pretraining.csv stores the keys."""
METRICS = ("denoising", "super-resolution")


class HeldOut(NamedTuple):
    """LQ crops of one video, and the latents of their ground truth."""

    name: str
    lq: Tensor
    latents: Tensor


def held_out_crops(clean: Path) -> Iterator[HeldOut]:
    """Yield three crops of every video, degraded as in training."""
    encoder = read_encoder(SMALL_WAN / "vae", PRESET.config.vae)
    for path, frames in read_videos(clean).items():
        source = ClipCrops({path: frames}, PRESET.family)
        batch = Corpus(source, [replace(STAGE.sizes[0], batch=3)], seed=0).batch(0)
        yield HeldOut(Path(path).stem, batch.lq, encoder.encode(batch.clean))


def choices_by_loss(adapter: OasisAdapter, shards: Shards) -> tuple[Choices, Choices]:
    """Return two losses per head and pattern on training crops: KL, and the latent error from restricting the head."""
    patterns = parse_local_patterns(("frame", CELL_WINDOW))
    crops = shards.lq_crops(STAGE.sizes[0])
    by_kl = Choices.of(measure_heads(adapter, crops, patterns, queries=8).heads, "kl_mean", "")
    importance = np.zeros_like(by_kl.loss)
    for _, frames in crops:
        dense = adapter.dense(frames)
        for layer, head, number in np.ndindex(*importance.shape[:2], len(patterns)):
            changed = dense.changed({(layer, head): by_kl.patterns[number + 1]})
            importance[layer, head, number + 1] += float((changed - dense.latents).square().mean()) / len(crops)
    return by_kl, replace(by_kl, loss=importance)


def routing_tables(by_kl: Choices, by_importance: Choices, seed: int) -> dict[str, RoutingTable]:
    """Return the tables of `ROUTINGS`."""
    rules = ((by_kl, f"quota:{HALF}"), (by_importance, f"quota:{HALF}"), (by_kl, f"random:seed={seed},{HALF}"))
    tables = [decide.route(choices, parse_rule(rule)) for choices, rule in (*rules, (by_kl, f"quota:{ALL}"))]
    return dict(zip(ROUTINGS, tables, strict=True))


def starting_model(converted: Oasis, variant: str, table: RoutingTable | None, seed: int) -> Oasis:
    """Return a variant before its training. Random weights begin with an output of 0, and so at the error of z."""
    model = copy.deepcopy(converted)
    model.unfold_constants()
    if table is not None:
        model.dit.route(table)
    if variant == RAW:
        model.config = replace(model.config, skip=False, velocity=False)
        model.skip = None
    if variant == RANDOM:
        assert model.skip is not None
        torch.manual_seed(seed)
        model.dit = DiT(model.config.dit)
        for weight in model.dit.head.projection.parameters():
            nn.init.zeros_(weight)
        for weight in model.skip.parameters():
            weight.div_(model.skip.share)
        model.skip.share = 1.0
    return model


@torch.no_grad()
def errors_of(model: Oasis, crops: HeldOut, seed: int) -> dict[str, float]:
    """Return the squared errors of `METRICS`; for denoising, the transformer gets its pretrained first layer back."""
    pretrained = tensors.read(SMALL_WAN / "transformer")
    dit = copy.deepcopy(model.dit)
    dit.patch_embedding.weight = nn.Parameter(pretrained["patch_embedding.weight"].float())
    dit.patch_embedding.bias = nn.Parameter(pretrained["patch_embedding.bias"].float())
    noise = torch.randn(crops.latents.shape, generator=torch.Generator().manual_seed(seed))
    noisy = torch.lerp(crops.latents, noise, model.config.sigma)
    results = (noisy - model.config.sigma * dit(noisy, model.condition()), model.latents(crops.lq))
    return {name: _error(result, crops) for name, result in zip(METRICS, results, strict=True)}


def _error(latents: Tensor, crops: HeldOut) -> float:
    return float((latents - crops.latents).square().mean())


def train_and_evaluate(model: Oasis, shards: Shards, held_out: list[HeldOut], seed: int) -> dict[str, Any]:
    """Return the rows of one variant, before and after its training."""
    rows = [{"steps": 0, "clip": crops.name, **errors_of(model, crops, seed)} for crops in held_out]
    with tempfile.TemporaryDirectory() as folder:
        run = TrainingRun(source=shards, schedule=PRESET.schedule, stages=(STAGE,), folder=Path(folder), seed=seed)
        train(model, run)
    rows += [{"steps": STAGE.steps, "clip": crops.name, **errors_of(model, crops, seed)} for crops in held_out]
    return {"rows": rows}


def measure(clean: Path, model: Path, shards: Shards, seeds: int, work: Path) -> Iterator[dict[str, Any]]:
    """Yield a row for every variant, seed, number of steps and video; `z` is the error of the linear estimate."""
    loaded = load_model(model)
    if loaded.model.config.name != PRESET.config.name or loaded.model.skip is None:
        raise ValueError(f"--model {model} is {loaded.model.config.name}; allowed: {PRESET.config.name}")
    settings = {
        "model": loaded.weights_sha256,
        "crops": shards.index,
        "videos": hashes_of_videos(clean, with_test_clips=True),
    }
    with Store(work).opened(settings) as store:
        held_out = list(held_out_crops(clean))
        estimate = loaded.model.skip.estimate
        linear = {crops.name: _error(estimate(unshuffle(crops.lq, loaded.model.scale)), crops) for crops in held_out}
        choices = choices_by_loss(OasisAdapter(loaded), shards)
        for seed in range(seeds):
            tables = routing_tables(*choices, seed)
            for variant in (DENSE, *ROUTINGS, RAW, RANDOM):
                start = starting_model(loaded.model, variant, tables.get(variant), seed)
                record = store.record(f"{variant}-{seed}", partial(train_and_evaluate, start, shards, held_out, seed))
                for row in record["rows"]:
                    yield {"variant": variant, "seed": seed, **row, "z": linear[row["clip"]]}


def beside_dense(rows: pd.DataFrame) -> pd.DataFrame:
    """Return each variant's error above that of the dense model after the same number of steps, in percent.

    Confidence intervals are over videos, after averaging seeds. `least` and `most` are the extreme means of single
    seeds.
    """
    long = rows.melt(["variant", "seed", "steps", "clip"], list(METRICS), "measure", "error")
    errors = long.set_index(["variant", "measure", "steps", "seed", "clip"])["error"]
    summary = []
    for variant in (*ROUTINGS, RAW, RANDOM):
        excess = 100 * (errors[variant] / errors[DENSE] - 1)
        for (metric, steps), part in excess.groupby(["measure", "steps"]):
            by_seed = part.groupby("seed").mean()
            mean = intervals.mean_with_interval(part.groupby("clip").mean())
            labels = {"variant": variant, "measure": metric, "steps": steps}
            summary.append(labels | mean._asdict() | {"least": by_seed.min(), "most": by_seed.max()})
    return pd.DataFrame(summary)


def draw(summary: pd.DataFrame, out: Path) -> list[Path]:
    """Plot the error of each routing relative to the dense model."""
    routed = summary[summary["variant"].isin(ROUTINGS)]
    series = routed["steps"].map(lambda steps: f"after {steps} steps" if steps else "before training")
    figure = partial(
        charts.interval_dots,
        routed.assign(row=routed["variant"].map(LABELS), panel=routed["measure"], series=series),
        title="Effect of restricting the heads of a pretrained transformer",
        xlabel="increase in latent error over the dense model (%)",
    )
    return plotting.write_figures(out, {"pretraining": figure})


def keep_pretraining(
    clean: Path | None, model: Path | None, shards: Path | None, seeds: int, work: Path, out: Path
) -> None:
    path = out / "pretraining.csv"
    check_report_files(path, ["variant", "steps", "z"], out / "pretraining.png", out / "pretraining.svg")
    if clean:
        if not (model and shards):
            raise ValueError("CLEAN needs --model and --shards")
        measured = pd.DataFrame(measure(clean, model, Shards(shards), seeds, work))
        out.mkdir(parents=True, exist_ok=True)
        files.write_csv(path, measured)
    rows = read_csv(path)
    means = rows.groupby(["variant", "steps"], sort=False)[[*METRICS, "z"]].mean()
    summary = beside_dense(rows)
    print(means.to_string(float_format="%.4f"), summary.to_string(float_format="%.2f", index=False), sep="\n\n")
    print(*draw(summary, out), sep="\n")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, keep_pretraining))
