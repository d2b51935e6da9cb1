"""A folder of reports with every kind of row and names that try to break out of a page."""

from collections.abc import Iterator
from pathlib import Path

import board_rows
import numpy as np
import pandas as pd
from PIL import Image

from oasis.benchmark.leaderboard import datasets as cards
from oasis.benchmark.leaderboard import rows as board
from oasis.core.files import tables
from oasis.core.files.tables import Routing, Score, Timing
from oasis.score import registry

ROOT = Path(__file__).parents[3]
HOSTILE = '<img src=x onerror="window.hacked=1">'
METHODS = ("bicubic", "STAR", "tiny-routed", "tiny-dense", HOSTILE)
DATASETS = {"udm10": None, "toy's <set>": ("a", "b <i>", "c&d", "e", "f", "g")}
NAMES = ("psnr@rgb", "ssim@rgb", "lpips@alex")


def write_reports(folder: Path) -> None:
    """Write score files, cards, timings, routings and reported numbers; one method has a failed clip."""
    for name in ("reported", "timings", "routings"):
        (folder / "results" / name).mkdir(parents=True)
    publication = {"venue": "CVPR <2025>", "link": "https://example.org/?a=1&b=2"}
    for number, method in enumerate(METHODS):
        title = method.title() if method != HOSTILE else HOSTILE
        board_rows.card(folder, method, title=title, parameters=10**number if number else None, **publication)
        for index, dataset in enumerate(DATASETS):
            kind = "others" if method == "tiny-dense" else "measured"
            rows = list(_scores(number, dataset))
            board_rows.scores(folder, f"{number}-{index}.csv", rows, kind=kind, fingerprint={"machine": "<b>fast</b>"})
    reported = ROOT / "reports" / "results" / "reported"
    published = pd.read_csv(reported / "published.csv", dtype=str, keep_default_na=False)
    first_datasets = published[published["dataset"] == published.groupby("source")["dataset"].transform("first")]
    first_datasets.to_csv(folder / "results" / "reported" / "published.csv", index=False)
    efficiency = (reported / "efficiency.csv").read_text(encoding="utf-8").splitlines(keepends=True)
    one_table = [line for line in efficiency if line.startswith("method,") or "DOVE supplementary" in line]
    (folder / "results" / "reported" / "efficiency.csv").write_text("".join(one_table), encoding="utf-8")
    timings = [board_rows.timing(method, "8x64x96", 0.01 * 3**index, frames=8) for index, method in enumerate(METHODS)]
    tables.write_rows(folder / "results" / "timings" / "cpu.csv", Timing, timings, {"processor": "a CPU"})
    result = [
        Routing(
            model="tiny",
            rule=rule,
            control=control,
            heads="G=1,F=2",
            attention_flops_ratio=flops,
            kl_total=kl,
            seconds_ratio=seconds,
            measure="psnr@rgb",
            quality=quality,
            quality_dense=28.0,
            clips=6,
        )
        for rule, control, flops, kl, seconds, quality in (
            ("dense", 0, 1.0, 0.0, 1.0, 28.0),
            ("threshold:tau=0.5", 0, 0.6, 5.0, 0.8, 27.9),
            ("random:seed=0", 1, 0.6, 20.0, 0.8, 27.0),
        )
    ]
    tables.write_rows(folder / "results" / "routings" / "tiny.csv", Routing, result, {})


def _scores(number: int, dataset: str) -> Iterator[Score]:
    clips = DATASETS[dataset] or cards.clip_names(dataset)
    for index, clip in enumerate(clips):
        for metric in NAMES:
            failed = METHODS[number] == "STAR" and dataset != "udm10" and index == 1 and metric == "ssim@rgb"
            step = {"psnr@rgb": 1.0, "ssim@rgb": 0.02, "lpips@alex": -0.02}[metric]
            yield board_rows.score(
                method=METHODS[number],
                dataset=dataset,
                clip=clip,
                measure=metric,
                version=registry.find(metric).version,
                status="failed" if failed else "ok",
                value=0.5 + 25 * (step == 1.0) + step * (number + index % 4),
                frames=8,
                reference_sha256=f"{index:064x}",
                reason="<script>window.hacked=2</script> is broken" if failed else "",
            )


def write_frames(folder: Path) -> None:
    """Write two clips with frames and x-t slices of three methods, one with a hostile name."""
    for clip in ("archwall", "b <i>"):
        (folder / "udm10" / clip).mkdir(parents=True)
        for number, method in enumerate(("bicubic", "STAR", '<b>x"&#')):
            y, x = np.mgrid[:90, :160]
            image = np.stack([x + 30 * number, 2 * y, 255 * ((x // 8 + y // 8) % 2)], axis=-1).astype(np.uint8)
            Image.fromarray(image).save(folder / "udm10" / clip / f"{method}.png")
            Image.fromarray(image[:24]).save(folder / "udm10" / clip / f"{method}-xt.png")


def load(folder: Path) -> board.Rows:
    return board.load(folder / "results", folder / "methods")
