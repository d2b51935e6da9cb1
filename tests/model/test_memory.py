"""The memory of a network is that of its largest moment, known without computing."""

import torch
from torch import nn

from oasis.profiling.memory import peak_bytes

PIXELS = 4 * 40 * 50  # bytes of one channel in float32


class Branches(nn.Module):
    """Two layers, of which the first one's output is freed."""

    def __init__(self) -> None:
        super().__init__()
        self.first, self.second = (
            nn.Conv2d(3, channels, 1).to(memory_format=torch.channels_last) for channels in (2, 5)
        )

    def forward(self, image):
        both = self.first(image).sum(1) * 2, self.second(image)
        return both[1].mean(1)


def test_it_is_the_sum_of_what_lives_at_once() -> None:
    # The input's three channels; one is left of the first branch, five of the second, one is their mean.
    assert peak_bytes(Branches(), 1, 3, 40, 50) == (3 + 1 + 5 + 1) * PIXELS


def test_layers_in_the_usual_order_of_memory_are_copied() -> None:
    layer = nn.Conv2d(3, 8, 3, padding=1)
    assert peak_bytes(layer, 1, 3, 40, 50) == 2 * (3 + 8) * PIXELS
    assert peak_bytes(layer.to(memory_format=torch.channels_last), 1, 3, 40, 50) == (3 + 8) * PIXELS
    assert layer.weight.device.type == "cpu"  # the network itself is left alone
