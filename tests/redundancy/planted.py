"""Small networks whose redundancy is known, and clips for them."""

import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks import loader
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Cropping, read_samples
from oasis.redundancy.options import Options

WIDTH = 8


def clips(count=3, frames=3, side=32, seed=0):
    """Return clean clips of drifting random texture."""
    generator = torch.Generator().manual_seed(seed)
    textures = F.interpolate(torch.rand(count, 3, side // 2, side, generator=generator), scale_factor=2.0)
    return [torch.stack([texture[:, :, 2 * t : 2 * t + side] for t in range(frames)]) for texture in textures]


class Block(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv1, self.conv2 = nn.Conv2d(WIDTH, WIDTH, 3, padding=1), nn.Conv2d(WIDTH, WIDTH, 3, padding=1)

    def forward(self, x):
        return x + self.conv2(F.relu(self.conv1(x)))


class Net(nn.Module):
    """A x2 network for (b, t, c, h, w) in which every unit matters, unless something is planted."""

    def __init__(self, dead_block=False, duplicates=False, temporal=True, gain=0.15):
        super().__init__()
        with torch.random.fork_rng():
            torch.manual_seed(0)
            self.head, self.tail = nn.Conv2d(3, WIDTH, 3, padding=1), nn.Conv2d(WIDTH, 12, 3, padding=1)
            self.body = nn.Sequential(Block(), Block(), Block())
            for layer in self.modules():
                if isinstance(layer, nn.Conv2d):
                    nn.init.kaiming_normal_(layer.weight, a=1.0)
                    nn.init.zeros_(layer.bias)
        self.temporal, self.gain = temporal, gain
        with torch.no_grad():
            if dead_block:
                self.body[1].conv2.weight *= 1e-5
            if duplicates:
                for block in self.body:
                    block.conv1.weight[4:] = 2 * block.conv1.weight[:4]

    def forward(self, x):
        frames = x.flatten(0, 1)
        features = self.head(frames - 0.5)
        if self.temporal:
            features = features + 0.5 * features.roll(1, 0)
        detail = F.pixel_shuffle(self.tail(self.body(features)), 2)
        return (F.interpolate(frames, scale_factor=2.0) + self.gain * detail).unflatten(0, x.shape[:2])


class Attention(nn.Module):
    """Attention over all pixels. Head 0 looks far away but writes nothing; the other heads matter."""

    def __init__(self):
        super().__init__()
        with torch.random.fork_rng():
            torch.manual_seed(0)
            self.embed, self.qkv, self.out = nn.Conv2d(3, 16, 1), nn.Linear(16, 48), nn.Linear(16, 12)
        with torch.no_grad():
            self.qkv.weight *= 3
            self.out.weight[:, :4] = 0

    def forward(self, x):
        b, _, h, w = x.shape
        tokens = self.embed(x).flatten(2).transpose(1, 2)
        q, k, v = self.qkv(tokens).view(b, h * w, 3, 4, 4).permute(2, 0, 3, 1, 4)
        attended = F.scaled_dot_product_attention(q, k, v).transpose(1, 2).reshape(b, h * w, 16)
        detail = F.pixel_shuffle(self.out(attended).transpose(1, 2).reshape(b, 12, h, w), 2)
        return F.interpolate(x, scale_factor=2.0) + detail


def conv(inputs, outputs, **options):
    return nn.Conv2d(inputs, outputs, 3, padding=1, **options)


def two_layers(inputs, outputs, **options):
    return nn.Sequential(conv(inputs, WIDTH, **options), nn.ReLU(), conv(WIDTH, outputs))


def warp(features, flow):
    height, width = flow.shape[2:]
    grid = torch.stack(torch.meshgrid(torch.arange(width), torch.arange(height), indexing="xy"), -1)
    points = (grid + flow.permute(0, 2, 3, 1)) / flow.new_tensor([width - 1, height - 1])
    return F.grid_sample(features, 2 * points - 1, align_corners=True)


class Flow(nn.Module):
    """A pyramid of two levels. The coarse one has a stride, and the fine one corrects nothing."""

    def __init__(self):
        super().__init__()
        self.coarse, self.fine = two_layers(6, 2, stride=2), two_layers(8, 2)
        for weight in self.fine[2].parameters():
            weight.data *= 1e-5

    def forward(self, frame, neighbour):
        pair = torch.cat([frame, neighbour], 1)
        flow = 8 * F.interpolate(self.coarse(pair) + F.avg_pool2d(pair[:, :2], 1, 2), size=frame.shape[2:])
        return flow + self.fine(torch.cat([pair, flow], 1))


class Gate(nn.Module):
    def __init__(self):
        super().__init__()
        self.attention = two_layers(WIDTH, WIDTH)

    def forward(self, x):
        return x * self.attention(x).sigmoid()


class TupleBlock(Block):
    def forward(self, x, size):
        hidden = F.relu(self.conv1(x))
        return x + self.conv2(hidden), hidden, size, None


class Align(nn.Module):
    def __init__(self):
        super().__init__()
        self.offsets = two_layers(2 * WIDTH, 2)

    def forward(self, features):
        return warp(features[0], self.offsets(torch.cat(features, 1)))


class Branched(nn.Module):
    """A x2 video network with every kind of branch. `twin` computes a linear function of what `trunk` computes."""

    def __init__(self):
        super().__init__()
        with torch.random.fork_rng():
            torch.manual_seed(0)
            self.head, self.flow, self.align = conv(3, WIDTH), Flow(), Align()
            self.trunk, self.twin = two_layers(WIDTH, WIDTH), two_layers(WIDTH, WIDTH)
            self.fusion, self.gate, self.block = nn.Conv2d(2 * WIDTH, WIDTH, 1), Gate(), TupleBlock()
            self.tail = conv(WIDTH, 12)
        self.twin.load_state_dict(self.trunk.state_dict())
        self.twin[2].weight.data *= -3

    def forward(self, x):
        frames, previous = x.flatten(0, 1), x.roll(1, 1).flatten(0, 1)
        features = self.head(4 * frames - 2)
        features = self.align([warp(self.head(4 * previous - 2), self.flow(frames, previous)), features])
        features = self.fusion(torch.cat([self.trunk(features), self.twin(features)], 1))
        features, _, _, _ = self.block(self.gate(features), frames.shape[2:])
        detail = F.pixel_shuffle(self.tail(features), 2)
        return (F.interpolate(frames, scale_factor=2.0) + detail).unflatten(0, x.shape[:2])


def network(module, frames=3, side=16, **options):
    """Return a x2 module for (b, t, c, h, w) as the axes see it, calibrated on two clips."""
    convention = {"layout": "btchw", "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1}
    model = loader.load(module, stateful=False, **convention).model
    cropping = Cropping(frames=frames, crop=(side, side), scale=2, max_clips=2, degradation="bicubic")
    samples = read_samples(None, clips(2, frames, side=2 * side + 16, seed=1), cropping)
    return OriginalModel(model, samples, Options(frames=frames, **options))


class Window(nn.Module):
    """Restores the middle of `frames` BGR frames in -1..1, whose sides must be even."""

    def __init__(self, frames=1):
        super().__init__()
        torch.manual_seed(0)
        self.head, self.tail = nn.Conv2d(3 * frames, 8, 3, padding=1), nn.Conv2d(8, 48, 3, padding="same")
        self.body = nn.Sequential(Block(), Block())

    def forward(self, clip):
        features = self.body(F.avg_pool2d(self.head(clip.flatten(1, 2)), 2))
        return F.interpolate(clip[:, clip.shape[1] // 2], scale_factor=2.0) + 0.1 * F.pixel_shuffle(
            self.tail(features), 4
        )
