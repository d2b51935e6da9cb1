"""The ``bench`` command."""

import argparse
import importlib
import re
import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from oasis.benchmark.progress import logger, step
from oasis.cli import vary
from oasis.cli.models import add_model_options, model_options
from oasis.cli.options import DEVICE_OPTION, ENGINE_OPTION
from oasis.cli.parser import Commands, add_command
from oasis.core.progress import on_stdout
from oasis.core.runs import allocator, limits
from oasis.errors import UserError

if TYPE_CHECKING:
    from oasis.benchmark.entries import MethodEntry
    from oasis.benchmark.request import BenchRequest

_AS_GIVEN = (
    *("sets", "inputs", "clips", "limit", "metrics", "align", "sample", "budget", "seed", "device"),
    *("controls", "reported", "figure", "out", "work", "workers", "engine", "fetch", "delete_outputs", "keep_versions"),
    *("timeout", "cost_size"),
)
"""The options that the request takes as they are parsed."""
_REPEATABLE = ("routing", "names", "exclude", "include")
_FOR_ALL = ("dtype", "tile", "routing", "names")
"""The options that apply to all methods if they precede every --method."""


class _PerMethod(argparse.Action):
    """Stores a value in `per_method`, under the index of the --method that precedes it, or under -1 if none does."""

    def __call__(self, parser: Any, namespace: argparse.Namespace, values: Any, option: str | None = None) -> None:
        index = len(namespace.method) - 1
        earlier = namespace.per_method.get(index, {})
        value = (*earlier.get(self.dest, ()), values) if self.dest in _REPEATABLE else values
        namespace.per_method = namespace.per_method | {index: earlier | {self.dest: value}}


def add(commands: Commands) -> None:
    """Add the command."""
    parser = add_command(commands, _bench)
    parser.add_argument(
        "--method",
        metavar="NAME=WHAT",
        action="append",
        default=[],
        help="a method to compare; repeat it for each. WHAT is a torch module or function (net.py:Net, followed by "
        "--weights), a folder of outputs (SET/CLIP, or CLIP), a command ('./infer.sh {input} {output}'), a recipe "
        "(see --clone), or anything that --methods takes",
    )
    parser.add_usage(f"""
        --config FILE      run an experiment, such as the OUT/experiment.yaml of an earlier run; other options override
                           it, and --method adds a method, or replaces the one of its name
        --data FOLDER...   folder of test sets as they are distributed, of GT/LQ (or HR/LR) pairs, or of GT clips,
                           whose low-quality input is then generated; repeatable (default: four built-in clips)
        --methods NAMES    comma-separated built-in methods: oasis (dense and routed), published networks, model
                           folders (default, without --method: oasis, bicubic, and the networks that were fetched)
        --out OUT          folder for the tables, the HTML report and the per-clip scores (default: runs/bench, or the
                           folder of the run whose experiment --config is)
        --fetch            first download missing weights of metrics and of small networks
        --dry-run          only print the plan, with its estimated time, memory and disk space
        --no-cache         run every method again instead of reusing its cached outputs
        --cost-size TxHxW  frames, height and width of the input clip on which the FLOPs, runtime and peak memory of
                           every method are measured (default: 32x180x320)
        --no-timing        leave out the runtime, which can take minutes to measure on a CPU
        [estimates with error bars]
        --sample N         score only N random frames of each clip, the same for all methods
        --budget DURATION  enlarge the sample until this time is spent, such as 30m, 2h or 600 (seconds); repeat the
                           command to go on
        --seed INT         seed of the sample and of the controls (default: 0)
        [subsets]
        --sets NAMES       only these test sets, such as reds4,udm10
        --clips N          only the first N clips of each test set
        --limit N           only the first N frames of each clip; the table says so
        [ablations, which go to OUT/ablation.tex]
        {vary.OPTION}
        --controls INT     compare each routing with this many random ones of equal cost
        [for the paper]
        --reported FILE    CSV of results from other papers (columns: method, dataset, then psnr, ssim, ...); they are
                           added to table.tex, marked, with their digits unchanged
        --figure WHERE...  region of the qualitative figures: CLIP[:FRAME[:X,Y,WxH]] in output pixels; repeat it for
                           each (default: where the methods differ most)
        [for experts]
        --metrics NAMES    metrics from `oasis metrics`, or FILE.py:FUNCTION for your own, instead of those that papers
                           report for each test set; "default" stands for those, as in default,niqe
        --align POLICY     allowed differences between output and ground truth, as in `oasis score`
        --inputs NAMES     low-quality inputs as named by `oasis datasets show`, such as bi,bd, dove or all, or the
                           name of your own LQ folder (default: one per test set)
        --model NETWORK    what "oasis" stands for: tiny (default), or the folder of a trained OASIS model; any other
                           model is benchmarked like a --method
        --work WORK        cache folder for clips, outputs and scores, from which an interrupted run resumes (default:
                           OUT/work)
        --timeout DURATION  end a call of a command or of file.py:Name after this time, such as 30m; its clips fail
        --delete-outputs   delete each output that the benchmark made, once it is scored and previewed
        --keep-versions N=2  keep the outputs of the last N versions of each name; all scores are kept
        --workers N={limits.available_cpus()}  the most jobs at a time; fewer run if memory is short, and one per GPU
        {ENGINE_OPTION}
        {DEVICE_OPTION}
    """)
    protocol = parser.add_argument_group("protocol (after a --method for that one, otherwise for all models)")
    protocol.add_argument(
        "--dtype",
        action=_PerMethod,
        help="float32, bfloat16 or float16 (default: the model's; bfloat16 for OASIS and DOVE on a GPU)",
    )
    protocol.add_argument(
        "--tile",
        action=_PerMethod,
        metavar="TxHxW",
        help="frames per chunk and LQ pixels per tile, or 'whole' (default: whole, except for OASIS and key frames)",
    )
    protocol.add_argument(
        "--routing",
        action=_PerMethod,
        metavar="FILE",
        help="routing.json from `oasis profile`, HEADS.csv:RULE with a rule of `oasis route` (add ,statistic=NAME for "
        "another loss), or 'none'; repeat it for a row each (default: the routing that the model was trained with, if "
        "any); a script takes it only after its --method",
    )
    scripts = parser.add_argument_group(
        "scripts and their outputs (these options apply to the --method before them)",
        "A command takes {input} (PNG frames) or {input_video}, or many clips as {input_videos} or {input_clips}. "
        "It may begin with environment variables: 'mine=CUDA_VISIBLE_DEVICES=1 python infer.py {input} {output}'. "
        "The recipes are dove, seedvr2, flashvsr, star, upscale-a-video, mgld-vsr and realviformer.",
    )
    for flag, metavar, description in (
        ("--clone", "FOLDER", "the method's code, in which its command or recipe runs"),
        ("--python", "PATH", "the Python of the method's environment"),
        ("--exclude", "PART", "leave this part out of its parameters, FLOPs and time, as in `oasis flops`; repeatable"),
        ("--include", "PART", "count this part although it was taken for a metric; repeatable"),
        ("--formulas", "FILE", "Python file with FLOP formulas for its own operators"),
        ("--names", "PAIR", "OUTPUT=CLIP or a template such as '{clip}_x4'; repeatable; before any --method, for all"),
    ):
        scripts.add_argument(flag, action=_PerMethod, metavar=metavar, help=description)
    add_model_options(parser, "your own model (these options apply to the --method before them)", as_text=True)
    parser.set_defaults(per_method={})


@on_stdout(logger)
def _bench(args: argparse.Namespace) -> int:
    """Compare your method with OASIS and published networks on test sets, and write the table for a paper.

    It finds REDS4, VideoLQ, UDM10, Vid4 and other test sets in a folder of downloads, generates missing low-quality
    inputs, and measures quality by each test set's protocol, runtime and FLOPs. A table of estimates from a few
    frames comes first. Run the same command again to resume after an interruption.
    """
    started = time.monotonic()
    allocator.keep_freed_memory()  # before torch makes its first tensor
    from oasis.benchmark.experiment.opening import opened_request
    from oasis.benchmark.options import OptionError

    try:
        options, added = _options_and_methods(args)
        with opened_request(args.config, options, added) as request:
            return _run(request, started, is_dry=args.dry_run)
    except OptionError as error:
        raise UserError(f"--{error.name.replace('_', '-')} {error.problem}") from error


def _run(request: "BenchRequest", started: float, *, is_dry: bool) -> int:
    from oasis.benchmark.experiment.repetition import Repetition

    repetition = Repetition(request)
    if not is_dry and (answer := repetition.stored_answer()):
        print(f"nothing has changed since the last run into {request.out}", answer, sep="\n")
        return 0
    _announce(request)
    from oasis.benchmark.runner import Bench

    with limits.frozen_objects():
        bench = Bench(request, started)
        if is_dry:
            bench.dry_run()
            return 0
        result = bench.run()
    names = ("index.html",) if request.sample else ("table.tex", "ablation.md", "leaderboard.md", "index.html")
    paths = [*(result.out / name for name in names if (result.out / name).exists()), *result.figures]
    print(answer := "\n".join([f"\n{result}\n", *map(str, paths)]))
    if result.complete and bench.has_only_read_files:
        repetition.store(answer)
    if not (request.data or request.sets or request.sample):
        print(
            "This run used the built-in clips. For REDS4, VideoLQ, UDM10 or your own clips, run: oasis bench --data "
            "FOLDER"
        )
    return 0 if result.complete else 1


def _announce(request: "BenchRequest") -> None:
    """Print the first line before torch is imported, which takes seconds, and much longer from a network drive."""
    if "torch" not in sys.modules:
        data = ", ".join(str(entry.path) for entry in request.data) or "the default clips"
        logger.info(f"planning the benchmark on {data}; the results go to {request.out}")
        with step("loading PyTorch"):
            importlib.import_module("oasis.benchmark.runner")


def _options_and_methods(args: argparse.Namespace) -> "tuple[dict[str, Any], list[MethodEntry]]":
    """Return the options that were given, and the methods to add."""
    from oasis.benchmark.entries import MethodEntry

    shared = args.per_method.get(-1, {})
    if misplaced := [name for name in shared if name not in _FOR_ALL]:
        raise UserError(
            f"--{misplaced[0]} must follow the --method of a command or a recipe, as in --method dove --clone DOVE"
        )
    names = dict.fromkeys(filter(None, map(str.strip, (args.methods or "").split(","))))
    is_oasis = args.model is None or _is_oasis(args.model)
    options = {
        "methods": [MethodEntry(source=name) for name in names],
        "data": args.data or None,
        "study_heads": "oasis" in names if names else None,
        "model": args.model if is_oasis else None,
        "vary": vary.parse_lists(args.vary) or None,
        "timing": False if args.no_timing else None,
        "cache": not args.no_cache,
    }
    added = _named_methods(args, args.method if is_oasis else [*args.method, args.model])
    return options | shared | {name: getattr(args, name) for name in _AS_GIVEN}, list(added)


def _is_oasis(model: str) -> bool:
    from oasis.networks.loading.sources import kind_of  # imports torch

    return kind_of(model) == "oasis"


def _named_methods(args: argparse.Namespace, texts: list[str]) -> "Iterator[MethodEntry]":
    """Yield each --method with its name, and with the options that follow it."""
    from oasis.benchmark.entries import SETUP, MethodEntry
    from oasis.benchmark.methods.script_spec import begins_with_variable

    if model_options(args) and (not texts or len(texts) > max(len(args.method), 1)):
        raise UserError("--weights and the calling convention must follow a model, as in --method mine=net.py:Net")
    for index, text in enumerate(texts):
        given = args.per_method.get(index, {}) | model_options(args, index)
        setup = {name: SETUP[name].from_text(given.pop(name)) for name in SETUP if name in given}
        is_unnamed = begins_with_variable(text, setup.get("clone", ""), setup.get("python", ""))
        title, source = ("", text) if is_unnamed else _name_and_method(text)
        yield MethodEntry(source=source, title=title, setup=setup, **given)


def _name_and_method(text: str) -> tuple[str, str]:
    """Split NAME=WHAT; the name is "" where there is none, as in `infer --scale=4 {input} {output}`."""
    match = re.fullmatch(r"([^=/{}]*)=(.*)", text, re.DOTALL)
    is_name = match and " -" not in match[1] and not re.search(r":[\w.]+\(", match[1])  # net.py:Net(width=32)
    return (match[1].strip(), match[2]) if match and is_name else ("", text)
