"""A script with FlashVSR's structure: a pipeline calls blocks directly, chunk by chunk, with a block-sparse kernel.

With the variable PAUSE it runs twice. The pipeline then waits that long between chunks, and the script twice as long.
"""

import os
import time

import torch
from block_sparse_attn import block_sparse_attn_func
from torch import nn

CHUNKS = 2
PAUSE = float(os.environ.get("PAUSE", "0"))


class Block(nn.Module):
    def __init__(self):
        super().__init__()
        self.qkv = nn.Linear(16, 48)

    def forward(self, tokens, cache):
        query, key, value = self.qkv(tokens)[0].view(-1, 3, 2, 8).unbind(1)
        if cache is not None:
            key, value = torch.cat([cache[0], key]), torch.cat([cache[1], value])
        ends = [torch.tensor([0, len(x)], dtype=torch.int32) for x in (query, key)]
        blocks = torch.ones(1, 2, len(query) // 128, len(key) // 128, dtype=torch.bool)
        blocks[:, :, -1, 0] = False
        is_sparse = torch.ones(2, dtype=torch.int32)
        output = block_sparse_attn_func(query, key, value, *ends, is_sparse, None, blocks, len(query), len(key), 0.0)
        return output.reshape(tokens.shape), (key, value)


class Projection(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv = nn.Conv3d(3, 16, 1)

    def stream_forward(self, chunk):
        return self.conv(chunk)


class Transformer(nn.Module):
    def __init__(self):
        super().__init__()
        self.projection = Projection()
        self.blocks = nn.ModuleList([Block()])


class Pipeline(nn.Module):
    def __init__(self):
        super().__init__()
        self.dit = Transformer()

    def __call__(self, video):
        cache = None
        for number, chunk in enumerate(video.chunk(CHUNKS, dim=2)):
            time.sleep(number * PAUSE)
            tokens = self.dit.projection.stream_forward(chunk).flatten(2).mT
            tokens, cache = self.dit.blocks[0](tokens, cache)
        return tokens @ torch.ones(16, 3)


torch.manual_seed(0)
assert torch.cuda.get_device_name(torch.cuda.current_device())
pipe = Pipeline().to("cuda")
with torch.no_grad():
    for _ in range(2 if PAUSE else 1):
        pipe(torch.rand(1, 3, 2 * CHUNKS, 8, 16, device="cuda"))
        time.sleep(2 * PAUSE)
