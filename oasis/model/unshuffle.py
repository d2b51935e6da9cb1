"""Spatio-temporal pixel-unshuffle, which replaces the VAE encoder, and its exact inverse.

The OASIS paper specifies a pixel-unshuffle but not which pixels it folds. This code assumes 2x2 pixels of four frames
at scale 4.
"""

from collections.abc import Sequence

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float
from torch import Tensor

from oasis.errors import UserError
from oasis.model.configs import SPATIAL_STRIDE, TEMPORAL_STRIDE
from oasis.model.tiling import padded_size


def unshuffle(clip: Float[Tensor, "b 3 t h w"], scale: int) -> Float[Tensor, "b c t4 h8 w8"]:
    """Fold a clip that is to be upscaled by `scale` onto the latent grid of its upscaled version.

    Frames fold by 4 and pixels by 8/scale. The causal first frame stands alone, so it fills its group of four:
    groups [f0 f0 f0 f0] [f1..f4] [f5..f8] ... . Needs 4k+1 frames and sides that 8/scale divides (`pad_clip`).
    """
    fold = SPATIAL_STRIDE // scale
    if (clip.shape[2] - 1) % TEMPORAL_STRIDE or clip.shape[3] % fold or clip.shape[4] % fold:
        raise UserError(
            f"a clip of size {tuple(clip.shape[2:])} (t, h, w) cannot be unshuffled, because it needs 4k+1 frames and "
            f"sides that are multiples of {fold}; pad it first"
        )
    first = clip[:, :, :1].expand(-1, -1, TEMPORAL_STRIDE - 1, -1, -1)
    clip = torch.cat([first, clip], dim=2)
    return rearrange(clip, "b c (t ft) (h fh) (w fw) -> b (c ft fh fw) t h w", ft=TEMPORAL_STRIDE, fh=fold, fw=fold)


def shuffle(folded: Float[Tensor, "b c t4 h8 w8"], scale: int) -> Float[Tensor, "b k t h w"]:
    """Invert `unshuffle`, for any number of channels; of the first group's four frames the last is kept."""
    fold = SPATIAL_STRIDE // scale
    clip = rearrange(folded, "b (c ft fh fw) t h w -> b c (t ft) (h fh) (w fw)", ft=TEMPORAL_STRIDE, fh=fold, fw=fold)
    return clip[:, :, TEMPORAL_STRIDE - 1 :]


def pad_clip(clip: Float[Tensor, "b 3 t h w"], scale: int, patch: tuple[int, int, int]) -> Float[Tensor, "b 3 f y x"]:
    """Repeat the last frame, row and column until the clip folds onto a latent grid that `patch` divides."""
    t, h, w = clip.shape[2:]
    frames, height, width = padded_size((t, h, w), scale, patch)
    return F.pad(clip, (0, width - w, 0, height - h, 0, frames - t), mode="replicate")


def crop_clip(clip: Float[Tensor, "b 3 t h w"], size: Sequence[int], scale: int) -> Float[Tensor, "b 3 f y x"]:
    """Cut an upscaled padded clip back to `scale` times the `size` (t, h, w) before padding."""
    t, h, w = size
    return clip[:, :, :t, : h * scale, : w * scale]
