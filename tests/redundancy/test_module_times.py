"""Removals are ranked by the time that they save, which need not follow their FLOPs."""

import math
import re
from types import SimpleNamespace

import planted
import pytest
import torch
from torch import nn

import oasis
from oasis.networks.deploy.runtime import kernel_seconds
from oasis.networks.inference import root_of
from oasis.profiling.breakdown import Event
from oasis.redundancy.executing import timing
from oasis.redundancy.executing.breakdown import cost_by_part
from oasis.redundancy.executing.exporting import export_frame
from oasis.redundancy.ranking import module_times
from oasis.redundancy.ranking.axis import Removal

CLOCK = [0.0]


class Block(nn.Module):
    """Adds a small result to its input, and lets some seconds pass on `CLOCK`."""

    def __init__(self, gain, seconds):
        super().__init__()
        self.conv, self.gain, self.seconds = nn.Conv2d(3, 3, 1, bias=False), gain, seconds
        nn.init.dirac_(self.conv.weight)

    def forward(self, x):
        CLOCK[0] += self.seconds
        return x + self.gain * self.conv(x)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_of_two_blocks_with_equal_flops_the_slow_one_goes_although_it_matters_more(monkeypatch):
    def seconds_of(function, device):
        start = CLOCK[0]
        function()
        return CLOCK[0] - start

    def self_seconds(network, lq):
        return {name: getattr(module, "seconds", 0) for name, module in network.root.named_modules()}

    monkeypatch.setattr(module_times, "self_seconds", self_seconds)
    monkeypatch.setattr(timing, "seconds_of", seconds_of)
    monkeypatch.setattr("oasis.redundancy.reducing.verification.GENERATED_SIZE", (20, 28))
    blocks = Block(0.006, 1e-5), Block(0.007, 9e-5), Block(-0.2, 1e-5)
    report = oasis.analyze(
        nn.Sequential(*blocks, nn.Upsample(scale_factor=2)),
        planted.clips(3, frames=2, side=24),
        calibration=planted.clips(2, side=48, seed=1),
        crop=(16, 16),
        axes="blocks",
        runtime="torch",
        device="cpu",
        value_range="0..1",
        min_psnr=47,
    )
    assert [isinstance(block, Block) for block in report.reduce()[:3]] == [True, False, True]


def test_channels_are_priced_by_the_layers_that_write_and_read_them():
    removal = Removal({"a:out": [0], "b:in": [0]}, 1, flops=10, error_per_flop=3)
    flops = {"": 1000, "a": 100, "b": 100}
    priced = module_times.priced_by_time(removal, {"a": 0.3, "b": 0.1}, flops)
    assert (priced.flops, priced.error_per_flop) == pytest.approx((20, 1.5))
    assert module_times.priced_by_time(removal, {}, flops) == removal


def test_kernels_of_openvino_count_for_their_modules(monkeypatch):
    class Net(nn.Module):
        def __init__(self):
            super().__init__()
            self.stages = nn.ModuleList([nn.Sequential(nn.Conv2d(3, 8, 3, 1, 1), nn.ReLU(), nn.Conv2d(8, 3, 1))])
            self.twice, self.last_1 = nn.Conv2d(3, 3, 3, 1, 1), nn.Conv2d(3, 12, 3, 1, 1)

        def forward(self, x):
            detail = self.last_1(self.twice(self.twice(self.stages[0](x)).relu()))
            return nn.functional.pixel_shuffle(x.repeat_interleave(4, 1) + 0.01 * detail.tanh(), 2)

    def one_second_per_convolution(graph, lq):
        measured = kernel_seconds(graph, lq)
        assert min(measured.values()) >= 0 and sum(measured.values()) > 0
        return {
            name: 1.0 for name in measured if re.fullmatch(r"(/[\w.]+)+/Conv/WithoutBiases", name) and "_/" not in name
        }

    monkeypatch.setattr(module_times, "kernel_seconds", one_second_per_convolution)
    model = oasis.load_model(Net(), layout="bchw", value_range="0..1").model
    shares = module_times.time_shares(
        SimpleNamespace(root=root_of(model)), torch.rand(1, 3, 64, 64), export_frame(model)
    )
    expected = {"stages": 0.4, "stages.0.0": 0.2, "stages.0.2": 0.2, "twice": 0.4, "last_1": 0.2}
    assert {name: shares[name] for name in expected} == pytest.approx(expected)


def on_a_gpu(monkeypatch, *kernels):
    """Return a network that takes 4 seconds, and 10 under the profiler."""
    events = [Event("module: ", 0, 10**10), Event("module: 0", 1, 2, number=1), *kernels]
    monkeypatch.setattr(module_times.breakdown, "profile_module", lambda *_: events)
    monkeypatch.setattr(module_times, "seconds_of", lambda *_: 4.0)
    monkeypatch.setattr("oasis.redundancy.executing.breakdown._parts", lambda _: ["0"])
    costs = {"count": SimpleNamespace(total=2), "flops": {"0": 1}, "options": SimpleNamespace(device="cuda")}
    return SimpleNamespace(model=None, example=None, root=nn.Sequential(nn.Identity()), **costs)


def test_on_a_gpu_shares_are_of_the_time_without_the_profiler(monkeypatch):
    network = on_a_gpu(monkeypatch, Event("gemm", 0, 3 * 10**9, number=1, is_kernel=True))
    assert module_times.time_shares(network, None) == {"": 1, "0": 0.75}


def test_the_launches_of_kernels_never_stand_for_their_time(monkeypatch, capsys):
    parts = cost_by_part(on_a_gpu(monkeypatch))
    assert "CUPTI" in capsys.readouterr().err
    assert [(part["flops_share"], math.isnan(part["time_share"])) for part in parts] == [(0.5, True)] * 2
