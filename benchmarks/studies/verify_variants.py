"""Compare the tiny model with its variants: other attention kernels, routed heads, bfloat16 and previous weights.

    python benchmarks/studies/verify_variants.py lq/ clean/

The first frames of every video are upscaled and scored, and the verdicts of `oasis verify` are written as a section of
the report on heads; run `oasis study --pages` afterwards to update the combined page. The difference between two
attention kernels serves as the noise floor. An interrupted run resumes.

Arguments:
    lq FOLDER            folder of low-quality videos
    gt FOLDER            ground-truth videos with the same names, 4x as large
    --frames N=5         number of leading frames per video
    --tile TxHxW=17x64x96  tile size, as for `oasis upscale`
    --metrics NAMES=psnr,ssim,lpips  metrics to compare
    --work WORK=runs/variants  folder for videos and scores
    --out OUT=reports/heads/variants  folder for the report section
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pandas as pd
from scripts import run_commands, run_script

from oasis import __version__
from oasis.core import files
from oasis.core.files import tables
from oasis.core.files.manifest import check_result_folder
from oasis.core.pages.sections import SectionFinding, Verdict, write_section
from oasis.score import verdict
from oasis.score.verdict import Comparison

UPSCALE_OPTIONS = {
    "tiny": ("--model", "tiny"),
    "tiny by masks": ("--model", "tiny", "--backend", "masked"),
    "tiny-routed": ("--model", "tiny-routed"),
    "tiny-routed by masks": ("--model", "tiny-routed", "--backend", "masked"),
    "tiny in bfloat16": ("--model", "tiny", "--dtype", "bfloat16"),
    "tiny of 0.1.0": ("--model", "tiny@0a5279bf"),
}
"""The options of `oasis upscale` for each variant."""
PAIRS = (
    ("tiny", "tiny by masks"),
    ("tiny-routed", "tiny-routed by masks"),
    ("tiny", "tiny in bfloat16"),
    ("tiny", "tiny-routed"),
    ("tiny of 0.1.0", "tiny"),
)
"""Base and variant."""
FINDING_VERDICTS: dict[str, Verdict] = {
    "same": "shown",
    "better": "shown",
    "cannot tell": "not shown",
    "worse": "against",
}
"""The verdict on the hypothesis that a variant is as good as its base, for each answer of `oasis verify`."""


def steps_of_variant(
    name: str, lq: Path, gt: Path, frames: int, tile: str, metrics: str, out: Path
) -> Iterator[Sequence[object]]:
    """Yield the commands that upscale and score all videos by one variant."""
    yield "upscale", lq, out / "videos", *UPSCALE_OPTIONS[name], "--frames", frames, "--tile", tile
    score = ("score", out / "videos", gt, "--lq", lq, "--out", out / "scores", "--workers", 1)
    yield *score, "--align", "as-is", "--method", name, "--metrics", metrics, "--frames", f"0:{frames}"


def compare_with_floor(scores: Mapping[str, Path], base: str, name: str) -> Comparison:
    """Compare a variant with its base, using the other kernel as the noise floor unless it is the variant."""
    second = f"{base} by masks"
    again = scores.get(second) if name != second else None
    return verdict.compare_score_files(scores[base], scores[name], again, names=(base, name), margins={})


def verdict_rows(comparisons: Iterable[Comparison]) -> Iterator[dict[str, Any]]:
    """Yield the verdict for each metric, with the options of the base and the variant."""
    for comparison in comparisons:
        options = {
            "base": " ".join(UPSCALE_OPTIONS[comparison.base]),
            "variant": " ".join(UPSCALE_OPTIONS[comparison.fast]),
        }
        yield from (options | verdict_row for verdict_row in comparison.record()["measures"])


def finding_of(comparison: Comparison) -> SectionFinding:
    """Return the overall verdict, followed by those of the metrics."""
    text = ". ".join(reversed(list(comparison.lines())))
    return SectionFinding(f"{text[0].upper()}{text[1:]}.", FINDING_VERDICTS[comparison.answer])


def verify_variants(lq: Path, gt: Path, frames: int, tile: str, metrics: str, work: Path, out: Path) -> None:
    check_result_folder(out, "verify", "verdicts.csv")
    folders = {name: work / name.replace(" ", "-") for name in UPSCALE_OPTIONS}
    for name, folder in folders.items():
        run_commands(steps_of_variant(name, lq, gt, frames, tile, metrics, folder))
    scores = {name: folder / "scores" / "scores.csv" for name, folder in folders.items()}
    comparisons = [compare_with_floor(scores, base, name) for base, name in PAIRS]
    clips = sorted({row.clip for row in tables.read_rows(scores["tiny"], tables.Score)[0]})
    out.mkdir(parents=True, exist_ok=True)
    files.write_csv(out / "verdicts.csv", pd.DataFrame(verdict_rows(comparisons)))
    findings = [finding_of(comparison) for comparison in comparisons]
    record = {"oasis": __version__, "frames": frames, "tile": tile, "clips": clips}
    write_section(out, "variants", findings, {}, record, trained=True)
    print("\n".join(["", *map(str, comparisons), str(out / "index.html")]))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, verify_variants))
