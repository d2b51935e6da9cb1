"""Test on a trained autoencoder whether low-quality input makes its encoder redundant.

The latents of a ground-truth frame are predicted from its low-quality version: by the encoder on the enlarged frame, by
a linear map of that result, and by a linear map of the unshuffled pixels. The maps are fitted on other videos.

Arguments:
    train PATH     a folder of videos on which the linear maps are fitted
    test PATH      a folder of other videos, which judge them
    --vae NAME=stabilityai/sd-vae-ft-mse  a diffusers autoencoder with a stride of 8, by name or folder
    --side N=128   the side of each crop, in pixels of the ground truth
    --out OUT=runs/encoder  where encoder.csv and encoder.png are written
"""

import itertools
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
import torch
import torch.nn.functional as F
from matplotlib.figure import Figure
from PIL import Image
from sklearn.linear_model import Ridge
from study_tools import check_report_files
from torch import Tensor
from tqdm import tqdm

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.data import clips
from oasis.data.degrade import recipes
from oasis.data.video.source import frame_arrays
from oasis.errors import UserError
from oasis.score.intervals import mean_with_interval
from oasis.score.metrics.psnr import psnr_from_mse

SCALE, STRIDE = 4, 8
FRAME = 12
INPUTS = {"clean": "bi", "degraded": "standard"}
"""The recipe of each kind of input."""
ENCODER, MAPPED, UNSHUFFLE = "encoder", "encoder + linear map", "unshuffle + linear map"
METRICS = {"unexplained": "variance of the latents left unexplained (%)", "psnr": "RGB PSNR when decoded (dB)"}


class Crop(NamedTuple):
    """A crop of the ground truth, its latents, and its low-quality versions. Pixels are in -1..1."""

    video: str
    truth: Tensor
    latents: Tensor
    inputs: dict[str, Tensor]


def crops_of(folder: Path, vae: Any, side: int, places: Sequence[float]) -> Iterator[Crop]:
    """Yield crops along the middle row of one frame of each video. Frames of 720 rows or more are halved first."""
    for name, path in tqdm(clips.find_clips(folder).items(), desc=f"encoding {folder.name}", disable=None):
        *_, frame = itertools.islice(frame_arrays(path), FRAME + 1)
        frame = np.array(Image.fromarray(frame).reduce(2 if len(frame) >= 720 else 1))
        if min(frame.shape[:2]) < side:
            raise UserError(f"{path} is smaller than a crop of {side} pixels; lower --side")
        for number, place in enumerate(places):
            top, left = (len(frame) - side) // 2, round(place * (frame.shape[1] - side))
            pixels = frame[top : top + side, left : left + side].copy()
            inputs = {kind: degraded(pixels, recipe, f"{name} {number}") for kind, recipe in INPUTS.items()}
            yield Crop(name, as_tensor(pixels), vae.encode(as_tensor(pixels)).latent_dist.mean, inputs)


def degraded(pixels: np.ndarray, recipe: str, name: str) -> Tensor:
    generator, seed = recipes.generator_and_noise_seed(name, 0)
    drawn = recipes.draw_recipe(recipe, generator, 1, pixels.shape[0], pixels.shape[1])
    (frame,) = recipes.apply_recipe(drawn, [pixels], seed)
    return as_tensor(frame)


def as_tensor(pixels: np.ndarray) -> Tensor:
    return torch.tensor(pixels).permute(2, 0, 1)[None] / 127.5 - 1


def features_of(lq: Tensor, vae: Any) -> dict[str, Tensor]:
    """Return what each linear map reads, on the grid of the latents."""
    enlarged = F.interpolate(lq, scale_factor=SCALE, mode="bicubic").clamp(-1, 1)
    return {MAPPED: vae.encode(enlarged).latent_dist.mean, UNSHUFFLE: F.pixel_unshuffle(lq, STRIDE // SCALE)}


def neighbourhoods(features: Tensor) -> np.ndarray:
    """Return a row with the 3x3 features around each position."""
    return F.unfold(F.pad(features, (1, 1, 1, 1), mode="replicate"), 3)[0].T.double().numpy()


def judge(kind: str, train: Sequence[Crop], test: Sequence[Crop], vae: Any) -> Iterator[dict[str, Any]]:
    """Fit the linear maps for one kind of input, and yield a row for each test video and method."""
    features = [features_of(crop.inputs[kind], vae) for crop in train]
    targets = np.concatenate([crop.latents[0].flatten(1).T for crop in train])
    maps = {name: Ridge().fit(np.vstack([neighbourhoods(x[name]) for x in features]), targets) for name in features[0]}
    mean = torch.tensor(targets.mean(axis=0))[:, None, None]
    for crop in tqdm(test, desc=f"decoding {kind} input", disable=None):
        own = features_of(crop.inputs[kind], vae)
        predictions = {ENCODER: own[MAPPED]}
        for name, fitted in maps.items():
            predictions[name] = torch.tensor(fitted.predict(neighbourhoods(own[name])).T).reshape_as(crop.latents)
        for method, latents in predictions.items():
            share = (latents - crop.latents).square().sum() / (mean - crop.latents).square().sum()
            mse = F.mse_loss(vae.decode(latents.float()).sample.clamp(-1, 1), crop.truth)
            scores = {"unexplained": 100 * float(share), "psnr": psnr_from_mse(float(mse), data_range=2)}
            yield {"input": kind, "video": crop.video, "method": method, **scores}


def summary(rows: pd.DataFrame) -> Iterator[str]:
    """Yield each mean, and each paired difference from unshuffling, with its 95 % confidence interval over videos."""
    for (kind, of_kind), metric in itertools.product(rows.groupby("input"), METRICS):
        table = of_kind.pivot(index="video", columns="method", values=metric)
        for method in (ENCODER, MAPPED):
            table[f"unshuffle minus {method}"] = table[UNSHUFFLE] - table[method]
        for name, values in table.items():
            yield "{}, {}, {}: {:.1f} ({:.1f} to {:.1f})".format(kind, metric, name, *mean_with_interval(values))


def draw(rows: pd.DataFrame) -> Figure:
    """Draw a grey line for each video, and the means with their intervals."""
    figure = Figure(figsize=(9, 6.4), layout="constrained")
    panels = figure.subplots(len(METRICS), len(INPUTS), sharex=True, sharey="row", squeeze=False)
    methods = [ENCODER, MAPPED, UNSHUFFLE]
    for axes, (metric, kind) in zip(panels.flat, itertools.product(METRICS, INPUTS), strict=True):
        table = rows[rows["input"] == kind].pivot(index="video", columns="method", values=metric)[methods]
        labels = [method.replace(" + ", "\n+ ") for method in methods]
        lines = axes.plot(labels, table.to_numpy().T, color="0.8", linewidth=1)
        mean, low, high = np.array([mean_with_interval(table[method])[:3] for method in methods]).T
        bars = axes.errorbar(labels, mean, yerr=[mean - low, high - mean], fmt="o", capsize=4, zorder=3)
        axes.set(title=f"{kind} input", ylabel=METRICS[metric].replace(" left", "\nleft"), xlim=(-0.4, 2.4))
        axes.label_outer()
    figure.legend([lines[0], bars], ["one video", "mean, 95 % interval"], loc="outside lower center", ncols=2)
    return figure


@torch.no_grad()
def compare_with_encoder(train: Path, test: Path, vae: str, side: int, out: Path) -> None:
    from diffusers import AutoencoderKL

    if side % (2 * STRIDE):
        raise UserError(f"--side is {side}; pass a multiple of {2 * STRIDE}")
    if shared := clips.find_clips(train).keys() & clips.find_clips(test).keys():
        raise UserError(f"the video {min(shared)} is in both folders; judge the maps on other videos")
    check_report_files(out / "encoder.csv", METRICS, out / "encoder.png")
    autoencoder: Any = AutoencoderKL.from_pretrained(vae)
    fitting = list(crops_of(train, autoencoder, side, (0.3, 0.7)))
    judging = list(crops_of(test, autoencoder, side, (0.5,)))
    rows = pd.DataFrame([row for kind in INPUTS for row in judge(kind, fitting, judging, autoencoder)])
    out.mkdir(parents=True, exist_ok=True)
    files.write_csv(out / "encoder.csv", rows)
    draw(rows).savefig(out / "encoder.png", dpi=110)
    print(*summary(rows), sep="\n")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, compare_with_encoder))
