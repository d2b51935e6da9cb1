"""Draw two figures from a video: the effect of removing half of the attention, and an upscaled frame.

The attention figure compares the tiny model's dense output with two routings at half the cost. One is chosen by the
heads' output change (`oasis harm`). The other is random: the median of five draws by distance from the dense output.
One group of frames in the clip is heavily degraded, and one of these frames is shown. The upscaling figure shows
`realesr-general-x4v3` on a frame degraded by blur, noise and JPEG.

Arguments:
    source FILE        a video of 640x360 pixels or more
    --harms FOLDER=reports/heads/harm  results of `oasis harm` for the tiny model
    --out FOLDER=reports  folder for both figures
    --first INT=24     index of the first of 17 frames
    --at HxW=150x440   top left corner of the 192x320 crop
"""

import sys
from collections.abc import Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path

import matplotlib.pyplot as plt
import numpy as np
import torch
from matplotlib.figure import Figure

from oasis import networks
from oasis.cli.programs import run_script
from oasis.core import files
from oasis.data.degrade import recipes
from oasis.data.video.source import frame_arrays
from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.model.loading import load_model
from oasis.routing import RoutingTable, decide
from oasis.routing.heads import read_heads
from oasis.routing.rules import Choices, Rule
from oasis.score.metrics.psnr import psnr_from_mse
from oasis.upscaling.defaults import RECOMMENDED

SIZE = (17, 192, 320)
RATIO = 0.5
DRAWS = 5
SHOWN_FRAME = 10
"""The frame that is shown, of `SIZE`."""
DIFFERENCE_GAIN = 8
"""How many times differences are multiplied."""


def draw(source: Path, harms: Path, out: Path, first: int, at: str) -> None:
    """Run the networks and draw their outputs."""
    frames, height, width = SIZE
    top, left = map(int, at.split("x"))
    taken = islice(frame_arrays(source), first, first + frames)
    gt = np.stack([frame[top : top + height, left : left + width] for frame in taken])
    lq = degrade(gt, "uneven")
    dense, routed, *others = (upscale_tiny(lq, table) for table in (None, *routings(harms)))
    random_baseline = sorted(others, key=lambda clip: psnr(clip, dense))[DRAWS // 2]
    outputs = [clip[SHOWN_FRAME] for clip in (dense, routed, random_baseline)]
    save(draw_halves(lq[SHOWN_FRAME], gt[SHOWN_FRAME], outputs), Path(out, "half-of-attention.jpg"))
    all_draws = ", ".join(f"{psnr(clip, dense):.1f}" for clip in others)
    print(f"PSNR against the dense output: {psnr(routed, dense):.1f} dB; with random heads: {all_draws} dB")
    noisy = degrade(gt, "standard")[SHOWN_FRAME : SHOWN_FRAME + 1]
    save(draw_pair(noisy[0], enlarge(networks.load(RECOMMENDED).model, noisy)[0]), Path(out, "upscaled.jpg"))


def degrade(clip: np.ndarray, recipe: str) -> np.ndarray:
    """Return a clip "t h w c" a quarter as large, by a recipe of `oasis degrade`."""
    generator, noise_seed = recipes.generator_and_noise_seed("x", 1)
    sampled = recipes.draw_recipe(recipe, generator, *clip.shape[:3])
    return np.stack(list(recipes.apply_recipe(sampled, iter(clip), noise_seed)))


def routings(harms: Path) -> list[RoutingTable]:
    """Return routings that cut half of the attention: the measured one, then the random baselines."""
    heads = Choices.of(read_heads(harms / "heads.csv"), "kl_mean", "")
    measured = decide.with_measured_loss(heads, harms / "changes.csv", "write_change")
    random_baseline = [Rule(name="random-within", parameters={"seed": seed, "ratio": RATIO}) for seed in range(DRAWS)]
    budget = Rule(name="budget", parameters={"ratio": RATIO})
    return [decide.route(measured, budget), *(decide.route(heads, rule) for rule in random_baseline)]


def upscale_tiny(lq: np.ndarray, table: RoutingTable | None) -> np.ndarray:
    """Return a clip enlarged by the tiny model with a routing."""
    if table is not None:
        table = replace(table, weights_sha256=load_model("tiny").weights_sha256)
    return enlarge(load_model("tiny", table).model, lq)


@torch.inference_mode()
def enlarge(model: torch.nn.Module, lq: np.ndarray) -> np.ndarray:
    """Return a clip "t h w c", 4 times as large."""
    clip = to_network(frames_to_tensor(lq)).transpose(0, 1)[None]
    return np.asarray(from_network(model(clip)[0].transpose(0, 1)).permute(0, 2, 3, 1))


def psnr(one: np.ndarray, other: np.ndarray) -> float:
    """Return the PSNR between two clips in dB."""
    return psnr_from_mse(float(np.square(one.astype(float) - other).mean()), data_range=255)


def draw_halves(lq: np.ndarray, gt: np.ndarray, outputs: Sequence[np.ndarray]) -> Figure:
    """Draw input and ground truth, the outputs, and below them how they differ from the first."""
    figure, axes = plt.subplots(2, 4, figsize=(13, 4.4), layout="constrained")
    titles = (
        "Degraded input frame",
        "Dense attention",
        "Half the attention, routed",
        "Half the attention, random heads",
    )
    for axis, title, image in zip(axes[0], titles, (pixels(lq), *outputs), strict=True):
        axis.set_title(title, fontsize=15)
        axis.imshow(image)
    axes[1, 0].imshow(gt)
    axes[1, 0].set_xlabel("Ground truth", fontsize=13)
    what = f"Difference from dense,\namplified {DIFFERENCE_GAIN} times"
    axes[1, 1].text(0.5, 0.5, what, fontsize=15, ha="center", va="center", transform=axes[1, 1].transAxes)
    axes[1, 1].imshow(np.ones_like(gt) * 255)
    for axis, output in zip(axes[1, 2:], outputs[1:], strict=True):
        difference = np.abs(output.astype(float) - outputs[0]).mean(axis=2)
        axis.imshow(difference * DIFFERENCE_GAIN, cmap="magma", vmin=0, vmax=255)
    return figure


def draw_pair(lq: np.ndarray, output: np.ndarray) -> Figure:
    """Draw a frame beside the same frame upscaled."""
    figure, axes = plt.subplots(1, 2, figsize=(13, 4.3), layout="constrained")
    for axis, title, image in zip(
        axes, ("Before", f"after oasis upscale ({RECOMMENDED})"), (pixels(lq), output), strict=True
    ):
        axis.set_title(title, fontsize=15)
        axis.imshow(image)
    return figure


def pixels(lq: np.ndarray) -> np.ndarray:
    """Return a small image with each pixel 4 times as large."""
    return np.kron(lq, np.ones((4, 4, 1), np.uint8))


def save(figure: Figure, path: Path) -> None:
    """Write a figure of images, without their axes."""
    for axis in figure.axes:
        axis.set_xticks([])
        axis.set_yticks([])
        axis.spines[:].set_visible(False)
    with files.replacing_file(path) as temporary:
        figure.savefig(temporary, dpi=110, pil_kwargs={"quality": 88})
    plt.close(figure)
    print(path)


if __name__ == "__main__":
    sys.exit(run_script(__doc__ or "", draw))
