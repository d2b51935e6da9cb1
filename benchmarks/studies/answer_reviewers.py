"""Answer three questions of the OASIS paper's reviewers at small scale: window size, per-clip routing, content type.

    python benchmarks/studies/answer_reviewers.py CLEAN --heads TRAINING_LQ

Centre crops of the videos in CLEAN are degraded with damage in groups of frames. All routings use half of the dense
attention FLOPs, and are evaluated by their PSNR to the dense output. Without CLEAN, the figures are redrawn from the
stored results.

Arguments:
    clean [FOLDER]      ground-truth videos
    --heads FOLDER      low-quality training videos, on which heads are profiled
    --model MODEL=tiny  an OASIS model
    --out PLACE=reports  folder for results/questions.csv and paper-questions/
"""

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
import torch
from study_tools import check_report_files

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.pages import charts, plotting
from oasis.data import clips
from oasis.data.clips import find_clips
from oasis.data.video import pixels
from oasis.data.video.reading import read_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.heads import models
from oasis.heads.head_effect import EffectMeter
from oasis.heads.models.description import local_head_patterns
from oasis.heads.probe import measure_heads
from oasis.routing import decide
from oasis.routing.heads import parse_local_patterns
from oasis.routing.rules import Rule
from oasis.score import intervals
from oasis.score.metrics.flow import dis_flow
from oasis.train.ablation.quality import degrade_videos

WINDOWS = ("window-3x5x5", "window-1x5x5", "window-3x3x3", "window-5x5", "window-8x8", "sliding-r1x2x2")
PAPER = WINDOWS[0]
RATIO = 0.5
FRAMES, SEEDS = 17, 3
FIXED, PER_CLIP, RANDOM = "one routing for all", "a routing for this clip", "heads chosen by chance"
LABELS = {FIXED: "fixed routing", PER_CLIP: "per-clip routing", RANDOM: "random routing"}
"""Figure labels for the arms; questions.csv stores the keys."""
TEXT = ("teddy_text_jacket", "vid4_calendar")
PLANTS = ("bear", "juggle_720p", "paragliding", "paragliding-launch", "vid4_foliage")
"""Videos with much text and with many plants, model-labelled from one frame each."""


def motion_of(frames: np.ndarray) -> float:
    """Return the mean optical flow magnitude between consecutive frames, in ground-truth pixels."""
    grey = [pixels.rgb_to_grey(frame) for frame in frames]
    pairs = zip(grey[:-1:4], grey[1::4], strict=False)
    return float(np.mean([np.linalg.norm(dis_flow(*pair), axis=-1).mean() for pair in pairs]))


def answer_questions(model: str, clean: Path, training: Path) -> Iterator[dict[str, object]]:
    """Yield the rows of all questions."""
    adapter = models.load(model)
    patterns = parse_local_patterns(("frame", *WINDOWS))
    videos = clips.find_clips(training)
    frames = [(name, read_clip(path).frames[:FRAMES, :, :32, :48]) for name, path in videos.items()]
    heads = measure_heads(adapter, frames, patterns, queries=8).heads
    fixed = {name: route(heads, ("frame", name), "budget") for name in WINDOWS}
    random_routings = [route(heads, ("frame", PAPER), "random-within", seed=seed) for seed in range(SEEDS)]
    for clip in degrade_videos(find_clips(clean), ["uneven"], FRAMES):
        clip_heads = measure_heads(adapter, [(clip.name, clip.lq)], patterns[:2], queries=8).heads
        arms = [
            *(("window", name, None, table) for name, table in fixed.items()),
            ("clip", FIXED, None, fixed[PAPER]),
            ("clip", PER_CLIP, None, route(clip_heads, ("frame", PAPER), "budget")),
            *(("clip", RANDOM, seed, table) for seed, table in enumerate(random_routings)),
        ]
        motion = round(motion_of(clip.gt), 3)
        with torch.inference_mode():
            meter = EffectMeter(adapter.dense(clip.lq), frames_to_tensor(clip.gt))
            for question, arm, seed, table in arms:
                effect = meter.effect_of(local_head_patterns(table))
                labels = {"question": question, "arm": arm, "seed": seed, "clip": clip.name, "motion": motion}
                yield labels | {"ratio": table.ratio, "heads": table.spread, "psnr_to_dense": effect["psnr_to_dense"]}


def route(heads: pd.DataFrame, patterns: Sequence[str], rule: str, **more: int) -> decide.RoutingTable:
    """Return a routing at half of the dense cost, from the statistics of these patterns."""
    part = heads[heads["pattern"].isin(patterns)]
    return decide.route_heads(part, Rule(name=rule, parameters={**more, "ratio": RATIO}), heads_csv_sha256="")


def draw(rows: pd.DataFrame, out: Path) -> list[Path]:
    """Draw one figure per question, and return the paths."""
    by_clip = rows.groupby(["question", "arm", "clip", "motion"], as_index=False)["psnr_to_dense"].mean()
    windows = _relative_to(by_clip[by_clip["question"] == "window"], PAPER)
    single = _relative_to(by_clip[by_clip["question"] == "clip"], FIXED)
    fixed = by_clip[(by_clip["question"] == "clip") & (by_clip["arm"] != PER_CLIP)]
    still, moving = fixed["motion"] <= fixed["motion"].median(), fixed["motion"] > fixed["motion"].median()
    groups = {"text": fixed["clip"].isin(TEXT), "plants": fixed["clip"].isin(PLANTS), "slow": still, "fast": moving}
    kinds = pd.concat([fixed[chosen].assign(row=name) for name, chosen in groups.items()])
    label, gain = "PSNR to the dense output (dB)", "difference in PSNR to the dense output (dB)"
    figures = {
        "windows": partial(
            charts.interval_dots, _means(windows), title=f"Other windows, relative to {PAPER}", xlabel=gain
        ),
        "single-clips": partial(charts.interval_dots, _means(single), title="Relative to a fixed routing", xlabel=gain),
        "kinds": partial(
            charts.interval_dots,
            _means(kinds.assign(series=kinds["arm"].replace(LABELS), value=kinds["psnr_to_dense"])),
            title="Fidelity by content type",
            zero=False,
            xlabel=label,
        ),
    }
    out.mkdir(parents=True, exist_ok=True)
    return plotting.write_figures(out, figures)


def _relative_to(rows: pd.DataFrame, reference: str) -> pd.DataFrame:
    base = rows[rows["arm"] == reference].set_index("clip")["psnr_to_dense"]
    others = rows[rows["arm"] != reference]
    return others.assign(row=others["arm"].replace(LABELS), value=others["psnr_to_dense"] - others["clip"].map(base))


def _means(rows: pd.DataFrame) -> pd.DataFrame:
    """Return the mean over clips of each row and series, with its interval."""
    by_row = rows.groupby([name for name in ("row", "series") if name in rows], sort=False)[["clip", "value"]]
    means = by_row.apply(
        lambda part: pd.Series(intervals.mean_with_interval(part.set_index("clip")["value"])._asdict())
    )
    return means.reset_index()


def answer_reviewers(clean: Path | None, heads: Path | None, model: str, out: Path) -> None:
    path = out / "results" / "questions.csv"
    check_report_files(path, ["question", "arm", "psnr_to_dense"])
    if clean:
        if not heads:
            raise ValueError("CLEAN needs --heads, a folder of other videos on which the heads are profiled")
        rows = pd.DataFrame(answer_questions(model, clean, heads))
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_csv(path, rows.round({"psnr_to_dense": 3, "ratio": 4}))
    rows = pd.read_csv(path)
    by_clip = rows.groupby(["question", "arm", "clip"])["psnr_to_dense"].mean()
    print(by_clip.groupby(["question", "arm"]).agg(["mean", "min", "max", "count"]).to_string(float_format="%.2f"))
    print(*draw(rows, out / "paper-questions"), sep="\n")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, answer_reviewers))
