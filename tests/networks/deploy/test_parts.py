"""A network that takes whole clips runs in parts, at any size and length, with the output of PyTorch."""

import contextlib
import copy

import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks.deploy.deployment import OPENVINO, Deployment, Graph
from oasis.networks.deploy.dispatch import remove_graphs
from oasis.networks.deploy.parts import export_parts, find_parts
from oasis.networks.deploy.runtime import Session
from oasis.profiling.flops import count_flops


class Trunk(nn.Module):
    """Its second argument is None for the first frame."""

    def __init__(self):
        super().__init__()
        self.main = nn.Sequential(nn.Conv2d(11, 8, 3, padding=1), nn.ReLU())

    def forward(self, frame, state):
        return self.main(torch.cat([frame, frame.new_zeros(1, 8, *frame.shape[2:]) if state is None else state], 1))


class Sized(nn.Module):
    """A trace of it holds for one height only."""

    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(8, 8, 3, padding=1)

    def forward(self, x):
        return self.conv(x) * 8 / int(x.shape[2])


class Pair(nn.Conv2d):
    def forward(self, x, *, gain):
        return gain * super().forward(x), x


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.trunk, self.sized, self.pair = Trunk(), Sized(), Pair(8, 8, 1)
        self.up, self.last = nn.Conv2d(8, 16, 3, padding=1), nn.Conv2d(4, 3, 3, padding=1)

    def forward(self, clip):
        state, frames = None, []
        for frame in clip.split(1):
            state = sum(self.pair(self.sized(self.trunk(frame, state)), gain=0.5))
            frames.append(self.reconstruct(frame, state))
        return torch.cat(frames)

    def reconstruct(self, frame, state):
        return self.last(F.pixel_shuffle(self.up(state), 2)) + F.interpolate(frame, scale_factor=2.0)


def probes(model):
    return [lambda size=size: model(torch.rand(size)) for size in ((3, 3, 9, 11), (2, 3, 14, 8))]


@pytest.fixture(scope="module")
def deployed():
    model = Recurrent().eval().requires_grad_(False)
    count = count_flops(model, torch.rand(2, 3, 8, 8))
    shares = {name: flops / count.total for name, flops in count.by_module.items()}
    parts, modules = find_parts(model, shares, probes(model), contextlib.nullcontext)
    graphs = export_parts(model, parts, probes(model), contextlib.nullcontext)
    deployment = Deployment(OPENVINO, [Graph(part.name, file, part.module, part.method, part) for part, file in graphs])
    return model, deployment, modules


@pytest.fixture
def calls(monkeypatch):
    sessions, call = [], Session.__call__
    monkeypatch.setattr(Session, "__call__", lambda self, *inputs: sessions.append(self) or call(self, *inputs))
    return sessions


@pytest.mark.slow
def test_the_outermost_methods_that_generalise_become_parts(deployed):
    _, deployment, modules = deployed
    assert {graph.file for graph in deployment.graphs} == {"trunk.main", "sized.conv", "pair", "reconstruct"}
    assert set(modules) == {"trunk.main", "sized.conv", "pair", "up", "last"}


@pytest.mark.parametrize("size", [(1, 3, 5, 30), (6, 3, 21, 7)])
def test_other_sizes_and_lengths_run_in_the_graphs(deployed, calls, size):
    model, deployment, _ = deployed
    clip = torch.rand(size)
    with deployment.installed(model):
        output = model(clip)
    assert len(calls) == 4 * size[0]
    torch.testing.assert_close(output, model(clip))
    assert len(calls) == 4 * size[0]


def test_pytorch_takes_what_a_graph_cannot(deployed, calls):
    original, deployment, _ = deployed
    model, clip, features = copy.deepcopy(original), torch.rand(2, 3, 8, 8), torch.rand(1, 8, 4, 4)
    deployment.install(model)
    assert count_flops(model, clip).total == count_flops(original, clip).total
    assert torch.equal(model.pair(features, gain=2.0)[0], original.pair(features, gain=2.0)[0])
    assert copy.deepcopy(model).double()(clip.double()).dtype == torch.float64
    model.requires_grad_(True)(clip).sum().backward()
    assert all(weight.grad is not None for weight in model.parameters()) and not calls
    remove_graphs(model.requires_grad_(False))
    assert torch.equal(model(clip), original(clip)) and not calls
