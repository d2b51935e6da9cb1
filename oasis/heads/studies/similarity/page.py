"""Report sections on head and layer similarity, layer ablations, and token redundancy."""

import os
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import pandas as pd
from matplotlib.figure import Figure
from sklearn.decomposition import PCA

from oasis.core.files.dataframes import read_csv
from oasis.core.pages import charts, plotting
from oasis.core.pages.sections import read_section, write_section
from oasis.heads.studies.resampling import group_means, mean_over_clips
from oasis.heads.studies.similarity.statistics import head_features
from oasis.routing.heads import read_heads
from oasis.score import intervals

HIGH_CKA = 0.9
"""CKA above which two heads count as near-duplicates."""
TABLES_OF_SECTION = {
    "similarity": ("similarity", "clusters", "groups"),
    "layers": ("skips", "constants"),
    "tokens": ("tokens",),
}
"""The tables of each section, stored as CSV files in its folder."""
COLUMNS = {
    "similarity": ("clip", "of", "layer", "head", "other_layer", "other_head", "cka", "null"),
    "skips": ("clip", "layer", "part", "latent_rel", "psnr_to_whole", "quality", "update_rel"),
    "constants": ("clip", "change", "latent_rel", "psnr_to_whole", "quality"),
    "tokens": ("clip", "layer", "frame", "place", "cosine", "explained", "motion"),
}
"""Columns of the per-clip tables, which may be empty. The YAML file of each section defines them."""
EFFECTS = {"latent_rel": "latent error (MSE / variance)", "quality": "change in PSNR-Y (dB)"}
CHANGE_LABELS = {
    "cross-attention as a bias": "token-averaged cross-attention",
    "prompt of padding": "a padding-only prompt",
}
"""Labels for the values of `change` in constants.csv that are not shown as they are stored."""
PREDICTOR_LABELS = {
    "moved": "previous frame, motion-compensated",
    "same": "previous frame, same position",
    "beside": "same frame, adjacent token",
    "elsewhere": "previous frame, random position",
}


def write_page(folder: Path) -> None:
    """Regenerate the three sections in `folder` from their tables and the adjacent profile folder."""
    rows = {
        name: read_csv(folder / section / f"{name}.csv")
        for section, names in TABLES_OF_SECTION.items()
        for name in names
    }
    write_pages(rows, folder, folder.parent / "profile", read_section(folder / "similarity").record)


def write_pages(rows: Mapping[str, pd.DataFrame], folder: Path, profile: Path, record: Mapping[str, Any]) -> list[Path]:
    """Write each section beside its tables in a subfolder of `folder`, linked to `profile`; return the subfolders."""
    similar, skips, constants, tokens = (rows[name] for name in COLUMNS)
    figures: dict[str, dict[str, plotting.Drawing]] = {
        "similarity": {
            "heads-cka": partial(draw_similarity, similar, {"head": "head outputs (layer.head)"}),
            "layers-cka": partial(draw_similarity, similar, {"stream": "layer outputs", "update": "residual updates"}),
            "groups": partial(draw_groupings, rows["clusters"]),
            "kinds": lambda: draw_kinds(rows["groups"], read_heads(profile / "heads.csv")),
        },
        "layers": {
            "skips": partial(draw_skips, skips),
            **({"constants": partial(draw_constants, constants)} if len(constants) else {}),
        },
        "tokens": {"tokens": partial(draw_token_similarity, tokens)} if len(tokens) else {},
    }
    near = similar[similar["layer"] == similar["other_layer"]]
    layer_skips, sublayer_skips = skips[skips["part"] == "layer"], skips[skips["part"] != "layer"]
    values = {
        "mean": mean_over_clips,
        "near": near[near["of"] == "head"],
        "far": similar[(similar["of"] == "head") & (similar["layer"] != similar["other_layer"])],
        "cka_within_layers": near.groupby(["layer", "head", "other_head"])["cka"].mean(),
        "high": HIGH_CKA,
        "neighbours": similar[similar["layer"] - similar["other_layer"] == 1].groupby("of"),
        "best": rows["clusters"].loc[rows["clusters"]["silhouette"].idxmax()],
        "layers": {layer: part for layer, part in layer_skips.groupby("layer")},
        "order": layer_skips.groupby("layer")["latent_rel"].mean().sort_values().index.tolist(),
        "parts": sublayer_skips.groupby("part"),
        "update_rank": _rank_correlation(layer_skips),
        "constants": constants.groupby("change", sort=False),
        "change_labels": CHANGE_LABELS,
        "tokens": tokens.pivot_table(index=["clip", "layer"], columns="place", values="explained").reset_index(),
        "motion": tokens["motion"].mean(),
    }
    for section in TABLES_OF_SECTION:
        subfolder = folder / section
        links = {Path(os.path.relpath(profile / "index.html", subfolder)).as_posix(): "Statistics of every head"}
        write_section(subfolder, section, figures=figures[section], record=record, links=links, **values)
    return [folder / section for section in TABLES_OF_SECTION]


def _rank_correlation(skips: pd.DataFrame) -> intervals.Mean:
    """Return the Spearman correlation between a layer's update norm and the error from skipping it."""
    ranks = {
        clip: float(intervals.spearman(part["update_rel"].to_numpy(), part["latent_rel"].to_numpy()))
        for clip, part in skips.groupby("clip")
    }
    return intervals.mean_with_interval(pd.Series(ranks))


def draw_similarity(similar: pd.DataFrame, kinds: Mapping[str, str]) -> Figure:
    """Draw the CKA between all pairs of heads or layers, averaged over clips, with one panel per kind."""
    pairs = {}
    for kind, title in kinds.items():
        rows = similar[similar["of"] == kind]
        a, b = (rows[column].astype(int).astype(str) for column in ("layer", "other_layer"))
        if kind == "head":
            a = a + "." + rows["head"].astype(int).astype(str)
            b = b + "." + rows["other_head"].astype(int).astype(str)
        means = rows.assign(a=a, b=b).groupby(["a", "b"], as_index=False)["cka"].mean()
        pairs[title] = means.rename(columns={"cka": "value"})
    names = sorted({*pairs[title]["a"], *pairs[title]["b"]}, key=lambda name: [*map(int, name.split("."))])
    return charts.pair_matrices(pairs, names, label="linear CKA, mean over clips")


def draw_groupings(clusters: pd.DataFrame) -> Figure:
    """Draw the clustering quality against the number of clusters."""
    labels = {
        "silhouette": "silhouette score",
        "rand": "ARI with the routed patterns",
        "rand_chance": "random baseline (95th percentile)",
        "steady": "ARI with resampled clips",
    }
    rows = clusters.rename(columns={"k": "x"}).melt("x", list(labels), "series")
    return charts.line_chart(rows.assign(series=rows["series"].map(labels)), xlabel="number of clusters")


def draw_kinds(groups: pd.DataFrame, heads: pd.DataFrame) -> Figure:
    """Draw the heads on the first two principal components of their statistics, by cluster and pattern."""
    points = PCA(2).fit_transform(head_features(heads, sorted(heads["clip"].unique())))
    series = "cluster " + groups["group"].astype(str) + ", " + groups["pattern"]
    rows = groups.assign(x=points[:, 0], value=points[:, 1], series=series).sort_values("series")
    return charts.scatter_chart(
        rows.drop(columns="layer"), xlabel="first principal component", ylabel="second principal component"
    )


def draw_skips(skips: pd.DataFrame) -> Figure:
    """Draw the effect of skipping each layer or sublayer."""
    rows = group_means(skips, ["layer", "part"], EFFECTS).rename(columns={"layer": "x", "part": "series"})
    figure = charts.line_chart(rows, title="Effect of skipping one layer or sublayer", xlabel="layer")
    figure.axes[0].set_yscale("log")
    return figure


def draw_constants(constants: pd.DataFrame) -> Figure:
    """Draw the effect of other prompts and timesteps."""
    rows = group_means(constants, ["change"], EFFECTS)
    return charts.interval_dots(rows.assign(row=rows["change"].replace(CHANGE_LABELS)))


def draw_token_similarity(tokens: pd.DataFrame) -> Figure:
    """Draw how well other tokens predict a token, by layer."""
    titles = {"explained": "explained variance", "cosine": "mean cosine similarity"}
    rows = group_means(tokens, ["layer", "place"], titles)
    rows = rows.assign(x=rows["layer"], series=rows["place"].map(PREDICTOR_LABELS))
    return charts.line_chart(rows, xlabel="layer (-1: patch embedding)", ylim=(-1.2, 1))
