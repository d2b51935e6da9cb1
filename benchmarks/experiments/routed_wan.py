"""Measure how much a routing by KL changes the output of the miniature Wan, which predicts the flow of a noised clip.

Arguments:
    profile PATH  video on whose first 17 frames the heads are profiled
    test PATH     video on which the change is measured
    --rule TEXT=budget:ratio=0.5  routing rule
"""

from pathlib import Path
from typing import Any

import torch

from oasis import adapters, heads
from oasis.cli.programs import run_script
from oasis.data.video.reading import read_clip
from oasis.heads.models import load
from oasis.model.configs import CELL_WINDOW, SMALL_WAN
from oasis.routing import decide
from oasis.routing.rules import parse_rule

FRAMES, MULTIPLE = 17, 16


def predict(adapter: Any, video: Path) -> torch.Tensor:
    frames = read_clip(video, FRAMES).frames
    height, width = (side // MULTIPLE * MULTIPLE for side in frames.shape[2:])
    return adapter.transformer(**adapter.arguments(frames[..., :height, :width]))[0]


@torch.no_grad()
def measure_change(profile: Path, test: Path, rule: str) -> None:
    adapter: Any = load(f"diffusers:{SMALL_WAN}")
    statistics = heads.HeadTable(adapter.transformer, ("frame", CELL_WINDOW))
    with heads.watch(adapter.transformer, statistics):
        predict(adapter, profile)
    table = decide.route_heads(statistics.dataframe(), parse_rule(rule), heads_csv_sha256="")
    dense = predict(adapter, test)
    adapters.route(adapter.transformer, table, check_weights=False)
    change = (predict(adapter, test) - dense).norm() / dense.norm()
    print(f"{table.spread} at {table.ratio:.3f} of the attention FLOPs change the output by {change:.2%} (relative L2)")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, measure_change))
