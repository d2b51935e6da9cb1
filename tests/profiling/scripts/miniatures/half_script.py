"""A script that insists on a GPU, as those for torch 2.0 and older do: it asks for one, and computes in float16."""

import io
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module, metadata

import torch
from torch import nn


class Denoiser(nn.Module):
    def __init__(self):
        super().__init__()
        self.kernel = None
        self.embed = nn.Conv2d(3, 8, 1)
        self.align = nn.Conv2d(8, 8, 1) if torch.cuda.is_available() else nn.Identity()

    def set_use_memory_efficient_attention_xformers(self):
        assert metadata.version("xformers") and torch.cuda.is_available()
        self.kernel = import_module("xformers.ops").memory_efficient_attention
        self.kernel(*torch.ones(3, 1, 2, 8, device="cuda"))

    def forward(self, frames):
        tokens = self.align(self.embed(frames)).flatten(2).transpose(1, 2)
        return self.kernel(tokens, tokens, tokens) if self.kernel else tokens


def restore(frames):
    with torch.no_grad(), torch.cuda.amp.autocast(), torch.cuda.stream(torch.cuda.Stream()):
        return denoiser(frames.to("cuda") + torch.arange(6, dtype=torch.float16, device="cuda"))


assert torch.cuda.device_count() == 1 and torch.cuda.get_device_properties(0).total_memory
stored = io.BytesIO()
torch.save(torch.frombuffer(bytearray(b"\x00\x3c" * 144), dtype=torch.float16).view(2, 3, 4, 6), stored)
ones = torch.load(io.BytesIO(stored.getvalue()))
assert ones.flatten().tolist() == [1] * 144
nn.functional.group_norm(ones.cuda().contiguous(memory_format=torch.channels_last), 1).view(-1)
denoiser = Denoiser().cuda().half()
if "xformers" in sys.argv:
    denoiser.set_use_memory_efficient_attention_xformers()
with ThreadPoolExecutor(1) as worker:
    assert worker.submit(restore, ones).result().shape == (2, 24, 8)
sys.stdout.write(torch.cuda.memory_summary())
