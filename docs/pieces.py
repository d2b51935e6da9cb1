"""Upscale a folder of PNG frames with a published network, in chunks of frames and in tiles that do not overlap.

`python pieces.py INPUT OUTPUT NETWORK --chunk 10 --tile 64`. Without an option, the network sees the whole clip.
"""

import argparse
from pathlib import Path

import numpy as np
import torch
from einops import rearrange
from PIL import Image
from torch import Tensor

import oasis

parser = argparse.ArgumentParser()
parser.add_argument("input", type=Path)
parser.add_argument("output", type=Path)
parser.add_argument("network")
parser.add_argument("--chunk", type=int, default=0, help="frames in a chunk")
parser.add_argument("--tile", type=int, default=0, help="height and width of a tile, in input pixels")
args = parser.parse_args()
network = oasis.load_model(args.network).model


def upscale(lq: Tensor, axis: int = 2) -> Tensor:
    """Upscale a clip of shape (1, c, t, h, w), after splitting it along `axis` and all later axes."""
    if axis == lq.ndim:
        return network(lq)
    size = args.chunk if axis == 2 else args.tile
    pieces = lq.split(size or lq.shape[axis], dim=axis)
    return torch.cat([upscale(piece, axis + 1) for piece in pieces], dim=axis)


paths = sorted(args.input.glob("*.png"))
frames = np.stack([np.asarray(Image.open(path).convert("RGB")) for path in paths])
with torch.no_grad():
    output = upscale(rearrange(torch.from_numpy(frames) / 127.5 - 1, "t h w c -> 1 c t h w"))

pixels = rearrange((127.5 * (output.clamp(-1, 1) + 1)).round().byte(), "1 c t h w -> t h w c")
for path, frame in zip(paths, pixels.numpy(), strict=True):
    Image.fromarray(frame).save(args.output / path.name)
