"""Plot the attention map of one query for every head, within the query's frame and across frames."""

from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import matplotlib
import numpy as np
import pandas as pd
import torch
from jaxtyping import Float, UInt8
from matplotlib.colors import to_rgb
from matplotlib.figure import Figure
from matplotlib.patches import Patch
from torch import Tensor

from oasis.core.pages.plotting import series_colors
from oasis.core.pages.sections import Section, write_section
from oasis.data import clips
from oasis.heads.maps import QueryAttention
from oasis.heads.models import ModelAdapter, load
from oasis.heads.profile.attention_maps import RgbImage, brightness, draw_mosaic, overlay
from oasis.heads.profile.results import ProfiledRun, read_run
from oasis.heads.studies.report import Report
from oasis.routing import RoutingTable

PANEL_WIDTH, STRIP_HEIGHT, BORDER_WIDTH = 96, 8, 3
"""Sizes in pixels: a panel's image, the per-frame strip below it, and the border that shows the head's pattern."""


def write_for_report(report: Report) -> None:
    """Write this study's section for `oasis study`, using the same clip as the profile's attention maps."""
    request, run = report.request, read_run(report.chapter("profile"))
    clip = next(clip for clip in clips.load_clips(request.data) if clip.name == run.attention_maps["clip"].item())
    adapter = load(request.model, options=request.diffusers, device=request.device)
    frames = clips.crop_clip(clip, request.cut, adapter.description.clean, adapter.description.enlarge).lq
    write_page(adapter, run, frames, report.out / "gallery", run.record)


def write_page(
    adapter: ModelAdapter, run: ProfiledRun, frames: UInt8[Tensor, "t 3 h w"], folder: Path, record: Mapping[str, Any]
) -> Section:
    """Write the section into `folder`; `frames` is the clip of the run's attention maps, with the same crop."""
    t, y, x = query = tuple(run.attention_maps["query"].tolist())
    all_heads = list(np.ndindex(len(run.table.layers), run.table.heads))
    recorder = QueryAttention(adapter, adapter.grid(frames), query)
    with torch.inference_mode():
        adapter.run(frames, recorder)
    attention = recorder.maps(all_heads)
    rows = attention_mass(attention, t, run.table)
    frame_mass, uniform = rows.loc[rows["frame"] == t, "mass"], 1 / len(attention[0])
    return write_section(
        folder,
        "gallery",
        tables={"mass": rows},
        figures={"gallery": partial(draw_gallery, run.attention_maps["frames"][t], attention, query, run.table)},
        record=record,
        links={"../profile/index.html": "Statistics of every head"},
        trained=bool(run.record["trained"]),
        inside=int((frame_mass > 2 * uniform).sum()),
        outside=int((frame_mass < uniform / 2).sum()),
        heads=len(frame_mass),
        uniform=uniform,
        clip=run.attention_maps["clip"].item(),
        position=f"row {y}, column {x} of latent frame {t}",
    )


def attention_mass(attention: Float[np.ndarray, "k gt gh gw"], query_frame: int, table: RoutingTable) -> pd.DataFrame:
    """Return each head's attention mass on every latent frame, and on the query's frame (`own_frame`)."""
    mass = attention.sum(axis=(2, 3), dtype=np.float64).reshape(len(table.layers), table.heads, -1)
    rows = [
        (layer, head, table.layer_patterns(layer)[head].name, frame, *mass[layer, head, [frame, query_frame]])
        for layer, head, frame in np.ndindex(mass.shape)
    ]
    return pd.DataFrame(rows, columns=["layer", "head", "pattern", "frame", "mass", "own_frame"])


def draw_gallery(
    frame: UInt8[np.ndarray, "y x 3"],
    attention: Float[np.ndarray, "k gt gh gw"],
    query: Sequence[int],
    table: RoutingTable,
) -> Figure:
    """Draw a panel per head, with layers as rows and heads as columns."""
    by_name = series_colors(pattern.name for pattern in table.patterns.values())
    colors = {letter: to_rgb(by_name[pattern.name]) for letter, pattern in table.patterns.items()}
    step = max(1, len(frame[0]) // PANEL_WIDTH)
    draw = partial(draw_panel, frame[::step, ::step])
    panels = [
        [draw(attention[layer * table.heads + head], query, colors[letter]) for head, letter in enumerate(letters)]
        for layer, letters in enumerate(table.layers)
    ]
    figure = draw_mosaic(panels, list(map(str, range(len(panels)))), list(map(str, range(table.heads))))
    figure.axes[0].set(xlabel="head", ylabel="layer")
    patches = [Patch(color=color, label=table.patterns[letter].name) for letter, color in colors.items()]
    figure.legend(handles=patches, loc="outside upper center", ncols=len(patches), frameon=False)
    return figure


def draw_panel(
    frame: UInt8[np.ndarray, "y x 3"],
    attention: Float[np.ndarray, "gt gh gw"],
    query: Sequence[int],
    color: tuple[float, ...],
) -> RgbImage:
    """Return one head's panel: its attention map, a strip with the mass per frame, and a coloured border."""
    heat, by_frame = attention[query[0]], attention.sum(axis=(1, 2))
    image = overlay(frame, brightness(heat), query[1:])
    strip = matplotlib.colormaps["inferno"](by_frame / by_frame.max())[:, :3]
    strip = strip[np.arange(image.shape[1]) * len(strip) // image.shape[1]]
    with_strip = np.concatenate([image, np.broadcast_to(strip, (STRIP_HEIGHT, *strip.shape))])
    panel = np.full([side + 2 * BORDER_WIDTH for side in with_strip.shape[:2]] + [3], color)
    panel[BORDER_WIDTH:-BORDER_WIDTH, BORDER_WIDTH:-BORDER_WIDTH] = with_strip
    return panel
