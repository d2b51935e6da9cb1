"""The clip on which the costs of a method are measured."""

import math
from dataclasses import dataclass

import numpy as np
import torch
from jaxtyping import UInt
from torch import Tensor

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.data.video.tensors import frames_to_tensor


@dataclass(frozen=True)
class CostClip:
    """The start of a test clip, cropped or mirrored to a `size` such as "32x180x320"."""

    source: BenchClip
    size: str

    @property
    def shape(self) -> tuple[int, int, int]:
        """Its frames, height and width."""
        frames, height, width = map(int, self.size.split("x"))
        return frames, height, width

    @property
    def area(self) -> float:
        """The pixels of its output, in frames of 1280x720."""
        return math.prod(self.shape) * self.source.size.scale**2 / (720 * 1280)

    @property
    def advice(self) -> str:
        """What to do if a method fails on it. The method has run on the source."""
        working = "x".join(map(str, self.source.size[:3]))
        return "try a smaller --cost-size" if working == self.size else f"try --cost-size {working}"

    def frames(self) -> UInt[Tensor, "t 3 h w"]:
        """Return the centre of the source's frames, which is mirrored at its borders and at its end if it is small."""
        length, height, width = self.shape
        top, left = max(self.source.size.height - height, 0) // 2, max(self.source.size.width - width, 0) // 2
        numbers = range(min(length, self.source.size.frames))
        centre = np.stack([x[top : top + height, left : left + width] for x in self.source.input_frames(numbers)])
        margins = [(0, wanted - side) for wanted, side in zip(self.shape, centre.shape, strict=False)]
        return torch.stack(list(map(frames_to_tensor, np.pad(centre, [*margins, (0, 0)], mode="reflect"))))
