"""Regions: fill flat tiles by bicubic upscaling, or copy unchanged tiles from the previous frame."""

import torch
import torch.nn.functional as F
from jaxtyping import Bool, Float
from torch import Tensor, nn

from oasis.networks.reduced.steps import Step
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking.axis import IMPORTANCE, RANDOM, Axis, Plan, Variant

TILE = 8
"""Side of a tile in LQ pixels."""
LEVELS = (0.1, 0.25, 0.5)
FLAT, UNCHANGED = "flat tiles", "unchanged tiles"


class Composite(nn.Module):
    """Replaces a share of the tiles in a model's output. The model runs everywhere, so savings are upper bounds."""

    def __init__(self, model: nn.Module, kind: str, share: float, seed: int | None) -> None:
        super().__init__()
        self.model, self.kind, self.share, self.seed = model, kind, share, seed

    def forward(self, lq: Tensor) -> Tensor:
        """Upscale a clip."""
        return self.replace_tiles(lq, self.model(lq))

    def replace_tiles(self, lq: Float[Tensor, "1 3 t h w"], output: Float[Tensor, "1 3 t y x"]) -> Tensor:
        """Return the output with the chosen tiles replaced."""
        frames, outputs = lq[0].transpose(0, 1), output[0].transpose(0, 1).clone()
        if self.kind == FLAT:
            smooth = F.avg_pool2d(F.pad(frames, (1, 1, 1, 1), mode="replicate"), 3, stride=1)
            bicubic = F.interpolate(frames, size=outputs.shape[2:], mode="bicubic", antialias=True)
            outputs = torch.where(self._lowest(frames - smooth, outputs), bicubic, outputs)
        elif len(frames) > 1:
            for number, mask in enumerate(self._lowest(frames.diff(dim=0), outputs), start=1):
                outputs[number] = torch.where(mask, outputs[number - 1], outputs[number])
        return outputs.transpose(0, 1)[None]

    def _lowest(self, signal: Float[Tensor, "n 3 h w"], outputs: Tensor) -> Bool[Tensor, "n 1 y x"]:
        """Return a mask of the tiles in which the signal has the least energy, or of random tiles."""
        energy = F.avg_pool2d(signal.square().mean(1, keepdim=True), TILE, ceil_mode=True)
        if self.seed is not None:
            energy = torch.rand(energy.shape, generator=torch.Generator().manual_seed(self.seed)).to(energy)
        ranks = energy.flatten().argsort(stable=True).argsort().view_as(energy)
        side = TILE * outputs.shape[3] // signal.shape[3]
        mask = (ranks < round(self.share * ranks.numel())).repeat_interleave(side, 2).repeat_interleave(side, 3)
        return mask[:, :, : outputs.shape[2], : outputs.shape[3]]


class Regions(Axis):
    """Needs only inputs and outputs, so it works for any callable."""

    name = "regions"

    def plan(self) -> Plan:
        """Replace the flattest tiles, and those that changed least; the controls replace random tiles."""
        frames = self.network.clip_length
        seeds = [None, self.network.options.seed]  # one control draws hundreds of tiles
        kinds = {FLAT: ("of the tiles by bicubic", 1.0)}
        if frames > 1:
            kinds[UNCHANGED] = ("of the tiles from the previous frame", (frames - 1) / frames)
        batches = [
            [
                Variant(
                    axis=self.name,
                    name=kind,
                    level=share,
                    description=f"{100 * share:.0f} % {phrase}",
                    steps=(Step(self.name, settings={"kind": kind, "share": share, "seed": seed}),),
                    selection=IMPORTANCE if seed is None else RANDOM,
                    seed=seed,
                    execution="upper bound",
                    flops_ratio=1 - share * eligible,
                )
                for share in LEVELS
                for seed in seeds
            ]
            for kind, (phrase, eligible) in kinds.items()
        ]
        return Plan(batches=batches, reach=1.0)

    @staticmethod
    def build(model: nn.Module, step: Step, network: OriginalModel) -> nn.Module:
        """Wrap the model."""
        return Composite(model, **step.settings)
