"""Layers with computed weights become plain layers with the same output."""

import json
import warnings
from collections.abc import Callable

import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.nn.utils import parametrizations, prune

from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.networks.inference import forward_clip, root_of
from oasis.networks.loader import load
from oasis.networks.reduced.folding import apply_folds, find_folds
from oasis.networks.state import copy_module

EXAMPLE = torch.rand(1, 3, 1, 20, 20, generator=torch.Generator().manual_seed(0))
OTHER = torch.rand(1, 3, 2, 9, 27, generator=torch.Generator().manual_seed(1))
COMPLETE = {"layout": "bchw", "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1, "stateful": False}


def conv(kernel: int = 3, **options: object) -> nn.Conv2d:
    return nn.Conv2d(6, 6, kernel, padding=kernel // 2, **options)


class Branches(nn.Module):
    """Two training branches, and a kernel that merges them at the moment that `when` names."""

    def __init__(self, when: str, activation: Callable[[Tensor], Tensor] = lambda x: x) -> None:
        super().__init__()
        self.wide, self.point, self.merged = conv(), conv(1), conv()
        self.when, self.activation, self.is_merged = when, activation, False

    def merge(self) -> None:
        self.merged.weight.data = (self.wide.weight + F.pad(self.point.weight, [1] * 4)).detach()
        self.merged.bias.data.copy_(self.wide.bias + self.point.bias)
        self.is_merged = True

    def train(self, mode: bool = True) -> "Branches":
        if self.when == "eval" and not mode:
            self.merge()
        return super().train(mode)

    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            return self.activation(self.wide(x) + self.point(x))
        if self.when == "call" or (self.when == "first call" and not self.is_merged):
            self.merge()
        return self.activation(self.merged(x))


class Standardised(nn.Conv2d):
    def forward(self, x: Tensor) -> Tensor:
        return self._conv_forward(x, self.weight - self.weight.mean((1, 2, 3), keepdim=True), self.bias)


class ScaledTransposed(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.kernel = nn.Parameter(torch.randn(6, 3, 3, 3))

    def forward(self, x: Tensor) -> Tensor:
        return F.conv_transpose2d(x, 0.1 * self.kernel, padding=1, groups=2)


class ScaledLinear(nn.Linear):
    def forward(self, x: Tensor) -> Tensor:
        return F.linear(x, 0.5 * self.weight, self.bias)


class OverChannels(nn.Sequential):
    def forward(self, x: Tensor) -> Tensor:
        return super().forward(x.movedim(1, -1)).movedim(-1, 1)


class MergedByParent(nn.Sequential):
    def train(self, mode: bool = True) -> "MergedByParent":
        for layer in self:
            layer.merge()
        return super().train(mode)


class MergedInResidualBlock(Branches):
    def forward(self, x: Tensor) -> Tensor:
        return x + super().forward(x)


class Dynamic(nn.Conv2d):
    def forward(self, x: Tensor) -> Tensor:
        return self._conv_forward(x, self.weight * x.mean(), self.bias)


class DependsOnSize(nn.Conv2d):
    def forward(self, x: Tensor) -> Tensor:
        return self._conv_forward(x, self.weight * x.shape[-1] / 20, self.bias)


class Wrapper(nn.Sequential):
    def forward(self, x: Tensor) -> Tensor:
        return self[0](x).relu()


def model_with(build: Callable[[], nn.Module], seed: int = 0) -> nn.Module:
    with seeded(seed), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the old weight_norm is deprecated
        network = nn.Sequential(nn.Conv2d(3, 6, 1), build(), nn.Conv2d(6, 12, 1), nn.PixelShuffle(2))
        return load(network, **COMPLETE).model


FOLDABLE: dict[str, Callable[[], nn.Module]] = {
    "at each call": lambda: Branches("call"),
    "in eval": lambda: Branches("eval"),
    "at the first call": lambda: Branches("first call"),
    "with a function as activation": lambda: Branches("call", lambda x: F.leaky_relu(x, 0.05)),
    "with PReLU": lambda: Branches("eval", nn.PReLU(6)),
    "shared": lambda: nn.Sequential(*[Branches("call")] * 2),
    "by the parent": lambda: MergedByParent(Branches("never"), Branches("never")),
    "standardised": lambda: Standardised(6, 6, (3, 5), padding=(1, 2), padding_mode="reflect", groups=2),
    "transposed": ScaledTransposed,
    "linear": lambda: OverChannels(ScaledLinear(6, 24), ScaledLinear(24, 6)),
    "weight_norm": lambda: parametrizations.weight_norm(conv()),
    "spectral_norm": lambda: parametrizations.spectral_norm(conv()),
    "old weight_norm": lambda: nn.utils.weight_norm(conv()),
    "old spectral_norm": lambda: nn.utils.spectral_norm(conv()),
    "pruned": lambda: prune.l1_unstructured(conv(), "weight", 0.5),
}


@pytest.mark.parametrize("kind", FOLDABLE)
def test_a_folded_model_gives_the_same_output_and_keeps_changes_to_its_weights(kind: str) -> None:
    model = model_with(FOLDABLE[kind])
    expected = forward_clip(model, OTHER)
    folds = json.loads(json.dumps(find_folds(model, EXAMPLE)))
    folded = copy_module(model)
    apply_folds(folded, folds)
    torch.testing.assert_close(forward_clip(folded, OTHER), expected)
    assert torch.equal(forward_clip(model, OTHER), expected)
    assert find_folds(folded, EXAMPLE) == {}

    rebuilt = model_with(FOLDABLE[kind], seed=1)  # as when a reduced model is loaded
    apply_folds(rebuilt, folds)
    rebuilt.load_state_dict(folded.state_dict())
    torch.testing.assert_close(forward_clip(rebuilt.train().eval(), OTHER), expected)

    layers = [module for module in root_of(folded)[1].modules() if list(module.parameters(recurse=False))]
    assert {type(layer) for layer in layers} <= {nn.Conv2d, nn.ConvTranspose2d, nn.Linear, nn.PReLU}
    for layer in layers:  # each one is in use, and nothing restores it
        before = forward_clip(folded, OTHER)
        layer.weight.data.mul_(0.5)
        assert not torch.equal(forward_clip(folded.train().eval(), OTHER), before)


@pytest.mark.parametrize(
    "build",
    [conv, lambda: Wrapper(conv()), lambda: Dynamic(6, 6, 1), lambda: DependsOnSize(6, 6, 1)],
    ids=["plain", "wrapped", "input-dependent", "size-dependent"],
)
def test_other_layers_are_left_alone(build: Callable[[], nn.Module]) -> None:
    assert find_folds(model_with(build), EXAMPLE) == {}


def test_a_layer_that_cannot_be_folded_does_not_prevent_the_others() -> None:
    model = model_with(lambda: nn.Sequential(DependsOnSize(6, 6, 1), Branches("call")))
    assert list(find_folds(model, EXAMPLE)) == ["1.1"]


def test_a_larger_block_stops_merging_in_eval() -> None:
    model = model_with(lambda: MergedInResidualBlock("eval"))
    apply_folds(model, find_folds(model, EXAMPLE))
    model = copy_module(model)
    root_of(model)[1].merged.weight.data.zero_()
    assert not root_of(model.train().eval())[1].merged.weight.any()
    assert not any(module.training for module in model.modules())


def test_weights_that_stay_computed_are_named() -> None:
    with pytest.warns(UserWarning, match=r"1\.merged\.weight"):
        assert find_folds(model_with(lambda: MergedInResidualBlock("call")), EXAMPLE) == {}


@pytest.mark.parametrize(
    "folds", [{"9": {"kind": "mode"}}, {"1": {"kind": "other"}}, {"1": {"kind": "layer", "input_shape": [1, 5, 8, 8]}}]
)
def test_folds_of_another_model_are_rejected(folds: dict[str, dict[str, object]]) -> None:
    with pytest.raises(UserError):
        apply_folds(model_with(conv), folds)
