"""`oasis verify`: test whether a faster variant matches the quality of its baseline."""

import argparse
import json
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli.options import DEVICE_OPTION
from oasis.cli.parser import Commands, add_command
from oasis.core.files import existing_path
from oasis.core.runs.limits import available_cpus
from oasis.errors import UserError

if TYPE_CHECKING:
    from oasis.score.verdict import Comparison

COMPARABLE = {
    "comparable": "comparable: same data, same protocol",
    "unknown": "comparable as far as is known: nothing differs, but not everything was recorded",
    "different": "not comparable",
}
"""First line that `oasis verify` prints about two score files."""


DEFAULT_MARGINS = "psnr=0.1,ssim=0.002,lpips=0.005,dists=0.005"
"""Default margins for the help text, copied from `oasis.score.registry`. A test checks that they agree."""


def add(commands: Commands) -> None:
    """Add the subcommand."""
    add_command(commands, _verify).add_usage(f"""
        first [BASE]        outputs of the baseline: a video, a folder of videos, or a scores.csv of `oasis score`
        second [FAST]       outputs of the variant, of the same kind
        --gt PATH           ground truth of the videos (default: none, FAST is compared with BASE)
        --again BASE        outputs of a second baseline run with another dense kernel or seed; the difference between
                            the two runs is treated as noise
        --margin MARGINS    equivalence margins: the largest difference in each metric's mean that counts as the same
                            (default: {DEFAULT_MARGINS})
        --arm ARM...        NAME=PATH, outputs of a further variant; repeatable; corrected for multiple comparisons
        --references PATH   regression test of generated videos: known-good runs, one folder per prompt. BASE is then a
                            folder with one new video per prompt. Reports noise, changed, or how many runs are missing
        --faults            with --references: inject faults of graded severity into good videos (those of BASE, or one
                            reference per prompt) and report which are detected
        --plan              estimate how many clips the test needs, from the variance between BASE and FAST or, without
                            them, from published comparisons
        --lead LEADS        estimate how many clips it takes to show that one method is better by this much, such as
                            psnr=0.3,lpips=0.01; without BASE and FAST, uses the variance between published upscalers
        [either]
        --json              print the result as one JSON object
        --markdown          print the result as a Markdown table, for a pull request
        [for videos]
        --metrics NAMES     metrics to compare (default: PSNR and SSIM, plus LPIPS and DISTS if their weights are
                            downloaded; without --gt: LPIPS, DISTS, colour and flicker)
        --align POLICY      common compares the region and frames shared by all outputs; see `oasis score --help`
        --names PAIR...     VIDEO=CLIP for a video that is not named like its counterpart in BASE (or PATH), or a
                            template such as '{{clip}}_x4'; repeatable (default: match names, ignoring timestamps,
                            numbers and ids)
        --out OUT           folder for the scores (default: runs/verify-FAST)
        --workers N={available_cpus()}       number of clips scored in parallel
        {DEVICE_OPTION}
    """)


def _verify(args: argparse.Namespace) -> int:
    """Test whether a faster variant is as good as its baseline.

    BASE and FAST are videos, folders of videos, or score files of `oasis score`.

    Exit status: 0 same or better, 1 worse, 2 cannot tell, 3 not comparable. For two score files without --margin or
    --again: 0 comparable, 3 not comparable. With --references: 0 noise, 1 changed, 2 too few references.
    """
    if args.references:
        from oasis.cli.references import verify_references

        return verify_references(args)
    if args.faults:
        raise UserError("--faults needs known-good runs: oasis verify --references FOLDER --faults")
    if args.lead and args.margin:
        raise UserError("--lead and --margin cannot be combined; pass one of them")
    from oasis import verification
    from oasis.score import verdict
    from oasis.score.equivalence import parse_margins

    margin_option = "--lead" if args.lead else "--margin"
    margins = parse_margins(args.lead or args.margin, margin_option)
    planning = args.plan or bool(args.lead)
    variants = _variants(args)
    if not variants and planning:
        return _print_plans(margins, (), args)
    if args.first is None or not variants:
        raise UserError(
            "there is nothing to compare; run: oasis verify BASE FAST, or oasis verify BASE --arm NAME=PATH"
        )
    request = verification.VerifyRequest(
        base=args.first,
        variants=variants,
        labels={name: name if args.arm else str(path) for name, path in variants.items()},
        gt=args.gt,
        again=args.again,
        margins=margins,
        margin_option=margin_option,
        metrics=args.metrics,
        align=args.align or "",
        names=tuple(args.names),
        out=args.out,
        workers=args.workers,
        device=args.device,
    )
    comparisons = verification.compare_variants(request)
    if planning:
        return _print_plans(margins, comparisons, args)
    status = verdict.overall_status(comparisons)
    _print_comparisons(comparisons, status, request.of_videos, args)
    return status


def _variants(args: argparse.Namespace) -> dict[str, Path]:
    """Return the output path of each variant by name."""
    arms = dict(map(_parse_arm, args.arm))
    if len(arms) < len(args.arm):
        raise UserError(f"--arm {' '.join(args.arm)}: a name is used twice; give each variant a unique name")
    return ({"fast": args.second} if args.second else {}) | arms


def _print_comparisons(
    comparisons: "Sequence[Comparison]", status: int, videos: bool, args: argparse.Namespace
) -> None:
    if args.json:
        records = [comparison.record() for comparison in comparisons]
        print(json.dumps(records[0] if len(records) == 1 else {"status": status, "arms": records}, indent=1))
    elif args.markdown:
        from oasis.benchmark.leaderboard.terminal import verdict_table

        print(verdict_table(comparisons), end="")
    else:
        print("\n".join(line for comparison in comparisons for line in _describe_comparison(comparison, videos)))


def _print_plans(margins: dict[str, float], pilots: "Sequence[Comparison]", args: argparse.Namespace) -> int:
    """Print the number of clips needed for the equivalence test or, with --lead, to detect that difference."""
    from oasis.score import significance, verdict

    plans = significance.plan_leads(margins, pilots) if args.lead else verdict.plan_clips(margins, pilots)
    print(json.dumps([vars(plan) for plan in plans], indent=1) if args.json else "\n".join(map(str, plans)))
    return 0


def _parse_arm(text: str) -> tuple[str, Path]:
    """Return name and path of a variant; the name becomes that of a folder."""
    name, _, path = text.partition("=")
    if not re.fullmatch(r"\w[\w.+-]*", name) or name in ("base", "fast", "again") or not path:
        raise UserError(
            f"--arm is {text!r}; expected NAME=PATH, where NAME consists of letters and digits, such as sparse, and "
            "is not base, fast or again"
        )
    return name, existing_path(path)


def _describe_comparison(comparison: "Comparison", videos: bool) -> Iterator[str]:
    if videos and comparison.comparable == "different":
        yield str(comparison)
        return
    if not videos:
        yield COMPARABLE[comparison.comparable]
    yield from (f"{reason.kind}: {reason.text}" for reason in comparison.reasons)
    if comparison.comparable != "different":
        yield from comparison.lines()
