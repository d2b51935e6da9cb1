"""Run published methods on public test sets, and compare their scores with the reported ones.

    python benchmarks/studies/reproduce.py basicvsr-vimeo90k-bi vid4-bi

Without arguments, every method with a reported score is run. Each step, starting with the download, is an `oasis`
command that is printed before it runs, and an interrupted run resumes. To score frames that the authors published, put
them in WORK/authors/METHOD.

Arguments:
    method [METHOD]    a model of `oasis upscale --model`, or a folder in WORK/authors
    dataset [DATASET]  a test set of `oasis datasets list`, such as vid4-bi
    --gt PLACE         ground truth of the test set (default: download it with `oasis fetch`)
    --metrics NAMES=leaderboard  metrics to compute in addition to the reported ones
    --work PLACE=runs/reproduce  folder for clips, outputs and scores
    --out PLACE        folder for reproduced.md and results/ (default: the same as --work)
"""

import sys
from collections.abc import Iterator
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import NamedTuple

from study_tools import run_commands

from oasis.cli.options import check_result_file
from oasis.cli.programs import run_script
from oasis.core import files
from oasis.core.files import records, tables
from oasis.core.files.markdown import markdown_table
from oasis.data import cards, weights
from oasis.score import summary

MODELS = {"oasis-tiny-dense": "tiny"}
"""The `oasis upscale --model` names of methods that have another name in score files."""


ALIGN = {"vid4-real": "as-is"}
"""Alignment policy by dataset. Strong noise and blur reduce contrast, which the alignment check would reject."""


class ReportedRow(NamedTuple):
    """A row of a published table: its `values` as reported, by metric name, and a `note` on why ours may differ."""

    method: str
    dataset: str
    values: dict[str, str]
    source: str
    note: str = ""


REPORTED = (
    ReportedRow(
        "bicubic",
        "vid4-bi",
        {"psnr@y": "23.78", "ssim@y": "0.6347"},
        "lists of published results; the original source was not checked",
    ),
    ReportedRow("basicvsr-vimeo90k-bi", "vid4-bi", {"psnr@y": "27.24", "ssim@y": "0.8251"}, "arXiv 2012.02181"),
    ReportedRow("basicvsr-vimeo90k-bd", "vid4-bd", {"psnr@y": "27.96", "ssim@y": "0.8553"}, "arXiv 2012.02181"),
    ReportedRow(
        "basicvsr-reds4",
        "vid4-bi",
        {"psnr@y": "27.2694", "ssim@y": "0.8318"},
        "mmagic 0a560bb, configs/basicvsr",
        "mmagic reports this for weights that it trained itself",
    ),
    ReportedRow(
        "duf-52l",
        "vid4",
        {"psnr@y-crop8": "27.33", "ssim@y-crop8": "0.8319"},
        "Jo et al., CVPR 2018; frames: yhjo09/VSR-DUF, results/52L",
        "cause unknown",
    ),
)


TITLE = "# Reproduction of reported results"


def reproduce(
    method: str | None, dataset: str | None, gt: Path | None, metrics: str, work: Path, out: Path | None
) -> int:
    """Run the requested methods, and write the table of all results so far."""
    out = out or work
    pairs = [(row.method, row.dataset) for row in REPORTED if method in (None, row.method)]
    if method and dataset:
        pairs = [(method, dataset)]
    if not pairs:
        raise ValueError(f"No reported score is known for {method!r}. Pass a test set, such as vid4-bi, after it.")
    files.check_overwrite([out / "reproduced.md"], may_replace=lambda path: records.read_text(path).startswith(TITLE))
    failed = []
    for pair in pairs:
        try:
            _run_method(*pair, gt, metrics, work, out / "results")
        except SystemExit:
            failed.append("{} on {}: not measured, see above".format(*pair))
    files.write_text(out / "reproduced.md", "\n".join(table_lines(out / "results")) + "\n")
    print(out / "reproduced.md")
    for failure in failed:
        print(failure, file=sys.stderr)
    return int(bool(failed))


def _run_method(method: str, dataset: str, gt: Path | None, more_metrics: str, work: Path, results: Path) -> None:
    """Fetch, prepare, upscale and score, and copy the scores into `results`."""
    inputs, outputs, scores = (work / dataset / name for name in ("lq", f"outputs/{method}", f"scores/{method}"))
    reported = [name for row in REPORTED if (row.method, row.dataset) == (method, dataset) for name in row.values]
    metrics, gt_args = ",".join([*reported, more_metrics]), ["--gt", gt] if gt else []
    policy = ["--align", ALIGN[dataset]] if dataset in ALIGN else []
    score = ["score", "--dataset", dataset, *gt_args, "--method", method, "--out", scores]
    score += ["--metrics", metrics, *policy]
    steps: list[list[object]] = [["fetch", *metrics.split(","), *([] if gt else [cards.ground_truth_name(dataset)])]]
    authors, source = work / "authors" / method, "authors"
    if authors.is_dir():
        steps += [[*score, "--outputs", authors]]
    else:
        source = "measured"
        outputs.parent.mkdir(parents=True, exist_ok=True)
        steps += [["fetch", method]] if method in weights.WEIGHTS else []
        steps += [["datasets", "prepare", dataset, work / dataset, *gt_args]]
        steps += [["upscale", inputs, outputs, "--model", MODELS.get(method, method)]]
        steps += [[*score, "--outputs", outputs, "--lq", inputs]]
    run_commands(steps)
    path = results / source / f"{method}-{dataset}.csv"
    path.parent.mkdir(parents=True, exist_ok=True)
    check_result_file(path, partial(tables.read_rows, row_type=tables.Score))
    files.write_text(path, (scores / "scores.csv").read_text(encoding="utf-8"))


def table_lines(folder: Path) -> Iterator[str]:
    """Yield a Markdown page that compares the reported values with the measured means."""
    yield from (TITLE, "")
    yield (
        "*Measured* is the mean over clips, scored with this code. It matches in *every digit* if it rounds to the "
        "reported value. Generated by `benchmarks/studies/reproduce.py`."
    )
    yield ""
    header = ["Method", "Dataset", "Metric", "Reported", "Measured", "Match", "Source"]
    yield from markdown_table(header, _table_rows(folder), "lllrrl").splitlines()


def _table_rows(folder: Path) -> Iterator[list[str]]:
    for row in REPORTED:
        scores = [
            score
            for path in folder.glob(f"*/{row.method}-{row.dataset}.csv")
            for score in tables.read_rows(path, tables.Score)[0]
        ]
        means = {mean.measure: mean.mean for mean in summary.metric_means(scores)}
        for name, reported in row.values.items():
            mean = means.get(name)
            comparison = "not run" if mean is None else compare_with_reported(reported, mean, row.note)
            measured = "" if mean is None else f"{mean:.4f}"
            yield [row.method, row.dataset, f"`{name}`", reported, measured, comparison, row.source]


def compare_with_reported(reported: str, mean: float, note: str) -> str:
    """Say whether the mean, rounded like the reported value, equals it, or else by how much it differs."""
    difference = Decimal(mean).quantize(Decimal(reported)) - Decimal(reported)
    if not difference:
        return "every digit"
    return f"differs by {difference:+}" + (f": {note}" if note else "")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, reproduce))
