"""Count false and missed scene cuts between videos, under every degradation of `oasis degrade`.

    python benchmarks/checks/judge_cuts.py clips/

The start of each video is joined to that of the next, each pair is degraded, and cuts are detected. The only correct
cut is at the join.

Arguments:
    clips IN     a folder of videos, or of folders of images
    --recipes [{recipes}...]  (default: all)
"""

from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import numpy as np
from jaxtyping import UInt8
from numpy import ndarray

from oasis.cli.programs import run_script
from oasis.data.clips import find_clips
from oasis.data.degrade.recipes import NAMES, apply_recipe, draw_recipe, generator_and_noise_seed
from oasis.data.video import cuts
from oasis.data.video.source import clip_info, frame_arrays

FRAMES = 9
"""Frames of every video."""
PART = (slice(24, 216), slice(8, 328))
"""Rows and columns of every frame; the recipes reduce them to 48 x 80, where quality is most easily taken for a cut."""


def joined_videos(paths: list[Path]) -> Iterator[UInt8[ndarray, "t h w 3"]]:
    """Yield the beginning of every video with that of the next one behind it."""
    if len(paths) < 2:
        raise ValueError(
            f"{paths[0]}: only one video was found; pass at least two, because the cuts are made between videos"
        )
    begins = []
    for path in paths:
        info = clip_info(path)
        if info.frames < FRAMES or info.height < PART[0].stop or info.width < PART[1].stop:
            has = f"{info.frames} frames of {info.width}x{info.height}"
            raise ValueError(
                f"{path}: has {has}, but at least {FRAMES} frames of {PART[1].stop}x{PART[0].stop} pixels are needed"
            )
        begins.append(np.stack([frame[PART] for frame in islice(frame_arrays(path), FRAMES)]))
    for begin, following in zip(begins, [*begins[1:], begins[0]], strict=True):
        yield np.concatenate([begin, following])


def count_wrong_cuts(clips: Path, recipes: list[str] | None) -> None:
    joined = list(joined_videos(list(find_clips(clips).values())))
    print(f"{'quality':24}{'cuts':>6}{'false':>7}{'missed':>8}")
    for name in ("as they are", *(recipes or NAMES)):
        false = missed = 0
        for number, pair in enumerate(joined):
            generator, seed = generator_and_noise_seed("cuts", name, number)
            if name in NAMES:
                recipe = draw_recipe(name, generator, *pair.shape[:3])
                pair = np.stack(list(apply_recipe(recipe, pair, seed)))
            detected = set(cuts.find_scene_cuts(pair))
            false, missed = false + len(detected - {FRAMES}), missed + (FRAMES not in detected)
        print(f"{name:24}{len(joined):6}{false:7}{missed:8}", flush=True)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, count_wrong_cuts, recipes="|".join(NAMES)))
