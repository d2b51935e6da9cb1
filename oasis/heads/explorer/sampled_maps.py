"""Add the images behind the maps of `oasis.attention.maps` to a recording for the head explorer."""

import math
from collections.abc import Callable, Sequence
from dataclasses import replace

from einops import rearrange
from torch import Tensor

from oasis.heads.explorer import storage
from oasis.heads.explorer.storage import Recording


def add_images(recording: Recording, layer: int, frames: Sequence[Tensor], image_of: Callable[[int], int]) -> None:
    """Put images behind the maps of a layer; `image_of` gives the index in `frames` for a token frame of the clip."""
    maps = recording.layers[layer]
    numbers = [image_of(frame) for frame in maps.token_frames]
    recording.layers[layer] = replace(maps, placement=replace(maps.placement, frames=numbers))
    for number in sorted(set(numbers) - recording.images.keys()):
        recording.images[number] = storage.encode_image(rearrange(frames[number], "c h w -> h w c").numpy(force=True))


def image_of_frame(frame: int, item: int, token_frames: float, images: int) -> int:
    """Return the image behind a token frame, for a model whose temporal stride is not known."""
    last = math.ceil(token_frames) - 1
    if not last:  # the images are the items of the batch
        return item % images
    return frame % images if (last + 1) % images == 0 else round(min(frame / last, 1) * (images - 1))
