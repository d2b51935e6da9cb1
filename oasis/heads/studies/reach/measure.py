"""Measure the quality loss on degraded and normal frames when one head, or all, can attend only within a frame."""

from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
import torch
from torch import Tensor
from tqdm import tqdm

import oasis
from oasis import heads
from oasis.core import files
from oasis.core.pages.sections import Section
from oasis.data import builtin, clips
from oasis.data.video.tensors import frames_to_tensor
from oasis.heads.models import load
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.studies.degraded import degrade
from oasis.heads.studies.reach import page
from oasis.heads.studies.report import Report
from oasis.routing import FRAME
from oasis.score.metrics.of_tensors import psnr_y

RECIPE = "uneven"
"""The degradation recipe that damages some frames heavily."""
UnevenClip = tuple[clips.LoadedClip, list[bool]]
"""A clip with its ground truth, and for each frame whether it is damaged."""


def write_for_report(report: Report) -> None:
    """Write this study's section for `oasis study`; it needs an OASIS model and more than one frame."""
    request = report.request
    adapter = load(request.model, options=request.diffusers, device=request.device)
    if isinstance(adapter, OasisAdapter) and request.cut.frames > 1:
        run(adapter, degrade_builtin_clips(request.cut, request.seed), report.out / "reach")


def run(adapter: OasisAdapter, uneven_clips: Iterable[UnevenClip], out: Path) -> Section:
    """Evaluate a model on clips, and write reach.csv and the report section into `out`."""
    rows = pd.DataFrame(measure_reach(adapter, uneven_clips))
    out.mkdir(parents=True, exist_ok=True)
    files.write_csv(out / "reach.csv", rows)
    record = {
        "model": adapter.description.name,
        "weights_sha256": adapter.description.weights_sha256,
        "trained": adapter.description.trained,
        "clips": list(dict.fromkeys(rows["clip"])),
        "oasis": oasis.__version__,
    }
    return page.write_page(out, record)


def degrade_builtin_clips(selection: clips.ClipSelection, seed: int) -> Iterator[UnevenClip]:
    """Yield built-in test clips with both damaged and undamaged frames; `selection` must select at least two frames."""
    for name in builtin.builtin_clip_names("test")[: selection.clips]:
        clean = builtin.render_clip(name).hr
        lq, bad = degrade(clean, RECIPE, name, seed, mixed=selection.frames)
        clip = clips.LoadedClip(name=name, lq=lq, hr=frames_to_tensor(clean), fps=builtin.FPS)
        yield clips.crop_clip(clip, selection, clean=False), bad[: selection.frames]


@torch.inference_mode()
def measure_reach(adapter: OasisAdapter, uneven_clips: Iterable[UnevenClip]) -> Iterator[dict[str, object]]:
    """Yield the PSNR-Y of the damaged ("bad") and undamaged ("good") frames of every clip, per attention variant.

    The variants are "dense", "own frame" (every head restricted to its own latent frame), "none" (no self-attention)
    and "LAYER.HEAD" (only that head restricted).
    """
    all_heads = list(np.ndindex(adapter.description.shape))
    for clip, bad in tqdm(uneven_clips, desc="ablating temporal attention", unit="clip", disable=None):
        assert clip.hr is not None
        dense = adapter.dense(clip.lq)
        runs = {
            "dense": partial(dense.changed, {}),
            "own frame": partial(dense.changed, dict.fromkeys(all_heads, FRAME)),
            "none": partial(adapter.run, clip.lq, silence_heads),
            **{f"{layer}.{head}": partial(dense.changed, {(layer, head): FRAME}) for layer, head in all_heads},
        }
        for attention, compute_latents in runs.items():
            frames = zip(dense.pixels(compute_latents()).split(1), clip.hr.split(1), strict=True)
            quality = pd.Series([psnr_y(*pair) for pair in frames]).groupby(np.where(bad, "bad", "good"))
            for kind, values in quality:
                columns = {"clip": clip.name, "quality": kind, "frames": len(values), "attention": attention}
                yield columns | {"psnr_y": values.mean()}


def silence_heads(call: heads.AttentionCall) -> Tensor:
    """Replace the output of every head by zeros."""
    return torch.zeros_like(call.query)
