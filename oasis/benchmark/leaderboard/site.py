"""The leaderboard as a static site that opens from disk: tables, frames, plots and per-clip scores."""

import json
import math
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pandas as pd

from oasis.benchmark.leaderboard import tables
from oasis.benchmark.leaderboard.cells import ARROWS, BoardTable, TableCell, fixed_decimals
from oasis.benchmark.leaderboard.columns import FOLDED
from oasis.benchmark.leaderboard.datasets import title
from oasis.benchmark.leaderboard.measured import scored_datasets
from oasis.benchmark.leaderboard.rows import Rows, costs_path
from oasis.benchmark.leaderboard.statistics import why_no_winner
from oasis.core import files
from oasis.core.pages.html import TEMPLATES, file_names, link_address, render_template
from oasis.score import registry

ASSET_FOLDER = Path(__file__).with_name("templates")
STYLES = (TEMPLATES / "style.css", ASSET_FOLDER / "board.css")
ASSETS = ("board.js", "plots.js", "viewer.js")
SLICE = "-xt"
GT_NAME = "ground-truth"
"""The name that ground-truth images have in place of a method name."""
PAIR = ["n", "difference", "low", "high", "p"]


def write_site(rows: Rows, out: Path, frames: Path, home: Path) -> list[Path]:
    """Write index.html, rows/, data/ and site/ atomically.

    Args:
        rows: The results.
        out: The output folder.
        frames: The folder of example frames (DATASET/CLIP/METHOD.png and METHOD-xt.png), which is copied to
            `out`/frames unless it is that folder.
        home: The folder from which the site will be viewed. Inside another report, that report's site/ is reused.

    Returns:
        The paths of all files written.
    """
    from oasis.benchmark.leaderboard.figures import FOLDER, find_plots, method_styles  # Matplotlib is slow to import

    inside_report = (home.resolve().parent / "site" / "style.css").is_file()
    methods, datasets = (file_names(rows.scores[name].cat.categories) for name in ("method", "dataset"))
    contents, clips = tables.contents(rows), _clips_with_frames(rows, frames, methods, datasets)
    with files.replacing_folder(out) as temporary:
        texts = dict(_row_pages(rows, methods, datasets, "../" if inside_report else ""))
        texts |= {f"data/{datasets[name]}.js": text for name, text in _data_scripts(rows)}
        if not inside_report:
            texts |= {f"site/{name}": (ASSET_FOLDER / name).read_text(encoding="utf-8") for name in ASSETS}
            texts["site/style.css"] = "".join(path.read_text(encoding="utf-8") for path in STYLES)
        texts["index.html"] = render_template(
            "benchmark/leaderboard/templates/board.html.j2",
            site="../site" if inside_report else "site",
            **contents,
            opened=_fullest(contents["measured"]),
            plots=[plot for plot in find_plots(rows) if (out / FOLDER / f"{plot.name}.png").exists()],
            methods=methods,
            colors={name: style["color"] for name, style in method_styles(rows).items()},
            datasets=datasets,
            clips=clips,
            best=_best_method_with_frames(contents["measured"], clips),
            arrows=ARROWS,
            protocols=[registry.find(name) for name in sorted(rows.summary["measure"].unique())],
            cards=[rows.cards[name] for name in methods],
            sources=_source_hashes(rows, frames.parent),
        )
        for name, text in texts.items():
            (temporary / name).parent.mkdir(parents=True, exist_ok=True)
            (temporary / name).write_text(text, encoding="utf-8")
        if clips and frames.resolve() != (out / "frames").resolve():
            shutil.copytree(frames, temporary / "frames")
        written = sorted(path.relative_to(temporary) for path in temporary.rglob("*") if path.is_file())
    return [out / path for path in written]


def _row_pages(rows: Rows, methods: dict[str, str], datasets: dict[str, str], parent: str) -> Iterator[tuple[str, str]]:
    """Yield path and text of a page per method and dataset, with the value of each clip or why it has none."""
    for (method, dataset), part in rows.scores.groupby(["method", "dataset"], observed=True, sort=True):
        sheets = []
        for (kind, file), sheet in part.groupby(["kind", "file"], observed=True, sort=True):
            sheet_metrics = [registry.find(str(name)) for name in sheet["measure"].unique()]
            sheets.append({"kind": kind, "file": file, "measures": sheet_metrics, "clips": _cells_by_clip(sheet)})
        card, site = rows.cards[str(method)], f"../../{parent}site"
        scored = scored_datasets(rows)[str(dataset)]
        text = render_template(
            "benchmark/leaderboard/templates/rows.html.j2",
            card=card,
            sheets=sheets,
            site=site,
            dataset=scored.title,
            titles=scored.metric_titles,
            folded=FOLDED,
        )
        yield f"rows/{methods[str(method)]}/{datasets[str(dataset)]}.html", text


def _cells_by_clip(scores: pd.DataFrame) -> dict[str, dict[str, TableCell]]:
    """Return the cell of every clip and metric: its value, or why it has none."""
    cells: dict[str, dict[str, TableCell]] = {}
    columns = (scores[name].tolist() for name in ("clip", "measure", "status", "value", "reason"))
    for clip, metric, status, value, reason in zip(*columns, strict=True):
        if status == "ok":
            cell = TableCell(fixed_decimals(value, registry.find(metric).digits), "", value)
        else:
            cell = TableCell(f"{status}: {reason}")
        cells.setdefault(clip, {})[metric] = cell
    return cells


def _data_scripts(rows: Rows) -> Iterator[tuple[str, str]]:
    """Yield one script per dataset with the per-clip values and all pairwise comparisons.

    A page opened from disk can load scripts but cannot fetch data. The script calls `oasisData` with `entries` (method,
    kind) and, per metric, `title`, `digits`, `values` (by clip, for each entry) and `pairs`. That maps the entry
    indices "a,b" to n, the difference a - b, its interval, p, the better entry, and what to show if neither is better.
    """
    pairs = {key: part for key, part in rows.comparisons.groupby(["dataset", "measure"], observed=True)}
    for dataset, scored in scored_datasets(rows).items():
        entries = sorted(scored.conditions)
        indices = {entry: number for number, entry in enumerate(entries)}
        by_metric = {}
        for metric, part in scored.scores.groupby("measure", observed=True, sort=True):
            values = {
                entry: dict(zip(own["clip"], map(_json_value, own["value"]), strict=True))
                for entry, own in part.groupby(["method", "kind"], observed=True)
            }
            by_metric[str(metric)] = {
                "title": scored.metric_titles[str(metric)],
                "digits": registry.find(str(metric)).digits,
                "values": [values.get(entry, {}) for entry in entries],
                "pairs": _numbers_by_pair(pairs.get((dataset, metric), rows.comparisons[:0]), indices),
            }
        text = json.dumps({"entries": entries, "measures": by_metric}, allow_nan=False, separators=(",", ":"))
        without_tags = text.replace("<", "\\u003c")
        yield dataset, f"oasisData({without_tags});\n"


def _numbers_by_pair(compared: pd.DataFrame, indices: Mapping[tuple[str, str], int]) -> dict[str, list[Any]]:
    """Return the numbers of every comparison by "a,b", the indices of its two entries."""
    sides = (zip(compared[f"method_{side}"], compared[f"kind_{side}"], strict=True) for side in "ab")
    reasons = map(why_no_winner, compared["difference"], compared["p"])
    numbers = zip(*(compared[name].tolist() for name in (*PAIR, "better")), reasons, strict=True)
    return {
        f"{indices[a]},{indices[b]}": list(map(_json_value, row)) for a, b, row in zip(*sides, numbers, strict=True)
    }


def _json_value(value: Any) -> Any:
    """Return a number with the six significant digits that the page shows, null if it is not finite."""
    if isinstance(value, float):
        return float(f"{value:.6g}") if math.isfinite(value) else None
    return value


def _clips_with_frames(
    rows: Rows, frames: Path, methods: dict[str, str], datasets: dict[str, str]
) -> list[dict[str, Any]]:
    """Return all clips with example images, and the URLs of their frames, x-t slices and scores by method."""
    scored = set(zip(rows.scores["method"], rows.scores["dataset"], rows.scores["clip"], strict=True))
    shots_by_clip: dict[tuple[str, str], dict[str, dict[str, str]]] = {}
    for path in sorted(Path(frames).glob("*/*/*.png")):
        dataset, clip, file = path.relative_to(frames).parts
        method = path.stem.removesuffix(SLICE)
        shots = shots_by_clip.setdefault((dataset, clip), {}).setdefault(method, {"frame": "", "slice": ""})
        shots["slice" if path.stem.endswith(SLICE) else "frame"] = link_address("frames", dataset, clip, file)
        if (method, dataset, clip) in scored:
            page = link_address("rows", methods[method], f"{datasets[dataset]}.html")
            shots["scores"] = f"{page}#clip-{link_address(clip)}"
    order = {dataset: index for index, dataset in enumerate(scored_datasets(rows))}
    titles = {GT_NAME: "Ground truth"} | {name: card.title for name, card in rows.cards.items()}
    return [
        {
            "dataset": dataset,
            "title": scored_datasets(rows)[dataset].title if dataset in order else title(dataset),
            "name": clip,
            "shots": [(name, titles.get(name, name), shot) for name, shot in shots.items()],
        }
        for (dataset, clip), shots in sorted(shots_by_clip.items(), key=lambda item: order.get(item[0][0], len(order)))
    ]


def _fullest(board_tables: list[BoardTable]) -> str:
    """Return the name of the table on which the page opens: the first of the main ones with the most scores."""

    def scores(table: BoardTable) -> tuple[bool, int]:
        metrics = [index for index, column in enumerate(table.columns) if column.measure]
        return not table.is_aside, sum(bool(line.cells[index].text) for line in table.lines for index in metrics)

    return max(board_tables, key=scores).name if board_tables else ""


def _best_method_with_frames(board_tables: list[BoardTable], clips: list[dict[str, Any]]) -> dict[str, str]:
    """Return, by dataset, the highest method in its table that has a frame."""
    framed = {clip["dataset"]: {name for name, _, shot in clip["shots"] if shot["frame"]} for clip in clips}
    return {
        table.name: next((line.method for line in table.lines if line.method in framed.get(table.name, ())), "")
        for table in board_tables
    }


def _source_hashes(rows: Rows, root: Path) -> list[tuple[str, str]]:
    """Return name and hash of every file behind the page; the hash is "" for files outside the folder `root`."""
    dataframes = (rows.scores, rows.reported, rows.efficiency, rows.timings, rows.costs, rows.routings, rows.fidelity)
    used = {str(file) for table in dataframes for file in pd.unique(table["file"])}
    costs = (costs_path(Path("results"), method) for method in pd.unique(rows.scores["method"]))
    names = sorted(used | {path.as_posix() for path in costs if (root / path).is_file()})
    return [(name, files.sha256(root / name) if (root / name).is_file() else "") for name in names]
