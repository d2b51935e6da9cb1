"""`oasis verify --references`: regression test of generated videos against known-good runs, without torch."""

import argparse
import json
import math
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from oasis.core.files.markdown import markdown_table
from oasis.core.pages.escaping import escape_markdown
from oasis.core.progress import logger
from oasis.core.runs.default_folders import default_folder
from oasis.errors import UserError
from oasis.extras.references import arrays, faults, figure, regression, runs
from oasis.extras.references.distances import DISTANCE_KINDS, DistanceKind
from oasis.extras.references.regression import Report, SketchedPrompt
from oasis.extras.references.runs import Prompt
from oasis.extras.references.sketch import Sketch
from oasis.score.devices import choose_device

FIGURE = "changed.png"
"""The file in the folder of results that shows where changes begin."""
INCOMPATIBLE_ARGUMENTS = ("lead", "second", "gt", "again", "arm", "margin", "plan", "align", "names")
"""Arguments of `oasis verify` that cannot be combined with --references."""


def verify_references(args: argparse.Namespace) -> int:
    """Print the result for each prompt and the overall answer, and return the exit status."""
    if args.first is None and not args.faults:
        raise UserError("the new videos are missing; run: oasis verify --references REFERENCES NEW")
    for name in INCOMPATIBLE_ARGUMENTS:
        if getattr(args, name):
            option = f"a second path ({args.second})" if name == "second" else f"--{name}"
            raise UserError(f"--references compares new videos only with known-good runs; leave out {option}")
    if args.faults and args.metrics:
        raise UserError("--faults uses the built-in distances of the regression test; leave out --metrics")
    prompts = runs.find_prompts(args.references, args.first) if args.first else runs.hold_out(args.references)
    with ThreadPoolExecutor(args.workers) as pool:  # decoders and NumPy let threads run side by side
        sketched = list(pool.map(regression.read_prompt, prompts))
    if args.faults:
        return _try_faults(args, prompts, sketched)
    report = regression.evaluate_prompts(sketched, _distance_kinds(args, prompts, sketched))
    _print_report(args, report, _write_figure(args, prompts, sketched, report))
    return report.status


def _print_report(args: argparse.Namespace, report: Report, figure_path: Path | None) -> None:
    for finding in report.findings:
        for note in finding.notes:
            logger.info(f"note: {finding.prompt}: {note}")
    if args.json:
        record = {
            "answer": report.answer,
            "status": report.status,
            "text": str(report),
            "picture": figure_path and str(figure_path),
            "prompts": [finding.record() for finding in report.findings],
        }
        print(json.dumps(record, indent=1))
    elif args.markdown:
        print(_markdown(report))
    else:
        print("\n".join(map(str, report.findings)))
        if figure_path:
            print(figure_path)
        print(report)


def _try_faults(args: argparse.Namespace, prompts: Sequence[Prompt], sketched: Sequence[SketchedPrompt]) -> int:
    """Print which injected faults are detected. Returns 2 if a video fails even without a fault."""

    def try_faults(prompt: Prompt, checked: SketchedPrompt) -> faults.Trial:
        others = [other for other in sketched if other is not checked]
        return faults.try_faults(checked, prompt.new, str(prompt.new), others)

    with ThreadPoolExecutor(args.workers) as pool:
        trials = list(pool.map(try_faults, prompts, sketched))
    status = 0 if all(trial.answers for trial in trials) else 2
    if args.json:
        print(json.dumps({"status": status, "prompts": [trial.record() for trial in trials]}, indent=1))
    elif args.markdown:
        print(_markdown_of_faults(trials))
    else:
        print("\n".join(line for trial in trials for line in trial.lines()))
    return status


def _markdown_of_faults(trials: Sequence[faults.Trial]) -> str:
    rows = [[*map(escape_markdown, (trial.good.prompt, *row))] for trial in trials for row in trial.rows()]
    table = markdown_table(["Prompt", "Fault", "Caught", "Asks for more references", "Missed"], rows)
    return "\n\n".join([table, *(escape_markdown(str(trial)) for trial in trials)])


def _distance_kinds(
    args: argparse.Namespace, prompts: Sequence[Prompt], sketched: Sequence[SketchedPrompt]
) -> dict[str, DistanceKind]:
    """Return the distances used to compare videos: the built-in ones, plus those of --metrics."""
    if not args.metrics:
        return DISTANCE_KINDS
    from oasis.score.metrics.perceptual import distances_between_files  # imports torch

    paths: dict[str, Path] = {}
    lengths: dict[Path, int] = {}
    for prompt, checked in zip(prompts, sketched, strict=True):
        for path, run in zip((*prompt.references, prompt.new), (*checked.references, checked.new), strict=True):
            if run.latent or path.name.endswith(runs.SKETCH) or path.suffix.lower() in arrays.SUFFIXES:
                raise UserError(f"--metrics {args.metrics}: {path} is not a video; these metrics need videos or images")
            paths[run.sha256] = path
            lengths[path] = run.shape[0]
    kinds = dict(DISTANCE_KINDS)
    for name, distance in distances_between_files(args.metrics, lengths, choose_device(args.device)).items():

        def between(one: Sketch, other: Sketch, distance: Callable[[Path, Path], float] = distance) -> float:
            return distance(paths[one.sha256], paths[other.sha256])

        kinds[name] = DistanceKind(name, 0.001, math.log(0.05), 1.5, between)
    return kinds


def _write_figure(
    args: argparse.Namespace, prompts: Sequence[Prompt], sketched: Sequence[SketchedPrompt], report: Report
) -> Path | None:
    """Write the image of what changed, and return its path; None if nothing did."""
    rows = [
        figure.Row(
            finding.prompt, finding.location, (prompt.references[0], checked.references[0]), (prompt.new, checked.new)
        )
        for prompt, checked, finding in zip(prompts, sketched, report.findings, strict=True)
        if finding.location
    ]
    if not rows:
        return None
    folder = args.out or default_folder(f"verify-{args.first.resolve().stem}", [args.references, args.first])
    path = folder / FIGURE
    figure.write_figure(path, rows)
    return path


def _markdown(report: Report) -> str:
    """Return a table for a pull request."""
    rows = []
    for finding in report.findings:
        prompt, reason = escape_markdown(finding.prompt), escape_markdown(finding.why)
        answer = f"**{finding.answer}**" + (f", record {finding.more} more" if finding.more else "")
        rows.append([prompt, answer, finding.references, reason])
    table = markdown_table(["Prompt", "Answer", "References", "Why"], rows)
    return f"{table}\n\n{escape_markdown(str(report))}"
