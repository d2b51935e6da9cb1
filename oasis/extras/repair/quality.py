"""Per-frame quality features: detail, noise level, and a thumbnail for comparison with neighbouring frames."""

from dataclasses import dataclass
from functools import cached_property

import numpy as np
from jaxtyping import Float, Float32, UInt8
from numpy import ndarray

from oasis.core import luma
from oasis.data.video import pixels

MAX_WIDTH = 640
"""Maximum width for measuring detail; wider frames are downscaled by an integer factor."""
_THUMBNAIL_COLUMNS = 80  # columns of the small image
_BLOCK = 16  # size of the blocks whose energies are compared within a frame
LUMA_WEIGHTS = luma.BT601.astype(np.float32)
_DIRECTIONS = ((0, 1), (1, 0), (1, 1), (1, -1))


@dataclass(frozen=True, kw_only=True)
class FrameQuality:
    """The quality features of a frame.

    `details` is the fine-detail energy along rows, columns and both diagonals, excluding noise and relative to
    brightness; motion blur removes it in some directions, a bad frame in all. `noise` is the energy of the flattest
    blocks. `colours` is an RGB thumbnail 80 pixels wide, and `thumbnail` its grey version. `brightness` is the mean
    level plus an offset for black. `colour_spread` is the spatial standard deviation of the chroma, in levels.
    `field_balance` is the ratio of the lower to the higher contrast of the two fields, from 0 to 1.
    """

    details: Float[ndarray, "4"]
    noise: float
    colours: Float32[ndarray, "h w 3"]
    thumbnail: Float32[ndarray, "h w"]
    brightness: float
    colour_spread: float
    field_balance: float

    # Cached, because each frame is compared with dozens of pairs of neighbours.

    @cached_property
    def colour_levels(self) -> Float32[ndarray, "n 3"]:
        """The values of `colours`, sorted per channel."""
        return np.sort(self.colours.reshape(-1, 3), axis=0)

    @cached_property
    def grey_levels(self) -> Float32[ndarray, "n 1"]:
        """The levels of `thumbnail`, sorted."""
        return np.sort(self.thumbnail.reshape(-1, 1), axis=0)

    @cached_property
    def contrast(self) -> float:
        """The largest range of any channel, in levels, ignoring outlier pixels."""
        lowest, highest = np.percentile(self.colours, [2, 98], axis=(0, 1))
        return float((highest - lowest).max())


def measure_quality(rgb: UInt8[ndarray, "h w 3"]) -> FrameQuality:
    """Compute the quality features of a frame."""
    grey = pixels.rgb_to_grey(rgb)
    height, width = grey.shape
    colours = pixels.shrink_by_area(rgb, max(1, round(_THUMBNAIL_COLUMNS * height / width)), _THUMBNAIL_COLUMNS)
    thumbnail = colours @ LUMA_WEIGHTS
    brightness = float(thumbnail.mean()) + 16
    factor = -(-width // MAX_WIDTH)
    image = _shrink(grey, factor) if factor > 1 else grey.astype(np.float32)
    calm_energy, mean_energy = [], []
    for down, right in _DIRECTIONS:
        blocks = _block_energy(_second_difference(image, down, right))
        calm_energy.append(float(np.percentile(blocks, 10)) if blocks.size else 0.0)
        mean_energy.append(float(blocks.mean()) if blocks.size else 0.0)
    return FrameQuality(
        details=np.subtract(mean_energy, calm_energy) / brightness**2,
        noise=min(calm_energy),
        colours=colours,
        thumbnail=thumbnail,
        brightness=brightness,
        colour_spread=float((colours - thumbnail[..., None]).std(axis=(0, 1)).mean()),
        field_balance=_field_balance(grey),
    )


def _field_balance(grey: UInt8[ndarray, "h w"]) -> float:
    if len(grey) < 2:
        return 1.0
    step = -(-grey.shape[1] // _THUMBNAIL_COLUMNS)
    lower, higher = sorted(float(grey[first::2, ::step].std()) + 1 for first in (0, 1))
    return lower / higher


def _shrink(grey: UInt8[ndarray, "h w"], factor: int) -> Float32[ndarray, "y x"]:
    rows, columns = (side // factor for side in grey.shape)
    cells = grey[: rows * factor, : columns * factor].reshape(rows, factor, columns, factor)
    return cells.mean(axis=(1, 3), dtype=np.float32)


def _second_difference(image: Float32[ndarray, "h w"], down: int, right: int) -> Float32[ndarray, "y x"]:
    """Return the second difference of the interior pixels along a direction."""
    rows, columns = image.shape
    one = image[1 - down : rows - 1 - down, 1 - right : columns - 1 - right]
    other = image[1 + down : rows - 1 + down, 1 + right : columns - 1 + right]
    return 2 * image[1:-1, 1:-1] - one - other


def _block_energy(values: Float32[ndarray, "h w"]) -> Float32[ndarray, "y x"]:
    """Return the mean square of every whole block."""
    rows, columns = (side // _BLOCK for side in values.shape)
    cells = values[: rows * _BLOCK, : columns * _BLOCK].reshape(rows, _BLOCK, columns, _BLOCK)
    return np.einsum("yhxw,yhxw->yx", cells, cells) / _BLOCK**2
