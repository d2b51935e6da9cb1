"""Measure the run-to-run variation of generated videos, and the error rates of `oasis verify --references`.

    python benchmarks/studies/noise_of_runs.py GENERATED

GENERATED contains the reference videos of FastVideo's tests, whose commit history shows when the pipeline changed
(`CASES`). All pairs of runs of a prompt are compared, with and without injected faults. Without GENERATED, the page and
figure are regenerated from the stored results.

Arguments:
    generated [PATH]     folder with MODEL/PROMPT/RUN.mp4 and videos.csv
    --out PLACE=reports  folder for noise.md, noise.png and results/noise.csv
    --workers N=2        videos to process in parallel
"""

import functools
import itertools
import random
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
from jaxtyping import UInt8
from matplotlib.figure import Figure
from numpy import ndarray
from PIL import Image, ImageFilter
from study_tools import check_report_files, render_page

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files.markdown import markdown_table
from oasis.core.pages import plotting
from oasis.data.video.source import frame_arrays
from oasis.extras.references import noise
from oasis.extras.references.distances import DISTANCE_KINDS, log_distances
from oasis.extras.references.sketch import Sketch, sketch_frames
from oasis.score import intervals
from oasis.score.metrics.psnr import psnr_from_mse

CASES = {
    "Wan2.1-T2V-1.3B/hiker": {"2025-04-11": "first", "2025-04-17": "other VAE algorithm"},
    "Wan2.1-T2V-1.3B/noodles": {
        "2025-04-11": "first",
        "2025-04-17": "other VAE algorithm",
        "2026-01-16": "fewer sampling steps",
    },
    "FastHunyuan/noodles": {
        "2025-04-05": "first",
        "2025-07-25": "another pipeline",
        "2026-01-16": "fewer sampling steps",
    },
}
"""For each prompt, the pipeline versions by the date on which they were introduced."""
CALIBRATION_RUNS = ("Wan2.1-T2V-1.3B/noodles", "other VAE algorithm")
"""The runs on which the test's thresholds were calibrated."""
FAULTY = (
    "Wan2.1-T2V-1.3B/hiker/2025-06-15_1089ab4_gpu_flash_attn.mp4",
    "Wan2.1-T2V-1.3B/noodles/2025-06-26_285a950_A40_flash_attn.mp4",
    "Wan2.1-T2V-1.3B/noodles/2026-01-16_06093a9_L40S_torch_sdpa.mp4",
    "FastHunyuan/noodles/2025-06-26_285a950_L40S_flash_attn.mp4",
)
"""The videos into which faults are injected."""
PUBLISHED = (26, 30)
"""PSNR to the dense video that Sparse VideoGen2 reports for Wan 2.1 and HunyuanVideo (arXiv 2505.18875, abstract)."""
EVERY = 5
"""PSNR is computed on every n-th frame."""
DRAWS = 400
SEED = 45
COUNTS = (2, 3, 4, 6)
"""Numbers of references that are tried."""
KEYS = ["case", "one", "other", "fault"]
Frames = list[UInt8[ndarray, "h w 3"]]


def _blur(frames: Frames) -> Frames:
    return [np.asarray(Image.fromarray(frame).filter(ImageFilter.GaussianBlur(1))) for frame in frames]


def _add(frames: Frames, levels: object) -> Frames:
    return [np.clip(frame.astype(np.int16) + np.asarray(levels), 0, 255).astype(np.uint8) for frame in frames]


def _tile(frames: Frames, levels: int) -> Frames:
    rows, columns = (np.arange(length) // 64 for length in frames[0].shape[:2])
    return _add(frames, ((rows[:, None] + columns) % 2 * 2 - 1)[..., None] * levels)


def _cover(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    height, width = frame.shape[:2]
    frame = frame.copy()
    frame[height // 8 : height // 8 + height // 10, width // 8 : width // 8 + width // 10] = 0
    return frame


FAULTS: dict[str, Callable[[Frames], Frames]] = {
    "blur of 1 pixel": _blur,
    "tiles of 64 pixels, 3 levels lighter and darker": lambda frames: _tile(frames, 3),
    "the same, 1 level": lambda frames: _tile(frames, 1),
    "a dropped frame, the last one twice": lambda frames: [*frames[:22], *frames[23:], frames[-1]],
    "5 levels more red, 5 less blue": lambda frames: _add(frames, (5, 0, -5)),
    "2 levels more red, 2 less blue": lambda frames: _add(frames, (2, 0, -2)),
    "one black frame": lambda frames: [*frames[:22], frames[22] * 0, *frames[23:]],
    "a black corner, 1 % of one frame": lambda frames: [*frames[:22], _cover(frames[22]), *frames[23:]],
}
FAULT_LABELS = {
    "blur of 1 pixel": "Gaussian blur of 1 pixel",
    "tiles of 64 pixels, 3 levels lighter and darker": "64-pixel checkerboard of ±3 levels",
    "the same, 1 level": "64-pixel checkerboard of ±1 level",
    "a dropped frame, the last one twice": "one frame dropped and the last repeated",
    "5 levels more red, 5 less blue": "colour shift: red +5, blue -5 levels",
    "2 levels more red, 2 less blue": "colour shift: red +2, blue -2 levels",
    "a black corner, 1 % of one frame": "black patch over 1 % of one frame",
}
"""Labels for the page; noise.csv stores the keys."""


class DecodedRun(NamedTuple):
    """A decoded run: its sketch, its sketches with injected faults, and a subset of its frames."""

    sketch: Sketch
    faulty: dict[str, Sketch]
    frames: UInt8[ndarray, "few h w 3"]


def write_report(generated: Path | None, out: Path, workers: int) -> None:
    """Compare the runs if a folder is given, and write the results, the page and the figure."""
    rows_path = out / "results" / "noise.csv"
    check_report_files(rows_path, KEYS, out / "noise.md", out / "noise.png")
    if generated:
        rows = pd.concat([compare_runs(case, generated, workers) for case in CASES])
        files.write_csv(rows_path, rows.sort_values(KEYS))
    rows = pd.read_csv(rows_path, keep_default_na=False)
    files.write_text(out / "noise.md", page_text(rows))
    plotting.save_figure(draw_distances(rows), out / "noise.png")
    print(out / "noise.md")


def read_run(path: Path) -> DecodedRun:
    """Read a video, and inject the faults if it is in `FAULTY`."""
    frames = list(frame_arrays(path))
    gets_faults = "/".join(path.parts[-3:]) in FAULTY
    faulty = {name: sketch_frames(inject(frames)) for name, inject in FAULTS.items()} if gets_faults else {}
    return DecodedRun(sketch_frames(frames), faulty, np.stack(frames[::EVERY]))


def compare_runs(case: str, generated: Path, workers: int) -> pd.DataFrame:
    """Return a row for each pair of runs of a prompt, and for each faulty video with the others."""
    paths = sorted((generated / case).glob("*.mp4"))
    with ProcessPoolExecutor(workers) as pool:
        runs = dict(zip([path.stem for path in paths], pool.map(read_run, paths), strict=True))
    rows = []
    for one, other in itertools.combinations(runs, 2):
        mse = np.square(runs[one].frames.astype(np.float32) - runs[other].frames).mean()
        psnr = psnr_from_mse(float(mse), data_range=255)
        rows.append([case, one, other, "", psnr, *log_distances(runs[one].sketch, runs[other].sketch)])
    for one, other in itertools.permutations(runs, 2):
        for fault, sketch in runs[one].faulty.items():
            rows.append([case, one, other, fault, np.nan, *log_distances(sketch, runs[other].sketch)])
    return pd.DataFrame(rows, columns=[*KEYS, "psnr", *DISTANCE_KINDS])


class Prompt:
    """The runs of one prompt, grouped by pipeline version, and all distances between them."""

    def __init__(self, case: str, rows: pd.DataFrame) -> None:
        self.case = case
        rows = rows[rows["case"] == case]
        self.distances: dict[tuple[str, str, str], ndarray] = {}
        self.psnr: dict[tuple[str, str], float] = {}
        for one, other, fault, psnr, *distances in rows[["one", "other", "fault", "psnr", *DISTANCE_KINDS]].itertuples(
            index=False
        ):
            self.distances[one, other, fault] = np.array(distances)
            if not fault:
                self.distances[other, one, fault] = self.distances[one, other, fault]
                self.psnr[one, other] = self.psnr[other, one] = float(psnr)
        self.runs: dict[str, list[str]] = {name: [] for name in CASES[case].values()}
        for run in sorted({*rows["one"], *rows["other"]}):
            self.runs[[name for day, name in CASES[case].items() if day <= run[:10]][-1]].append(run)

    @functools.cache  # noqa: B019, there are few prompts
    def answer(self, references: tuple[str, ...], new: str, fault: str = "") -> str:
        """Return the verdict of `oasis verify` on a run, optionally with an injected fault."""
        among = np.full((len(references), len(references), len(DISTANCE_KINDS)), np.nan)
        for one, other in itertools.permutations(range(len(references)), 2):
            among[one, other] = self.distances[references[one], references[other], ""]
        to = np.array([self.distances[new, candidate, fault] for candidate in references])
        start = noise.default_prior()
        prior = noise.estimate_prior([among], 0, start)
        deviations = noise.score_video(noise.Distances(among, to), prior).deviations.max()
        if deviations > noise.SURE:
            return "changed"
        return (
            "noise"
            if len(references) >= noise.MIN_REFERENCES and deviations <= noise.DOUBTFUL
            else "too few references"
        )

    def shares(self, references: str, new: str, count: int, fault: str = "", only: str = "") -> dict[str, int] | None:
        """Count the verdicts over random draws of references from one pipeline and a new run from another."""
        draw = random.Random(f"{SEED} {self.case} {references} {new} {count} {fault}")
        answers = {"noise": 0, "changed": 0, "too few references": 0}
        candidates = [only] if only else self.runs[new]
        for _ in range(DRAWS):
            run = draw.choice(candidates)
            others = [candidate for candidate in self.runs[references] if candidate != run]
            if len(others) < count:
                return None
            answers[self.answer(tuple(sorted(draw.sample(others, count))), run, fault)] += 1
        return answers


def mean_psnr(prompt: Prompt, one: str, other: str) -> intervals.Mean:
    """Return the mean PSNR between runs of two pipelines, or of one, with its interval over runs."""
    left, right = prompt.runs[one], prompt.runs[other]
    generator = np.random.default_rng(SEED)

    def mean(first: Sequence[str], second: Sequence[str]) -> float:
        return float(
            np.mean([prompt.psnr[pair] for pair in itertools.product(first, second) if pair[0] != pair[1]] or np.nan)
        )

    resampled = []
    for _ in range(500):
        first = generator.choice(left, len(left)).tolist()
        resampled.append(mean(first, first if one == other else generator.choice(right, len(right)).tolist()))
    samples = np.array(resampled)
    return intervals.interval_of_resamples(samples[np.isfinite(samples)], min(len(left), len(right)), mean(left, right))


def page_text(rows: pd.DataFrame) -> str:
    """Return the Markdown page."""
    prompts = [Prompt(case, rows) for case in CASES]
    return render_page(
        Path(__file__).with_suffix(".md.j2"),
        variation=_variation_table(prompts).strip(),
        error_rates=_error_rate_table(prompts).strip(),
        faults=_fault_table(prompts).strip(),
        published=PUBLISHED,
        calibration=CALIBRATION_RUNS,
        every=EVERY,
        draws=DRAWS,
    )


def _variation_table(prompts: Sequence[Prompt]) -> str:
    rows = []
    for prompt in prompts:
        names = list(prompt.runs)
        for one, other in [(name, name) for name in names] + list(itertools.pairwise(names)):
            rows.append(_row_of_psnr(prompt, one, other))
    return markdown_table(["Model/prompt", "Pipeline versions", "Pairs", "Mean PSNR", "Range"], rows, "llrl")


def _row_of_psnr(prompt: Prompt, one: str, other: str) -> list[object]:
    """Return the table's row for the runs of two pipelines, or of one."""
    pairs = {tuple(sorted(pair)) for pair in itertools.product(prompt.runs[one], prompt.runs[other])}
    values = [prompt.psnr[first, second] for first, second in pairs if first != second]
    what = f"same: {one}" if one == other else f"{one} vs. {other}"
    psnr = format(mean_psnr(prompt, one, other), ".1f dB")
    return [prompt.case, what, len(values), psnr, f"{min(values):.1f} to {max(values):.1f}"]


def _error_rate_table(prompts: Sequence[Prompt]) -> str:
    header = ["Pipeline version of the new run", "References", "Changed", "Too few references", "Noise"]
    same = [(prompt, name, name) for prompt in prompts for name in prompt.runs]
    changed = [(prompt, *pair) for prompt in prompts for pair in itertools.pairwise(prompt.runs)]
    changed += [(prompt, other, one) for prompt, one, other in changed]
    rows = [["the same", count, *_ranges(same, count)] for count in COUNTS]
    rows += [["another", count, *_ranges(changed, count)] for count in (2, 3)]
    return markdown_table(header, rows, "lr")


def _ranges(groups: Sequence[tuple[Prompt, str, str]], count: int) -> Iterator[str]:
    """Yield the lowest and the highest share of each verdict, among the groups that have so many references."""
    answers = [shares for prompt, one, other in groups if (shares := prompt.shares(one, other, count))]
    for verdict in ("changed", "too few references", "noise"):
        draws = sorted(shares[verdict] for shares in answers)
        yield " to ".join(dict.fromkeys(f"{number / DRAWS:.1%}" for number in draws[:1] + draws[-1:]))


def _fault_table(prompts: Sequence[Prompt]) -> str:
    videos = [Path(name) for name in FAULTY]
    rows = []
    for fault in FAULTS:
        rows.append([FAULT_LABELS.get(fault, fault), *(_share_caught(prompts, video, fault) for video in videos)])
    return markdown_table(["Fault", *(f"{video.parent} ({video.name[:10]})" for video in videos)], rows, "lr")


def _share_caught(prompts: Sequence[Prompt], video: Path, fault: str) -> str:
    """Return the detection rate of a fault in a video, or "" if its pipeline has too few other runs."""
    prompt = next(candidate for candidate in prompts if candidate.case == str(video.parent))
    pipeline = next(name for name, runs in prompt.runs.items() if video.stem in runs)
    answers = prompt.shares(pipeline, pipeline, 3, fault, video.stem)
    return f"{answers['changed'] / DRAWS:.0%}" if answers else ""


def draw_distances(rows: pd.DataFrame) -> Figure:
    """Plot the PSNR between pairs of runs, within and between pipeline versions."""
    figure = Figure(figsize=(8, 2.6), layout="constrained")
    axes = figure.add_subplot()
    scatter = np.random.default_rng(SEED)
    prompts = [Prompt(case, rows) for case in CASES]
    colours = {"same pipeline": "#0072b2", "different pipeline, VAE algorithm or number of steps": "#d55e00"}
    for position, prompt in enumerate(prompts):
        pipeline = {run: name for name, runs in prompt.runs.items() for run in runs}
        for shift, (label, colour) in zip((-0.17, 0.17), colours.items(), strict=True):
            same = label == "same pipeline"
            values = [
                psnr
                for (one, other), psnr in prompt.psnr.items()
                if one < other and (pipeline[one] == pipeline[other]) == same
            ]
            heights = position + shift + scatter.uniform(-0.11, 0.11, len(values))
            axes.scatter(
                values, heights, s=9, color=colour, alpha=0.6, linewidth=0, label=label if not position else None
            )
    axes.axvspan(*PUBLISHED, color="0.85", zorder=0, label="reported for sparse attention")
    axes.set_yticks(range(len(prompts)), [prompt.case.replace("/", "\n") for prompt in prompts])
    axes.set_ylim(len(prompts) - 0.5, -0.5)
    axes.set_xlabel("PSNR between two dense runs with the same prompt and seed (dB)")
    axes.spines[["top", "right"]].set_visible(False)
    figure.legend(loc="outside upper center", ncols=3, frameon=False, fontsize=8)
    return figure


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, write_report))
