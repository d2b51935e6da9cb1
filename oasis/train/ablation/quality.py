"""Quality of networks on synthetically degraded real videos, separately for normal and heavily degraded frames."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
from einops import rearrange
from jaxtyping import Bool, UInt8
from torch import Tensor

from oasis.core.runs.store import Store
from oasis.data import clips
from oasis.errors import UserError
from oasis.heads.studies.degraded import degrade
from oasis.networks.upscaler import Network
from oasis.networks.upscaling import upscale
from oasis.score.metrics import pixel
from oasis.score.metrics.meter import Frame, Setting
from oasis.train.ablation.arms import Arm

METRICS = ("psnr@y", "ssim@y")
LQ_SIZE = 32, 48
"""Height and width of the low-quality centre crop of a video."""
SEED = 1


class DegradedClip(NamedTuple):
    """A degraded centre crop and its ground truth; `frames` has a mask per frame type, such as "damaged-bad"."""

    name: str
    lq: UInt8[Tensor, "t 3 h w"]
    gt: UInt8[np.ndarray, "t 4*h 4*w 3"]
    frames: dict[str, Bool[np.ndarray, "t"]]


class ClipScore(NamedTuple):
    """The mean of a metric over a clip's frames of one type (`quality`), such as "damaged-bad"."""

    quality: str
    clip: str
    measure: str
    value: float


def degrade_videos(videos: Mapping[str, Path], recipes: Sequence[str], frames: int) -> Iterator[DegradedClip]:
    """Yield the centre crop of every video, degraded deterministically by every recipe.

    Raises:
        UserError: If a video is too short or too small.
    """
    height, width = (clips.SCALE * side for side in LQ_SIZE)
    selection = clips.ClipSelection(frames=frames, crop=(height, width))
    for title, path in videos.items():
        clip = clips.crop_clip(clips.read_clip(title, path, frames), selection, clean=False)
        if clip.lq.shape != (frames, 3, height, width):
            count, _, rows, columns = clip.lq.shape
            raise UserError(
                f"{path} has {count} frames of {columns}x{rows}, but at least {frames} frames of "
                f"{width}x{height} are needed. Remove it from --videos."
            )
        gt = np.ascontiguousarray(rearrange(clip.lq, "t c h w -> t h w c").numpy())
        for name in recipes:
            lq, flags = degrade(gt, name, clip.name, SEED)
            bad = np.array(flags, dtype=bool)
            by_quality = {f"{name}-bad": bad, f"{name}-good": ~bad} if flags else {name: np.ones(frames, dtype=bool)}
            yield DegradedClip(clip.name, lq, gt, by_quality)


def hash_of_clips(degraded: Sequence[DegradedClip]) -> str:
    """Return a SHA-256 of the inputs of the scores: metrics, clip names, frame types and pixels."""
    digest = hashlib.sha256(repr(METRICS).encode())
    for clip in degraded:
        digest.update(repr((clip.name, list(clip.frames))).encode())
        for array in (clip.lq.numpy(), clip.gt, *clip.frames.values()):
            digest.update(array.tobytes())
    return digest.hexdigest()


def score_arms(
    arms: Sequence[Arm], degraded: Sequence[DegradedClip], work: Path, device: str
) -> dict[str, list[ClipScore]]:
    """Return the scores on all clips by arm folder, cached in `work` under a hash of the clips."""
    store = Store(work / "quality" / hash_of_clips(degraded)[:16])

    def measure(arm: Arm) -> dict[str, list[ClipScore]]:
        network = arm.load(device)
        return {"scores": [score for clip in degraded for score in _score_clip(network, clip)]}

    records = {arm.folder: store.record(arm.folder, partial(measure, arm)) for arm in arms}
    return {folder: [ClipScore(*score) for score in record["scores"]] for folder, record in records.items()}


def upscale_clip(network: Network, frames: UInt8[Tensor, "t 3 h w"]) -> list[UInt8[Tensor, "3 y x"]]:
    """Return the frames of a clip, upscaled as `oasis upscale` does."""
    return [frame.cpu() for frame in upscale(network, frames, network.tiling(*frames.shape[2:]))]


def _score_clip(network: Network, clip: DegradedClip) -> Iterator[ClipScore]:
    frames, height, width, _ = clip.gt.shape
    meter = pixel.make(METRICS, Setting(clip=clip.name, frames=frames, height=height, width=width))
    for output, gt in zip(upscale_clip(network, clip.lq), clip.gt, strict=True):
        meter.add(Frame(np.ascontiguousarray(rearrange(output, "c h w -> h w c").numpy())), Frame(gt))
    for metric, result in meter.result().items():
        for quality, chosen in clip.frames.items():
            if chosen.any():
                yield ClipScore(quality, clip.name, metric, float(np.array(result.series)[chosen].mean()))
