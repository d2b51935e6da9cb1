"""The HTML page of `oasis recall`: plots and findings from recall.csv."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import pandas as pd
from matplotlib.colors import Normalize
from matplotlib.figure import Figure

from oasis.core.pages import charts
from oasis.core.pages.sections import write_section
from oasis.extras.recall import budgets
from oasis.extras.recall.summary import Summary, describe_kernel, summarize
from oasis.score.intervals import Mean, mean_with_interval

COMPARED = {
    "kept": "this choice",
    "best": "the best choice with as many blocks",
    "nearest": "the nearest blocks",
    "density": "random blocks",
}
"""The retained-mass columns of recall.csv and their labels."""
WORST = 5
"""Number of worst heads to list."""


def write_page(folder: Path, rows: pd.DataFrame, record: Mapping[str, Any], share: float) -> Summary:
    """Write the page next to recall.csv. `share` is the attention mass that budgets retain."""
    columns = [*COMPARED, "error", "needed"]
    by_clip = rows.groupby("clip")[columns].mean()
    means = {name: mean_with_interval(by_clip[name]) for name in columns}
    heads = rows.groupby(["layer", "head"])[["kept", "best", "needed"]].mean()
    worst = list(heads.sort_values("kept", kind="stable").head(WORST).reset_index().itertuples())
    section = write_section(
        folder,
        "recall",
        figures={
            "choices": partial(draw_choices, means),
            "heads": partial(draw_heads, heads),
            **({"steps": partial(draw_steps, rows)} if rows["step"].nunique() > 1 else {}),
        },
        record={**record, "clips": sorted(by_clip.index), "share": share},
        links={name: f"budget for {to}" for name, to in budgets.ENGINES.items() if (folder / name).exists()},
        choice=record["choice"],
        kernel="kernel" in record,
        answer=describe_kernel(rows, record),
        share=share,
        means=means,
        gain=mean_with_interval(by_clip["kept"] - by_clip["nearest"]),
        worst=worst,
        heads=heads,
        outside={name.removeprefix("on_"): rows[name].mean() for name in rows.columns if name.startswith("on_")},
        tokens=int(rows["tokens"].max()),
        queries=int(rows["queries"].min()),
    )
    return summarize(rows, section.answer)


def draw_choices(means: Mapping[str, Mean]) -> Figure:
    """Plot the mass retained by the choice and by baselines of the same density."""
    rows = pd.DataFrame([{"row": text, **means[name]._asdict()} for name, text in COMPARED.items()])
    return charts.interval_dots(rows, zero=False, xlabel="share of attention mass retained", xlim=(0, 1.02))


def draw_heads(heads: pd.DataFrame) -> Figure:
    """Plot, per layer and head, the mass retained by the choice and by the best choice, and the density needed."""
    panels = {
        "kept": "retained by this choice",
        "best": "retained by the best choice",
        "needed": "share of blocks needed",
    }
    tables = {title: heads[name].unstack("head") for name, title in panels.items()}
    return charts.heat_maps(tables, norm=Normalize(0, 1), label="share", beside=3, xlabel="head", ylabel="layer")


def draw_steps(rows: pd.DataFrame) -> Figure:
    """Plot the retained mass and the required density over denoising steps."""
    means = rows.groupby("step")[[*COMPARED, "needed"]].mean().rename(columns={**COMPARED, "needed": "blocks needed"})
    lines = means.reset_index().melt("step", var_name="series").rename(columns={"step": "x"})
    return charts.line_chart(lines, xlabel="denoising step", ylabel="share", ylim=(0, 1.02))
