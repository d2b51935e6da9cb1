"""The peak memory of a model is that of the whole clip, or missing."""

import pytest
import torch
import torch.nn.functional as F
from torch import nn

import oasis
from oasis.benchmark.costs import peak_memory
from oasis.benchmark.methods.protocol import InferenceProtocol

SIZE = (32, 8, 8)
FRAME = 4 * 3 * 8 * 8


class Net(nn.Module):
    """Its first step sets the peak of short clips, and its output that of long ones."""

    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(3, 3, 1, bias=False)

    def forward(self, x):
        x[0, :1].repeat(200, 1, 1, 1)
        features = torch.stack([self.conv(frame) for frame in x[0]])
        return F.interpolate(features, scale_factor=4)[None]


class NumpyNet(Net):
    def forward(self, x):
        return super().forward(torch.from_numpy(x.numpy()))


def peak_of(net):
    return peak_memory.count_peak(oasis.load_model(net, layout="btchw", device="cpu"), InferenceProtocol(), SIZE)


def test_the_peak_is_that_of_the_whole_clip():
    assert peak_of(Net()) == 32 * FRAME * (1 + 1 + 16) + 4 * 9
    assert peak_of(NumpyNet()) == pytest.approx(peak_of(Net()), rel=0.1)
