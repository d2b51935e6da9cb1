"""`oasis score` and `oasis metrics`. Also registers `verify` and `report`."""

import argparse
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli import report, verify
from oasis.cli.options import DEVICE_OPTION, ENGINE_OPTION, dataclass_from_arguments
from oasis.cli.parser import Commands, add_command
from oasis.core.files import existing_path
from oasis.core.progress import logger
from oasis.core.runs.limits import available_cpus
from oasis.data import cards
from oasis.errors import UserError
from oasis.score.explain.reported import read_reported_values

if TYPE_CHECKING:
    from oasis.score.request import Plan, ScoreRequest
    from oasis.score.scoring import ScoredMethod


def add(commands: Commands) -> None:
    """Add the subcommands."""
    add_command(commands, _score).add_usage(f"""
        clips [CLIP...]      outputs, then ground truth (GT): two clips, or two folders of clips. One folder may also
                             hold several methods and the GT. With --gt, every path is a method
        --metrics NAMES      metrics from `oasis metrics`, or FILE.py:FUNCTION for your own, separated by commas or
                             spaces (default: the profile basic, or the no-reference profile blind without GT)
        --out PLACE          result folder, from which an interrupted run resumes, or FILE.csv for a single table
                             (default: runs/score-METHOD-DATASET, numbered if that holds scores of other files)
        --table PLACE        write the means to FILE.md or FILE.csv, one row per method
        --align POLICY...    how to compare outputs that are not aligned with the GT; repeatable:
                             - common: score the region and frames shared by the GT and all methods
                             - resize or resize:width=N,height=N: resample the outputs to the size of the GT
                             - crop:left=N,top=N,width=N,height=N: the region of the GT that the outputs show
                             - shift:x=N,y=N and frames:start=N,count=N: spatial and temporal offset of the outputs
                             - matrix:output=N,reference=N: colour matrix of untagged video (601, 709 or 2020)
                             - as-is: score despite a detected shift or colour difference
                             - unregistered: use no-reference metrics only
        --shift X,Y          short for --align shift:x=X,y=Y
        --frames START:STOP  short for --align frames:start=START,count=STOP-START
        --per-frame          also write frames.csv, with the values of every frame
        --opencv             decode with OpenCV, as most published scripts do; results differ slightly for video with
                             subsampled chroma, such as most .mp4 files
        --mean clips|frames=clips  average over clips, or over all frames, which gives long clips more weight
        --fetch              download missing metric weights first
        --dry-run            list what would be scored and what cannot be, without writing anything
        [reproducing a reported number]
        --printed VALUES     find the evaluation protocol that gives reported values, such as psnr=27.24,ssim=0.8251,
                             calendar:psnr=22.13 for one clip, or a paper's table as .csv; writes no scores
        --explain MINE THEIRS  compare two tables of values, such as your scores.csv and somebody else's, and list the
                             clips or frames that differ; needs no clips
        [test sets and file names]
        --dataset NAME       a dataset from `oasis datasets list`, or the path of a dataset card (default: none)
        --limit N            score only the first N clips
        --outputs PLACE      the outputs, instead of the first path
        --gt PLACE           the ground truth, instead of the second path; common test set layouts are recognised
        --lq PATH            the method's low-quality input, for metrics such as colour@shift; its hash is recorded
        --names PAIR...      OUTPUT=CLIP for an output that is not named like its clip, such as result=calendar, or a
                             template for all, such as '{{clip}}_x4'; repeatable
        --method NAME        name of the (first) method in the results (default: the name of the output folder)
        [performance]
        --workers N={available_cpus()}        number of clips scored in parallel
        --threads N=1        threads per worker; this can change the last digits
        {ENGINE_OPTION}
        {DEVICE_OPTION}
    """)
    verify.add(commands)
    add_command(commands, _metrics).add_usage("""
        names [NAME...]     metrics or profiles to describe (default: list all)
    """)
    report.add(commands)


def _score(args: argparse.Namespace) -> int:
    """Score the outputs of any method with PSNR, SSIM, LPIPS, DISTS, warping error and other metrics.

    A clip is a video or a folder of frames. Outputs that are not aligned with their ground truth are rejected, unless
    --align says how to compare them.
    """
    if args.explain:
        return _explain_tables(Path(args.explain[0]), Path(args.explain[1]))
    requests = _score_requests(args)
    if args.printed:
        return _explain_reported(requests, args)

    from oasis.score import comparison_table, scoring

    if args.table:
        comparison_table.check_table_path(args.table)
    if args.dry_run:
        return _print_preview(requests, args.out)
    printer = _ScorePrinter(scoring.table_path(args.out))
    scored = scoring.score_outputs(
        *requests,
        out=args.out,
        workers=args.workers,
        engine=args.engine,
        per_frame=args.per_frame,
        fetch_weights=args.fetch,
        on_planned=printer.begin,
        on_scored=printer.print_method,
    )
    if len(scored) > 1:
        print("", *comparison_table.describe(scored), sep="\n")
    if args.table:
        comparison_table.write_table(scored, args.table)
        print(args.table)
    return 0 if all(result.outcome.complete for result in scored) else 1


def _print_preview(requests: "Sequence[ScoreRequest]", out: Path | None) -> int:
    from oasis.score import execution, scoring

    planned = scoring.plan_with_folders(requests, out, claim=False)
    _print_notes([plan for plan, _ in planned])
    print("\n".join(line for plan, folder in planned for line in execution.preview(plan, folder)))
    return 0


def _score_requests(args: argparse.Namespace) -> "list[ScoreRequest]":
    """Return a request for each path of outputs; mistakes are found before anything slow is imported."""
    from oasis.score import custom_metrics, registry

    def is_metric(text: str) -> bool:  # `--metrics psnr ssim`: the parser takes ssim for a clip
        if not args.metrics or Path(text).exists():
            return False
        return registry.is_metric(text) or custom_metrics.is_custom(text)

    policy = ";".join([*args.align, *_policies_of_short_options(args)])
    metrics = ",".join([args.metrics, *filter(is_metric, args.clips)]) if args.metrics else None
    paths = [Path(text) for text in args.clips if not is_metric(text)]
    outputs, gt = _outputs_and_gt(paths, args.outputs, args.gt)
    if metrics:
        registry.parse_names(custom_metrics.resolve(metrics)[0])
    if args.dataset:
        cards.load(args.dataset)

    from oasis.score.request import ScoreRequest

    shared = {"gt": gt, "metrics": metrics, "align": policy, "names": tuple(args.names)}
    requests = [dataclass_from_arguments(ScoreRequest, args, outputs=path, **shared) for path in outputs]
    return requests[:1] + [replace(request, method=None) for request in requests[1:]]


def _print_notes(plans: "Sequence[Plan]") -> None:
    for line in dict.fromkeys(line for plan in plans for line in plan.notes):
        logger.info(f"note: {line}")


class _ScorePrinter:
    """Prints the results of each method as soon as it is scored. `table` is the CSV file given as --out, if any."""

    def __init__(self, table: Path | None) -> None:
        self.tables = [table] if table else []
        self.several = False

    def begin(self, plans: "Sequence[Plan]") -> None:
        _print_notes(plans)
        self.several = len(plans) > 1

    def print_method(self, scored: "ScoredMethod") -> None:
        if self.several:
            print(f"{scored.plan.method}:")
        print(*scored.outcome.lines, *self.tables, *scored.outcome.paths, *scored.shared, sep="\n")


def _explain_tables(mine: Path, theirs: Path) -> int:
    """Print where two tables differ; return 1 if they do."""
    from oasis.score.explain import two_tables

    agree, lines = two_tables.compare_tables(mine, theirs)
    print("\n".join(lines))
    return 0 if agree else 1


def _explain_reported(requests: "Sequence[ScoreRequest]", args: argparse.Namespace) -> int:
    """Print which protocol reproduces the reported values, and return 1 if none does."""
    from oasis.score.explain import formatting, protocol_search
    from oasis.score.request import plan_all_methods

    method_plans = [plan for request in requests for plan in plan_all_methods(request)]
    if len(method_plans) > 1:
        names = ", ".join(plan.method for plan in method_plans)
        raise UserError(f"--printed takes one method; pass the output folder of one of {names}")
    (plan,) = method_plans
    reported, notes = read_reported_values(args.printed, [job.clip for job in plan.jobs], plan.method, plan.card.name)
    for line in notes:
        logger.info(f"note: {line}")
    outcome = protocol_search.find_protocol(plan, reported, args.workers)
    input_note = "" if outcome.explained else protocol_search.describe_input(plan)
    print("\n".join(formatting.answer(plan, outcome, _scoring_command(args), input_note)))
    return 0 if outcome.explained else 1


def _scoring_command(args: argparse.Namespace) -> list[str]:
    """Return the command that scores the same clips, without metrics."""
    argv = ["oasis", "score", *map(str, filter(None, (*args.clips, args.outputs, args.gt)))]
    for name in ("dataset", "lq", "method", "limit", "shift", "frames"):
        if value := getattr(args, name):
            argv += [f"--{name}", str(value)]
    for name in ("align", "names"):
        argv += [word for value in getattr(args, name) for word in (f"--{name}", value)]
    return [*argv, *(["--opencv"] if args.opencv else [])]


def _outputs_and_gt(paths: list[Path], outputs: Path | None, gt: Path | None) -> tuple[list[Path], Path | None]:
    """Return the outputs and the ground truth, given by option or by position.

    Raises ValueError for more than two paths, unless --gt says which is the ground truth.
    """
    folders = [outputs, *paths] if outputs else paths
    if not folders:
        raise UserError("the outputs to score are missing; run: oasis score OUTPUTS GT, or oasis score --outputs PATH")
    if gt is None and len(folders) > 2:
        raise UserError(
            f"{', '.join(map(str, folders))}: expected two paths (outputs and ground truth); to score several methods, "
            "name the ground truth with --gt"
        )
    if gt is None and len(folders) == 2:
        gt = folders.pop()
    for path in filter(None, (*folders, gt)):
        existing_path(path)
    return folders, gt


def _policies_of_short_options(args: argparse.Namespace) -> list[str]:
    policies = []
    if args.shift:
        x, y = _two_numbers("--shift", args.shift, ",")
        policies.append(f"shift:x={x},y={y}")
    if args.frames:
        start, stop = _two_numbers("--frames", args.frames, ":")
        policies.append(f"frames:start={start},count={stop - start}")
    return policies


def _two_numbers(option: str, text: str, separator: str) -> tuple[int, int]:
    try:
        first, second = text.split(separator)
        return int(first), int(second)
    except ValueError as error:
        raise UserError(f"{option} is {text!r}; expected two integers separated by {separator!r}") from error


def _metrics(args: argparse.Namespace) -> None:
    """List the available metrics, or describe one.

    The list shows all metrics and profiles (named groups of metrics), and whether their weights are downloaded.
    """
    from oasis.score import custom_metrics, listing, registry

    names = [name for name in args.names if name != "list"]  # `oasis metrics list` works, too
    for name in names:
        word, _ = custom_metrics.resolve(name)
        print(*listing.describe(word if word in registry.PROFILES else registry.parse_names(word)[0]), sep="\n")
    if not names:
        print(*listing.list_metrics(), sep="\n")
