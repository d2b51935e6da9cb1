"""Colour correction: match the output's brightness and hue to the LQ input, which also removes drift between tiles."""

import torch.nn.functional as F
from einops import reduce
from jaxtyping import Float
from torch import Tensor

from oasis.core.runs.sections import section
from oasis.model.vae import upscale_bicubically

BOX = 5
"""Side, in LQ pixels, of the box filter that is applied twice; finer detail and noise are not transferred."""


def with_colours_of(
    lq: Float[Tensor, "b 3 t h w"], clip: Float[Tensor, "b 3 t y x"], scale: int
) -> Float[Tensor, "b 3 t y x"]:
    """Return an upscaled clip with the low frequencies of the bicubically upscaled `lq` in place of its own."""
    with section("bicubic"):
        drift = lq - reduce(clip, "b c t (h fh) (w fw) -> b c t h w", "mean", fh=scale, fw=scale)
        frames = drift.flatten(1, 2)
        for _ in range(2):
            frames = F.avg_pool2d(frames, BOX, stride=1, padding=BOX // 2, count_include_pad=False)
        return clip + upscale_bicubically(frames.reshape_as(drift), scale)
