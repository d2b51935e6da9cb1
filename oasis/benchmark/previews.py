"""Preview images for the HTML report: the centre crop of a frame, and an x-t slice."""

from itertools import islice
from pathlib import Path

import numpy as np
from einops import repeat
from PIL import Image

from oasis import files, runs, video
from oasis.benchmark.inputs import hash_if_readable
from oasis.report.board.site import SLICE

MAX_SIZE = (288, 480)
"""Maximum height and width of a preview."""
SLICE_HEIGHT = 4
"""Rows of pixels per frame in an x-t slice."""
MAX_FRAMES = 32
"""Only this many frames at the start of a clip are decoded."""


def write_previews(clip: Path, folder: Path, name: str, checked: runs.Store) -> None:
    """Write FOLDER/NAME.png and FOLDER/NAME-xt.png, unless `checked` records that they are up to date.

    The frame comes from the second half, because some clips have a cut in the middle. In the slice, time runs
    downwards.
    """
    paths = folder / f"{name}.png", folder / f"{name}{SLICE}.png"
    key = runs.hash_of_values(picture=paths[0].parts[-3:])
    is_missing = not all(path.exists() for path in paths)
    checked.refresh(
        key, lambda: _render_previews(clip, paths), lambda _: {"of": hash_if_readable(clip)}, force=is_missing
    )


def _render_previews(clip: Path, paths: tuple[Path, Path]) -> None:
    parts = []
    for frame in islice(video.frame_arrays(clip), MAX_FRAMES):
        top, left = (max(side - limit, 0) // 2 for side, limit in zip(frame.shape[:2], MAX_SIZE, strict=True))
        parts.append(frame[top : top + MAX_SIZE[0], left : left + MAX_SIZE[1]].copy())
    rows_over_time = np.stack([part[part.shape[0] // 2] for part in parts])
    images = parts[2 * len(parts) // 3], repeat(rows_over_time, "t w c -> (t tall) w c", tall=SLICE_HEIGHT)
    paths[0].parent.mkdir(parents=True, exist_ok=True)
    for path, pixels in zip(paths, images, strict=True):
        with files.replacing_file(path) as temporary:
            Image.fromarray(np.ascontiguousarray(pixels)).save(temporary, format="PNG", optimize=True)
