"""The channels axis reaches unusual layers, keeps widths that kernels like, and says what it could not analyse."""

import planted
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks.inference import forward_clip, root_of
from oasis.redundancy.inputs.samples import Cropping, read_samples
from oasis.redundancy.ranking.axes import apply_steps
from oasis.redundancy.ranking.planning import plan_axes

conv = planted.conv


class Chain(nn.Module):
    def __init__(self, *layers):
        super().__init__()
        self.body = nn.Sequential(*layers)

    def forward(self, x):
        return F.pixel_shuffle(self.body(x[0]), 2)[None]


def plan_channels(module, **options):
    network = planted.network(module, **options)
    return network, plan_axes(network, ["channels"])["channels"]


@pytest.mark.parametrize(
    "middle",
    [
        lambda: [nn.GroupNorm(4, 16), conv(16, 16), nn.GroupNorm(8, 16)],
        lambda: [nn.ReLU(), nn.ConvTranspose2d(16, 16, 4, 2, 1), nn.ReLU(), nn.AvgPool2d(2)],
    ],
)
def test_group_norms_and_transposed_convolutions_are_within_reach(middle):
    network, plan = plan_channels(Chain(conv(3, 16), *middle(), conv(16, 12)))
    assert {unit["module"] for unit in plan.units} == {"body.0", "body.2"}
    assert (plan.reach, plan.unreached) == (1, "")
    reduced = apply_steps(network.copy(), plan.batches[-1][0].steps, network)
    assert root_of(reduced).body[2].weight.numel() < network.root.body[2].weight.numel()
    assert forward_clip(reduced, torch.zeros(1, 3, 2, 19, 22)).shape == (1, 3, 2, 38, 44)


def test_what_is_out_of_reach_is_counted_with_its_cause():
    layers = [conv(3, 8), conv(8, 8), nn.GroupNorm(1, 8), conv(8, 8), nn.GroupNorm(1, 8), conv(8, 12, groups=2)]
    _, plan = plan_channels(Chain(*layers))
    assert plan.reach == pytest.approx((24 + 64) / (24 + 64 + 64 + 48))
    assert "32 %" in plan.unreached.split("group_norm")[0] and "24 % in grouped" in plan.unreached
    _, plan = plan_channels(Chain(conv(3, 8), nn.GroupNorm(1, 8), conv(8, 12)))
    assert plan.reach == 0 and not plan.batches and "group_norm" in plan.note


def test_modules_limits_the_reach():
    _, plan = plan_channels(Chain(conv(3, 8), conv(8, 8), conv(8, 12)), modules="body.0")
    assert plan.reach == pytest.approx(88 / 184) and "--modules" in plan.unreached


@pytest.mark.parametrize(("width", "expected"), [(64, [48, 32, 16]), (52, [48, 32, 16]), (40, [32, 24, 16, 8])])
def test_wide_layers_shrink_to_multiples_of_16(width, expected):
    _, plan = plan_channels(Chain(conv(3, width), nn.ReLU(), nn.Conv2d(width, 12, 1)))
    assert (width - torch.tensor([removal.count for removal in plan.removals]).cumsum(0)).tolist() == expected


@pytest.mark.parametrize(("min_width", "side"), [(33, 48), (60, 16)])
def test_a_layer_that_runs_only_on_larger_frames_still_fits(min_width, side):
    class Pyramid(nn.Module):
        def __init__(self):
            super().__init__()
            self.first, self.second, self.level, self.tail = conv(3, 8), conv(8, 8), conv(8, 8), conv(8, 12)

        def forward(self, x):
            features = self.second(self.first(x[0]).relu())
            if x.shape[-1] >= min_width:
                features = features + self.level(features)
            return F.pixel_shuffle(self.tail(features), 2)[None]

    network, plan = plan_channels(Pyramid(), side=side)
    assert ("second" in {unit["module"] for unit in plan.units}) == (side >= min_width)
    reduced = apply_steps(network.copy(), plan.batches[-1][0].steps, network)
    assert forward_clip(reduced, torch.zeros(1, 3, 1, 64, 80)).shape == (1, 3, 1, 128, 160)


@pytest.mark.parametrize("degradation", ["bicubic", "standard"])
@pytest.mark.parametrize("scale", [1, 2, 3, 4, 5, 8])
def test_input_is_generated_at_any_scale(scale, degradation):
    ramp = torch.linspace(0, 1, 211).expand(2, 3, 203, -1)
    cropping = Cropping(frames=2, crop=(17, 18), scale=scale, max_clips=1, degradation=degradation)
    (sample,) = read_samples(None, [ramp], cropping)
    assert sample.lq.shape == (2, 3, 17, 18)
    assert (sample.lq - F.avg_pool2d(sample.gt.float(), scale)).mean(dim=(0, 1, 2)).abs().max() < 4
