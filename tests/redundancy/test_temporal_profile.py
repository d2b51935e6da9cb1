"""The temporal sensitivity recovers planted dependence on other frames, with and without gradients."""

import json

import planted
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks import loader
from oasis.redundancy.inputs.samples import Cropping
from oasis.redundancy.ranking import temporal
from oasis.redundancy.reporting import axis_findings

CONVENTION = {"value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1, "stateful": False}


class Taps(nn.Module):
    """A weighted sum of the frames at some offsets; those in `detached` get no gradient."""

    def __init__(self, weights, detached=()):
        super().__init__()
        self.weights, self.detached = weights, detached

    def forward(self, x):
        total, time = 0, torch.arange(x.shape[1])
        for offset, weight in self.weights.items():
            frames = x[0, (time + offset).clamp(0, len(time) - 1)]
            total = total + weight * (frames.detach() if offset in self.detached else frames)
        return F.interpolate(total, scale_factor=2.0)[None]


class Causal(nn.Module):
    def forward(self, x):
        states = [x[:, 0]]
        for frame in x.unbind(1)[1:]:
            states.append(0.8 * states[-1] + 0.2 * frame)
        return F.interpolate(torch.cat(states), scale_factor=2.0)[None]


def profile_of(module, frames=temporal.PROFILE_FRAMES, **convention):
    model = loader.load(module, **CONVENTION | {"layout": "btchw"} | convention).model
    cropping = Cropping(frames=frames, crop=(16, 16), scale=2, max_clips=2, degradation="bicubic")
    profile = temporal.profile_model(model, None, planted.clips(2, frames=13, side=48), cropping, "cpu")
    return json.loads(json.dumps(profile, allow_nan=False))


def is_exact(profile, measurement):
    rows = temporal.profile_table(profile).query("measurement == @measurement")
    return (rows.groupby("offset")["psnr_to_original"].min() == 100).to_dict()


@pytest.mark.parametrize(("detached", "method"), [((), "gradient"), ((-2,), "perturbation"), ((0, -2), "perturbation")])
def test_a_network_that_reads_two_frames_shows_exactly_those(detached, method):
    profile = profile_of(Taps({0: 0.6, -2: 0.3}, detached))
    shares = temporal.mean_shares(profile)
    assert list(shares.index) == list(range(-6, 7))
    assert shares[shares > 0].to_dict() == pytest.approx({-2: 0.2, 0: 0.8}, abs=0.01)
    assert profile[0]["measurement"] == method
    assert is_exact(profile, temporal.CONTEXT) == {0: False, 1: False, 2: True, 4: True}
    assert is_exact(profile, temporal.WITHOUT) == {-2: False}
    assert temporal.clip_length(profile) == temporal.MIN_LENGTH
    assert "(t-2)" in axis_findings.describe_profile(profile)


def test_a_causal_network_shows_no_future():
    profile = profile_of(Causal())
    shares = temporal.mean_shares(profile)
    assert (shares.loc[:0] > 0).all() and (shares.loc[1:] == 0).all()
    assert shares[-1] / shares[0] == pytest.approx(0.8**2)
    assert is_exact(profile, temporal.PAST_ONLY) == {0: True}
    assert temporal.clip_length(profile) == 7


def test_distant_frames_lengthen_the_clips_up_to_a_limit():
    assert temporal.clip_length(profile_of(Taps({-6: 0.3, 0: 0.4, 6: 0.3}))) == temporal.MAX_LENGTH
    assert temporal.clip_length(profile_of(Taps({-6: 0.01, 0: 1}))) == temporal.MIN_LENGTH


def test_a_sliding_window_is_executed_without_each_of_its_frames():
    class Window(nn.Module):
        def forward(self, x):
            return F.interpolate(x.mean(1), scale_factor=2.0)

    profile = profile_of(Window(), window=5, output_layout="bchw")
    expected = {offset: 0.2 * (abs(offset) < 3) for offset in range(-3, 4)}
    assert temporal.mean_shares(profile).to_dict() == pytest.approx(expected)
    assert is_exact(profile, temporal.WITHOUT) == dict.fromkeys((-2, -1, 1, 2), False)


def test_single_frames_have_no_profile():
    assert profile_of(nn.Upsample(scale_factor=2), layout="bchw") == profile_of(Causal(), frames=1) == []
    assert temporal.clip_length([]) == temporal.MIN_LENGTH


def test_replacing_the_first_frame_of_a_short_clip_costs_only_its_weight():
    profile = temporal.profile_table(profile_of(Taps({0: 0.999, -2: 0.001}), frames=5))
    without_first = profile.query("measurement == @temporal.WITHOUT and offset == -2")
    assert len(without_first) == 2 and without_first["psnr_to_original"].min() > 60
