"""What the reader of docs/redundancy.md brings: a network with dead blocks, its checkpoint, and clean clips."""

import functools

import torch
from user_files import clips

SOURCE = """
import torch.nn.functional as F
from torch import nn


class Block(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Conv2d(8, 64, 5, padding=2), nn.ReLU(), nn.Conv2d(64, 8, 7, padding=3))

    def forward(self, x):
        return x + 1e-4 * super().forward(x)


class Net(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Conv2d(3, 8, 1), *(Block() for _ in range(4)), nn.Conv2d(8, 48, 1), nn.PixelShuffle(4))

    def forward(self, x):
        return F.interpolate(x, scale_factor=4, mode="bicubic") + 0.01 * super().forward(x)


class Attention(nn.Module):
    def __init__(self):
        super().__init__()
        self.embed = nn.Conv2d(3, 16, 1)

    def forward(self, image):
        tokens = self.embed(image).flatten(2).transpose(1, 2).unflatten(2, (4, 4)).transpose(1, 2)
        return F.scaled_dot_product_attention(tokens, tokens, tokens)
"""
"""Nearly all of its time goes into blocks that do nothing, so it gets faster however busy the machine is."""


def build(name):
    names = {"__name__": "my_net"}
    exec(SOURCE, names)
    return names[name]()


FILES = {
    "GT": functools.partial(clips, count=2, size=96),
    "my_net.py": lambda path: path.write_text(SOURCE),
    "net.pth": lambda path: torch.save(build("Net").state_dict(), path),
}
OBJECTS = {
    "net": lambda: build("Net"),
    "transformer": lambda: build("Attention"),
    "image": lambda: torch.rand(1, 3, 16, 16),
}
