"""Report section on attention density, from the density tables of any model."""

import itertools
import json
from collections.abc import Iterator, Mapping
from pathlib import Path

import numpy as np
import pandas as pd
from matplotlib.colors import Normalize

from oasis import __version__
from oasis.core import files
from oasis.core.pages import charts
from oasis.core.pages.sections import write_section
from oasis.errors import UserError
from oasis.routing.densities import Densities, read
from oasis.score import intervals

DENSEST_SHARE = 0.2
"""Share of heads that counts as the densest."""
WINDOW_KINDS = {
    (True, True, True): "global",
    (False, True, True): "frame: whole pictures, near in time",
    (True, False, False): "window: a small window of every frame",
    (False, False, False): "a small window, near in time",
    (True, False, True): "rows of every frame",
    (True, True, False): "columns of every frame",
}
"""Window types as stored in windows.csv, by whether they span the whole clip along time, rows and columns."""
WINDOW_LABELS = {
    WINDOW_KINDS[False, True, True]: "full frames, local in time",
    WINDOW_KINDS[True, False, False]: "spatial window, all frames",
    WINDOW_KINDS[False, False, False]: "spatio-temporal window",
    WINDOW_KINDS[True, False, True]: "rows, all frames",
    WINDOW_KINDS[True, True, False]: "columns, all frames",
    "another": "other",
}
STEP_COLUMNS = {
    "table": "series",
    "step": "x",
    "density": "mean density",
    "as_the_last": "rank correlation with the last step",
}
"""The role or panel title of each column of steps.csv in its figure."""


def write_page(
    paths: Mapping[str, Path], folder: Path, *, windows: Mapping[str, Path] | None = None, command: str = ""
) -> None:
    """Write the report section on density tables into `folder`, atomically and deterministically.

    Args:
        paths: The density tables by name.
        folder: The output folder.
        windows: By table name, the file with the Sliding Tile Attention window of each head.
        command: The command line, for the provenance record.
    """
    densities = {name: read(path) for name, path in paths.items()}
    summary = pd.DataFrame(_summary_row(name, steps) for name, steps in densities.items())
    window_shares = [_window_shares(path, densities[name]) for name, path in (windows or {}).items()]
    tables = {
        "tables": summary,
        "needs": pd.concat([_densities_of_heads(name, steps) for name, steps in densities.items()]),
        "steps": pd.concat([_densities_of_steps(name, steps) for name, steps in densities.items()]),
        "pairs": pd.DataFrame(_rank_correlations(densities), columns=["a", "b", "pattern", "measure", "value"]),
        "windows": pd.concat([pd.DataFrame(), *window_shares]),
    }
    drawings = {
        "needs": lambda: charts.heat_maps(
            {name: pd.DataFrame(-np.sort(-steps.mean(axis=0).T, axis=0)) for name, steps in densities.items()},
            norm=Normalize(0, 1),
            label="density (share of keys)",
            xlabel="layer",
            ylabel="heads, sorted by density",
        ),
        "steps": lambda: charts.line_chart(
            tables["steps"].rename(columns=STEP_COLUMNS).melt(["series", "x"], var_name="panel"),
            xlabel="denoising step",
        ),
        "matrix": lambda: charts.pair_matrices(
            {"": tables["pairs"]}, list(densities), vmin=0.5, label="Spearman correlation"
        ),
        "windows": lambda: charts.heat_maps(
            {
                "": tables["windows"]
                .pivot(index="kind", columns="layer", values="share")
                .fillna(0)
                .rename(WINDOW_LABELS)
            },
            norm=Normalize(0, 1),
            label="share of the heads",
            xlabel="layer",
        ),
    }
    has_data = {"needs": True, "steps": summary["steps"].max() > 1, "matrix": len(tables["pairs"])}
    has_data["windows"] = len(tables["windows"])
    hashes = {path.name: files.sha256(path) for path in (*paths.values(), *(windows or {}).values())}

    def percent_range(column: str) -> str:
        """Return the range of a summary column as percentages."""
        return " to ".join(dict.fromkeys(f"{share:.0%}" for share in (summary[column].min(), summary[column].max())))

    with files.replacing_folder(folder) as temporary:
        write_section(
            temporary,
            "densities",
            tables=tables,
            digits=4,
            figures={name: draw for name, draw in drawings.items() if has_data[name]},
            record={"command": command, "sha256": hashes, "oasis": __version__},
            trained=True,
            models=list(dict.fromkeys(name.partition("-")[0] for name in densities)),
            span=percent_range,
            summary=summary,
            pairs=tables["pairs"].sort_values("value").to_dict("records"),
            windows=_summed_windows(tables["windows"]) if has_data["windows"] else [],
        )


def _summary_row(name: str, steps: Densities) -> dict[str, object]:
    heads = steps.mean(axis=0)
    variance = steps.var() or 1.0  # avoids 0 / 0 if all values are equal
    descending = np.sort(heads.ravel())[::-1]
    return {
        "table": name,
        "steps": len(steps),
        "layers": heads.shape[0],
        "heads": heads.shape[1],
        "density": steps.mean(),
        "densest_hold": descending[: max(1, round(DENSEST_SHARE * len(descending)))].sum() / descending.sum(),
        "between_heads": heads.var() / variance,
        "between_steps": steps.mean(axis=(1, 2)).var() / variance,
        "first_and_last": float(intervals.spearman(steps[0].ravel(), steps[-1].ravel())),
        "densest_layers": " ".join(map(str, np.argsort(-heads.mean(axis=1), kind="stable")[:3])),
        "rank_of_layer_0": int((heads.mean(axis=1) > heads[0].mean()).sum()) + 1,
    }


def _densities_of_heads(name: str, steps: Densities) -> pd.DataFrame:
    layer, head = (indices.ravel() for indices in np.indices(steps.shape[1:]))
    return pd.DataFrame({"table": name, "layer": layer, "head": head, "density": steps.mean(axis=0).ravel()})


def _densities_of_steps(name: str, steps: Densities) -> pd.DataFrame:
    flat = steps.reshape(len(steps), -1)
    correlations = intervals.spearman(flat, np.broadcast_to(flat[-1], flat.shape))
    rows = {"step": range(1, len(steps) + 1), "density": flat.mean(axis=1), "as_the_last": correlations}
    return pd.DataFrame({"table": name, **rows})


def _rank_correlations(densities: Mapping[str, Densities]) -> Iterator[tuple[str, str, str, str, float]]:
    """Yield the rank correlation of each pair of equally shaped tables, in the format of `stability.comparisons`."""
    for a, b in itertools.combinations(densities, 2):
        first, second = (densities[name].mean(axis=0) for name in (a, b))
        if first.shape == second.shape:
            yield a, b, "density", "spearman", float(intervals.spearman(first.ravel(), second.ravel()))


def _window_shares(path: Path, steps: Densities) -> pd.DataFrame:
    """Return the share and density of each window type per layer, excluding steps with only global attention."""
    try:
        sizes = json.loads(path.read_text("utf-8"))
        windows = np.array([sizes["_".join(map(str, key))] for key in np.ndindex(steps.shape)])
        spans_clip = (windows == windows.max(axis=0)).tolist()
    except (ValueError, KeyError, TypeError) as error:
        shape = " x ".join(map(str, steps.shape))
        raise UserError(
            f"{path} must be a JSON object with a window for every key STEP_LAYER_HEAD of the {shape} density table."
        ) from error
    kinds = np.array([WINDOW_KINDS.get(tuple(axes), "another") for axes in spans_clip]).reshape(steps.shape)
    has_local_heads = (kinds != "global").any(axis=(1, 2))
    layer = np.broadcast_to(np.arange(steps.shape[1])[:, None], steps.shape)
    columns = {"layer": layer, "kind": kinds, "density": steps}
    rows = pd.DataFrame({name: values[has_local_heads].ravel() for name, values in columns.items()})
    counts = rows.groupby(["layer", "kind"], as_index=False).agg(share=("density", "size"), density=("density", "mean"))
    return counts.assign(share=counts["share"] / (has_local_heads.sum() * steps.shape[2]))


def _summed_windows(windows: pd.DataFrame) -> list[tuple[str, float, float]]:
    """Return the label of each window type, its share of all heads, and the mean density of those heads."""
    sums = windows.assign(needed=windows["share"] * windows["density"]).groupby("kind")[["share", "needed"]].sum()
    shares = sums["share"].sort_values(ascending=False) / windows["layer"].nunique()
    density = sums["needed"] / sums["share"]
    return [(WINDOW_LABELS.get(str(kind), str(kind)), share, density[kind]) for kind, share in shares.items()]
