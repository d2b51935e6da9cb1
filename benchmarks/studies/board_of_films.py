"""Compare networks on real videos, with uniform degradation and with damaged frames.

    python benchmarks/studies/board_of_films.py CLEAN --models bicubic tiny realesr-general-x4v3

CLEAN is a folder of ground-truth videos whose sides are multiples of 8. Each is degraded with the recipes `standard`
(the same blur, noise and JPEG in all frames), `uneven` (damage in groups of four frames) and `damaged` (damage at
random positions), upscaled by every network, and scored separately on damaged and undamaged frames. A model named
`repair+NAME` first runs `oasis repair` on the frames known to be damaged. Each step is an `oasis` command, and an
interrupted run resumes. Without CLEAN, the page is regenerated from the stored results.

Arguments:
    clean [FOLDER]       ground-truth videos
    --models [NAME...]   as for `oasis upscale --model` (default: bicubic tiny)
    --recipes [{recipes}...]  (default: all)
    --work PLACE=runs/films  folder for clips, outputs and scores
    --out PLACE=reports  folder for results/films.csv and films.md
"""

import shutil
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import numpy as np
import pandas as pd
from study_tools import check_report_files, run_commands

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files import records
from oasis.core.files.markdown import markdown_table
from oasis.data import weights
from oasis.score import intervals, registry

RECIPES = {
    "standard": "Uniform degradation (blur, noise, JPEG)",
    "uneven": "Damage in groups of four frames, aligned with latent frames",
    "damaged": "Damage at random positions (defocus, repeats, blends, lost rows)",
}
METRICS = {"lpips@alex-every4": "LPIPS ↓", "dists@pyiqa-every4": "DISTS ↓", "psnr@y": "PSNR-Y ↑"}
OUR_MODEL = "tiny"
"""The model that others are compared with."""
REPAIRED_FIRST = "repair+"
"""Prefix of the names of models whose input is repaired first."""
KEYS = ["recipe", "method", "frames", "measure", "clip"]


def write_leaderboard(
    clean: Path | None, models: list[str] | None, recipes: list[str] | None, work: Path, out: Path
) -> None:
    """Run the requested measurements, and write the results and the page."""
    rows_path = out / "results" / "films.csv"
    check_report_files(rows_path, KEYS, out / "films.md")
    rows = pd.read_csv(rows_path) if rows_path.exists() else pd.DataFrame(columns=[*KEYS, "value", "size"])
    if clean:
        for recipe, model in product(recipes or RECIPES, models or ["bicubic", OUR_MODEL]):
            run_commands(steps_of_model(recipe, model, clean, work / recipe))
            measured = read_means(work / recipe, model).assign(recipe=recipe, method=model)
            rows = pd.concat([rows, measured[rows.columns]]).drop_duplicates(KEYS, keep="last").sort_values(KEYS)
            rows_path.parent.mkdir(parents=True, exist_ok=True)
            files.write_csv(rows_path, rows.round({"value": 4}))
    files.write_text(out / "films.md", "\n".join(page_lines(rows)) + "\n")
    print(out / "films.md")


def steps_of_model(recipe: str, model: str, clean: Path, work: Path) -> Iterator[list[object]]:
    """Yield, in order, the commands that degrade, repair, upscale and score all videos."""
    inputs, outputs, network = work / "lq", work / "outputs" / model, model.removeprefix(REPAIRED_FIRST)
    outputs.parent.mkdir(parents=True, exist_ok=True)
    yield ["fetch", *METRICS, *({network} & weights.WEIGHTS.keys())]
    yield ["degrade", clean, inputs, "--recipe", recipe, "--seed", 1]
    if network != model:
        degraded, inputs = inputs, work / "repaired"
        inputs.mkdir(exist_ok=True)
        for clip in sorted(degraded.glob("*.mkv")):
            if bad := bad_frames(clip):
                yield ["repair", clip, inputs / clip.name, "--frames", ",".join(map(str, bad))]
            else:
                shutil.copy(clip, inputs)
    yield ["upscale", inputs, outputs, "--model", network]
    score = ["score", outputs, clean, "--metrics", ",".join(METRICS), "--align", "as-is", "--per-frame"]
    yield [*score, "--out", work / "scores" / model]


def read_means(work: Path, model: str) -> pd.DataFrame:
    """Return each video's size, and its mean scores over undamaged ("good") and damaged ("bad") frames."""
    scores = work / "scores" / model
    by_frame, sizes = pd.read_csv(scores / "frames.csv"), pd.read_csv(scores / "clips.csv")[["clip", "size"]]
    bad = {clip: bad_frames(work / "lq" / f"{clip}.mkv") for clip in sizes["clip"]}
    is_bad = [frame in bad[clip] for clip, frame in zip(by_frame["clip"], by_frame["frame"], strict=True)]
    by_frame["frames"] = np.where(is_bad, "bad", "good")
    return by_frame.groupby(["clip", "frames", "measure"], as_index=False)["value"].mean().merge(sizes, on="clip")


def bad_frames(degraded: Path) -> list[int]:
    """Return the indices of a degraded clip's damaged frames, from its JSON record."""
    sampled = records.parse_file(Path(f"{degraded}.json"), lambda file: file.value)["recipe"]["drawn"]
    return [number for number, is_bad in enumerate(sampled.get("bad", ())) if is_bad]


def page_lines(rows: pd.DataFrame) -> Iterator[str]:
    """Yield the Markdown page, with one table per recipe, sorted by LPIPS."""
    yield "# Networks on real videos with damaged frames\n"
    yield (
        "Values are means over videos with 95 % confidence intervals, sorted by LPIPS. The last column is the paired "
        f"PSNR-Y difference, positive where `{OUR_MODEL}` is better. `{REPAIRED_FIRST}NAME` runs `oasis repair` on the "
        "frames known to be damaged, and then the network. Generated by `benchmarks/studies/board_of_films.py` from "
        "[results/films.csv](results/films.csv), which also has the undamaged frames of damaged videos."
    )
    for recipe, title in RECIPES.items():
        of_recipe = rows[rows["recipe"] == recipe]
        if of_recipe.empty:
            continue
        damaged = of_recipe[of_recipe["frames"] == "bad"]
        shown = of_recipe if damaged.empty else damaged
        table = shown.pivot(index="clip", columns=["measure", "method"], values="value")
        yield f"\n## {title}{'' if damaged.empty else ': damaged frames'}\n"
        yield f"{table.index.nunique()} videos; the most common size is {shown['size'].mode()[0]} pixels.\n"
        header = ["Network", *METRICS.values(), f"PSNR-Y gain of `{OUR_MODEL}`"]
        yield from markdown_table(header, _ranked_rows(table), "lr").splitlines()


def _ranked_rows(table: pd.DataFrame) -> Iterator[list[str]]:
    """Yield one row per method, from a table with a row per clip and a column per (metric, method)."""
    first = next(iter(METRICS))
    for method in table[first].mean().sort_values(ascending=registry.find(first).better == "lower").index:
        means = {name: intervals.mean_with_interval(table[name, method].dropna()) for name in METRICS}
        cells = [format(mean, ".2f dB" if "psnr" in name else ".3f") for name, mean in means.items()]
        gain = ""
        if method != OUR_MODEL and OUR_MODEL in table["psnr@y"]:
            difference = (table["psnr@y", OUR_MODEL] - table["psnr@y", method]).dropna()
            gain = format(intervals.mean_with_interval(difference), "+.2f dB")
        yield [method, *cells, gain]


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, write_leaderboard, recipes="|".join(RECIPES)))
