"""Held-out built-in clips of an ablation: prepare them, upscale them with each arm, and score the outputs."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TypeAlias

from jaxtyping import UInt8
from torch import Tensor
from tqdm import tqdm

from oasis import upscale, video
from oasis.data import builtin
from oasis.data.clips import LoadedClip
from oasis.errors import UserError
from oasis.files import tables
from oasis.runs import dist
from oasis.score.request import ScoreRequest
from oasis.score.scoring import score_method
from oasis.upscale.network import Network

FRAMES = 17
DATASET = "builtin-test"
METRICS = "basic,ewarp@true-flow-x1000,ewarp_excess@true-flow-x1000,flicker@static"
Scores = Mapping[str, Sequence[tables.Score]]
"""Rows by the name of the arm's folder."""
Upscale: TypeAlias = Callable[[UInt8[Tensor, "t 3 h w"]], Iterator[UInt8[Tensor, "3 y x"]]]
"""A function that takes all LQ frames of a clip and yields them upscaled 4x."""


def upscaled_frames(network: Network, frames: UInt8[Tensor, "t 3 h w"]) -> Iterator[UInt8[Tensor, "3 y x"]]:
    """Yield the frames of a clip, upscaled as `oasis upscale` does."""
    return (frame.cpu() for frame in upscale.upscale(network, frames, network.tiling(*frames.shape[2:])))


def read_clips(folder: Path, names: Sequence[str], frames: int) -> list[LoadedClip]:
    """Return the first `frames` of built-in clips that `oasis datasets prepare` wrote."""
    return [
        LoadedClip(name=name, lq=video.read_clip(folder / name).frames[:frames], hr=None, fps=builtin.FPS)
        for name in names
    ]


def write_upscaled_clips(upscaler: Upscale, clips: Sequence[LoadedClip], out: Path) -> None:
    """Write each OUT/CLIP.mkv (FFV1) atomically, skipping existing files."""
    out.mkdir(parents=True, exist_ok=True)
    missing = [clip for clip in clips if not (out / f"{clip.name}.mkv").exists()]
    for clip in tqdm(missing, desc="upscaling", unit="clip", disable=None, dynamic_ncols=True):
        video.write_clip(out / f"{clip.name}.mkv", upscaler(clip.lq), clip.fps)


def score_arms(
    arms: Sequence[str], folder: Path, lq: Path, out: Path, *, clips: int, align: str, workers: int
) -> Scores:
    """Score FOLDER/ARM of every arm into OUT/ARM and return the rows; a stopped run can be resumed.

    `clips` is the number of clips, and `align` the alignment policy of `oasis score`.
    """
    every_arm = ScoreRequest(outputs=folder, dataset=DATASET, lq=lq, metrics=METRICS, align=align, limit=clips)
    jobs = [(replace(every_arm, outputs=folder / arm, method=arm), out / arm) for arm in arms]
    rows = {}
    with tqdm(total=len(jobs), desc="scoring", unit="arm", disable=None, dynamic_ncols=True) as progress:
        for number, answer in dist.run_jobs(_score_arm, jobs, workers=max(1, min(workers, len(jobs)))):
            if isinstance(answer, dist.LostJob):
                raise UserError(f"scoring {arms[number]}: {answer}")
            rows[arms[number]] = answer
            progress.update()
    return {arm: rows[arm] for arm in arms}


def _score_arm(job: tuple[ScoreRequest, Path]) -> list[tables.Score]:
    return list(score_method(*job).scores)
