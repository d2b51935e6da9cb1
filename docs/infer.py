"""A stand-in for your own inference script: `python infer.py INPUT OUTPUT` upscales a folder of PNG frames by four.

It has the three parts of a diffusion upscaler, but they are small and have random weights. It does not import OASIS.
INPUT may also hold several such folders.
"""

import sys
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from einops import rearrange
from PIL import Image
from torch import Tensor, nn

WIDTH = 64


class Transformer(nn.Module):
    """Two layers of attention over all tokens of all frames."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = nn.Sequential(*(nn.TransformerEncoderLayer(WIDTH, 4, 128, batch_first=True) for _ in range(2)))

    def forward(self, latents: Tensor) -> Tensor:
        """Map latents of shape (b, c, t, h, w) to the same shape."""
        _, _, _, height, width = latents.shape
        tokens = self.layers(rearrange(latents, "b c t h w -> b (t h w) c"))
        return rearrange(tokens, "b (t h w) c -> b c t h w", h=height, w=width)


torch.manual_seed(0)
encoder = nn.Conv3d(3, WIDTH, (1, 4, 4), stride=(1, 4, 4))
transformer = Transformer().eval()
decoder = nn.Sequential(nn.Conv2d(WIDTH, 3 * 16 * 16, 3, padding=1), nn.PixelShuffle(16))


def predict(lq: Tensor) -> Tensor:
    """Return the detail that is missing in frames of shape (t, c, h, w)."""
    latents = transformer(encoder(rearrange(lq, "t c h w -> 1 c t h w")))
    return decoder(rearrange(latents, "1 c t h w -> t c h w"))


source, target = map(Path, sys.argv[1:])
for clip in sorted({path.parent for path in source.rglob("*.png")}):
    paths = sorted(clip.glob("*.png"))
    frames = np.stack([np.asarray(Image.open(path).convert("RGB")) for path in paths])
    lq = rearrange(torch.from_numpy(frames) / 255, "t h w c -> t c h w")

    with torch.no_grad():
        enlarged = F.interpolate(lq, scale_factor=4, mode="bicubic")
        output = enlarged + 0.01 * F.interpolate(predict(lq), enlarged.shape[2:])

    folder = target / clip.relative_to(source)
    folder.mkdir(parents=True, exist_ok=True)
    pixels = rearrange((255 * output.clamp(0, 1)).round().byte(), "t c h w -> t h w c")
    for path, frame in zip(paths, pixels.numpy(), strict=True):
        Image.fromarray(frame).save(folder / path.name)
