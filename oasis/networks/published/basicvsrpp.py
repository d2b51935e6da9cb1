"""BasicVSR++ (Chan et al., CVPR 2022, arXiv 2104.13371): second-order grid propagation with deformable alignment.

Four passes go over a clip in alternating directions. Modules are named as in BasicSR's checkpoints.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial

import torch
from jaxtyping import Float
from torch import Tensor, nn
from torchvision.ops import deform_conv2d

from oasis.networks.base import SCALE, Recurrent, conv3x3
from oasis.networks.published import basicvsr
from oasis.networks.published.basicvsr import SLOPE, WIDTH, Features, Frame, ResidualTrunk, warp
from oasis.networks.spilling import FeatureStore

PASSES = ("backward_1", "forward_1", "backward_2", "forward_2")
BLOCKS = 7
"""Residual blocks of each pass."""
OUTER_BLOCKS = 5
"""Residual blocks of the feature extraction, and of the reconstruction."""
GROUPS = 16
"""Groups of channels with separate offsets; each of the two neighbours has half of them."""
MAX_RESIDUAL = 10
"""The pixels by which an offset can differ from the optical flow."""
_TAPS = 9

Flow = Float[Tensor, "1 2 h w"]
History = Sequence[Tensor]
"""The features of a pass's latest frame; from its second frame on, also those of the one before, and the flow to it."""


class BasicVSRPlusPlus(nn.Module):
    """Upscales a clip fourfold; frames are RGB in [-1, 1], of any size.

    For each frame, a pass hands on the flow to the next frame, the flow to the previous one, and all features so far.
    """

    stored_channels = 2 + 2 + 4 * WIDTH
    ahead_reads_past = True

    def __init__(self) -> None:
        super().__init__()
        self.spynet = basicvsr.SPyNet()
        self.feat_extract = ResidualTrunk(3, OUTER_BLOCKS)
        self.deform_align = nn.ModuleDict({name: _Alignment() for name in PASSES})
        self.backbone = nn.ModuleDict(
            {name: ResidualTrunk(inputs * WIDTH, BLOCKS) for inputs, name in enumerate(PASSES, start=2)}
        )
        self.reconstruction = ResidualTrunk((1 + len(PASSES)) * WIDTH, OUTER_BLOCKS)
        self.upconv1, self.upconv2 = conv3x3(WIDTH, 4 * WIDTH), conv3x3(WIDTH, 4 * WIDTH)
        self.conv_hr, self.conv_last = conv3x3(WIDTH, WIDTH), conv3x3(WIDTH, 3)

    def features_ahead(self, frames: Iterable[Frame]) -> Iterator[list[Tensor]]:
        """Run all passes but the last, then yield each frame's flows and features in forward order."""
        store = FeatureStore()
        steps = self._extract(basicvsr.last_to_first(frames))
        for name in PASSES[:-1]:
            steps = store.reverse(self._propagate(name, steps))
        return steps

    def upscale_forward(
        self, frames: Iterable[Frame], ahead: Iterable[list[Tensor]], past: tuple[Frame, Features] | None = None
    ) -> Iterator[tuple[Float[Tensor, "1 3 y x"], Features]]:
        """Run the last pass, and yield each upscaled frame with its state: the concatenated `History`.

        `past` is the preceding frame and its state, if there is one.
        """
        for frame, (_, to_previous, *features) in zip(map(basicvsr.to_unit_range, frames), ahead, strict=True):
            history = self._step(PASSES[-1], features, to_previous, past[1].split(WIDTH, dim=1) if past else ())
            fused = self.reconstruction(torch.cat([*features, history[0]], dim=1))
            past = frame, torch.cat([*history], dim=1)
            del history  # its views hold the previous frame's state
            yield basicvsr.output_in_strips(partial(basicvsr.upsample, self), frame, fused), past[1]
            del fused

    def _extract(self, last_to_first: Iterator[Frame]) -> Iterator[list[Tensor]]:
        """Yield each frame's two flows and its spatial features."""
        frame = next(last_to_first)
        to_next = no_flow = torch.zeros_like(frame[:, :2])
        for previous in last_to_first:
            yield [to_next, self.spynet(frame, previous), self.feat_extract(frame)]
            to_next = self.spynet(previous, frame)
            frame = previous
        yield [to_next, no_flow, self.feat_extract(frame)]

    def _propagate(self, name: str, steps: Iterable[list[Tensor]]) -> Iterator[list[Tensor]]:
        history: History = ()
        for to_next, to_previous, *features in steps:
            history = self._step(name, features, to_next if name.startswith("backward") else to_previous, history)
            yield [to_next, to_previous, *features, history[0]]

    def _step(self, name: str, features: Sequence[Features], flow: Flow, history: History) -> History:
        """Advance a pass by one frame. `flow` leads from that frame to the latest one in `history`."""
        spatial = features[0]
        if not history:
            return [self.backbone[name](torch.cat([*features, torch.zeros_like(spatial)], dim=1))]
        near, *second_order = history
        if second_order:
            far, near_to_far = second_order
            far_flow = flow + warp(near_to_far, flow, "zeros")
        else:
            far, far_flow = torch.zeros_like(near), torch.zeros_like(flow)
        aligned = self.deform_align[name](near, far, spatial, flow, far_flow)
        return [aligned + self.backbone[name](torch.cat([*features, aligned], dim=1)), near, flow]


class _Alignment(nn.Module):
    """A modulated deformable convolution of two neighbours' features, with offsets around their optical flows."""

    def __init__(self) -> None:
        super().__init__()
        self.weight, self.bias = conv3x3(2 * WIDTH, WIDTH).parameters()
        layers: list[nn.Module] = []
        for inputs in (3 * WIDTH + 4, WIDTH, WIDTH):
            layers += [conv3x3(inputs, WIDTH), nn.LeakyReLU(SLOPE)]
        self.conv_offset = nn.Sequential(*layers, conv3x3(WIDTH, 3 * _TAPS * GROUPS))

    def forward(self, near: Features, far: Features, spatial: Features, near_flow: Flow, far_flow: Flow) -> Features:
        predicted = self.conv_offset(
            torch.cat([warp(near, near_flow, "zeros"), spatial, warp(far, far_flow, "zeros"), near_flow, far_flow], 1)
        )
        residuals, masks = predicted.split(2 * _TAPS * GROUPS, dim=1)
        centres = [flow.flip(1).repeat(1, _TAPS, 1, 1) for flow in (near_flow, far_flow)]  # offsets are (dy, dx)
        operands = (torch.cat([near, far], dim=1), self.weight, residuals, masks)
        dtype = torch.promote_types(near.dtype, torch.float32)  # torchvision has no kernel for bfloat16
        total: Tensor = self.bias[:, None, None]
        # One call for all groups would unfold its input into 4.6 KB per pixel.
        for group, parts in enumerate(zip(*(tensor.chunk(GROUPS, dim=1) for tensor in operands), strict=True)):
            source, weight, residual, mask = (part.to(dtype).contiguous() for part in parts)
            offsets = MAX_RESIDUAL * residual.tanh() + centres[2 * group // GROUPS]
            total = total + deform_conv2d(source, offsets, weight, padding=1, mask=mask.sigmoid())
        return total.to(near.dtype)


def build(name: str) -> Recurrent:
    """Build the network with random weights."""
    return Recurrent(name, SCALE, BasicVSRPlusPlus()).with_channels_last_on_cpu()
