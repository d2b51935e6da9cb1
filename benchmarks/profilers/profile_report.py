"""Measure the time and memory of a report with a million rows: 100 methods, 10 datasets, 100 clips, 10 metrics.

The rows are synthetic.

Arguments:
    --methods N=100  number of methods
    --datasets N=10  number of datasets
    --clips N=100    clips per dataset
"""

import resource
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import yaml
from scripts import run_script

from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.site import write_site
from oasis.benchmark.leaderboard.writing import write_tables
from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.score import registry

METRICS = [
    "psnr@rgb",
    "psnr@y",
    "ssim@rgb",
    "ssim@y",
    "lpips@alex",
    "dists@pyiqa",
    "ewarp@dis-full-occ-x1000",
    "ewarp_excess@dis-full-occ-x1000",
    "sharpness@laplacian",
    "boundary@cut",
]


def write_rows(root: Path, methods: int, datasets: int, clips: int) -> None:
    """Write score files and cards of methods that differ a little, over clips that differ a lot."""
    (root / "results" / "measured").mkdir(parents=True)
    (root / "methods").mkdir()
    clip_values = np.random.default_rng(0).random((datasets, clips, len(METRICS)))
    for method in range(methods):
        name = f"method-{method:03d}"
        card = {
            "name": name,
            "title": f"Method {method}",
            "venue": "",
            "link": "",
            "parameters": method,
            "kind": "published",
            "ran_by": "nobody: the rows are synthetic",
            "note": "",
        }
        (root / "methods" / f"{name}.yaml").write_text(yaml.safe_dump(card), encoding="utf-8")
        for dataset in range(datasets):
            noise = np.random.default_rng((method, dataset)).random((clips, len(METRICS)))
            values = 0.8 * clip_values[dataset] + 0.1 * noise + 0.1 * method / methods
            path, dataset_name = root / "results" / "measured" / f"{name}-set-{dataset}.csv", f"set-{dataset}"
            tables.write_rows(
                path, Score, _score_rows(name, dataset_name, values), {"method": name, "dataset": dataset_name}
            )


def _score_rows(method: str, dataset: str, values: np.ndarray) -> list[Score]:
    return [
        Score(
            method=method,
            dataset=dataset,
            clip=f"{clip:03d}",
            measure=metric,
            version=registry.find(metric).version,
            status="ok",
            value=float(values[clip, column]),
            frames=32,
            align="none",
            output_sha256=f"{hash((method, dataset, clip)) & (2**64 - 1):064x}",
            reference_sha256=f"{clip:064x}",
            reason="",
        )
        for clip in range(values.shape[0])
        for column, metric in enumerate(METRICS)
    ]


def run_and_report_time(name: str, work: Callable[[], Any]) -> Any:
    """Run `work`, print how long it took and the most memory that the process had until then, and return its result."""
    start, cpu = time.perf_counter(), time.process_time()
    result = work()
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    print(f"{name:12} {time.perf_counter() - start:7.1f} s, {time.process_time() - cpu:7.1f} s of CPU, {peak:7.0f} MiB")
    return result


def profile_report(methods: int, datasets: int, clips: int, use: Callable[[Path], None] = lambda folder: None) -> None:
    """Make a report and say how long each step took; `use` then gets its folder."""
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        write_rows(root, methods, datasets, clips)
        print(f"{methods * datasets * clips * len(METRICS)} rows in {methods * datasets} files")
        start = time.perf_counter()
        loaded = run_and_report_time("load", lambda: rows.load(root / "results", root / "methods"))
        run_and_report_time("summary", lambda: loaded.summary)
        run_and_report_time("comparisons", lambda: loaded.comparisons)
        run_and_report_time("board", lambda: write_tables(loaded, root))
        written = run_and_report_time("page", lambda: write_site(loaded, root, root / "frames", root))
        print(f"total {time.perf_counter() - start:.1f} s")
        size, index = sum(path.stat().st_size for path in written), (root / "index.html").stat().st_size
        print(f"{len(written)} files, {size / 2**20:.0f} MiB; index.html {index / 2**20:.1f} MiB")
        use(root)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_report))
