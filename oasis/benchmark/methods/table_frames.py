"""Bring real frames to the size for which the tables state FLOPs, so that they can be counted there."""

import numpy as np
import torch
from torch import Tensor

from oasis.data.clips import ClipSelection, crop_centre

TABLE_FRAME = (180, 320)


def at_table_size(frames: Tensor) -> Tensor:
    """Return frames "t c h w" at 320x180: their centre, which is mirrored at its borders as often as needed."""
    centre = crop_centre(frames, ClipSelection(frames=len(frames), crop=TABLE_FRAME), 1)
    margins = [(0, wanted - side) for wanted, side in zip(TABLE_FRAME, centre.shape[-2:], strict=True)]
    return torch.from_numpy(np.pad(centre.numpy(), [(0, 0), (0, 0), *margins], mode="symmetric"))
