"""Record looks.npz: the attention of one query in the most global, most intra-frame and most local head."""

from collections.abc import Collection
from pathlib import Path

import numpy as np
import pandas as pd
import torch
from einops import rearrange
from jaxtyping import UInt8
from PIL import Image
from torch import Tensor

from oasis.attention.patterns.grid import Grid
from oasis.heads.maps import QueryAttention
from oasis.heads.models import ModelAdapter
from oasis.heads.profile.results import prefers_one_frame


class TypicalMaps(QueryAttention):
    """An observer whose query is the most detailed token in the middle frame of a clip."""

    def __init__(self, adapter: ModelAdapter, clip: str, frames: UInt8[Tensor, "t 3 h w"]) -> None:
        self.clip, self.backgrounds = clip, adapter.background_images(frames)
        grid = adapter.grid(frames)
        super().__init__(adapter, grid, (grid.t // 2, *_most_detailed_token(self.backgrounds[grid.t // 2], grid)))

    def save(self, path: Path, heads: pd.DataFrame) -> None:
        """Write the maps of the heads that `select_typical_heads` chooses from the rows of heads.csv."""
        numbers = list({*zip(heads["layer"], heads["head"], strict=True)})
        in_one_frame = [head for head, row in zip(numbers, self.maps(numbers), strict=True) if prefers_one_frame(row)]
        typical = select_typical_heads(heads, in_one_frame)
        np.savez_compressed(
            path,
            clip=np.array(self.clip),
            labels=np.array(list(typical)),
            heads=np.array(list(typical.values())),
            query=np.array(self.query),
            frames=np.stack([_enlarged_frame(frame, self.adapter.description.scale) for frame in self.backgrounds]),
            attention=self.maps(list(typical.values())),
        )


def select_typical_heads(
    heads: pd.DataFrame, in_one_frame: Collection[tuple[int, int]] = ()
) -> dict[str, tuple[int, int]]:
    """Return (layer, head) of the most global, most intra-frame and most local head.

    Statistics are averaged over clips. The most local head has the lowest relative KL for any window pattern, and the
    most intra-frame head the lowest for the frame pattern. The most global head has the highest entropy among those
    that are not `in_one_frame`. No head is selected twice.
    """
    relative = heads.groupby(["layer", "head", "pattern"])["kl_rel"].mean().unstack("pattern")
    columns_by_label = {
        "most local": relative.columns[relative.columns != "frame"],
        "most intra-frame": relative.columns[relative.columns == "frame"],
    }
    chosen: dict[str, tuple[int, int]] = {}
    for label, columns in columns_by_label.items():
        if len(columns) and len(relative):
            chosen[label] = relative[columns].min(axis=1).idxmin()
            relative = relative.drop(index=[chosen[label]])
    entropy = heads.groupby(["layer", "head"])["entropy_mean"].mean()
    if len(entropy := entropy[~entropy.index.isin([*chosen.values(), *in_one_frame])]):
        chosen["most global"] = entropy.idxmax()
    labels = ("most global", "most intra-frame", "most local")
    return {label: (int(chosen[label][0]), int(chosen[label][1])) for label in labels if label in chosen}


def _most_detailed_token(frame: UInt8[Tensor, "3 h w"], grid: Grid) -> tuple[int, int]:
    """Return the token (y, x) of a frame with the strongest detail, away from the border where the grid allows."""
    grey = frame.float().mean(0)
    detail = (grey - torch.nn.functional.avg_pool2d(grey[None], 3, 1, 1, count_include_pad=False)[0]).abs()
    tokens = torch.nn.functional.adaptive_avg_pool2d(detail[None], (grid.h, grid.w))[0]
    edge_h, edge_w = grid.h // 5, grid.w // 5
    inner = tokens[edge_h : grid.h - edge_h, edge_w : grid.w - edge_w]
    y, x = divmod(int(inner.argmax()), inner.shape[1])
    return y + edge_h, x + edge_w


def _enlarged_frame(frame: UInt8[Tensor, "3 h w"], scale: int) -> UInt8[np.ndarray, "y x 3"]:
    image = Image.fromarray(rearrange(frame, "c h w -> h w c").numpy())
    return np.asarray(image.resize((image.width * scale, image.height * scale), Image.Resampling.BICUBIC))
