"""Removing a group of coupled channels equals masking it, and channels with fixed positions are left alone."""

import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks.reduced import layers
from oasis.redundancy.inputs.refit import InputStatistics
from oasis.redundancy.ranking.axes.channels import elimination_order
from oasis.redundancy.ranking.coupling import trace_coupling


class Wired(nn.Module):
    def __init__(self, wiring, **shapes):
        super().__init__()
        self.wiring = wiring
        for name, shape in shapes.items():
            self.add_module(name, shape if isinstance(shape, nn.Module) else nn.Conv2d(*shape, 3, padding=1))

    def forward(self, x):
        return self.wiring(self, x)


def tokens(x):
    return x.flatten(2).transpose(1, 2)


CASES = {
    "chain": (lambda m, x: m.b(m.p(m.a(x))), {"a": (3, 6), "p": nn.PReLU(6), "b": (6, 3)}, {"a": 6}),
    "residual": (lambda m, x: m.c((y := m.a(x)) + m.b(y)), {"a": (3, 6), "b": (6, 6), "c": (6, 3)}, {"a": 6}),
    "dense": (lambda m, x: m.b(torch.cat([x, m.a(x).relu()], 1)), {"a": (3, 5), "b": (8, 3)}, {"a": 5}),
    "shuffle": (lambda m, x: m.b(F.pixel_shuffle(m.a(x), 2)), {"a": (3, 16), "b": (4, 3)}, {"a": 4}),
    "depthwise": (
        lambda m, x: m.b(m.n(m.d(m.a(x)))),
        {"a": (3, 6), "d": nn.Conv2d(6, 6, 3, groups=6), "n": nn.BatchNorm2d(6), "b": (6, 3)},
        {"a": 6},
    ),
    "tokens": (lambda m, x: m.b(F.gelu(tokens(m.a(x)))), {"a": (3, 6), "b": nn.Linear(6, 3)}, {"a": 6}),
    "open slice": (lambda m, x: m.b(m.a(x)[:, 2:]), {"a": (3, 7), "b": (5, 3)}, {"a": 5}),
    "chunk": (lambda m, x: m.b(torch.mul(*m.a(x).chunk(2, 1))), {"a": (3, 8), "b": (4, 3)}, {}),
    "norm": (lambda m, x: m.b(m.n(m.a(x))), {"a": (3, 6), "n": nn.GroupNorm(3, 6), "b": (6, 3)}, {"a": 3}),
    "layer norm": (lambda m, x: m.b(m.n(m.a(x))), {"a": (3, 6), "n": nn.GroupNorm(1, 6), "b": (6, 3)}, {}),
    "transposed": (
        lambda m, x: m.b(m.up(m.a(x)).relu()),
        {"a": (3, 6), "up": nn.ConvTranspose2d(6, 5, 4, 2, 1), "b": nn.ConvTranspose2d(5, 3, 3, 2)},
        {"a": 6, "up": 5},
    ),
    "zero state": (lambda m, x: m.b(m.a(x) + x.new_zeros(1, 6, 8, 8)), {"a": (3, 6), "b": (6, 3)}, {}),
    "own weight": (lambda m, x: m.b(m.a(x)) * m.a.weight.sum(), {"a": (3, 6), "b": (6, 3)}, {}),
}


@pytest.mark.parametrize("case", CASES)
@torch.no_grad()
def test_removal_equals_masking(case):
    wiring, shapes, expected = CASES[case]
    model, x = Wired(wiring, **shapes).eval(), torch.rand(1, 3, 8, 8)
    groups = trace_coupling(model, [lambda: model(x)]).groups
    assert {group.name: group.width for group in groups} == expected
    for group in groups:
        for reader in group.readers:
            layers.filters(model.get_submodule(reader.module))[:, reader.indices[1]] = 0
        masked, removed = model(x), {}
        for module, side, indices in group.members:
            removed.setdefault((module, side), []).append(indices[1])
        for (module, side), channels in removed.items():
            (layers.remove_inputs if side == "in" else layers.remove_outputs)(model.get_submodule(module), channels)
        assert len(model.a.weight) < shapes["a"][1]
        torch.testing.assert_close(model(x), masked)


@pytest.mark.parametrize(
    "make",
    [
        lambda: nn.Conv2d(4, 3, 3, padding=1),
        lambda: nn.Conv2d(4, 3, 3, dilation=2, bias=False),
        lambda: nn.ConvTranspose2d(4, 3, 4, 2, 1),
    ],
)
@torch.no_grad()
def test_refitting_recovers_a_channel_that_the_others_determine(make):
    torch.manual_seed(0)
    model, x = nn.Sequential(make()), torch.randn(2, 4, 24, 24)
    x[:, 2] = 2 * x[:, 0] - x[:, 3]
    expected = model(x)
    InputStatistics(model, ["0"], [lambda: model(x)], frames=2).refit("0", model[0], [2])
    layers.remove_inputs(model[0], [2])
    torch.testing.assert_close(model(x[:, [0, 1, 3]]), expected, atol=0.02, rtol=0)


def test_elimination_costs_add_up_to_the_error_of_least_squares():
    generator = torch.Generator().manual_seed(0)
    mix, slopes = (torch.randn(6, 20, generator=generator, dtype=torch.float64) for _ in range(2))
    covariance, gradients = mix @ mix.T, slopes @ slopes.T
    order, costs = elimination_order(gradients.diagonal() * covariance.diagonal(), covariance, gradients)
    lost, remaining = order[:3], order[3:]
    explained = covariance[lost][:, remaining] @ torch.linalg.solve(
        covariance[remaining][:, remaining], covariance[remaining][:, lost]
    )
    error = (gradients[lost][:, lost] * (covariance[lost][:, lost] - explained)).sum()
    assert sum(costs[:3]) == pytest.approx(float(error), rel=1e-4)
