"""A trained network is not run in a range or channel order in which it clearly restores worse."""

import pytest
import torch
from messages import raises_about
from torch import nn

import oasis

pytestmark = pytest.mark.slow
SHAPES = {"layout": "bcthw", "size_multiple": 1, "min_size": 1, "stateful": False}
CONVENTIONS = {
    "plain": ({}, lambda x: 2 * x - 1, lambda y: (y + 1) / 2),
    "signed": ({"value_range": "-1..1"}, torch.clone, torch.clone),
    "bgr": ({"channels": "bgr"}, lambda x: 2 * x.flip(1) - 1, lambda y: (y.flip(1) + 1) / 2),
}


class InConvention(nn.Module):
    def __init__(self, network, before, after):
        super().__init__()
        self.network, self.before, self.after = network, before, after

    def forward(self, x):
        return self.after(self.network(self.before(x)))


@pytest.mark.sampled(3)
@pytest.mark.parametrize("convention", CONVENTIONS)
def test_a_published_network_runs_only_in_its_own_convention(convention, published, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3")))
    network = oasis.load_model("realesr-general-x4v3").model
    options, *conversions = CONVENTIONS[convention]
    model = InConvention(network, *conversions)
    for name, value in options.items():
        with raises_about(f"--{name.replace('_', '-')} {value} dB"):
            oasis.load_model(model, **SHAPES)
    clip = 2 * torch.rand(1, 3, 1, 8, 8) - 1
    torch.testing.assert_close(
        oasis.load_model(model, **SHAPES, **options).model(clip), network(clip), atol=1e-4, rtol=0
    )


def test_random_layers_on_a_bicubic_upscale_are_no_evidence():
    body = nn.Sequential(nn.Conv2d(3, 48, 3, padding=1), nn.PixelShuffle(4))
    for weight in (0.003, 0.03, 0.3):

        def upscale(x, weight=weight):
            return nn.functional.interpolate(x, scale_factor=4, mode="bicubic") + weight * body(x)

        assert oasis.load_model(upscale, layout="bchw").model.convention.value_range == "0..1"
