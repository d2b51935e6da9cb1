"""styles_script.py STYLE SEED: one random network, run on two clips in one of many styles. It saves output.npy.

With the variable CLOCK, time stands still, except that some operators and all I/O take a second. That names a file,
whose size is the time of all processes.
"""

import concurrent.futures
import contextlib
import multiprocessing
import os
import random
import sys
import time
import weakref

import numpy as np
import torch
import torch.nn.functional as F
from torch import nn
from torch.utils._python_dispatch import TorchDispatchMode

SIZE = (3, 8, 8)


class Block(nn.Module):
    def __init__(self, width):
        super().__init__()
        self.norm = nn.LayerNorm(width)
        self.qkv = nn.Linear(width, 3 * width)

    def forward(self, x):
        query, key, value = self.qkv(self.norm(x)).unflatten(2, (3, 2, -1)).permute(2, 0, 3, 1, 4)
        return x + F.scaled_dot_product_attention(query, key, value).transpose(1, 2).flatten(2)


class Transformer(nn.Module):
    def __init__(self, width, depth):
        super().__init__()
        self.embed = nn.Conv3d(4, width, 1)
        self.blocks = nn.ModuleList(Block(width) for _ in range(depth))
        self.gain = nn.Parameter(torch.rand(width))
        self.unused = nn.Linear(3, 3)

    def forward(self, latents):
        return step_through(self, latents)


def step_through(transformer, latents):
    grid = transformer.embed(latents)
    tokens = grid.flatten(2).mT.contiguous()
    for block in transformer.blocks:
        tokens = block(tokens * transformer.gain)
    return tokens.mT.reshape(grid.shape)


def build(stage, seed):
    sizes = random.Random(seed)
    width, depth, kernel = 8 * sizes.randint(1, 3), sizes.randint(1, 3), sizes.choice([1, 3])
    torch.manual_seed(10 * seed + stage)
    if stage == 1:
        return Transformer(width, depth).eval()
    return nn.Sequential(nn.Conv3d(*((width, 3) if stage else (3, 4)), kernel, padding=kernel // 2), nn.Tanh()).eval()


def upscale(stages, clip):
    """Run the stages, with a product before the first and after the last one, and an activation between them."""
    mixing = torch.eye(clip.shape[-1], device=clip.device)
    encoder, transformer, decoder = stages
    return decoder(transformer(encoder(clip @ mixing).tanh())) @ mixing


class Net(nn.Module):
    def __init__(self, seed):
        super().__init__()
        self.encoder, self.transformer, self.decoder = (build(stage, seed) for stage in range(3))

    def forward(self, clip):
        return upscale(self.children(), clip)

    def restore(self, clip):
        return upscale(self.children(), clip)


def layer_by_layer(layers):
    def run(x):
        for layer in layers:
            x = layer(x)
        return x

    return run


def loaded_for_one_call(stage, seed):
    def run(x):
        model = build(stage, seed)
        tick()
        x = model(x)
        alive = weakref.ref(model)
        del model
        assert stage == 1 or alive() is None  # a routed model is only freed by the garbage collector
        return x

    return run


def in_inference_mode(function):
    def run(x):
        with torch.inference_mode():
            return function(x)

    return run


def offloaded(net):
    from accelerate import cpu_offload

    return cpu_offload(net, torch.device("cpu"))


def runner(style, seed):
    net = Net(seed)
    blocks = in_inference_mode(lambda x: step_through(net.transformer, x))
    stages = {
        "list": lambda: [build(stage, seed) for stage in range(3)],
        "container": lambda: nn.ModuleList(build(stage, seed) for stage in range(3)),
        "blocks": lambda: [layer_by_layer(net.encoder), blocks, layer_by_layer(net.decoder)],
        "freed": lambda: [loaded_for_one_call(stage, seed) for stage in range(3)],
    }
    if style in stages:
        chosen = stages[style]()
        return lambda clip: upscale(chosen, clip)
    wrappers = {"inference": in_inference_mode, "offloaded": offloaded, "parallel": nn.DataParallel}
    return wrappers[style](net) if style in wrappers else getattr(net, style, net)


def tick():
    if "CLOCK" in os.environ:
        with open(os.environ["CLOCK"], "a") as file:
            file.write(".")


class Ticking(TorchDispatchMode):
    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        if any(word in func.__name__ for word in ("conv", "mm", "linear", "attention", "tanh", "mul")):
            tick()
        return func(*args, **(kwargs or {}))


def process(style, seed, numbers):
    run = runner(style, seed)
    outputs = []
    with torch.no_grad(), Ticking() if "CLOCK" in os.environ else contextlib.nullcontext():
        for number in numbers:
            tick()
            clip = torch.from_numpy(np.random.default_rng(number).random((1, 3, *SIZE), "float32")) * 2
            outputs.append((run(clip) * 255).numpy())
    return outputs


def main(style, seed):
    if style == "processes":
        with multiprocessing.get_context("fork").Pool(1, maxtasksperchild=1) as pool:
            return [pool.apply(process, ("restore", seed, [number]))[0] for number in range(2)]
    if style == "thread":
        with concurrent.futures.ThreadPoolExecutor() as pool:
            return pool.submit(process, "restore", seed, range(2)).result()
    return process(style, seed, range(2))


if __name__ == "__main__":
    if "CLOCK" in os.environ:
        tick()
        time.perf_counter = lambda: os.path.getsize(os.environ["CLOCK"])
    np.save("output.npy", main(sys.argv[1], int(sys.argv[2])))
