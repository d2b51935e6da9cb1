"""Choose the colour matrix of an untagged video by comparing its colours with those of another clip.

Below 720 rows, all common programs take an untagged video for BT.601. From there on players assume BT.709, while FFmpeg
and OpenCV still read and write BT.601, so only the content can tell.
"""

import contextlib
from dataclasses import replace
from pathlib import Path

from av.video.reformatter import Colorspace

from oasis.data.video.source import Info, clip_info
from oasis.score.align.colour import MATRIX_MISTAKES, ColourFit
from oasis.score.align.policy import Matrix

DISPUTED = 709
"""The matrix that is assumed for the videos on which programs disagree."""
_ROLES = {"output": "output", "reference": "ground truth"}


def assumed_matrix(info: Info | None) -> int | None:
    """Return the colour matrix that is assumed for a clip without a tag, and None for any other clip."""
    if info is None or not info.colour.assumed:
        return None
    return 601 if info.colour.matrix == Colorspace.ITU601 else 709


def is_untagged_video(path: Path | None) -> bool:
    """Return whether a path is a readable video whose colour matrix has to be assumed."""
    with contextlib.suppress(OSError, ValueError):
        return path is not None and path.is_file() and clip_info(path, frames=1).colour.assumed
    return False


def fitting_matrices(colour: ColourFit | None, guessed: Matrix, stated: Matrix) -> Matrix:
    """Return the `stated` matrices, and the other one for a clip whose `guessed` matrix is clearly wrong."""
    for mistake, (encoded, decoded) in MATRIX_MISTAKES.items():
        if colour is None or mistake not in colour.clear_matrix_mistakes:
            continue
        if guessed.output == decoded:
            return replace(stated, output=encoded)
        if guessed.reference == encoded:
            return replace(stated, reference=decoded)
    return stated


def describe_doubt(colour: ColourFit | None, guessed: Matrix) -> str:
    """Return why clips cannot be compared if a disputed guess matters and their colours do not confirm it, or ""."""
    if (guessed.output == DISPUTED) == (guessed.reference == DISPUTED):  # a common mistake would cancel out
        return ""
    side, suspected = ("output", (601, 709)) if guessed.output == DISPUTED else ("reference", (709, 601))
    if colour is not None and suspected not in map(MATRIX_MISTAKES.get, colour.possible_matrix_mistakes):
        return ""
    return (
        f"the {_ROLES[side]} has no colour tag, and its colours do not show whether it is BT.601 or BT.709; pass "
        f"--align matrix:{side}=601 if FFmpeg or OpenCV wrote it with their defaults, or else matrix:{side}=709"
    )


def describe_matrices(fitted: Matrix) -> str:
    """Return a sentence on the matrices that were chosen by their fit, or "" if there are none."""
    numbers = {"output": fitted.output, "reference": fitted.reference}
    parts = [f"the untagged {_ROLES[side]} was decoded as BT.{number}" for side, number in numbers.items() if number]
    return f"{' and '.join(parts)}, which fits the colours" if parts else ""
