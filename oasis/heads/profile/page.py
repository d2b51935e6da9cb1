"""The report page of `oasis profile`: findings, figures and tables, made from the files of a run."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import matplotlib
import numpy as np
import pandas as pd
from matplotlib.colors import ListedColormap, Normalize
from matplotlib.figure import Figure
from matplotlib.patches import Patch

from oasis.core import files
from oasis.core.pages import charts, plotting
from oasis.core.pages.html import embedded_png
from oasis.core.pages.sections import Section, fill_findings, fill_paragraphs, read_texts, write_section
from oasis.errors import errors_as_warnings
from oasis.heads.explorer import storage
from oasis.heads.explorer.page import Describe, Explorer, layer_groups
from oasis.heads.profile.answer import read_answer
from oasis.heads.profile.attention_maps import draw_attention_maps
from oasis.heads.profile.results import LOOKS, RUN_FILES, ProfiledRun, read_run
from oasis.routing import RoutingTable, routing_ratio
from oasis.routing.heads import clip_names
from oasis.routing.layers import main_grid
from oasis.routing.needs import TAU, Needs

MEAN_COLUMNS = ["kl_mean", "kl_rel", "mass_mean", "out_err", "entropy_mean", "dist_t", "dist_xy"]
HEADS: dict[str, Any] = {"xlabel": "head", "ylabel": "layer", "width": plotting.COLUMN_WIDTH}
DIGITS = 4
MAX_KL = 3.0
"""The top of the colour scale of KL divergences."""
_KINDS = {"most global": "global", "most intra-frame": "frame", "most local": "window"}
"""The kind of pattern, and so the colour, of each typical head."""


def write_page(folder: Path) -> Section:
    """Write the report page of a profiling run into its folder, deterministically.

    Args:
        folder: The output folder of `oasis profile`.

    Returns:
        The report section.

    Raises:
        UserError: If a file of the run is missing or invalid. Nothing is written in that case.
    """
    run = read_run(folder)
    grid = main_grid(run.heads)
    measured = run.heads.fillna({"kl_rel": 0})  # undefined for a pattern that includes every token
    needs = Needs.of(measured)
    patterns = [pattern.name for pattern in needs.choices.patterns]
    means = mean_statistics(run.heads, run.table)
    by_clip = run.heads.groupby(["clip", "pattern"], as_index=False, sort=False)[MEAN_COLUMNS].mean()
    maps = run.attention_maps
    labelled = zip(maps["labels"], maps["heads"].tolist(), strict=True) if maps else ()
    typical = {str(label): tuple(head) for label, head in labelled}
    figures: dict[str, plotting.Drawing] = {
        **({"looks": partial(draw_attention_maps, maps)} if maps else {}),
        "routing": partial(draw_routing, run.table),
        **{f"kl-{name}": partial(draw_kl_map, needs, name) for name in patterns[1:]},
        "kl-scatter": partial(draw_kl_scatter, means, patterns),
        **({} if run.text is None else {"text-mass": partial(draw_text_mass, run.text)}),
        "offset-profile": partial(draw_offset_profile, run.profiles, typical),
    }
    hashed = [name for name in RUN_FILES if name != "run.json" and (maps or name != LOOKS)]
    hashes = {name: files.sha256(folder / name) for name in hashed}
    record = {**run.record, "routing rule": run.table.rule, "routing made with": run.table.made_with, "sha256": hashes}
    counts = run.table.counts()
    values = {
        "heads": sum(counts.values()),
        "local": needs.local_counts,
        "local_mass": float(needs.kept_by(needs.needed)[needs.needed > 0].mean()) if needs.needed.any() else None,
        "local_ratio": needs.choices.ratio(needs.needed),
        "tau": TAU,
        "attention_share": run.record.get("attention_share"),
        "other_grids": run.record.get("other grids"),
        "left_out": run.record.get("left out"),
        "saves_nothing": run.record.get("saves nothing"),
        "grid": ", ".join(
            "x".join(map(str, sides)) for sides in run.heads[["T", "H", "W"]].drop_duplicates().to_numpy()
        ),
        "text": run.table.text,
        "text_mass": None if run.text is None else run.text["text_mass"].mean(),
    }

    def values_for(table: RoutingTable) -> dict[str, Any]:
        ratio = needs.choices.ratio(needs.choices.indices_of(table)) if table.parts else routing_ratio(table, grid)
        timed = run.record.get("savings") if table is run.table else None
        return values | {"ratio": ratio, "cost": needs.cost_of(table), "rule": table.rule.get("name"), "timed": timed}

    comparison, texts = read_answer(folder), read_texts("profile")

    def describe(table: RoutingTable, file_name: str) -> dict[str, str]:
        own = values_for(table)
        return comparison.for_budget(table.rule["ratio"], file_name) | {
            "answer": " ".join(fill_paragraphs(texts["answer"], own)),
            "finding": fill_findings(texts["findings"], own)[0].text,
        }

    explorer = _explorer(folder, run, measured, describe)
    return write_section(
        folder,
        "profile",
        tables={"means": means, "clips": by_clip},
        digits=DIGITS,
        means_csv=files.csv_of_dataframe(means, DIGITS),
        figures=figures,
        record=record,
        page_template="heads/profile/profile.html.j2",
        comparison=comparison,
        explorer=explorer,
        image_address=(lambda name: embedded_png(folder / name)) if explorer else None,
        hidden_figures=["looks", "routing", *(f"kl-{name}" for name in patterns[1:])] if explorer else [],
        grids=run.record.get("folders of grids"),
        model=run.table.model,
        clips=clip_names(run.heads).nunique(),
        clip=maps["clip"].item() if maps else "",
        **values_for(run.table),
    )


def _explorer(folder: Path, run: ProfiledRun, heads: pd.DataFrame, describe: Describe) -> Explorer | None:
    """Return the head explorer, or None for a run without maps, whose page shows figures instead."""
    if "explorer" in run.record:
        with errors_as_warnings("the head explorer"):
            groups = layer_groups(heads, files.sha256(folder / "heads.csv"), table=run.table, describe=describe)
            complete = Explorer(run.table.model, groups, storage.read_maps(folder / storage.FOLDER))
            explorer = complete.fitted()
            if explorer.is_thinned:
                return replace(explorer, complete_page=complete.write_complete_page(folder / storage.FOLDER))
            return explorer
    return None


def mean_statistics(heads: pd.DataFrame, table: RoutingTable) -> pd.DataFrame:
    """Average the statistics over clips, with one row per head and pattern.

    `chosen` is the head's routed pattern, and `kl_std` the standard deviation of its KL over clips.
    """
    groups = heads.groupby(["layer", "head", "pattern"], as_index=False)
    means = groups[MEAN_COLUMNS].mean().assign(kl_std=groups["kl_mean"].std()["kl_mean"])
    keys = zip(means["layer"], means["head"], strict=True)
    means.insert(2, "chosen", [table.layer_patterns(layer)[head].name for layer, head in keys])
    if names := table.layer_names:
        means["module"] = [names[layer] for layer in means["layer"]]
    return means


@matplotlib.rc_context(plotting.STYLE)
def draw_routing(table: RoutingTable) -> Figure:
    """Draw the chosen patterns by layer and head, as letters."""
    letters = list(table.patterns)
    cells = pd.DataFrame([[letters.index(letter) for letter in layer] for layer in table.layers])
    names = [table.patterns[letter].name for letter in letters]
    colors = plotting.series_colors(names)
    figure = charts.heat_maps(
        {"": cells},
        norm=Normalize(-0.5, len(letters) - 0.5),
        colors=ListedColormap([colors[name] for name in names]),
        form=lambda number: letters[int(number)],
        **HEADS,
    )
    figure.axes[-1].remove()  # the colour bar
    handles = {}
    for name, (letter, count) in zip(names, table.counts().items(), strict=True):
        handles[f"{letter}: {name} ({count})"] = Patch(color=colors[name])
    return charts.add_legend(figure, handles)


@matplotlib.rc_context(plotting.STYLE)
def draw_kl_map(needs: Needs, pattern: str) -> Figure:
    """Draw the KL by which each head counts as local under one pattern, on a scale shared by all patterns."""
    kl = np.where(needs.choices.exists, needs.choices.loss[..., needs.choices.index(pattern)], np.nan)
    scale: dict[str, Any] = {"norm": Normalize(0, MAX_KL, clip=True), "label": "KL (nats)"}
    figure = charts.heat_maps({pattern: pd.DataFrame(kl)}, form="{:.1f}".format, **scale, **HEADS)
    figure.axes[-1].axhline(TAU, color="white", linewidth=1.5)
    return figure


@matplotlib.rc_context(plotting.STYLE)
def draw_kl_scatter(means: pd.DataFrame, patterns: Sequence[str]) -> Figure:
    """Draw KL against entropy and against distance, with a point for each head and pattern."""
    labels = {
        "entropy_mean": "entropy (nats)",
        "dist_t": "temporal distance (frames)",
        "dist_xy": "spatial distance (tokens)",
    }
    points = means.drop(columns="layer").rename(columns={"kl_mean": "value", "pattern": "series"})
    rows = pd.concat([points.assign(x=points[column], panel=label) for column, label in labels.items()])
    styles = {str(name): {"color": color} for name, color in plotting.series_colors(patterns).items()}
    figure = charts.scatter_chart(rows, styles=styles, width=plotting.PAGE_WIDTH)
    for axes, label in zip(figure.axes, labels.values(), strict=True):
        axes.set_yscale("symlog", linthresh=TAU)
        axes.set_yticks([0, TAU, *(2**power for power in range(8))])
        axes.set(title="", xlabel=label, ylim=(0, 1.2 * max(points["value"].max(), TAU)))
        axes.yaxis.set_major_formatter(plotting.PLAIN_NUMBERS)
        axes.minorticks_off()
        axes.axhline(TAU, color="0.4", linewidth=0.8, linestyle="--")
    figure.axes[0].set_ylabel("KL (nats)")
    return figure


def draw_text_mass(text: pd.DataFrame) -> Figure:
    """Draw the attention mass on text by layer: a point per head, and their mean."""
    heads = text.groupby(["layer", "head"], as_index=False)["text_mass"].mean().assign(series="single head")
    means = heads.groupby("layer", as_index=False)["text_mass"].mean().assign(series="mean over heads")
    rows = pd.concat([heads, means]).rename(columns={"layer": "x", "text_mass": "value"})
    styles = {"single head": {"linestyle": "", "color": "0.6"}}
    labels: dict[str, Any] = {"xlabel": "layer", "ylabel": "attention mass on text"}
    return charts.line_chart(rows, styles=styles, width=plotting.COLUMN_WIDTH, ylim=(0, None), **labels)


def draw_offset_profile(profiles: pd.DataFrame, typical: dict[str, tuple[int, ...]]) -> Figure:
    """Draw attention mass against frame offset for typical heads, the mean of all heads, and uniform attention."""
    mass = profiles.groupby(["layer", "head", "dt"])["mass"].mean()
    places = {head: "layer {}, head {}".format(*head).replace(" ", "\N{NO-BREAK SPACE}") for head in typical.values()}
    series = {f"{label}: {places[head]}": mass.loc[head] for label, head in typical.items()}
    frames = int(profiles["dt"].max()) + 1
    series |= {
        "mean over all heads": mass.groupby("dt").mean(),
        "uniform head": pd.Series(1 / frames, pd.RangeIndex(1 - frames, frames, name="dt")),
    }
    rows = pd.concat(series, names=["series"]).rename("value").rename_axis(index={"dt": "x"}).reset_index()
    styles: dict[str, Any] = {
        "mean over all heads": {"color": "black"},
        "uniform head": {"linestyle": "--", "marker": "", "color": "0.5"},
    }
    for name, label in zip(series, typical, strict=False):
        styles[name] = {"color": plotting.PATTERN_COLORS[_KINDS.get(label, "global")]}
    labels: dict[str, Any] = {"xlabel": "offset of the key (latent frames)", "ylabel": "mean attention mass"}
    return charts.line_chart(rows, styles=styles, width=plotting.COLUMN_WIDTH, ylim=(0, None), **labels)
