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
from oasis import files, heads
from oasis.data import builtin, clips
from oasis.errors import UserError
from oasis.files import records
from oasis.redundancy.effect import psnr_y
from oasis.report.chapters import Chapter
from oasis.routing import FRAME
from oasis.studies.degraded import degrade
from oasis.studies.reach import page
from oasis.studies.report import Report
from oasis.video import frames_to_tensor

RECIPE = "uneven"
"""The degradation with good and bad frames."""
UnevenClip = tuple[clips.LoadedClip, list[bool]]
"""A clip with its ground truth, and which of its frames are bad."""


def write_for_report(report: Report) -> None:
    """Write the chapter for `oasis study`; models that do not upscale, and single frames, have none."""
    request = report.request
    subject = heads.load(request.model, options=request.diffusers, device=request.device)
    if isinstance(subject, heads.OasisSubject) and request.cut.frames > 1:
        run(subject, degrade_builtin_clips(request.cut, request.seed), report.out / "reach")


def run(subject: heads.OasisSubject, uneven_clips: Iterable[UnevenClip], out: Path) -> Chapter:
    """Measure a model on clips, and write reach.csv and the chapter into `out`."""
    rows = pd.DataFrame(measure_reach(subject, uneven_clips))
    out.mkdir(parents=True, exist_ok=True)
    files.write_csv(out / "reach.csv", rows)
    record = {
        "model": subject.about.name,
        "weights_sha256": subject.about.weights_sha256,
        "trained": subject.about.trained,
        "clips": list(dict.fromkeys(rows["clip"])),
        "oasis": oasis.__version__,
    }
    return page.write_page(out, record)


def degrade_builtin_clips(cut: clips.ClipSelection, seed: int) -> Iterator[UnevenClip]:
    """Yield built-in test clips whose quality comes and goes within the frames of a cut, which needs two of them."""
    for name in builtin.builtin_clip_names("test")[: cut.clips]:
        clean = builtin.render_clip(name).hr
        lq, bad = degrade(clean, RECIPE, name, seed, mixed=cut.frames)
        clip = clips.LoadedClip(name=name, lq=lq, hr=frames_to_tensor(clean), fps=builtin.FPS)
        yield clips.crop_clip(clip, cut, clean=False), bad[: cut.frames]


def read_degraded_clips(lq: Path, cut: clips.ClipSelection) -> Iterator[UnevenClip]:
    """Yield videos that `oasis degrade --recipe uneven` wrote; ValueError if their records name another recipe."""
    paths = clips.find_clips(lq)
    for clip in clips.load_selected_clips(str(lq), cut):
        path = paths[clip.name].with_name(f"{paths[clip.name].name}.json")
        recipe = records.parse_file(path, lambda file: file.value)["recipe"]
        if recipe["name"] != RECIPE:
            raise UserError(f"{path}: the recipe is {recipe['name']!r}; allowed: {RECIPE!r}, which has bad frames")
        yield clip, recipe["drawn"]["bad"][: len(clip.lq)]


@torch.inference_mode()
def measure_reach(subject: heads.OasisSubject, uneven_clips: Iterable[UnevenClip]) -> Iterator[dict[str, object]]:
    """Yield PSNR-Y in dB of the bad and the good frames of every clip, by `attention`.

    That is "dense"; "own frame", where every head keeps to its own latent frame; "none", without self-attention; or
    "LAYER.HEAD", where that head alone keeps to its own.
    """
    places = list(np.ndindex(subject.about.shape))
    for clip, bad in tqdm(uneven_clips, desc="reach", unit="clip", disable=None):
        assert clip.hr is not None
        dense = subject.dense(clip.lq)
        runs = {
            "dense": partial(dense.changed, {}),
            "own frame": partial(dense.changed, dict.fromkeys(places, FRAME)),
            "none": partial(subject.run, clip.lq, silence_heads),
            **{f"{layer}.{head}": partial(dense.changed, {(layer, head): FRAME}) for layer, head in places},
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
