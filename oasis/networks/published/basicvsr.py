"""BasicVSR (Chan et al., CVPR 2021, arXiv 2012.02181), with bidirectional recurrent feature propagation.

Modules are named as in the official weights; the optical flow between neighbours is SPyNet's (Ranjan and Black, CVPR
2017).
"""

import math
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise, product
from typing import Any

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float
from torch import Tensor, nn

from oasis.data.video.warp import sample_along_flow
from oasis.model.feather import tile_spans
from oasis.model.memory import is_plain_inference
from oasis.networks.base import SCALE, Recurrent, conv3x3
from oasis.networks.spilling import FeatureStore

WIDTH = 64
BLOCKS = 30
"""Residual blocks of each direction."""
LEVELS = 6
"""Levels of SPyNet's pyramid. The coarsest has 1/32 of the resolution."""
SLOPE = 0.1
LARGE_FRAME = 2**16
"""Frames of more input pixels are processed in strips."""
CPU_STRIP = (45, 64)
"""The rows and columns of the input that are reconstructed at a time; each pixel takes 4 KB per feature map."""
GPU_STRIP = (360, 720)
BLOCK_STRIP = (60, 720)
"""The same for a residual block on a CPU, where larger feature maps cost a page fault for every 4 KB."""
_REACH = 2  # input pixels on each side that a block reads (1 + 1), or the reconstruction (1 + 1/2 + 1/4 + 1/4)

Frame = Float[Tensor, "1 3 h w"]
Features = Float[Tensor, "1 c h w"]


class BasicVSR(nn.Module):
    """Upscales a clip fourfold; every frame sees all others.

    Frames are RGB in [-1, 1], of any size. `features_ahead` and `upscale_forward` are the two passes over a clip.
    """

    stored_channels = WIDTH

    def __init__(self, blocks: int | None = None) -> None:
        super().__init__()
        self.spynet = SPyNet()
        self.backward_trunk = _PropagationTrunk(blocks or BLOCKS)
        self.forward_trunk = _PropagationTrunk(blocks or BLOCKS)
        self.fusion = nn.Conv2d(2 * WIDTH, WIDTH, 1)
        self.upconv1, self.upconv2 = conv3x3(WIDTH, 4 * WIDTH), conv3x3(WIDTH, 4 * WIDTH)
        self.conv_hr, self.conv_last = conv3x3(WIDTH, WIDTH), conv3x3(WIDTH, 3)

    def features_ahead(self, frames: Iterable[Frame]) -> Iterator[Features]:
        """Run the backward pass, then yield each frame's features in forward order, releasing them one by one."""
        steps = self._backward_pass(last_to_first(frames))
        for (features,) in FeatureStore().reverse([features] for _, features in steps):
            yield features

    def upscale_forward(
        self, frames: Iterable[Frame], ahead: Iterable[Features], past: tuple[Frame, Features] | None = None
    ) -> Iterator[tuple[Float[Tensor, "1 3 y x"], Features]]:
        """Run the forward pass, and yield each upscaled frame with its forward features.

        `past` is the preceding frame and its features, if there is one.
        """
        past = past and (to_unit_range(past[0]), past[1])
        for frame, future in zip(map(to_unit_range, frames), ahead, strict=True):
            output, features = self._forward_step(frame, future, past)
            yield output, features
            past = frame, features

    def _backward_pass(self, frames: Iterable[Frame]) -> Iterator[tuple[Frame, Features]]:
        """Yield each frame with its backward features. The frames are in [0, 1], and the last one comes first."""
        later: tuple[Frame, Features] | None = None
        for frame in frames:
            features = self.backward_trunk(frame, self._warp_features(later[1], frame, later[0]) if later else None)
            later = frame, features
            yield later

    def _forward_step(
        self, frame: Frame, future: Features, past: tuple[Frame, Features] | None
    ) -> tuple[Float[Tensor, "1 3 y x"], Features]:
        features = self.forward_trunk(frame, self._warp_features(past[1], frame, past[0]) if past else None)
        return output_in_strips(self._reconstruct, frame, future, features), features

    def _warp_features(self, features: Features, frame: Frame, neighbour: Frame) -> Features:
        """Warp a neighbour's features to `frame` by optical flow, with zero padding."""
        return warp(features, self.spynet(frame, neighbour), "zeros")

    def _reconstruct(self, frame: Frame, future: Features, past: Features) -> Float[Tensor, "1 3 y x"]:
        return upsample(self, frame, F.leaky_relu(self.fusion(torch.cat([future, past], dim=1)), SLOPE))


def upsample(network: Any, frame: Frame, x: Features) -> Float[Tensor, "1 3 y x"]:
    """Apply a network's upsampling layers to the features `x`, and add the enlarged frame."""
    # Each assignment frees the previous feature map. These lines set the peak memory of a frame.
    for upconv in (network.upconv1, network.upconv2):
        x = upconv(x)
        x = F.pixel_shuffle(x, 2)
        x = F.leaky_relu(x, SLOPE)
    x = network.conv_hr(x)
    x = F.leaky_relu(x, SLOPE)
    return network.conv_last(x) + F.interpolate(frame, scale_factor=4, mode="bilinear")


def output_in_strips(layers: Callable[..., Tensor], frame: Frame, *features: Features) -> Float[Tensor, "1 3 y x"]:
    """Apply layers that end in `upsample`, and map the result to [-1, 1]."""
    return _in_strips(layers, [frame, *features], GPU_STRIP if frame.is_cuda else CPU_STRIP, SCALE) * 2 - 1


def _in_strips(layers: Callable[..., Tensor], inputs: Sequence[Tensor], size: tuple[int, int], scale: int) -> Tensor:
    """Apply layers to large images in strips of `size`, each with all the context that its pixels depend on."""
    height, width = inputs[0].shape[2:]
    if not is_plain_inference(inputs[-1]) or height * width <= LARGE_FRAME:
        return layers(*inputs)
    output = None
    for rows, columns in product(_spans(height, size[0]), _spans(width, size[1])):
        part = layers(*(tensor[..., rows, columns] for tensor in inputs))
        if output is None:
            output = part.new_empty(len(part), scale * height, scale * width, part.shape[1]).permute(0, 3, 1, 2)
        # The inexact lower and right edges are overwritten by the next strips.
        top, left = (scale * _REACH if span.start else 0 for span in (rows, columns))
        target = output[..., scale * rows.start : scale * rows.stop, scale * columns.start : scale * columns.stop]
        target[..., top:, left:] = part[..., top:, left:]
    assert output is not None
    return output


def _spans(length: int, size: int) -> list[slice]:
    """Return overlapping spans of one length, so that kernels and freed memory can be reused."""
    count = math.ceil(length / size)
    overlap = 2 * _REACH
    return tile_spans(length, math.ceil(length / count) + overlap, overlap) if count > 1 else [slice(0, length)]


class ResidualTrunk(nn.Module):
    """A convolution from `inputs` channels to `WIDTH`, followed by residual blocks."""

    def __init__(self, inputs: int, blocks: int) -> None:
        super().__init__()
        body = nn.Sequential(*(ResidualBlock() for _ in range(blocks)))
        self.main = nn.Sequential(conv3x3(inputs, WIDTH), nn.LeakyReLU(SLOPE), body)

    def forward(self, x: Features) -> Features:
        """Return features of `WIDTH` channels."""
        return self.main(x)


class _PropagationTrunk(nn.Module):
    """The residual blocks that refine the features propagated in one direction."""

    def __init__(self, blocks: int) -> None:
        super().__init__()
        self.main = ResidualTrunk(3 + WIDTH, blocks).main

    def forward(self, frame: Frame, features: Features | None) -> Features:
        """Fuse a frame with the propagated `features`. None stands for zeros."""
        if features is None:
            features = frame.new_zeros(len(frame), WIDTH, *frame.shape[2:])
        return self.main(torch.cat([frame, features], dim=1))


class ResidualBlock(nn.Module):
    """Two convolutions with a skip connection."""

    def __init__(self) -> None:
        super().__init__()
        self.conv1, self.conv2 = conv3x3(WIDTH, WIDTH), conv3x3(WIDTH, WIDTH)

    def forward(self, x: Features) -> Features:
        """Return refined features."""

        def refine(part: Features) -> Features:
            return part + self.conv2(F.relu(self.conv1(part)))

        return _in_strips(refine, [x], BLOCK_STRIP, 1) if x.is_cpu else refine(x)


class SPyNet(nn.Module):
    """Optical flow from coarse to fine: at each level a small network corrects the flow of the level before."""

    mean: Tensor
    std: Tensor

    def __init__(self) -> None:
        super().__init__()
        self.basic_module = nn.ModuleList(_FlowRefinement() for _ in range(LEVELS))
        self.register_buffer("mean", torch.zeros(1, 3, 1, 1))
        self.register_buffer("std", torch.ones(1, 3, 1, 1))

    def forward(self, first: Frame, second: Frame) -> Float[Tensor, "1 2 h w"]:
        """Return the optical flow (dx, dy) from `first` to `second`, in pixels."""
        height, width = first.shape[2:]
        size = [side + -side % 2 ** (LEVELS - 1) for side in (height, width)]
        pyramids = [self._pyramid(F.interpolate(image, size=size, mode="bilinear")) for image in (first, second)]
        flow = first.new_zeros(len(first), 2, *pyramids[0][0].shape[2:])
        for level, (refine, source, target) in enumerate(zip(self.basic_module, *pyramids, strict=True)):
            if level:
                flow = 2 * F.interpolate(flow, scale_factor=2, mode="bilinear", align_corners=True)
            flow = flow + refine(torch.cat([source, warp(target, flow, "border"), flow], dim=1))
        scale = flow.new_tensor([width / size[1], height / size[0]])[:, None, None]
        return F.interpolate(flow, size=(height, width), mode="bilinear") * scale

    def _pyramid(self, image: Frame) -> list[Float[Tensor, "1 3 _ _"]]:
        levels = [(image - self.mean) / self.std]
        for _ in range(LEVELS - 1):
            levels.append(F.avg_pool2d(levels[-1], 2))
        return levels[::-1]


class _FlowRefinement(nn.Module):
    """One level of SPyNet: predicts a flow residual from two images and the current flow."""

    def __init__(self) -> None:
        super().__init__()
        widths = (8, 32, 64, 32, 16, 2)
        layers: list[nn.Module] = []
        for inputs, outputs in pairwise(widths):
            layers += [nn.Conv2d(inputs, outputs, 7, padding=3), nn.ReLU()]
        self.basic_module = nn.Sequential(*layers[:-1])

    def forward(self, x: Float[Tensor, "b 8 h w"]) -> Float[Tensor, "b 2 h w"]:
        return self.basic_module(x)


def warp(image: Float[Tensor, "b c h w"], flow: Float[Tensor, "b 2 h w"], outside: str) -> Float[Tensor, "b c h w"]:
    """Sample `image` at each position plus `flow` (dx, dy). `outside` is the padding mode: "zeros" or "border"."""
    return sample_along_flow(image, rearrange(flow, "b xy h w -> b h w xy"), outside=outside)


def to_unit_range(frames: Tensor) -> Tensor:
    """Map [-1, 1] to [0, 1]."""
    return (frames + 1) / 2


def last_to_first(frames: Iterable[Frame]) -> Iterator[Frame]:
    """Yield the frames in reverse order, mapped to [0, 1]."""
    remaining = list(frames)
    while remaining:
        yield to_unit_range(remaining.pop())


def from_mmagic(name: str) -> str:
    """Translate the name of a tensor in MMagic's checkpoints to that in BasicSR's, which is used here."""
    name = re.sub(r"(?<=basic_module\.)(\d)\.conv\b", lambda layer: str(2 * int(layer[1])), name)  # ReLUs count too
    name = re.sub(r"\bupsample(\d)\.upsample_conv\b", r"upconv\1", name)
    return re.sub(r"\bbasicvsr\.", "", name).replace("ward_resblocks.", "ward_trunk.")


def build(name: str) -> Recurrent:
    """Build the network with random weights."""
    return Recurrent(name, SCALE, BasicVSR()).with_channels_last_on_cpu()
