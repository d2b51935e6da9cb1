"""A recurrent cell that the loader runs over a clip gives the output of a loop written by hand."""

from collections.abc import Callable
from typing import Any

import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn

from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel, load
from oasis.networks.loading.trial import trial_clip

CLIP = trial_clip(5, 14, 19, seed=5)


def upscaled(loaded: LoadedModel) -> Tensor:
    with torch.no_grad():
        return (loaded.model(CLIP.transpose(0, 1)[None] * 2 - 1)[0].transpose(0, 1) + 1) / 2


class Layers(nn.Module):
    """Restores a frame at x2 from other tensors, and returns features and the result."""

    inputs = 0

    def __init__(self) -> None:
        super().__init__()
        self.mix, self.tail = nn.Conv2d(3 + self.inputs, 8, 3, padding=1), nn.Conv2d(8, 12, 3, padding=1)

    def restore(self, frame: Tensor, *others: Tensor) -> tuple[Tensor, Tensor]:
        features = self.mix(torch.cat([frame, *others], 1)).tanh()
        base = F.interpolate(frame, scale_factor=2, mode="bicubic")
        return features, base + 0.02 * F.pixel_shuffle(self.tail(features), 2)

    def by_hand(self, clip: Tensor) -> Tensor:
        outputs: list[Tensor] = []
        state = clip.new_zeros(1, 8, *clip.shape[2:])
        output = F.interpolate(clip[:1], scale_factor=2) * 0
        for number in range(len(clip)):
            previous = clip[max(number - 1, 0)][None]
            state, output = self.restore(clip[number][None], *self.context(previous, state, output))
            outputs.append(output)
        return torch.cat(outputs)


class HiddenState(Layers):
    inputs = 11

    def context(self, previous: Tensor, state: Tensor, output: Tensor) -> list[Tensor]:
        return [previous, state]

    def forward(self, frame: Tensor, previous: Tensor, hidden: Tensor) -> Any:
        return self.restore(frame, previous, hidden)[::-1]


class PreviousFrameFirst(HiddenState):
    def forward(self, x_prev: Tensor, x: Tensor, h: Tensor) -> Any:
        features, output = self.restore(x, x_prev, h)
        return {"flow": features[:, :2], "sr": output, "h": features}


class OptionalState(Layers):
    inputs = 8

    def context(self, previous: Tensor, state: Tensor, output: Tensor) -> list[Tensor]:
        return [state]

    def forward(self, x: Tensor, state: Any = None) -> Any:
        features, output = self.restore(x, state[0] if state else x.new_zeros(len(x), 8, *x.shape[2:]))
        return output, (features, "anything")


class PreviousOutput(Layers):
    inputs = 15

    def context(self, previous: Tensor, state: Tensor, output: Tensor) -> list[Tensor]:
        return [previous, F.pixel_unshuffle(output, 2)]

    def forward(self, lr_curr: Tensor, lr_prev: Tensor, hr_prev: Tensor) -> Any:
        return self.restore(lr_curr, lr_prev, F.pixel_unshuffle(hr_prev, 2))[1]


class PairAndFlag(Layers):
    inputs = 23

    def context(self, previous: Tensor, state: Tensor, output: Tensor) -> list[Tensor]:
        return [previous, state, F.pixel_unshuffle(output, 2)]

    def forward(self, x: Tensor, x_h: Tensor, x_o: Tensor, init: bool) -> Any:
        previous, frame = x.unbind(2)
        return self.restore(frame, previous, x_h, x_o if init else F.pixel_unshuffle(x_o, 2))


class ReversedPair(HiddenState):
    def forward(self, x: Tensor, h: Tensor) -> Any:
        return self.restore(x[:, :3], x[:, 3:], h)


class Nameless(HiddenState):
    def forward(self, a: Tensor, b: Tensor, c: Tensor) -> Any:
        return self.restore(c, b, a)


@pytest.mark.parametrize(
    ("build", "cell", "is_declared"),
    [
        (HiddenState, "frame,previous,state:8", False),
        (PreviousFrameFirst, "previous,frame,state:8", False),
        (OptionalState, "frame,state", False),
        (PreviousOutput, "frame,previous,output", False),
        (PairAndFlag, "previous+frame,state:8,output:12,first", False),
        (ReversedPair, "frame+previous,state:8", False),
        (Nameless, "state:8,previous,frame", True),
    ],
)
def test_a_cell_is_run_over_the_clip(build: Callable[[], Layers], cell: str, is_declared: bool) -> None:
    with seeded():
        network = build()
    loaded = load(network, cell=cell if is_declared else None)
    convention = loaded.model.convention
    assert (convention.cell, convention.scale, convention.takes_clips) == (cell, 2, True)
    assert ("--cell" in loaded.assumed[0]) != is_declared
    for model in (loaded, loaded, load(network, **convention.declared())):
        torch.testing.assert_close(upscaled(model), network.by_hand(CLIP), rtol=0, atol=1e-5)


@pytest.mark.parametrize(("padding", "first", "last"), [(None, 0, 4), ("reflection", 1, 3)])
def test_neighbours_at_the_ends_of_a_clip(padding: str | None, first: int, last: int) -> None:
    def blend(previous: Tensor, frame: Tensor, next_frame: Tensor) -> Tensor:
        return 0.1 * previous + 0.7 * frame + 0.2 * next_frame

    expected = blend(CLIP[[first, 0, 1, 2, 3]], CLIP, CLIP[[1, 2, 3, 4, last]])
    torch.testing.assert_close(upscaled(load(blend, window_padding=padding)), expected)


def test_an_optional_state_does_not_make_a_cell_of_a_network_that_takes_clips() -> None:
    def whole_clip(clip: Tensor, state: None = None) -> Any:
        _, _, _, _, _ = clip.shape
        return clip, state

    assert load(whole_clip).model.convention.cell is None


def test_the_wrapper_in_the_message_works_once_it_is_filled_in() -> None:
    class NeedsScale(nn.Module):
        def forward(self, image: Tensor, scale: int) -> Tensor:
            return F.interpolate(image, scale_factor=scale + 0, mode="bicubic")

    with pytest.raises(UserError, match=r"\(image, scale\).*TypeError.*--cell") as error:
        load(NeedsScale())
    namespace = {"torch": torch, "NeedsScale": NeedsScale}
    exec(str(error.value).partition("\n")[2].replace("...", "3"), namespace)
    assert load(namespace["Wrapper"]).model.scale == 3


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"cell": "frame,hidden"}, "'hidden'"),
        ({"cell": "previous,state"}, "must be the frame"),
        ({"cell": "frame,previous,state:9"}, "channels"),
        ({"cell": "frame,previous,state:8", "window": 3}, "--window"),
    ],
)
def test_a_wrong_declaration_is_an_error_with_its_cause(options: dict[str, Any], cause: str) -> None:
    with pytest.raises(UserError, match=cause):
        load(HiddenState(), **options)
