"""Write efficiency.md and its figures from the rows of the stored traces."""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import matplotlib
import pandas as pd
from matplotlib.figure import Figure
from pages import forecast_errors
from study_tools import render_page

from oasis.core import files
from oasis.core.pages import plotting
from oasis.core.pages.escaping import escape_markdown
from oasis.core.pages.stacked_bars import GREY, Bars, draw_stacked

TEMPLATE = Path(__file__).with_name("efficiency.md.j2")
STAGES = ("encoder", "denoiser", "decoder")
KINDS = ("convolution", "matrix product", "attention", "normalisation", "elementwise", "copies")
OTHER = "other"
DRAWN = ("DOVE", "SeedVR2-3B", "OASIS, dense", "OASIS, routed", "FlashVSR-Tiny", "OASIS, routed, fast decoder")
WORST_CASES = 4
UNTRAINED = "OASIS"
"""Methods whose names begin so are our implementation, which has no trained weights."""


def write_efficiency(folder: Path, out: Path, methods: Sequence[Mapping[str, Any]] = ()) -> list[Path]:
    """Write the page and its figures into `out`, and return their paths. Without methods, there are none.

    Args:
        folder: Has the measurements that others have reported, and our estimates for them.
        out: The folder of the page.
        methods: The rows of `efficiency_rows.rows_of_traces`.
    """
    if not (methods and (folder / "forecasts.csv").is_file()):
        return []
    reported, forecasts = (pd.read_csv(folder / f"{name}.csv") for name in ("reported", "forecasts"))
    rows = pd.DataFrame(methods).sort_values("estimated_seconds", ascending=False)
    page = render_page(
        TEMPLATE,
        text=escape_markdown,
        sizes={size: rows[rows["size"] == size].set_index("method") for size in ("720p", "1080p")},
        memory=_with_memory(rows).to_dict("records"),
        reported=reported.fillna(0).to_dict("records"),
        stages=STAGES,
        kinds=KINDS,
        split=split_seconds,
        errors=forecast_errors.median_errors(forecasts).loc["held-out"],
        blind=forecasts[forecasts["split"] == "blind"].fillna(0).to_dict("records"),
        worst=forecast_errors.worst_cases(forecasts, WORST_CASES).fillna(0).to_dict("records"),
    )
    files.write_text(out / "efficiency.md", page)
    figures = {
        "efficiency": draw_times(rows),
        "memory": draw_memory(rows),
        "gpu-forecast": forecast_errors.draw_errors(forecasts),
    }
    return [out / "efficiency.md", *plotting.write_figures(out / "efficiency", figures)]


def split_seconds(row: pd.Series, names: Iterable[str]) -> dict[str, float]:
    """Return the estimated seconds of some stages or kinds, and the rest as `OTHER`."""
    seconds = {name: row[f"estimated_{name}"] for name in names}
    return seconds | {OTHER: max(0.0, row["estimated_seconds"] - sum(seconds.values()))}


@matplotlib.rc_context(plotting.STYLE)
def draw_times(rows: pd.DataFrame) -> Figure:
    """Draw the estimated time of the one-step methods at 720p, by part and by kind of operator."""
    rows = rows[(rows["size"] == "720p") & rows["method"].isin(DRAWN)]
    figure = plotting.new_figure(5.2)
    panels: dict[str, dict[str, Any]] = {
        "By part": dict(zip(STAGES, plotting.COLORS, strict=False)),
        "By kind of operator": dict(zip(KINDS, matplotlib.color_sequences["Set2"], strict=False)),
    }
    for axes, (title, colors) in zip(figure.subplots(2, sharex=True), panels.items(), strict=True):
        bars: Bars = {_label(row["method"]): split_seconds(row, colors) for _, row in rows.iterrows()}
        draw_stacked(axes, bars, {**colors, OTHER: GREY}, "{:.1f}")
        axes.set_title(title, loc="left")
    for number, (seconds, gib) in enumerate(zip(rows["estimated_seconds"], rows["estimated_gib"], strict=True)):
        figure.axes[0].text(seconds, number, f"  {seconds:.1f} s, {gib:.0f} GiB", va="center")
    axes.set(xlim=(0, 1.17 * rows["estimated_seconds"].max()), xlabel="estimated seconds (not measured)")
    figure.suptitle("Where one-step diffusion VSR spends its time: 33 frames of 720p on an A100")
    return figure


def _label(method: str) -> str:
    return f"{method} (untrained)" if method.startswith(UNTRAINED) else method


def _with_memory(rows: pd.DataFrame) -> pd.DataFrame:
    """Return the rows that have idle memory, without routings, which do not change it. The largest is first."""
    is_repeated = rows["method"].str.contains("routed") & ~rows["method"].str.contains("decoder")
    return rows[rows["needed_gib"].notna() & ~is_repeated].sort_values("peak_gib", ascending=False)


@matplotlib.rc_context(plotting.STYLE)
def draw_memory(rows: pd.DataFrame) -> Figure:
    """Draw the estimated peak of each method, and how much of it is needed."""
    rows = _with_memory(rows)
    colors = {
        "needed": GREY,
        "weights that the next clip needs": plotting.COLORS[0],
        "free to remove": plotting.COLORS[1],
    }
    bars = {}
    for row in rows.itertuples():
        shares = (row.needed_gib, row.resident_gib - row.needed_gib, row.peak_gib - row.resident_gib)
        bars[_label(row.method)] = dict(zip(colors, shares, strict=True))
    figure = plotting.new_figure(3.8)
    axes = figure.subplots()
    draw_stacked(axes, bars, colors, "{:.1f}")
    for number, gib in enumerate(rows["peak_gib"]):
        axes.text(gib, number, f"  {gib:.1f}", va="center")
    axes.set(xlim=(0, 1.08 * rows["peak_gib"].max()), xlabel="estimated peak memory in GiB (not measured)")
    figure.suptitle("How much of its memory VSR needs: 33 frames of 720p")
    return figure
