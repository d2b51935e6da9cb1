"""Frames: limit the temporal context by running the model on short chunks."""

import torch
from torch import Tensor, nn

from oasis.networks.inference import is_frame_wise
from oasis.networks.reduced.steps import Step
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking.axis import Axis, NotApplicable, Plan, Variant


class Chunked(nn.Module):
    """Runs a model on consecutive chunks of a clip, which know nothing of each other."""

    def __init__(self, model: nn.Module, frames: int) -> None:
        super().__init__()
        self.model, self.frames = model, frames

    def forward(self, lq: Tensor) -> Tensor:
        """Upscale a clip."""
        return torch.cat([self.model(chunk) for chunk in lq.split(self.frames, dim=2)], dim=2)


class Frames(Axis):
    """Needs only inputs and outputs, so it works for any callable."""

    name = "frames"

    def __init__(self, network: OriginalModel) -> None:
        super().__init__(network)
        if is_frame_wise(network.model):
            raise NotApplicable("the model upscales every frame on its own")
        if network.clip_length < 2:
            raise NotApplicable("clips have one frame; use longer clips and --frames 2 or more")

    def plan(self) -> Plan:
        """Try chunks of ..., 4, 2 and 1 frames."""
        frames = self.network.clip_length
        largest = min(frames - 1, max(4, frames // 2))
        sizes = [2**power for power in reversed(range(largest.bit_length()))]
        batch = [
            Variant(
                axis=self.name,
                name=self.name,
                level=size,
                description=f"chunks of {size} frames" if size > 1 else "every frame on its own",
                steps=(Step(self.name, settings={"frames": size}),),
                execution="untimed",
            )
            for size in sizes
        ]
        return Plan(batches=[batch], reach=1.0)

    @staticmethod
    def build(model: nn.Module, step: Step, network: OriginalModel) -> nn.Module:
        """Wrap the model."""
        return Chunked(model, step.settings["frames"])
