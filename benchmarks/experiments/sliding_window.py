"""Compare the sliding 3x5x5 window with fixed cells of that size: their time, and the heads that they select.

    python benchmarks/experiments/sliding_window.py --csv reports/results/sliding_time.csv
    python benchmarks/experiments/sliding_window.py VIDEOS --csv reports/results/sliding_heads.csv

Without videos, one attention layer at 9x45x80 tokens (33 frames of 720p) runs in alternating rounds, on one thread, and
CPU time is reported. With them, the tiny model and the miniature Wan are routed with either window on every second
video, and the error of their outputs is measured on the other videos.

Arguments:
    videos [FOLDER]  videos of 17x240x240 or more
    --rounds N=3     timed rounds
    --csv OUT.csv    also write the table
"""

import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from torch import Tensor

from oasis.attention.kernels import attend
from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.cli.options import check_result_file
from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files.dataframes import read_csv
from oasis.data import clips
from oasis.errors import UserError
from oasis.heads.models import load
from oasis.heads.models.description import local_head_patterns
from oasis.heads.probe import measure_heads
from oasis.model.configs import CELL_WINDOW, PAPER_WINDOW, SMALL_WAN
from oasis.routing import RoutingTable, decide
from oasis.routing.heads import parse_local_patterns
from oasis.routing.rules import parse_rule

WINDOWS = {"cells": CELL_WINDOW, "sliding": PAPER_WINDOW}
GRID = Grid(9, 45, 80)
HEADS = 4
"""A third of the heads of one layer of the full-size model."""
MODELS = {"tiny": ("tiny", (32, 48)), "wan-small": (f"diffusers:{SMALL_WAN}", (240, 240))}
"""The source of each model and its crop, which give 5x16x24 and 5x15x15 tokens."""
RULES = ("budget:ratio=0.5", "quota:global=0.5,frame=0.25,window=0.25")


def seconds_of_layer(qkv: Tensor, window: str, backward: bool) -> float:
    """Return the CPU time of one layer whose heads all have one window."""
    inputs = [x.detach().requires_grad_(backward) for x in qkv]
    start = time.process_time()
    out = attend(inputs[0], inputs[1], inputs[2], [parse_pattern(window)] * HEADS, GRID)
    if backward:
        torch.autograd.grad(out, inputs, qkv[0])
    return time.process_time() - start


def time_windows(rounds: int) -> Iterator[dict[str, Any]]:
    """Yield the median times of both windows, and the median of their ratios."""
    for width, backward in ((128, False), (128, True), (64, False), (24, False)):
        qkv = torch.randn(3, 1, GRID.tokens, HEADS, width).transpose(2, 3)  # as a projection leaves them
        times = [[seconds_of_layer(qkv, window, backward) for window in WINDOWS.values()] for _ in range(rounds)]
        cells, sliding = map(statistics.median, zip(*times, strict=True))
        ratio = statistics.median(second / first for first, second in times)
        yield {"width": width, "backward": backward, "cells_s": cells, "sliding_s": sliding, "ratio": ratio}


def count_changed_heads(one: RoutingTable, other: RoutingTable) -> int:
    """Count heads that are global, frame or window heads in one routing and something else in the other."""
    kinds = (
        [pattern.kind.replace("sliding", "window") for pattern in table.pattern_by_head.values()]
        for table in (one, other)
    )
    return sum(a != b for a, b in zip(*kinds, strict=True))


def compare_heads(name: str, videos: Path) -> Iterator[dict[str, Any]]:
    """Yield a row for each rule and window."""
    source, crop = MODELS[name]
    loaded = clips.load_selected_clips(str(videos), clips.ClipSelection(frames=17, crop=crop))
    if len(loaded) < 2:
        raise UserError(f"{videos} holds one clip; at least two are needed")
    adapter = load(source)
    patterns = parse_local_patterns(["frame", *WINDOWS.values()])
    measured = measure_heads(adapter, [(clip.name, clip.lq) for clip in loaded], patterns, queries=1).heads
    is_chosen_on = measured["clip"].isin([clip.name for clip in loaded[::2]])
    held_out = [adapter.dense(clip.lq) for clip in loaded[1::2]]

    def route(rows: pd.DataFrame, window: str, rule: str) -> RoutingTable:
        rows = rows[rows["pattern"].isin(["frame", window])]
        return decide.route_heads(rows, parse_rule(rule), heads_csv_sha256="")

    for rule in RULES:
        tables = {window: route(measured[is_chosen_on], window, rule) for window in WINDOWS.values()}
        for window, table in tables.items():
            changes = local_head_patterns(table)
            errors = [
                float((forward.changed(changes) - forward.latents).norm() / forward.latents.norm())
                for forward in held_out
            ]
            yield {
                **{"model": name, "rule": rule, "window": window, "heads": table.spread, "ratio": table.ratio},
                "mean_kl": measured.loc[measured["pattern"] == window, "kl_mean"].mean(),
                "changed_by_window": count_changed_heads(*tables.values()),
                "changed_by_videos": count_changed_heads(table, route(measured[~is_chosen_on], window, rule)),
                "relative_error": statistics.mean(errors),
                "errors_by_video": " ".join(f"{error:.4g}" for error in errors),
            }


def main(videos: Path | None, rounds: int, csv: Path | None) -> None:
    """Print the table of one comparison, and write it if asked."""
    if csv:
        check_result_file(csv, lambda path: read_csv(path, usecols=["changed_by_window" if videos else "sliding_s"]))
    torch.set_num_threads(1)
    if videos:
        table = pd.DataFrame(row for name in MODELS for row in compare_heads(name, videos))
    else:
        table = pd.DataFrame(time_windows(rounds))
    print(table.to_string(index=False, float_format="{:.4g}".format))
    if csv:
        files.write_csv(csv, table, 4)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, main))
