"""Per-frame PSNR and SSIM under every protocol and every border crop, computed in one pass.

`oasis.score.metrics.pixel` is the reference implementation. This module computes shared terms once: the errors of all
linear lumas come from the six products of the R, G and B errors, and one SSIM map serves all borders.
"""

import contextlib
import functools
import itertools
import math
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

import numpy as np
import torch
from jaxtyping import Float32, Float64
from numpy import ndarray
from numpy.typing import NDArray
from torch import Tensor
from tqdm import tqdm

from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.core.runs.user_code import describe_bug
from oasis.errors import UserError, one_line
from oasis.score import clip
from oasis.score.metrics import pixel
from oasis.score.metrics.meter import Frame, NoScore, Setting
from oasis.score.metrics.psnr import psnr_from_mse
from oasis.score.request import ClipJob, Plan

BORDERS = (0, 1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 16, 20, 24, 32)
"""Pixels cropped from each side; scripts use the scale, twice the scale, or a round number."""
PROTOCOLS = tuple(
    name for name in pixel.PROTOCOLS if name.startswith(("psnr@", "ssim@")) and not name.endswith("@tecogan")
)
TECOGAN = ("psnr@tecogan", "ssim@tecogan")
_PRODUCTS = ((0, 0), (1, 1), (2, 2), (0, 1), (0, 2), (1, 2))
Scores = dict[str, Float64[ndarray, "borders"]]


@dataclass(frozen=True, kw_only=True)
class TriedClip:
    """The scores of a clip by protocol, "frames borders"; `problem` says why there are none."""

    clip: str
    scores: dict[str, Float64[ndarray, "frames borders"]] = field(default_factory=dict)
    frames: int = 0
    lacks_frames: bool = False
    problem: str = ""


def try_clips(plan: Plan, workers: int, **changes: object) -> list[TriedClip]:
    """Score the clips of a plan by every protocol, in the plan's order; `changes` are fields of its jobs."""
    jobs = [replace(job, measures=(), **changes) for job in plan.jobs]  # type: ignore[arg-type]
    results = dist.run_jobs(try_clip, jobs, workers=max(1, min(workers, len(jobs))))
    tried = dict(tqdm(results, desc="trying protocols", total=len(jobs), unit="clip", disable=None, leave=False))
    return [
        TriedClip(clip=jobs[index].clip, problem=str(result)) if isinstance(result, LostJob) else result
        for index, result in sorted(tried.items())
    ]


def try_clip(job: ClipJob) -> TriedClip:
    """Decode a clip once and score it under every protocol. An error is returned as its `problem`."""
    try:
        with clip.compared_frames(job) as (setting, pairs):
            scores = _score_pairs(setting, pairs)
    except Exception as error:  # libraries raise exceptions of any type, and other clips may be fine
        if bug := describe_bug(error):
            return TriedClip(clip=job.clip, problem=f"unexpected {bug}; this may be a bug in OASIS")
        return TriedClip(clip=job.clip, problem=one_line(error) or type(error).__name__)
    return TriedClip(clip=job.clip, scores=scores, frames=len(scores["psnr@rgb"]), lacks_frames=bool(setting.numbers))


def _score_pairs(setting: Setting, pairs: Iterator[tuple[Frame, ...]]) -> dict[str, Float64[ndarray, "frames borders"]]:
    suits_tecogan = setting.frames >= 5 and min(setting.height, setting.width) >= 48
    tecogan = {name: pixel.make([name], setting) for name in TECOGAN if suits_tecogan}
    by_frame = []
    for output, reference in pairs:
        by_frame.append(score_frame(output, reference))
        for meter in tecogan.values():
            meter.add(output, reference)
    if not by_frame:
        raise UserError("it has no frames")
    scores = {name: np.stack([frame[name] for frame in by_frame]) for name in PROTOCOLS}
    for name, meter in tecogan.items():
        with contextlib.suppress(NoScore):  # all frames are flat; the other protocols still apply
            series = meter.result()[name].series
            scores[name] = np.full((len(series), len(BORDERS)), np.nan)
            scores[name][:, 0] = series
    return scores


def score_frame(output: Frame, reference: Frame) -> Scores:
    """Return the scores of a frame by protocol, one for each of `BORDERS`; NaN where a border leaves nothing."""
    errors = np.subtract(output.rgb, reference.rgb, dtype=np.float32)
    products = np.empty((*errors.shape[:2], len(_PRODUCTS)), np.float32)
    for index, (one, two) in enumerate(_PRODUCTS):
        np.multiply(errors[..., one], errors[..., two], out=products[..., index])
    moments = _means_inside(products)
    scores = _all_ssim(output, reference)
    for name in PROTOCOLS:
        _, compare, options = pixel.PROTOCOLS[name]
        if compare is not pixel.psnr:
            continue
        if _shared_part(name) == _shared_part("psnr@rgb"):
            squares = _combine(moments, options.get("weights"))
        else:
            views = (view[0].numpy() for view in _views(name, output, reference))
            difference = np.subtract(*views, dtype=np.float32)
            squares = _means_inside(np.atleast_3d(difference * difference)).mean(axis=1)
        scores[name] = psnr_from_mse(squares / 255**2 + options.get("eps", 0), data_range=1)
    return scores


def _combine(
    moments: Float64[ndarray, "borders 6"], weights: NDArray[np.float64] | None
) -> Float64[ndarray, "borders"]:
    """Return the squared error of luma, or without `weights` the mean of that of R, G and B."""
    if weights is None:
        return moments[:, :3].mean(axis=1)
    factors = [weights[one] * weights[two] * (1 if one == two else 2) for one, two in _PRODUCTS]
    return np.maximum(moments @ np.array(factors), 0)


def _means_inside(maps: Float32[ndarray, "h w n"]) -> Float64[ndarray, "borders n"]:
    """Return means of maps inside each of `BORDERS`."""
    (rows, inner_rows), (columns, inner_columns) = map(_split_at_borders, maps.shape[:2])
    blocks = np.add.reduceat(np.add.reduceat(maps, rows, axis=0).astype(np.float64), columns, axis=1)
    sums = np.einsum("br,rcn,bc->bn", inner_rows, blocks, inner_columns)
    height, width = (np.maximum(side - 2 * np.array(BORDERS), 0) for side in maps.shape[:2])
    area = (height * width)[:, None]
    return np.where(area, sums / np.maximum(area, 1), math.nan)


@functools.lru_cache(maxsize=32)
def _split_at_borders(length: int) -> tuple[list[int], Float64[ndarray, "borders pieces"]]:
    """Split an axis at all borders; return the start of each piece, and a mask of the pieces inside each border."""
    starts = sorted({edge for border in BORDERS for edge in (border, length - border) if 0 <= edge < length})
    edges, limits = np.array(starts), np.array(BORDERS)[:, None]
    return starts, ((edges >= limits) & (edges < length - limits)).astype(np.float64)


def _all_ssim(output: Frame, reference: Frame) -> Scores:
    """Return SSIM by protocol; those that share a view and a window share its means and variances."""
    scores: Scores = {}
    names = (name for name in PROTOCOLS if pixel.PROTOCOLS[name].compare is pixel.ssim)
    for _, group in itertools.groupby(sorted(names, key=_shared_part), key=_shared_part):
        scores |= _ssim_of_one_window(list(group), output, reference)
    return scores


def _ssim_of_one_window(names: list[str], output: Frame, reference: Frame) -> Scores:
    """Return SSIM by protocols that share a view and a window."""
    variants = [pixel.PROTOCOLS[name].options for name in names]
    shared = {name: value for name, value in variants[0].items() if name in ("taps", "beyond")}
    output_view, gt_view = _views(names[0], output, reference)
    strips = pixel.ssim_strips(output_view, gt_view, variants, **shared)
    products = ([luminance * contrast for contrast in contrasts] for luminance, contrasts in strips)
    results: Scores = {}
    for name, parts in zip(names, zip(*products, strict=True), strict=True):
        scores = _means_inside(torch.cat(parts, dim=1)[:, :, 0].numpy()).mean(axis=1)
        # With padding, cropping first would move the padded edge, so one map cannot give the cropped scores.
        results[name] = np.where(np.array(BORDERS) > 0, math.nan, scores) if "beyond" in shared else scores
    return results


def _views(name: str, *frames: Frame) -> list[Tensor]:
    return [pixel.PROTOCOLS[name].view(pixel.as_defined(name, frame).pixels) for frame in frames]


def _shared_part(name: str) -> tuple[int, bool, int, str]:
    view, _, options = pixel.PROTOCOLS[name]
    return (
        id(view),
        name.endswith("@vsreval"),
        len(options.get("taps", pixel.GAUSSIAN_WINDOW)),
        options.get("beyond", ""),
    )
