"""RealBasicVSR (Chan et al., CVPR 2022, arXiv 2111.12704): BasicVSR on frames that a network has cleaned first.

Each frame is cleaned once, as by the authors' inference script. The paper's dynamic refinement is left out.
"""

from collections.abc import Iterable, Iterator

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.networks.base import SCALE, Recurrent, conv3x3
from oasis.networks.published.basicvsr import WIDTH, BasicVSR, Features, Frame, ResidualTrunk, last_to_first
from oasis.networks.spilling import FeatureStore

BLOCKS = 20
"""Residual blocks of the cleaning module, and of each direction."""


class RealBasicVSR(BasicVSR):
    """Upscales a degraded clip fourfold. The features that it hands on begin with the cleaned frame."""

    stored_channels = 3 + WIDTH

    def __init__(self) -> None:
        super().__init__(BLOCKS)
        self.image_cleaning = nn.Sequential(ResidualTrunk(3, BLOCKS), conv3x3(WIDTH, 3))

    def features_ahead(self, frames: Iterable[Frame]) -> Iterator[Features]:
        """Clean the frames and run the backward pass, then yield the results in forward order."""
        cleaned = (frame + self.image_cleaning(frame) for frame in last_to_first(frames))
        for stored in FeatureStore().reverse(self._backward_pass(cleaned)):
            yield torch.cat(stored, dim=1)

    def _forward_step(
        self, frame: Frame, future: Features, past: tuple[Frame, Features] | None
    ) -> tuple[Float[Tensor, "1 3 y x"], Features]:
        cleaned, future = _split(future)
        output, features = super()._forward_step(cleaned, future, past and _split(past[1]))
        return output, torch.cat([cleaned, features], dim=1)


def _split(joined: Features) -> tuple[Frame, Features]:
    """Return the cleaned frame and the features, in one memory format whether or not they come from a checkpoint."""
    return joined[:, :3].contiguous(), joined[:, 3:].contiguous()


def build(name: str) -> Recurrent:
    """Build the network with random weights."""
    return Recurrent(name, SCALE, RealBasicVSR()).with_channels_last_on_cpu()
