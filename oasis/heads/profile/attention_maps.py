"""Attention maps of one query, drawn as heat maps over the frames of its clip."""

from collections.abc import Sequence
from typing import Any

import matplotlib
import numpy as np
from einops import rearrange
from jaxtyping import Float, UInt8
from matplotlib.cm import ScalarMappable
from matplotlib.colors import PowerNorm
from matplotlib.figure import Figure
from scipy import ndimage

from oasis.core.pages.plotting import PAGE_WIDTH, PLAIN_NUMBERS, STYLE, new_figure
from oasis.heads.profile.results import AttentionMaps

MAX_FRAMES = 7
GAP = 2
"""Padding around each image of a mosaic, in pixels."""
RgbImage = Float[np.ndarray, "y x 3"]


def draw_attention_maps(maps: AttentionMaps) -> Figure:
    """Draw the attention maps of one query, with a row per head and a column per latent frame."""
    query = maps["query"].tolist()
    columns = shown_frames(len(maps["frames"]), int(maps["query"][0]))
    panels = [[maps["frames"][frame] / 255 for frame in columns]]
    for attention in maps["attention"]:
        heat = brightness(attention)
        marks = [query[1:] if frame == query[0] else None for frame in columns]
        panels.append([overlay(maps["frames"][t], heat[t], mark) for t, mark in zip(columns, marks, strict=True)])
    rows = [
        f"{label}\nlayer {layer}, head {head}\n{mass[query[0]].sum():.0%} in its frame"
        for label, (layer, head), mass in zip(maps["labels"], maps["heads"], maps["attention"], strict=True)
    ]
    labels = [f"frame {frame}\n(query)" if frame == query[0] else f"frame {frame}" for frame in columns]
    return draw_mosaic(panels, ["clip", *rows], labels)


def shown_frames(total: int, query: int) -> range:
    """Return the latent frames to show: at most MAX_FRAMES, centred on the query's frame."""
    count = min(total, MAX_FRAMES)
    start = min(max(query - count // 2, 0), total - count)
    return range(start, start + count)


def brightness(attention: Float[np.ndarray, "..."]) -> Float[np.ndarray, "..."]:
    """Map attention to 0..1 without saturating. The square root keeps a broad pattern visible beside one peak."""
    return np.sqrt(attention / (float(attention.max()) or 1.0))


def overlay(frame: UInt8[np.ndarray, "y x 3"], heat: Float[np.ndarray, "h w"], query: Sequence[int] | None) -> RgbImage:
    """Overlay a token heat map (0 to 1) on a greyscale frame, and draw a cyan frame around the query token."""
    rows, columns = (np.arange(size) * cells // size for size, cells in zip(frame.shape[:2], heat.shape, strict=True))
    values = np.clip(heat[rows][:, columns], 0, 1)[..., None]
    opacity = 0.3 + 0.6 * values
    grey = frame.mean(axis=2, keepdims=True) / 255 * 0.8
    image = grey * (1 - opacity) + matplotlib.colormaps["inferno"](values[..., 0])[..., :3] * opacity
    if query is not None:
        token = (rows[:, None] == query[0]) & (columns == query[1])
        around = ndimage.binary_dilation(token, np.ones((3, 3)), iterations=max(1, len(columns) // 120))
        image[around & ~token] = (0, 1, 1)
    return image


@matplotlib.rc_context(STYLE)
def draw_mosaic(panels: Sequence[Sequence[RgbImage]], rows: Sequence[str], columns: Sequence[str]) -> Figure:
    """Draw equally sized images in a grid with labelled rows and columns, above the colour bar of `brightness`."""
    padded = np.pad(panels, ((0, 0), (0, 0), (GAP, GAP), (GAP, GAP), (0, 0)), constant_values=1)
    mosaic = rearrange(padded, "rows columns y x rgb -> (rows y) (columns x) rgb")
    figure = new_figure(1.0 + min((PAGE_WIDTH - 1.2) * mosaic.shape[0] / mosaic.shape[1], 8), PAGE_WIDTH)
    figure.set_layout_engine("compressed")  # the default cuts off the labels of an image with a fixed aspect ratio
    axes = figure.subplots()
    axes.imshow(mosaic, interpolation="nearest")
    axes.set_xticks([padded.shape[3] * (number + 0.5) for number in range(len(columns))], columns)
    axes.set_yticks([padded.shape[2] * (number + 0.5) for number in range(len(rows))], rows)
    axes.tick_params(length=0)
    axes.spines[:].set_visible(False)
    scale = ScalarMappable(PowerNorm(0.5, 0, 1), "inferno")
    label = "attention weight, relative to the head's largest"
    ticks: dict[str, Any] = {"ticks": [0, 0.01, 0.1, 0.25, 0.5, 1], "format": PLAIN_NUMBERS}
    figure.colorbar(scale, ax=axes, location="bottom", label=label, shrink=0.6, aspect=40, pad=0.02, **ticks)
    return figure
