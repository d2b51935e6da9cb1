"""Score outputs of published methods from project pages, first without an alignment policy, then with one.

The clips are web encodes (H.264, some cropped or resized by the page): good for testing the harness, not for
reproducing papers.

Arguments:
    --out OUT.csv=reports/results/peers.csv  table to write
    [required]
    --data FOLDER  folder of the cases: CASE/METHOD.mp4
"""

import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pandas as pd

from oasis.cli.options import check_result_file
from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files import cells, tables
from oasis.score.registry import find
from oasis.score.request import ScoreRequest
from oasis.score.scoring import score_method

FULL_REFERENCE = "psnr@rgb,psnr@y,ssim@rgb,ssim@y,sharpness@laplacian,ewarp_excess@dis-full-occ-x1000"
NO_REFERENCE = "sharpness@laplacian,ewarp@dis-output-full-occ-x1000,colour@shift,colour@drift"
# Case: reference, whether it is ground truth, native size, and the policy of each method that needs one.
CASES: dict[str, tuple[str, bool, str, dict[str, str]]] = {
    "reds4_015": ("gt.mp4", True, "1280x720", {"bicubic": "as-is"}),
    "vid4_calendar": ("gt.mkv", True, "720x576", {}),
    "vimeo7_data2": ("gt.mp4", True, "448x256", {}),
    "udm10_003": (
        "OASIS-page-LQ.mp4",
        False,
        "1272x720",
        {
            "OASIS-page-SeedVR": "crop:left=0,top=0,width=1264,height=720",
            "OASIS-page-SeedVR2": "crop:left=0,top=0,width=1264,height=720",
            "OASIS-page-OASIS": "crop:left=0,top=0,width=1264,height=720",
            "OASIS-page-VEnhancer": "unregistered",
            "StreamDiffVSR": "resize:width=1272,height=720",
            "bicubic": "resize:width=1272,height=720;as-is",
        },
    ),
    "spmcs_hitachi": (
        "input.mp4",
        False,
        "960x540",
        {
            "FlashVSR-Full": "crop:left=32,top=14,width=896,height=512",
            "SeedVR2-7B": "crop:left=0,top=6,width=960,height=528",
        },
    ),
    "oasis_real_2": ("input.mp4", False, "1024x512", {}),
}
CARD = """name: peers
title: one clip of a project page
aliases: []
task: synthetic
has_gt: true
scale: 1
clips: {{names: [{clip}], count: 1, frames: null, total_frames: null}}
frame_name: null
hr_size: {size}
lr_size: null
layouts: []
lq_recipe: as the project page shows it
recipes: {{}}
source: shared test data
licence: not stated
protocol_classic: {{}}
anchors: []
traps: []
sha256: {{}}
uncertain: [licence]
"""


COLUMNS = ("case", "method", "measure", "without_policy", "policy", "value", "status", "reason")


def score_peers(out: Path, data: Path) -> None:
    """Score every method of every case twice, and write one table."""
    check_result_file(out, partial(pd.read_csv, usecols=COLUMNS))
    rows = [row for case in CASES for row in _score_case(data / case)]
    out.parent.mkdir(parents=True, exist_ok=True)
    files.write_text(out, cells.csv_of_rows(COLUMNS, rows))
    print(out)


def _score_case(folder: Path) -> Iterator[tuple[str, ...]]:
    reference, *_ = CASES[folder.name]
    for path in sorted(folder.iterdir()):
        if path.name in (reference, "input.mp4", "gt.mp4", "gt.mkv"):
            continue
        strict_rows, aligned_rows = _score_without_and_with_policy(path)
        rejected = {row.measure for row in strict_rows if row.status != "ok"}
        for row in aligned_rows:
            value = "" if row.value is None else f"{row.value:.{find(row.measure).digits}f}"
            verdict = "refused" if row.measure in rejected else "scored"
            yield folder.name, path.stem, row.measure, verdict, row.align, value, row.status, row.reason
        print(
            f"{folder.name} {path.stem}: {strict_rows[0].status} -> {aligned_rows[0].status}",
            strict_rows[0].reason[:150],
            flush=True,
        )


def _score_without_and_with_policy(output: Path) -> tuple[list[tables.Score], list[tables.Score]]:
    """Return the rows of CASE/METHOD.mp4 twice, as the one clip of a dataset."""
    case = output.parent.name
    reference, has_gt, size, policies = CASES[case]
    with tempfile.TemporaryDirectory() as name:
        root = Path(name)
        for part, source in (("outputs", output), ("reference", output.parent / reference)):
            (root / part).mkdir()
            (root / part / f"{case}{source.suffix}").symlink_to(source.resolve())
        (root / "card.yaml").write_text(CARD.format(clip=case, size=size))
        strict_rows = _score(root, has_gt, "none")
        aligned_rows = _score(root, has_gt, policies[output.stem]) if output.stem in policies else strict_rows
    return strict_rows, aligned_rows


def _score(root: Path, has_gt: bool, policy: str) -> list[tables.Score]:
    reference = root / "reference"
    request = ScoreRequest(
        outputs=root / "outputs",
        dataset=str(root / "card.yaml"),
        metrics=FULL_REFERENCE if has_gt else NO_REFERENCE,
        align=policy,
        method="peer",
        gt=reference if has_gt else None,
        lq=None if has_gt else reference,
    )
    return list(score_method(request, root / f"out-{policy[:4]}").scores)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, score_peers))
