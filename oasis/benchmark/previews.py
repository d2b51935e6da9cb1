"""Preview images for the HTML report: the centre crop of a frame, and an x-t slice."""

from itertools import islice
from pathlib import Path

import numpy as np
from einops import repeat
from PIL import Image

from oasis import files, runs, video
from oasis.benchmark.inputs import hash_if_there
from oasis.report.board.site import SLICE

SHOWN = (288, 480)
"""Maximum height and width of a preview."""
SLICE_HEIGHT = 4
"""Rows of pixels per frame in an x-t slice."""
MOST_FRAMES = 32
"""Only this many frames at the start of a clip are decoded."""


def write_pictures(clip: Path, folder: Path, name: str, checked: runs.Store) -> None:
    """Write FOLDER/NAME.png and FOLDER/NAME-xt.png, unless `checked` records that they are up to date.

    The frame comes from the second half, because some clips have a cut in the middle. In the slice, time runs
    downwards.
    """
    paths = folder / f"{name}.png", folder / f"{name}{SLICE}.png"
    key = runs.hash_of_values(picture=paths[0].parts[-3:])
    is_missing = not all(path.exists() for path in paths)
    checked.refresh(key, lambda: _write_previews(clip, paths), lambda _: {"of": hash_if_there(clip)}, force=is_missing)


def _write_previews(clip: Path, paths: tuple[Path, Path]) -> None:
    parts = []
    for frame in islice(video.frame_arrays(clip), MOST_FRAMES):
        top, left = (max(side - most, 0) // 2 for side, most in zip(frame.shape[:2], SHOWN, strict=True))
        parts.append(frame[top : top + SHOWN[0], left : left + SHOWN[1]].copy())
    rows_over_time = np.stack([part[part.shape[0] // 2] for part in parts])
    pictures = parts[2 * len(parts) // 3], repeat(rows_over_time, "t w c -> (t tall) w c", tall=SLICE_HEIGHT)
    paths[0].parent.mkdir(parents=True, exist_ok=True)
    for path, pixels in zip(paths, pictures, strict=True):
        with files.replacing_file(path) as temporary:
            Image.fromarray(np.ascontiguousarray(pixels)).save(temporary, format="PNG", optimize=True)
