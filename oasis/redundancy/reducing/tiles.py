"""Find where in a clip a reduced model loses the most, because a mean hides a local artefact."""

import base64
import io
import math
from typing import Any

import torch
import torch.nn.functional as F
from PIL import Image

from oasis.core.luma import BT601_LIMITED
from oasis.redundancy.inputs.samples import Frames, Sample

TILE, CROP = 32, 96
"""Sides in output pixels: of the tiles that are scored, and of the crops that show them."""
SHOWN_FRAMES = {"typical": 1, "worst": 3}
"""Consecutive frames of each crop. An artefact that lasts one frame is seen as flicker."""
FLOOR = 4.0
"""A squared error of two levels. It is added to both errors of a tile, so that an invisible change is a small loss."""


def compare_tiles(output: Frames, original: Frames, clip: Sample) -> dict[str, Any]:
    """Return `worst_tile`, the largest loss of a tile in dB, and `crops` of that tile and of a typical one.

    Without ground truth, tiles are ranked by their distance to the original, and `worst_tile` is NaN.
    """
    reference = original if clip.gt is None else clip.gt
    side = min(TILE, *output.shape[2:])
    errors = _tile_errors(output, reference, side)
    before = _tile_errors(original, reference, side)
    losses = 10 * ((errors + FLOOR) / (before + FLOOR)).log10()
    # A typical tile has the median loss among the quarter of the tiles with the most contrast.
    contrast = _tile_errors(reference, reference.roll(2, 3), side).flatten()
    detailed = contrast.topk(math.ceil(len(contrast) / 4)).indices
    indices = {"typical": detailed[losses.flatten()[detailed].median(0).indices], "worst": losses.argmax()}
    crops = {}
    for name, index in indices.items():
        frame, row, column = (int(value) for value in torch.unravel_index(index, losses.shape))
        centre = (row * side + side // 2, column * side + side // 2)
        top, left = (
            max(0, min(at - CROP // 2, size - CROP)) for at, size in zip(centre, output.shape[2:], strict=True)
        )
        videos = {"original model": original, "reduced model": output}
        videos |= {} if clip.gt is None else {"ground truth": clip.gt}
        count = min(SHOWN_FRAMES[name], len(output))
        first = max(0, min(frame - count // 2, len(output) - count))
        images = {
            label: [_png(crop) for crop in frames[first : first + count, :, top : top + CROP, left : left + CROP]]
            for label, frames in videos.items()
        }
        crops[name] = {
            "frame": frame,
            "first_frame": first,
            "corner": [top, left],
            "loss": float(losses[frame, row, column]),
            "images": images,
        }
    return {"worst_tile": math.nan if clip.gt is None else crops["worst"]["loss"], "crops": crops}


def _tile_errors(frames: Frames, reference: Frames, side: int) -> torch.Tensor:
    weights = torch.tensor(BT601_LIMITED, dtype=torch.float32)
    errors = (
        torch.tensordot(weights, one.float() - other, 1).square_() for one, other in zip(frames, reference, strict=True)
    )
    return torch.cat([F.avg_pool2d(error[None], side, ceil_mode=True) for error in errors])


def _png(image: torch.Tensor) -> str:
    file = io.BytesIO()
    Image.fromarray(image.permute(1, 2, 0).contiguous().numpy()).save(file, "PNG")
    return base64.b64encode(file.getvalue()).decode("ascii")
