"""Analyse published networks with `oasis.analyze`, and write the atlas: reports/redundancy.md and its figures.

    python benchmarks/experiments/redundancy_atlas.py --gt Vid4/GT --animation CLIPS --files craft=CRAFT.pth

An interrupted run resumes, and a finished analysis in --work is taken as it is. Without --gt, the page and the
figures are made again from the stored rows.
"""

import argparse
import json
import statistics
import sys
from pathlib import Path
from typing import Any, NamedTuple

import matplotlib
import pandas as pd
from jinja2 import StrictUndefined, Template
from matplotlib.figure import Figure

import oasis
from oasis.core import files
from oasis.core.pages import plotting
from oasis.redundancy.executing import aggregation
from oasis.redundancy.options import Tolerance
from oasis.redundancy.ranking import temporal
from oasis.redundancy.ranking.axes.blocks import BRANCH
from oasis.redundancy.reporting import figure, panels

REPORTS = Path(__file__).parents[2] / "reports"


class Entry(NamedTuple):
    """A network of the atlas, the input that it was trained for, and its options for `oasis.analyze`."""

    title: str
    options: dict[str, Any]
    is_video: bool = False
    is_for_animation: bool = False


DEGRADED = {"degradation": "standard"}
SURVEY = {"max_clips": 4, "crop": (32, 32), "budget": 30}
"""Smaller than the defaults, which the networks without options get."""
NETWORKS = {
    "basicvsr-reds4": Entry("BasicVSR", {}, is_video=True),
    "sof-vsr": Entry("SOF-VSR", SURVEY | {"align_corners": True, "frames": 4}, is_video=True),
    "animesr-v2": Entry("AnimeSR", SURVEY | DEGRADED, is_video=True, is_for_animation=True),
    "tspan": Entry("TSPAN", SURVEY | DEGRADED, is_video=True, is_for_animation=True),
    "tiny": Entry("OASIS tiny", SURVEY | DEGRADED | {"frames": 5}, is_video=True),
    "rlfn": Entry("RLFN", {}),
    "span-48": Entry("SPAN", {}),
    "realesr-general-x4v3": Entry("Real-ESRGAN general", {}),
    "realesr-animevideov3": Entry("Real-ESRGAN anime", SURVEY | DEGRADED | {"crop": (48, 48)}, is_for_animation=True),
    "imdn": Entry("IMDN", SURVEY | {"crop": (48, 48)}),
    "dat-light": Entry("DAT-light", {}),
    "craft": Entry("CRAFT", SURVEY),
    "ditn": Entry("DITN", SURVEY),
}
RECORDED = ("weights_sha256", "parameters", "processor", "torch", "reduced", "lossless", "reach", "findings", "method")


def measure(name: str, model: dict[str, Any], gt: Path, work: Path, stored: Path) -> None:
    """Analyse one network, and replace its rows and its record in `stored`."""
    out = work / name
    if not (out / "redundancy.json").exists():
        print(oasis.analyze(**model, gt=gt, out=out, **NETWORKS[name].options), flush=True)
    record = json.loads((out / "redundancy.json").read_text(encoding="utf-8"))
    summary = {key: record[key] for key in RECORDED} | {"clips": [*record["held_out"]]}
    summary |= {key: record["options"][key] for key in ("crop", "frames")}
    tables = {"atlas": pd.read_csv(out / "redundancy.csv")}
    if NETWORKS[name].is_video:
        clips = pd.read_csv(out / "clips.csv")
        tables["branches"] = clips.loc[clips["variant"].str.startswith(BRANCH), ["variant", "clip", "psnr_change"]]
        tables |= {"temporal": pd.read_csv(out / "temporal.csv"), "parts": pd.read_csv(out / "costs.csv")}
    stored.mkdir(parents=True, exist_ok=True)
    for table, rows in tables.items():
        path = stored / f"{table}.csv"
        others = [pd.read_csv(path).query("network != @name")] if path.exists() else []
        files.write_csv(path, pd.concat([*others, rows.assign(network=name)]).sort_values("network", kind="stable"), 4)
    files.write_text(stored / "atlas.json", json.dumps(read(stored)[1] | {name: summary}, indent=1) + "\n")


def read(stored: Path) -> tuple[pd.DataFrame, dict[str, dict]]:
    """Return the stored rows, and the record of each network in the order of `NETWORKS`."""
    if not (stored / "atlas.json").exists():
        return pd.DataFrame({"network": pd.Series(dtype=str)}), {}
    records = json.loads((stored / "atlas.json").read_text(encoding="utf-8"))
    return pd.read_csv(stored / "atlas.csv"), {name: records[name] for name in NETWORKS if name in records}


@matplotlib.rc_context(plotting.STYLE)
def draw(rows: pd.DataFrame, records: dict[str, dict]) -> Figure:
    """Draw one panel per network: quality against FLOPs saved by pruning alone."""
    rows = rows[~rows["axis"].isin(("precision", "frames", "combined"))]
    lines = -(-len(records) // 4)
    page = Figure(figsize=(plotting.WIDTH, 1.9 * lines + 1), layout="constrained")
    grid = page.subplots(lines, 4, sharex=True, sharey=True, squeeze=False).flatten()
    for axes, name in zip(grid, records, strict=False):
        figure.draw_curves(axes, rows[rows["network"] == name], "flops_ratio", Tolerance())
        axes.set(title=NETWORKS[name].title, xlabel="", ylabel="", ylim=(-12, 2), xlim=(-0.03, 1))
        axes.title.set_fontsize(8.5)
    for axes in grid[len(records) :]:
        axes.set_visible(False)
    for axes in grid[: len(records)][-4:]:
        axes.tick_params(labelbottom=True)
        axes.set_xlabel("FLOPs saved")
    page.supylabel("change in PSNR-Y on crops (dB), log scale beyond ±0.1", fontsize=9)
    page.legend(
        handles=figure.legend_handles(rows, has_reduced=False), loc="outside lower center", ncols=5, frameon=False
    )
    return page


@matplotlib.rc_context(plotting.STYLE)
def draw_video(stored: Path) -> Figure:
    """Draw one row per video network: its temporal sensitivity, and its parts."""
    profiles, parts = (pd.read_csv(stored / f"{table}.csv") for table in ("temporal", "parts"))
    names = [name for name in NETWORKS if name in set(profiles["network"])]
    page = Figure(figsize=(plotting.WIDTH, 2.3 * len(names)), layout="constrained")
    rows: Any = page.subfigures(len(names), 2, squeeze=False, width_ratios=[1, 2.2])
    for (left, right), name in zip(rows, names, strict=True):
        panels.draw_profile(left, profiles[profiles["network"] == name].to_dict("records"))
        left.axes[0].set_xlim(-6.6, 6.6)
        panels.draw_parts(right, parts[parts["network"] == name])
        left.suptitle(NETWORKS[name].title, fontweight="bold", fontsize=10)
    return page


def variant_means(stored: Path) -> pd.DataFrame:
    """Return the means over clips of `smaller_networks.py`. An original gets its fastest lossless time."""
    rows = pd.read_csv(stored / "smaller_networks.csv")
    means = rows.groupby(["input", "network", "variant"], as_index=False)[["seconds", "psnr", "lpips"]].mean()
    fastest = means.replace({"variant": {"lossless": "original"}}).sort_values("seconds")
    return fastest.groupby(["input", "network", "variant"]).first()


def table_row(name: str, rows: pd.DataFrame, record: dict) -> dict:
    """Return what one network can lose along each curve; None where nothing can go, no key where it does not apply."""
    best = {row["variant"]: row for row in aggregation.strongest_within_tolerance(rows).to_dict("records")}
    curves = {curve: best.get(curve) for curve in rows["variant"]}
    return {"name": name, **NETWORKS[name]._asdict(), **record, "best": curves}


def selections(rows: pd.DataFrame, axis: str, level: float) -> pd.DataFrame:
    """Return PSNR to the original by network and selection, at the level of an axis that is nearest to `level`."""
    axis_rows = rows[rows["variant"] == axis]
    nearest = axis_rows.loc[
        (axis_rows["level"] - level).abs().groupby([axis_rows["network"], axis_rows["selection"]]).idxmin()
    ]
    table = nearest.pivot(index="network", columns="selection", values="psnr_to_original")
    return table.loc[[name for name in NETWORKS if name in table.index]].rename(lambda name: NETWORKS[name].title)


def context_row(profile: pd.DataFrame) -> dict[str, float]:
    """Return the shares of the current, past and future frames, and the change in PSNR with fewer frames."""
    shares = profile.groupby("offset")["share"].mean()
    changes = profile.groupby(["measurement", "offset"])["psnr_change"].mean()
    past_only = profile.loc[profile["measurement"] == temporal.PAST_ONLY, "psnr_change"].mean()
    row = {"current": shares[0], "past": shares[shares.index < 0].sum(), "future": shares[shares.index > 0].sum()}
    return (
        row
        | {"past_only": past_only}
        | {f"radius{radius}": changes.get((temporal.CONTEXT, radius)) for radius in (0, 1, 4)}
    )


def page_text(stored: Path) -> str:
    """Return reports/redundancy.md."""
    rows, records = read(stored)
    text = Path(__file__).with_suffix(".md.j2").read_text(encoding="utf-8")
    template = Template(
        text, undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True, keep_trailing_newline=True
    )
    tables = {path.stem: pd.read_csv(path, dtype={"clip": str}) for path in stored.glob("*.csv")}
    clips = tables["key_frames"]
    speeds = tables["nncf"].pivot(index="network", columns="method", values="speed")
    return template.render(
        networks={name: table_row(name, rows[rows["network"] == name], records[name]) for name in records},
        compared={axis: selections(rows, axis, 0.25) for axis in ("channels", "blocks")},
        contexts={name: context_row(profile) for name, profile in tables["temporal"].groupby("network")},
        against_nncf=statistics.geometric_mean(speeds["oasis"] / speeds["nncf"]),
        titles={name: entry.title for name, entry in NETWORKS.items()},
        vid4=clips[clips["clip"].isin(("calendar", "city", "foliage", "walk"))],
        videolq=clips[clips["clip"].str.fullmatch(r"\d{3}") & clips["original_psnr"].isna()],
        smaller=variant_means(stored).to_dict("index"),
        **tables,
    )


def write_page(reports: Path) -> None:
    """Write the page and its figures from the stored rows."""
    stored = reports / "redundancy"
    files.write_text(reports / "redundancy.md", page_text(stored))
    plotting.save_figure(draw(*read(stored)), stored / "atlas.png")
    plotting.save_figure(draw_video(stored), stored / "video.png")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gt", type=Path, help="ground truth of Vid4, one clip per folder or video file")
    parser.add_argument(
        "--animation", type=Path, help="clean animated clips, for the networks made for them (default: --gt)"
    )
    parser.add_argument(
        "--files", nargs="*", default=[], metavar="NAME=MODEL", help="models that `oasis fetch` lacks, as for --model"
    )
    parser.add_argument("--weights", nargs="*", default=[], metavar="NAME=FILE", help="their checkpoints")
    parser.add_argument(
        "--only", nargs="*", default=[*NETWORKS], choices=NETWORKS, metavar="NAME", help="these networks"
    )
    parser.add_argument("--work", type=Path, default=Path("runs/atlas"), help="folder for the analyses")
    parser.add_argument("--reports", type=Path, default=REPORTS, help="folder of the atlas")
    args = parser.parse_args()
    sources, weights = (dict(pair.partition("=")[::2] for pair in pairs) for pairs in (args.files, args.weights))
    for name in args.only if args.gt else ():
        model = {"model": sources.get(name, name), "weights": weights.get(name)}
        gt = args.animation if args.animation and NETWORKS[name].is_for_animation else args.gt
        try:
            measure(name, model, gt, args.work, args.reports / "redundancy")
        except (ValueError, OSError) as error:
            print(f"warning: {name} was skipped: {error}", file=sys.stderr)
    write_page(args.reports)
    print(args.reports / "redundancy.md")


if __name__ == "__main__":
    main()
