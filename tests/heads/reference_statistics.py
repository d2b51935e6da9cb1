"""Every statistic of the probe from whole attention matrices, straight from its definition."""

from collections.abc import Mapping, Sequence

import pandas as pd
import pytest
import torch
from torch import Tensor

from oasis.attention.calls import AttentionCall
from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns.grid import Grid
from oasis.attention.statistics import head_statistics
from oasis.heads.probe import HeadTables
from oasis.routing import Pattern


class Recorder:
    """An observer that collects the statistics of all queries, and gives the model the output that was measured."""

    def __init__(self, patterns: Sequence[Pattern], *, returns_output: bool = True) -> None:
        self.patterns, self.returns_output = patterns, returns_output
        self.head_rows, self.profile_rows, self.text_rows = [], [], []

    def __call__(self, call: AttentionCall) -> Tensor | None:
        if call.layer is None:
            return None
        measured = head_statistics(call, self.patterns, queries=None)
        self.head_rows += measured.heads
        self.profile_rows += measured.profiles
        self.text_rows += measured.text
        return measured.output if self.returns_output else None


def explicit(q: Tensor, k: Tensor, v: Tensor, grid: Grid, patterns: Sequence[Pattern], text: int) -> dict[str, Tensor]:
    """Return one value per head for every statistic."""
    dense = (q @ k.transpose(-1, -2) / q.shape[-1] ** 0.5).softmax(-1)[:, :, text:]  # the video's queries
    video = dense[..., text:] / dense[..., text:].sum(-1, keepdim=True)  # renormalised over the video's keys
    position = torch.cartesian_prod(*(torch.arange(length, dtype=torch.float64) for length in (grid.t, grid.h, grid.w)))
    step = position[:, None] - position[None, :]
    held = dense.sort(dim=-1, descending=True).values.cumsum(-1)
    result = {
        "entropy_mean": -(video * video.log()).sum(-1).mean((0, 2)),
        "dist_t": (video * step[..., 0].abs()).sum(-1).mean((0, 2)),
        "dist_xy": (video * step[..., 1:].square().sum(-1).sqrt()).sum(-1).mean((0, 2)),
        "self_mass": video.diagonal(dim1=-2, dim2=-1).mean((0, 2)),
        "text_mass": dense[..., :text].sum(-1).mean((0, 2)),
        "density": ((held < 0.95).sum(-1) + 1).double().mean((0, 2)) / dense.shape[-1],
    }
    for pattern in patterns:
        mask = pattern_mask(pattern, grid)[text:]
        inside = (dense * mask).sum(-1, keepdim=True)
        restricted = dense * mask / inside
        kl = torch.where(mask, restricted * (restricted / dense).log(), 0).sum(-1)
        uniform = (mask.shape[1] / mask.sum(1).double()).log().mean()
        error, size = (x.square().sum((0, 2, 3)).sqrt() for x in ((dense - restricted) @ v, dense @ v))
        middle, high = torch.quantile(kl.transpose(0, 1).flatten(1), torch.tensor([0.5, 0.95], dtype=kl.dtype), dim=1)
        result |= {
            f"kl_mean {pattern.name}": kl.mean((0, 2)),
            f"kl_p50 {pattern.name}": middle,
            f"kl_p95 {pattern.name}": high,
            f"kl_rel {pattern.name}": kl.mean((0, 2)) / uniform if uniform else torch.zeros(q.shape[1]),
            f"mass_mean {pattern.name}": inside.mean((0, 2, 3)),
            f"out_err {pattern.name}": error / size,
        }
    frames = video.unflatten(3, (grid.t, grid.frame)).sum(-1).unflatten(2, (grid.t, grid.frame)).mean((0, 3))
    return result | {f"mass {dt}": frames.diagonal(dt, dim1=-2, dim2=-1).mean(-1) for dt in range(1 - grid.t, grid.t)}


def check_statistics(
    result: HeadTables,
    layers: Mapping[int, tuple[Tensor, ...]],
    grid: Grid,
    patterns: Sequence[Pattern],
    text: int = 0,
) -> None:
    """Hold the probe's rows against the matrices of queries, keys and values, by layer."""
    heads = pd.DataFrame(result.heads).set_index(["layer", "head", "pattern"])
    profiles = pd.DataFrame(result.profiles).set_index(["layer", "head", "dt"])
    texts = pd.DataFrame(result.text, columns=["layer", "head", "text_mass"]).set_index(["layer", "head"])
    for layer, qkv in layers.items():
        for name, values in explicit(*qkv, grid, patterns, text).items():
            column, _, which = name.partition(" ")
            for head, expected in enumerate(values.tolist()):
                if column == "text_mass":
                    value = texts[column].get((layer, head), 0.0)
                elif column == "mass":
                    value = profiles.loc[(layer, head, int(which)), column]
                else:
                    value = heads.loc[(layer, head, which or patterns[0].name), column]
                assert value == pytest.approx(expected, abs=1e-10), (layer, head, name)
