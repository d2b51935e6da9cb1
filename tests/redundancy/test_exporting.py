"""Networks of every calling convention export as one graph where one exists, with the output of PyTorch."""

import planted
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks import loader
from oasis.networks.inference import forward_clip
from oasis.redundancy import exporting
from oasis.redundancy.options import Options
from oasis.redundancy.original_model import OriginalModel
from oasis.redundancy.samples import Sample

KNOWN = {"layout": "bchw", "value_range": "0..1", "scale": 3, "size_multiple": 1, "min_size": 1, "stateful": False}


class Antialiased(nn.Conv2d):
    def forward(self, image):
        return F.interpolate(super().forward(image), scale_factor=3, mode="bicubic", antialias=True)


def upscaler(channels):
    return nn.Sequential(nn.Conv2d(channels, 9 * channels, 3, padding=1), nn.PixelShuffle(3))


def planned(module, **convention):
    model = loader.load(module, **KNOWN | convention).model
    network = OriginalModel(model, [Sample("clip", (255 * planted.clips(1)[0]).byte(), None)], Options())
    return network, exporting.plan_export(network, model, with_parts=True)


@pytest.mark.parametrize(
    ("module", "convention"),
    [
        (upscaler(3), {"value_range": "0..255", "channels": "bgr", "size_multiple": 8}),
        (upscaler(1), {"channels": "y"}),
        (nn.Conv2d(3, 3, 3, padding=1), {"pre_upsample": 3}),
    ],
)
def test_the_convention_becomes_part_of_the_graph(module, convention):
    network, plan = planned(module, **convention)
    assert plan.whole, plan.reason
    lq = torch.rand(1, 3, 2, 19, 16) * 2 - 1
    with exporting.deploy(network, network.model, plan).installed(network.model):
        output = forward_clip(network.model, lq)
    torch.testing.assert_close(output, forward_clip(network.model, lq), atol=1e-4, rtol=0)


def test_a_failed_export_names_the_operator_and_prints_nothing(capfd):
    _, plan = planned(Antialiased(3, 3, 1))
    assert not plan.whole and "upsample_bicubic2d_aa" in plan.reason
    assert capfd.readouterr().out == ""
