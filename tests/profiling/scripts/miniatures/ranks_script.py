"""A script with SeedVR2's structure, for torchrun: NCCL, autocast, and FlashAttention in windows of two sizes."""

import os

import torch
import torch.distributed as dist
from flash_attn import flash_attn_varlen_func
from torch import nn


class WindowTransformer(nn.Module):
    def __init__(self):
        super().__init__()
        self.embed = nn.Conv3d(3, 48, 1)

    def forward(self, video):
        grid = self.embed(video)[0].permute(1, 2, 3, 0)
        windows = [window.flatten(0, 2) for window in grid.split([4, 2], dim=2)]
        ends = torch.tensor([0, len(windows[0]), grid.shape[:3].numel()], dtype=torch.int32, device=video.device)
        query, key, value = torch.cat(windows).view(-1, 3, 2, 8).unbind(1)
        return flash_attn_varlen_func(query, key, value, ends, ends, len(windows[0]), len(windows[0]))


torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
dist.init_process_group(backend="nccl")
assert str(torch.device("cuda", 0)) != "cpu:0"
torch.manual_seed(0)
dit = WindowTransformer().cuda()
with torch.no_grad(), torch.autocast("cuda", torch.bfloat16):
    output = dit(torch.rand(1, 3, 2, 4, 6).to(torch.device("cuda", 0)))
assert output.dtype == torch.bfloat16
dist.barrier()
dist.destroy_process_group()
