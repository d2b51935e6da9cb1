"""A video UNet with a ControlNet: two resolutions, spatial and temporal attention, and two sampling steps.

With the variable MASKS, it applies that routing.json itself, by plain masks.
"""

import json
import os
import sys
from pathlib import Path

import numpy as np
import torch
import torch.nn.functional as F
from PIL import Image
from torch import nn


class Attention(nn.Module):
    """Attends over the frames at each position if it is `temporal`, and otherwise within each frame."""

    def __init__(self, heads, width, temporal=False):
        super().__init__()
        self.heads, self.temporal, self.letters = heads, temporal, None
        self.qkv, self.out = nn.Linear(8, 3 * heads * width), nn.Linear(heads * width, 8)

    def forward(self, x):
        _, _, frames, height, width = x.shape
        order = (2, 1, 0) if self.temporal else (1, 2, 0)
        tokens = x[0].flatten(2).permute(order)
        q, k, v = (4 * self.qkv(tokens)).unflatten(2, (3, self.heads, -1)).permute(2, 0, 3, 1, 4)
        mask = self.letters and self.mask(*((frames, 1, 1) if self.temporal else (1, height, width)))
        if hasattr(F, "scaled_dot_product_attention"):
            mixed = F.scaled_dot_product_attention(q, k, v, mask)
        else:
            mixed = (q @ k.mT / q.shape[-1] ** 0.5).softmax(-1) @ v
        tokens = self.out(mixed.transpose(1, 2).flatten(2))
        return x + tokens.permute([order.index(axis) for axis in range(3)]).reshape(x.shape)

    def mask(self, *sides):
        t, y, x = torch.cartesian_prod(*map(torch.arange, sides)).T
        cells = {"G": 0 * t, "F": t, "W": y // 4 * 100 + x // 4}
        return torch.stack([cells[letter][:, None] == cells[letter] for letter in self.letters])


class ControlNet(nn.Module):
    def __init__(self):
        super().__init__()
        self.embed, self.down = nn.Conv3d(3, 8, 1), nn.Conv3d(8, 8, (1, 2, 2), (1, 2, 2))
        self.fine, self.coarse = Attention(2, 4), Attention(5, 16)

    def forward(self, video):
        fine = self.fine(self.embed(video))
        return fine, self.coarse(self.down(fine))


class UNet(ControlNet):
    def __init__(self):
        super().__init__()
        self.motion, self.head = Attention(3, 32, temporal=True), nn.Conv3d(8, 3, 1)

    def forward(self, video, control):
        fine = self.motion(self.fine(self.embed(video))) + control[0]
        coarse = self.coarse(self.down(fine)) + control[1]
        return self.head(fine + F.interpolate(coarse, scale_factor=(1, 2, 2))).sigmoid()


@torch.no_grad()
def main(source, target):
    torch.manual_seed(0)
    unet, controlnet = UNet().cuda(), ControlNet().cuda()
    if "MASKS" in os.environ:
        routing = json.loads(Path(os.environ["MASKS"]).read_text(encoding="utf-8"))
        layers = [(part["name"], layer) for part in routing["parts"] for layer in part["layers"]]
        for (part, layer), letters in zip(layers, routing["layers"]):
            getattr(unet if part == "unet" else controlnet, layer).letters = letters
    frames = np.stack([np.array(Image.open(path)) for path in sorted(source.iterdir())])
    video = torch.from_numpy(frames).permute(3, 0, 1, 2)[None].to("cuda") / 255
    control = controlnet(video)
    for _ in range(2):
        video = unet(video, control)
    target.mkdir(exist_ok=True)
    pixels = (250 * F.interpolate(video, scale_factor=(1, 4, 4))[0]).permute(1, 2, 3, 0).byte().cpu().numpy()
    for number, frame in enumerate(pixels):
        noise = np.random.randint(0, int(os.environ.get("NOISE", 1)), frame.shape, "uint8")
        Image.fromarray(frame + noise).save(target / f"{number}.png")


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
