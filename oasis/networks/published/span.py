"""SPAN (Wan et al., CVPR workshops 2024, arXiv 2311.12770), winner of the NTIRE 2024 efficient SR challenge.

The architecture comes from spandrel, adapted to the ncnn weights: training branches are folded into plain convolutions,
and modules are in the order of the file. Trained on bicubic input.
"""

from typing import cast

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.networks.base import SCALE, SingleImage

BLOCKS = tuple(f"block_{number}" for number in range(1, 7))


class SPAN(nn.Module):
    """The layers of spandrel's network, whose own `forward` holds eleven feature maps that it no longer needs."""

    def __init__(self, network: nn.Module) -> None:
        super().__init__()
        self.mean = nn.Parameter(cast(Tensor, network.mean))  # of the colours in the training images
        for name in ("conv_1", *BLOCKS, "conv_2", "conv_cat", "upsampler"):
            self.add_module(name, network.get_submodule(name))

    def forward(self, image: Float[Tensor, "b 3 h w"]) -> Float[Tensor, "b 3 y x"]:
        """Upscale images in 0..1."""
        layer = self.get_submodule
        shallow = layer("conv_1")((image - self.mean) * 255.0)
        first = deep = layer(BLOCKS[0])(shallow)[0]
        for name in BLOCKS[1:-1]:
            deep = layer(name)(deep)[0]
        deep, inner = layer(BLOCKS[-1])(deep)[:2]
        deep = layer("conv_2")(deep)
        upscaled: Tensor = layer("upsampler")(layer("conv_cat")(torch.cat([shallow, deep, first, inner], 1)))
        return upscaled


def build(name: str) -> SingleImage:
    """Build the network with random weights. The name ends with the number of channels."""
    from spandrel.architectures.SPAN import SPAN as Original

    network = Original(num_in_ch=3, num_out_ch=3, feature_channels=int(name.rpartition("-")[2]))
    for module in (network, *network.children()):
        for layer_name, layer in list(module.named_children()):
            if hasattr(layer, "eval_conv"):
                setattr(module, layer_name, layer.eval_conv)
    return SingleImage(name, SCALE, SPAN(network))
