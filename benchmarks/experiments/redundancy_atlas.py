"""Analyse published networks with `oasis.analyze`, and write the atlas: reports/redundancy.md and its figure.

    python benchmarks/experiments/redundancy_atlas.py --gt Vid4/GT --files craft=CRAFT.pth ditn=DITN.pth

An interrupted run resumes. Without --gt, the page and the figure are made again from the stored rows.
"""

import argparse
import json
import sys
from pathlib import Path
from typing import NamedTuple

import matplotlib
import pandas as pd
from jinja2 import Environment, StrictUndefined
from matplotlib.figure import Figure

import oasis
from oasis import files
from oasis.redundancy import figure, findings
from oasis.redundancy.options import Tolerance
from oasis.report import charts

REPORTS = Path(__file__).parents[2] / "reports"


class Entry(NamedTuple):
    """A network of the atlas, and the input that it was trained for."""

    title: str
    degradation: str = "bicubic"
    crop: tuple[int, int] | None = None


NETWORKS = {
    "basicvsr-reds4": Entry("BasicVSR"),
    "animesr-v2": Entry("AnimeSR", "standard"),
    "tiny": Entry("OASIS tiny", "standard"),
    "rlfn": Entry("RLFN"),
    "imdn": Entry("IMDN"),
    "span-48": Entry("SPAN"),
    "realesr-general-x4v3": Entry("Real-ESRGAN general", "standard"),
    "realesr-animevideov3": Entry("Real-ESRGAN anime", "standard"),
    "dat-light": Entry("DAT-light", crop=(32, 32)),
    "craft": Entry("CRAFT", crop=(32, 32)),
    "ditn": Entry("DITN"),
}


def measure(name: str, source: str, gt: Path, work: Path, stored: Path) -> None:
    """Analyse one network, and replace its rows and its record in `stored`."""
    entry, out = NETWORKS[name], work / name
    print(oasis.analyze(source, gt=gt, degradation=entry.degradation, crop=entry.crop, out=out), flush=True)
    record = json.loads((out / "redundancy.json").read_text(encoding="utf-8"))
    kept = ("weights_sha256", "parameters", "processor", "torch", "reduced", "findings")
    about = {key: record[key] for key in kept} | {"crop": record["options"]["crop"], "clips": [*record["held_out"]]}
    rows, records = read(stored)
    rows = pd.concat([rows[rows["network"] != name], pd.read_csv(out / "redundancy.csv").assign(network=name)])
    stored.mkdir(parents=True, exist_ok=True)
    files.write_csv(stored / "atlas.csv", rows.sort_values("network", kind="stable"), 4)
    files.write_text(
        stored / "atlas.json", json.dumps(dict(sorted((records | {name: about}).items())), indent=1) + "\n"
    )


def read(stored: Path) -> tuple[pd.DataFrame, dict[str, dict]]:
    """Return the stored rows, and the record of each network."""
    if not (stored / "atlas.json").exists():
        return pd.DataFrame({"network": pd.Series(dtype=str)}), {}
    return pd.read_csv(stored / "atlas.csv"), json.loads((stored / "atlas.json").read_text(encoding="utf-8"))


@matplotlib.rc_context(charts.STYLE)
def draw(rows: pd.DataFrame, records: dict[str, dict]) -> Figure:
    """Draw one panel per network: quality against FLOPs saved, with the reduced model's measured speed-up."""
    rows, names = rows[rows["axis"] != "precision"], [name for name in NETWORKS if name in records]
    lines = -(-len(names) // 4)
    page = Figure(figsize=(charts.WIDTH, 2.05 * lines + 1), layout="constrained")
    panels = page.subplots(lines, 4, sharex=True, sharey=True, squeeze=False).flatten()
    for axes, name in zip(panels, names, strict=False):
        reduced = records[name]["reduced"]
        figure.draw_curves(axes, rows[rows["network"] == name], "flops_ratio", Tolerance(), reduced)
        speed = f"{1 / reduced['time_ratio']:.2f}x" if reduced and reduced["time_ratio_high"] < 1 else "no gain"
        axes.set(title=f"{NETWORKS[name].title}: {speed}", xlabel="", ylabel="", ylim=(-12, 2), xlim=(-0.03, 0.8))
        axes.title.set_fontsize(8.5)
    for axes in panels[len(names) :]:
        axes.set_visible(False)
    page.supylabel("change in PSNR-Y on Vid4 crops (dB)", fontsize=9)
    panels[4 * (lines - 1) + 1].set_xlabel("FLOPs of the whole model saved", x=1)
    page.legend(
        handles=figure.legend_handles(rows, has_reduced=True), loc="outside lower center", ncols=5, frameon=False
    )
    return page


def table_row(name: str, rows: pd.DataFrame, record: dict) -> dict:
    """Return what one network can lose along each curve; None where nothing can go, no key where it does not apply."""
    best = {row["variant"]: row for row in findings.strongest_within_tolerance(rows).to_dict("records")}
    return {"title": NETWORKS[name].title, **record, "best": {curve: best.get(curve) for curve in rows["variant"]}}


def selections(rows: pd.DataFrame, axis: str, level: float) -> pd.DataFrame:
    """Return PSNR to the original by network and selection, at the level of an axis that is nearest to `level`."""
    own = rows[rows["axis"] == axis]
    nearest = own.loc[(own["level"] - level).abs().groupby([own["network"], own["selection"]]).idxmin()]
    table = nearest.pivot(index="network", columns="selection", values="psnr_to_original")
    return table.loc[[name for name in NETWORKS if name in table.index]].rename(lambda name: NETWORKS[name].title)


def on_whole_frames(rows: pd.DataFrame) -> dict:
    """Return the frames per clip, and the mean changes and speed-up of each model in whole_frames.csv."""
    means = rows.groupby("model")[["psnr", "lpips", "seconds"]].mean()
    changes = (means - means.loc["original"]).assign(speed=means.loc["original", "seconds"] / means["seconds"])
    return {"frames": rows["frames"].max(), **changes.to_dict("index")}


def page_text(stored: Path) -> str:
    """Return reports/redundancy.md."""
    rows, records = read(stored)
    template = Path(__file__).with_suffix(".md.j2").read_text(encoding="utf-8")
    environment = Environment(
        undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True, keep_trailing_newline=True
    )
    return environment.from_string(template).render(
        networks=[
            table_row(name, rows[rows["network"] == name], records[name]) for name in NETWORKS if name in records
        ],
        compared={
            axis: selections(rows, axis, level)
            for axis, level in (("channels", 0.25), ("blocks", 0.25), ("heads", 0.5))
        },
        titles={name: entry.title for name, entry in NETWORKS.items()},
        heads=pd.read_csv(stored / "head_importance.csv"),
        costs=pd.read_csv(stored / "cost.csv"),
        whole=on_whole_frames(pd.read_csv(stored / "whole_frames.csv")),
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gt", type=Path, help="ground truth of Vid4, one clip per folder or video file")
    parser.add_argument("--files", nargs="*", default=[], metavar="NAME=FILE", help="weights of craft and ditn")
    parser.add_argument(
        "--only", nargs="*", default=[*NETWORKS], choices=NETWORKS, metavar="NAME", help="these networks"
    )
    parser.add_argument("--work", type=Path, default=Path("runs/atlas"), help="folder for the analyses")
    parser.add_argument("--reports", type=Path, default=REPORTS, help="folder of the atlas")
    args = parser.parse_args()
    sources, stored = dict(each.partition("=")[::2] for each in args.files), args.reports / "redundancy"
    for name in args.only if args.gt else ():
        try:
            measure(name, sources.get(name, name), args.gt, args.work, stored)
        except (ValueError, OSError) as error:
            print(f"warning: {name} was skipped: {error}", file=sys.stderr)
    files.write_text(args.reports / "redundancy.md", page_text(stored))
    with files.replacing_file(stored / "atlas.png") as temporary:
        temporary.write_bytes(figure.render(draw(*read(stored)), "png"))
    print(args.reports / "redundancy.md")


if __name__ == "__main__":
    main()
