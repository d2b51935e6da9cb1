"""SPAN (Wan et al., CVPR workshops 2024, arXiv 2311.12770), winner of the NTIRE 2024 efficient SR challenge.

The architecture comes from spandrel, adapted to the ncnn weights: training branches are folded into plain convolutions,
and modules are in the order of the file. Trained on bicubic input.
"""

from torch import nn

from oasis.networks.base import SCALE, SingleImage


def build(name: str) -> SingleImage:
    """Build the network with random weights. The name ends with the number of channels."""
    from spandrel.architectures.SPAN import SPAN

    network = SPAN(num_in_ch=3, num_out_ch=3, feature_channels=int(name.rpartition("-")[2]))
    network.mean = nn.Parameter(network.mean)  # of the colours in the training images
    for module in (network, *network.children()):
        for layer_name, layer in list(module.named_children()):
            if hasattr(layer, "eval_conv"):
                setattr(module, layer_name, layer.eval_conv)
    for layer_name in ("conv_2", "conv_cat", "upsampler"):
        layer = network.get_submodule(layer_name)
        delattr(network, layer_name)
        setattr(network, layer_name, layer)
    return SingleImage(name, SCALE, network)
