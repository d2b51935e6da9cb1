"""Measure how many frames a benchmark needs, and whether its error bounds hold, from stored per-frame scores.

Arguments:
    --folder FOLDER=reports/studies/sampling  holds scores.csv of frame_sampling_scores.py, and gets tables and plots
"""

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import pandas as pd
from frame_sampling_draws import (
    METRICS,
    by_method,
    measure_coverage,
    orders,
    populations,
    read_scores,
    with_period,
)
from matplotlib.figure import Figure
from study_tools import check_report_files

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.pages import charts, plotting

RANDOM = "stratified random: 1, 2, 4, 8, 16 and 32 frames"
HABITS: dict[str, Callable[[int], np.ndarray]] = {
    "first ten": lambda count: np.arange(10),
    "every tenth": lambda count: np.arange(0, count, 10),
    "first, middle, last (0, 50, 99)": lambda count: np.array([0, (count + 1) // 2, count - 1]),
}
# Clips of the test set, frames per clip, and scored clips.
SMALLEST = ((4, 2, 4), (8, 2, 8), (50, 2, 50))
LARGER = ((1, 8, 1), (4, 3, 4), (8, 5, 8), (4, 16, 4))
PARTIAL = ((8, 2, 6), (50, 2, 6), (50, 2, 16))
Row = dict[str, object]


def study(folder: Path) -> None:
    """Write accuracy.csv, coverage.csv, error.png and ranks.png."""
    check_report_files(folder / "accuracy.csv", ["agreement"], folder / "error.png", folder / "ranks.png")
    check_report_files(folder / "coverage.csv", ["worst_set"])
    scores = read_scores(folder / "scores.csv")
    accuracy = pd.DataFrame(row for metric in METRICS for row in accuracy_rows(scores, metric))
    files.write_csv(folder / "accuracy.csv", accuracy, digits=3)
    plots = {
        "error.png": _plot(accuracy, accuracy["error"], "RMS error of a clip's mean", bottom=0),
        "ranks.png": _plot(accuracy, 100 * accuracy["agreement"], "pairs of methods ranked correctly (%)", top=100.5),
    }
    for name, figure in plots.items():
        files.write_bytes(folder / name, plotting.render_figure(figure, "png"))
    coverage = pd.DataFrame(itertools.chain(_coverage_rows(scores), _limit_rows(scores)))
    files.write_csv(folder / "coverage.csv", coverage.dropna(), digits=3)


def accuracy_rows(scores: pd.DataFrame, metric: str) -> Iterator[Row]:
    """Yield the error and the agreement of ranks for each way to choose frames."""
    rows = scores[(scores["metric"] == metric) & ~scores["set"].isin(["calibration", "uncropped"])]
    clips = [np.stack(list(part["scores"])) for _, part in rows.groupby("clip")]
    for size in (1, 2, 4, 8, 16, 32):
        samples = [orders(clip.shape[1], metric == "ewarp")[:, :size] for clip in clips]
        yield {"metric": metric, "rule": RANDOM, "frames": size, **_accuracy(clips, samples)}
    for rule, choose in HABITS.items():
        samples = [choose(clip.shape[1])[None] for clip in clips]
        yield {"metric": metric, "rule": rule, **_accuracy(clips, samples)}


def _accuracy(clips: list[np.ndarray], samples: list[np.ndarray]) -> Row:
    """Compare sample means with full means; a clip is (methods, frames), and its samples are (draws, size)."""
    errors, agreements = [], []
    for clip, frames in zip(clips, samples, strict=True):
        full, estimates = clip.mean(axis=1, keepdims=True), clip[:, frames].mean(axis=2)
        errors.append(np.mean((estimates - full) ** 2))
        one, other = np.triu_indices(len(clip), 1)
        agrees = np.sign(estimates[one] - estimates[other]) == np.sign(full[one] - full[other])
        agreements += list(agrees[full[one, 0] != full[other, 0]].mean(axis=1))
    return {
        "share": sum(frames.shape[1] for frames in samples) / sum(clip.shape[1] for clip in clips),
        "error": np.sqrt(np.mean(errors)),
        "spread_of_clips": np.std([clip.mean() for clip in clips], ddof=1),
        "agreement": np.mean(agreements),
    }


def _plot(accuracy: pd.DataFrame, values: "pd.Series[float]", label: str, **limit: float) -> Figure:
    rows = pd.DataFrame({"x": 100 * accuracy["share"], "value": values, "series": accuracy["rule"]})
    rows["panel"] = accuracy["metric"].map(METRICS)
    styles = {rule: {"linestyle": "", "markersize": 7} for rule in HABITS}
    figure = charts.line_chart(rows, styles=styles, xscale="log", xlabel="frames scored (%)", ylabel=label)
    ticks = [1, 2, 5, 10, 20, 50]
    for axes in figure.axes:
        axes.set_xticks(ticks, map(str, ticks))
        axes.set_ylim(limit.get("bottom"), limit.get("top"))
    return figure


def _coverage_rows(scores: pd.DataFrame) -> Iterator[Row]:
    for metric in METRICS:
        for kind, groups in populations(scores, metric).items():
            designs = SMALLEST + LARGER + PARTIAL if kind in ("networks", "differences") else SMALLEST
            yield from (_coverage_row(groups, metric, kind, design) for design in designs)
        if uncropped := list(by_method(scores, metric, ["uncropped"]).values()):
            yield from (_coverage_row(uncropped, metric, "uncropped", design) for design in SMALLEST)


def _limit_rows(scores: pd.DataFrame) -> Iterator[Row]:
    """Yield the coverage on scores with peaks that small samples miss."""
    clips = by_method(scores, "psnr")["rlfn"]
    ruined = [np.where(np.arange(len(clip)) == len(clip) // 3, 5.0, clip) for clip in clips]
    cases = (
        ([ruined], "psnr", "ruined frame"),
        ([[with_period(clip, 8, 10) for clip in clips]], "psnr", "strong period"),
        (list(by_method(scores, "ewarp").values()), "unnamed", "warping error with the ordinary bound"),
    )
    for (groups, metric, kind), design in itertools.product(cases, (*SMALLEST, (4, 16, 4))):
        yield _coverage_row(groups, metric, kind, design)


def _coverage_row(groups: list[list[np.ndarray]], metric: str, kind: str, design: tuple[int, int, int]) -> Row:
    sizes = dict(zip(("clips", "frames", "scored_clips"), design, strict=True))
    return {"metric": metric, "kind": kind, **sizes, **measure_coverage(groups, metric, *design)._asdict()}


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, study))
