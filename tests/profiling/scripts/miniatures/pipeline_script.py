"""pipeline_script.py INPUT OUTPUT: a script with DOVE's structure. It assumes CUDA, and joins text and video tokens.

With the variable MASK, tokens see only the text and their own frame. With KEEP, queries and keys are saved there.
"""

import os
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import torch
import torch.nn.functional as F
from PIL import Image
from torch import nn

TEXT = 3


class Autoencoder(nn.Module):
    def __init__(self):
        super().__init__()
        self.encoder = Stage(nn.Conv3d(3, 4, 1))
        self.decoder = Stage(nn.ConvTranspose3d(16, 3, (1, 8, 8), (1, 8, 8)))

    def encode(self, video):
        return self.encoder(video)

    def decode(self, latents):
        return self.decoder(latents)


class Stage(nn.Module):
    def __init__(self, layer):
        super().__init__()
        self.layer = layer

    def forward(self, x):
        return self.layer(x)


class Transformer(nn.Module):
    def __init__(self):
        super().__init__()
        self.embed = nn.Conv3d(4, 16, (1, 2, 2), (1, 2, 2))
        self.qkv = nn.Linear(16, 48)

    def forward(self, latents, text):
        grid = self.embed(latents)
        tokens = torch.cat([text, grid.flatten(2).mT], dim=1)
        query, key, value = (6 * self.qkv(tokens)).view(1, -1, 3, 2, 8).permute(2, 0, 3, 1, 4)
        if "KEEP" in os.environ:
            np.save(os.environ["KEEP"], torch.stack([query, key]).numpy())
        mask = None
        if "MASK" in os.environ:
            frame = (torch.arange(tokens.shape[1]) - TEXT) // grid.shape[3:].numel()
            mask = (frame[:, None] == frame) | (frame[:, None] < 0) | (frame < 0)
        attended = F.scaled_dot_product_attention(query, key, value, mask).transpose(1, 2).flatten(2)
        return attended[:, TEXT:].mT.reshape(grid.shape)


def main(source, target, device="cuda"):
    torch.manual_seed(0)
    pipe = SimpleNamespace(vae=Autoencoder().to(device), transformer=Transformer().to(device))
    text = torch.randn(1, TEXT, 16, device=device, generator=torch.Generator(device).manual_seed(0)) / 4
    paths = sorted(Path(source).iterdir())
    frames = torch.from_numpy(np.stack([np.array(Image.open(path)) for path in paths])).to(device) / 255
    video = frames.permute(3, 0, 1, 2)[None]
    with torch.no_grad():
        detail = pipe.vae.decode(pipe.transformer(pipe.vae.encode(video), text))
    upscaled = F.interpolate(video, scale_factor=(1, 4, 4), mode="trilinear") + detail / 4
    Path(target).mkdir(parents=True, exist_ok=True)
    for path, frame in zip(paths, upscaled[0].permute(1, 2, 3, 0)):
        Image.fromarray((255 * frame.clamp(0, 1)).round().byte().cpu().numpy()).save(Path(target, path.name))


if __name__ == "__main__":
    main(*sys.argv[1:])
