"""`Autocast` casts frozen weights once, and is otherwise `torch.autocast`."""

import copy
from collections.abc import Callable
from typing import Any

import pytest
import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode

from oasis import networks
from oasis.model.loading import load_model
from oasis.networks.reduced.steps import Step, apply_stored_steps
from oasis.networks.reduced.wrappers import Autocast, Wrapped
from oasis.networks.upscaler import default_dtype
from oasis.profiling.flops import count_flops

IMAGE = torch.rand(1, 3, 6, 6, generator=torch.Generator().manual_seed(0))


class OperatorCount(TorchDispatchMode):
    calls = 0

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        self.calls += 1
        return func(*args, **(kwargs or {}))


class Net(nn.Module):
    """Also reads a weight outside its layer, and runs one layer in float32."""

    def __init__(self) -> None:
        super().__init__()
        self.head, self.tail = nn.Conv2d(3, 4, 3, padding=1, padding_mode="reflect"), nn.Conv2d(4, 3, 1)
        self.body = nn.Sequential(nn.PReLU(4), nn.ConvTranspose2d(4, 4, 2, 2), nn.GroupNorm(2, 4), nn.Linear(12, 5))

    def forward(self, image: Tensor) -> Tensor:
        features = self.body(self.head(image)).float() * self.head.weight.square().sum()
        with torch.autocast("cpu", enabled=False):
            return self.tail(features)


def frozen(dtype: torch.dtype = torch.bfloat16) -> Autocast:
    return Autocast(Net().requires_grad_(False), dtype).eval()


def reference(model: Autocast) -> Tensor:
    with torch.autocast("cpu", dtype=model.compute_dtype):
        return model.inner(IMAGE)


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
@pytest.mark.parametrize(
    "change",
    [
        lambda model: model.inner.head.weight.mul_(2),
        lambda model: setattr(model.inner.head.bias, "data", torch.ones(4)),
        lambda model: setattr(model.inner, "head", nn.Conv2d(3, 4, 1).requires_grad_(False)),
        lambda model: model.load_state_dict(frozen().state_dict()),
        lambda model: (model.inner.head.bias.data.add_(1), model.eval()),
    ],
    ids=["in place", "data", "layer", "state dict", "data in place"],
)
def test_the_output_is_that_of_autocast_after_any_change(dtype: torch.dtype, change: Callable[[Any], Any]) -> None:
    model = frozen(dtype)
    before, duplicate = model(IMAGE), copy.deepcopy(model)
    assert before.equal(reference(model))
    change(model)
    assert model(IMAGE).equal(reference(model)) and not model(IMAGE).equal(before)
    assert duplicate(IMAGE).equal(before)


def test_it_stays_trainable_in_float32() -> None:
    model = copy.deepcopy(frozen())
    with torch.inference_mode():
        before = model(IMAGE)
    model(IMAGE.clone().requires_grad_()).sum().backward()
    model.requires_grad_(True)
    model(IMAGE).square().sum().backward()
    assert all(weight.grad is not None and weight.dtype == torch.float32 for weight in model.parameters())
    torch.optim.SGD(model.parameters(), lr=0.01).step()
    model.requires_grad_(False)
    assert model(IMAGE).equal(reference(model)) and not model(IMAGE).equal(before)
    assert list(model.state_dict()) == [f"inner.{name}" for name in Net().state_dict()]


def test_flops_and_parameters_are_those_of_float32() -> None:
    model = frozen()
    count, expected = count_flops(model, IMAGE), count_flops(model.inner, IMAGE)
    assert (count.total, count.parameters) == (expected.total, expected.parameters)


@pytest.mark.slow
@pytest.mark.parametrize("dtype", ["bfloat16", pytest.param("float16", marks=pytest.mark.slow)])
def test_basicvsr_runs_at_most_a_tenth_more_operators_in_16_bits(dtype: str) -> None:
    original = networks.build("basicvsr-reds4").eval().requires_grad_(False)
    reduced = apply_stored_steps(copy.deepcopy(original), [Step("precision", {}, {"dtype": dtype, "simulated": False})])
    calls = []
    for model in (original, reduced):
        with torch.no_grad(), OperatorCount() as count:
            model(torch.zeros(1, 3, 3, 4, 4))
        calls.append(count.calls)
    assert calls[0] < calls[1] <= 1.1 * calls[0]


def test_a_changed_oasis_model_upscales_in_the_type_of_its_original() -> None:
    original = load_model("tiny").model
    for device, dtype in {"cpu": torch.float32, "cuda": torch.bfloat16}.items():
        assert default_dtype(original, device) == default_dtype(Wrapped(original, original), device) == dtype
        assert default_dtype(networks.build("bicubic"), device) is None
