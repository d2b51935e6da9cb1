"""The ``bench`` command."""

import argparse
import importlib
import re
import sys
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from oasis.benchmark.progress import logger, step
from oasis.cli import vary
from oasis.cli.models import add_model_options, model_options
from oasis.cli.options import DEVICE_OPTION, ENGINE_OPTION, dataclass_from_arguments
from oasis.cli.parser import Commands, add_command
from oasis.cli.values import parse_routing
from oasis.core.progress import on_stdout
from oasis.core.runs import allocator
from oasis.core.runs.limits import available_cpus
from oasis.errors import UserError

if TYPE_CHECKING:
    from oasis.benchmark.request import MethodSource

_PER_METHOD = ("dtypes", "tiles", "routings", "clone", "python", "exclude", "include", "formulas", "names")
"""The options that `_PerMethod` stores."""


class _PerMethod(argparse.Action):
    """Stores a value under the index of the --method that precedes it, or under "" if none does."""

    def __call__(self, parser: Any, namespace: argparse.Namespace, values: Any, option: str | None = None) -> None:
        key = len(namespace.method) - 1 if namespace.method else ""
        setattr(namespace, self.dest, (*(getattr(namespace, self.dest) or ()), (key, values)))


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
        --data FOLDER      folder of test sets as they are distributed, of GT/LQ (or HR/LR) pairs, or of GT clips,
                           whose low-quality input is then generated (default: four built-in clips)
        --methods NAMES    comma-separated built-in methods: oasis (dense and routed), published networks, model
                           folders (default, without --method: oasis, bicubic, and the networks that were fetched)
        --out OUT=runs/bench  folder for the tables, the HTML report and the per-clip scores
        --fetch            first download missing weights of metrics and of small networks
        --dry-run          only print the plan, with its estimated time, memory and disk space
        --no-cache         run every method again instead of reusing its cached outputs
        --no-timing        skip the timing on a 32x180x320 clip, which can take minutes on a CPU; the table then
                           shows the time on the dataset itself, including file I/O
        [estimates with error bars]
        --sample N         score only N random frames of each clip, the same for all methods
        --budget DURATION  enlarge the sample until this time is spent, such as 30m, 2h or 600 (seconds); repeat the
                           command to go on
        --seed INT=0       seed of the sample
        [subsets]
        --sets NAMES       only these test sets of the folder, such as reds4,udm10
        --clips N          only the first N clips of each test set
        --limit N           only the first N frames of each clip; the table says so
        [settings]
        {vary.OPTION}
        [for the paper]
        --reported FILE    CSV of results from other papers (columns: method, dataset, then psnr, ssim, ...); they are
                           added to table.tex, marked, with their digits unchanged
        --figure WHERE...  region of the qualitative figure: CLIP[:FRAME[:X,Y,WxH]] in output pixels, once per
                           figure (default: where the methods differ most)
        [for experts]
        --metrics NAMES    metrics from `oasis metrics`, or FILE.py:FUNCTION for your own, instead of those that papers
                           report for each test set
        --align POLICY     allowed differences between output and ground truth, as in `oasis score`
        --inputs NAMES     low-quality inputs as named by `oasis datasets show`, such as bi,bd, dove or all, or the
                           name of your own LQ folder (default: one per test set)
        --model NETWORK=tiny  what "oasis" stands for: tiny, or the folder of a trained OASIS model; any other model is
                           benchmarked like a --method
        --work WORK        cache folder for clips, outputs and scores, from which an interrupted run resumes (default:
                           OUT/work)
        --delete-outputs   delete each output that the benchmark made, once it is scored and previewed
        --keep-versions N=2  keep the outputs of the last N versions of each name; all scores are kept
        --workers N={available_cpus()}      the most jobs at a time; fewer run if memory is short, and one per GPU
        {ENGINE_OPTION}
        {DEVICE_OPTION}
    """)
    protocol = parser.add_argument_group("protocol (after a --method for that one, otherwise for all models)")
    protocol.add_argument(
        "--dtype",
        dest="dtypes",
        action=_PerMethod,
        choices=("float32", "bfloat16", "float16"),
        help="precision (default: the model's; bfloat16 for OASIS and DOVE on a GPU)",
    )
    protocol.add_argument(
        "--tile",
        dest="tiles",
        action=_PerMethod,
        metavar="TxHxW",
        help="frames per chunk and LQ pixels per tile, or 'whole' (default: whole, except for OASIS and key frames)",
    )
    protocol.add_argument(
        "--routing",
        dest="routings",
        action=_PerMethod,
        type=parse_routing,
        metavar="FILE",
        help="routing.json from `oasis profile`, or 'none'; repeat it for a row each (default: the routing that the "
        "model was trained with, if any); a script takes it only after its --method",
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
    add_model_options(parser, "your own model (these options apply to the --method before them)")


@on_stdout(logger)
def _bench(args: argparse.Namespace) -> int:
    """Compare your method with OASIS and published networks on test sets, and write the table for a paper.

    It finds REDS4, VideoLQ, UDM10, Vid4 and other test sets in a folder of downloads, generates missing low-quality
    inputs, and measures quality by each test set's protocol, runtime and FLOPs. A table of estimates from a few
    frames comes first. Run the same command again to resume after an interruption.
    """
    started = time.monotonic()
    allocator.keep_freed_memory()  # before torch makes its first tensor
    _expand_settings(args)
    _announce(args)
    from oasis.benchmark.request import BenchRequest, parse_budget
    from oasis.benchmark.runner import Bench
    from oasis.core.runs import limits
    from oasis.networks.loading.sources import kind_of

    is_oasis = kind_of(args.model) == "oasis"
    request = dataclass_from_arguments(
        BenchRequest,
        args,
        methods=_names(args.methods),
        named=_named_methods(args, args.method if is_oasis else [*args.method, args.model]),
        model=args.model if is_oasis else BenchRequest.model,
        cache=not args.no_cache,
        timed=not args.no_timing,
        figure=tuple(args.figure),
        dtypes=args.dtypes or (),
        tiles=args.tiles or (),
        routings=args.routings or (),
        names=args.names or (),
        sets=_names(args.sets),
        frames=args.limit,
        budget=parse_budget(args.budget),
        align=args.align or "",
        scripts_on_cpu=args.device == "cpu",
        may_download=args.fetch,
    )
    with limits.frozen_objects():
        bench = Bench(request, args.out, args.work or args.out / "work", args.workers, started)
        if args.dry_run:
            bench.dry_run()
            return 0
        result = bench.run()
    print(f"\n{result}\n")
    for name in ("index.html",) if args.sample else ("table.tex", "leaderboard.md", "index.html"):
        print(args.out / name)
    for path in result.figures:
        print(path)
    if args.data is None and not args.sets and not args.sample:
        print(
            "This run used the built-in clips. For REDS4, VideoLQ, UDM10 or your own clips, run: oasis bench --data "
            "FOLDER"
        )
    return 0 if result.complete else 1


def _expand_settings(args: argparse.Namespace) -> None:
    """Replace each --method that has a name of --vary by one for each of its settings, with the same options."""
    lists = vary.parse_lists(args.vary, args.method)
    expanded: list[tuple[int, str]] = []
    for number, text in enumerate(args.method):
        own = {name: values for name, values in lists.items() if f"{{{name}}}" in text}
        expanded += [(number, _with_setting(text, setting, own) if own else text) for setting in vary.settings_of(own)]
    args.method = [text for _, text in expanded]
    copies: dict[object, list[object]] = {"": [""]}
    for index, (number, _) in enumerate(expanded):
        copies.setdefault(number, []).append(index)
    for name in _PER_METHOD:
        if values := getattr(args, name):
            setattr(args, name, tuple((index, value) for key, value in values for index in copies[key]))
    if expanded:
        args.model_options = {index: options for key, options in args.model_options.items() for index in copies[key]}


def _with_setting(text: str, setting: vary.Setting, lists: Mapping[str, Sequence[str]]) -> str:
    """Return a --method whose name and command have the values of a setting."""
    name, source = _name_and_method(text)
    if not name:
        raise UserError(f"with --vary, --method {text!r:.80} needs a name; write it as --method 'mine=...'")
    shown = vary.shown(setting, lists)
    words = {key: " ".join(re.findall(r"\w[\w.-]*", value)) for key, value in shown.items()}  # what a name may have
    described = ", ".join(f"{key} {value or 'off'}" for key, value in words.items())
    return f"{name} ({described})={vary.filled(source, setting)}"


def _announce(args: argparse.Namespace) -> None:
    """Print the first line before torch is imported, which takes seconds, and much longer from a network drive."""
    if "torch" not in sys.modules:
        logger.info(f"planning the benchmark on {args.data or 'the default clips'}; the results go to {args.out}")
        with step("loading PyTorch"):
            importlib.import_module("oasis.benchmark.runner")


def _names(text: str | None) -> tuple[str, ...] | None:
    return tuple(name.strip() for name in text.split(",")) if text else None


def _named_methods(args: argparse.Namespace, texts: list[str]) -> "tuple[tuple[str, MethodSource], ...]":
    """Return each --method with its name."""
    from oasis.benchmark.methods.script_spec import begins_with_variable

    if "" in dict(args.clone or ()) | dict(args.python or ()):
        raise UserError("--clone and --python must follow a command or a recipe, as in --method dove --clone DOVE")
    if "" in dict(args.exclude or ()) | dict(args.include or ()) | dict(args.formulas or ()):
        raise UserError("--exclude, --include and --formulas must follow the --method of a command or a recipe")
    if model_options(args) and (not texts or len(texts) > max(len(args.method), 1)):
        raise UserError("--weights and the calling convention must follow a model, as in --method mine=net.py:Net")
    named = []
    for number, text in enumerate(texts):
        clone, python = (dict(values or ()).get(number, "") for values in (args.clone, args.python))
        name, source = ("", text) if begins_with_variable(text, clone, python) else _name_and_method(text)
        named.append((name, _with_options(source, args, number)))
    return tuple(named)


def _with_options(source: str, args: argparse.Namespace, number: int) -> "MethodSource":
    """Return a --method with the options that follow it."""
    from oasis.benchmark.methods.script_spec import ScriptSpec
    from oasis.networks.spec import ModelSpec

    options = model_options(args, number)
    setup: dict[str, Any] = {}
    for name in ("clone", "python", "formulas", "exclude", "include"):
        if values := tuple(value for key, value in getattr(args, name) or () if key == number):
            setup[name] = values if name in ("exclude", "include") else values[-1]
    if setup:
        return ScriptSpec.from_options(source, **setup, **options)
    return ModelSpec(source, **options) if options else source


def _name_and_method(text: str) -> tuple[str, str]:
    """Split NAME=WHAT; the name is "" where there is none, as in `infer --scale=4 {input} {output}`."""
    match = re.fullmatch(r"([^=/{}]*)=(.*)", text, re.DOTALL)
    is_name = match and " -" not in match[1] and not re.search(r":[\w.]+\(", match[1])  # net.py:Net(width=32)
    return (match[1].strip(), match[2]) if match and is_name else ("", text)
