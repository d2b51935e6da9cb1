"""What the loader's trial cannot settle is asked for, or reported as assumed."""

from collections.abc import Callable

import pytest
import torch
import torch.nn.functional as F
from messages import raises_about
from torch import Tensor, nn

import oasis
from oasis.core.runs.seeding import seeded


class Net(nn.Module):
    """Applies `run` to a layer and the input."""

    def __init__(self, layer: Callable[[], nn.Module], run: Callable[[nn.Module, Tensor], Tensor]) -> None:
        super().__init__()
        with seeded():
            self.layer, self.run = layer(), run

    def forward(self, x: Tensor) -> Tensor:
        return self.run(self.layer, x)


def stacked(frames: int, skip: Callable[[Tensor], Tensor] | None = None) -> Net:
    def run(layer: nn.Module, x: Tensor) -> Tensor:
        assert x.ndim == 5
        residual = F.pixel_shuffle(layer(x.flatten(1, 2)), 2)
        return F.interpolate(skip(x), scale_factor=2) + 0.1 * residual if skip else 0.5 + residual

    return Net(lambda: nn.Conv2d(3 * frames, 12, 1), run)


def whole_clip(axes: int) -> Net:
    """A network for three frames, with the channels before them."""

    def run(layer: nn.Module, x: Tensor) -> Tensor:
        assert x.ndim == axes and x.shape[-3] == 3
        return layer(x)

    return Net(lambda: nn.ConvTranspose3d(3, 3, (1, 2, 2), (1, 2, 2)), run)


def doubts(network: nn.Module, option: str, **declared: object) -> list[str]:
    return [line for line in oasis.load_model(network, **declared).assumed if "is assumed" in line and option in line]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("network", "layout"),
    [(stacked(3), "bcthw"), (stacked(5), "bcthw"), (whole_clip(5), "bcthw"), (whole_clip(4), "cthw")],
)
def test_a_layout_that_neither_shapes_nor_content_settle(network: Net, layout: str) -> None:
    assert doubts(network, f"--layout {layout}")
    assert not doubts(network, "--layout", layout=layout)


@pytest.mark.parametrize(("layout", "skip"), [("btchw", lambda x: x[:, 1]), ("bcthw", lambda x: x[:, :, 1])])
def test_a_skip_connection_settles_it(layout: str, skip: Callable[[Tensor], Tensor]) -> None:
    assert oasis.load_model(stacked(3, skip)).model.convention.layout == layout
    assert not doubts(stacked(3, skip), "--layout")


def test_content_finds_a_layout_that_is_not_tried_at_first() -> None:
    def run(layer: nn.Module, x: Tensor) -> Tensor:  # (c, t, h, w) to the middle frame
        assert x.shape[:2] == (3, 3) and x.ndim == 4
        return F.interpolate(x[None, :, 1], scale_factor=2)

    assert oasis.load_model(Net(nn.Identity, run)).model.convention.layout == "cthw"


def test_layouts_with_the_same_result_are_no_guess() -> None:
    network = Net(nn.Identity, lambda _, x: F.interpolate(x.square(), scale_factor=(1, 2, 2)))
    assert not doubts(network, "--layout")


def test_a_window_of_several_possible_lengths() -> None:
    def run(layer: nn.Module, x: Tensor) -> Tensor:  # a temporal stride takes 5 or 6 frames
        return F.interpolate(layer(x).squeeze(2), scale_factor=2)

    network = Net(lambda: nn.Conv3d(3, 3, (5, 1, 1), (2, 1, 1)), run)
    with raises_about("5 6 --window"):
        oasis.load_model(network)
    assert oasis.load_model(network, window=6).model.convention.window == 6


def test_a_layout_is_asked_for_if_both_give_an_image() -> None:
    network = stacked(3, lambda x: (x[:, 1] + x[:, :, 1]) / 2)
    with raises_about("--layout btchw bcthw"):
        oasis.load_model(network)


def test_the_advised_layout_gives_the_output_of_the_network() -> None:
    network, clip = stacked(3), torch.rand(1, 3, 3, 8, 8)
    output = oasis.load_model(network, layout="bcthw").model(2 * clip - 1)
    torch.testing.assert_close((output[:, :, 1] + 1) / 2, network(clip))
