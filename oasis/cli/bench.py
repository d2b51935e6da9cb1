"""The command bench."""

import argparse

from oasis.cli.options import (
    DEVICE_OPTION,
    Commands,
    add_command,
    check_result_folder,
    dataclass_from_arguments,
)
from oasis.runs.limits import available_cpus


def add(commands: Commands) -> None:
    """Add the command."""
    add_command(commands, _bench).add_usage(f"""
        --data FOLDER      folder with test sets, as their makers pack them (default: four built-in clips)
        --methods NAMES    what to compare, with commas between: oasis (dense and routed), names for `oasis upscale
                           --model`, folders of models (default: oasis, bicubic, and networks that were fetched)
        --model MODEL=tiny  the OASIS: tiny, or the folder of a trained model
        --out OUT=runs/bench  folder for rows, cards, pictures and the report
        --work WORK        folder for clips, outputs and scores; a stopped run resumes there (default: OUT/work)
        --fetch            first download missing weights of measures and of small networks
        [smaller]
        --clips N          use only the first N clips of each set
        --frames N         use only the first N frames of each clip (default: all; 17 of the built-in clips)
        [for experts]
        --inputs NAMES     low-quality inputs by the names of `oasis datasets show`, such as bi,bd, or all (default: the
                           first of each set)
        --workers N={available_cpus()}      clips to score at a time
        {DEVICE_OPTION}
    """)


def _bench(args: argparse.Namespace) -> int:
    """Compare OASIS, dense and routed, with other networks on test sets, and draw the leaderboard.

    It finds REDS4, VideoLQ, UDM10, Vid4 and other sets in a folder of downloads, makes the low-quality input that they
    lack, and measures quality, time and FLOPs. Without a folder it takes built-in clips. The same command goes on after
    a stop, and fills what was missing.
    """
    from oasis.studies.bench import measure as bench

    out = check_result_folder(args.out, "work", "methods", "leaderboard.csv")
    methods = tuple(args.methods.split(",")) if args.methods else None
    request = dataclass_from_arguments(bench.BenchRequest, args, methods=methods, may_download=args.fetch)
    complete = bench.run_bench(request, out, args.work or out / "work", workers=args.workers)
    for name in ("leaderboard.md", "pictures", "index.html"):
        print(out / name)
    if args.data is None:
        print(
            "These are four built-in clips. For REDS4, VideoLQ and UDM10 unpack them into one folder, as their makers "
            "pack them, and type: oasis bench --data FOLDER"
        )
    return 0 if complete else 1
