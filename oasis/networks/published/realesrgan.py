"""Real-ESRGAN (Wang et al., ICCV workshops 2021, arXiv 2107.10833), for real-world noise, compression and blur.

The architectures come from spandrel. The compact ones are plain convolution stacks, fast enough for video.
"""

from oasis.networks.base import SCALE, SingleImage

CONVOLUTIONS = {"realesr-general-x4v3": 32, "realesr-animevideov3": 16}
"""The number of convolutions between the first and the last layer of each compact network."""


def build(name: str) -> SingleImage:
    """Build the network with random weights."""
    from spandrel.architectures.Compact import Compact
    from spandrel.architectures.ESRGAN import ESRGAN

    compact = CONVOLUTIONS.get(name)
    network = Compact(num_conv=compact) if compact else ESRGAN()
    return SingleImage(name, SCALE, network).with_channels_last_on_cpu()
