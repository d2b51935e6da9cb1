"""The ``bench`` command."""

import argparse
import importlib
import re
import sys
import time
from collections.abc import Iterator
from dataclasses import fields
from functools import partial
from typing import Any

from oasis.benchmark.entries import SETUP, MethodEntry
from oasis.benchmark.methods.script_spec import begins_with_variable
from oasis.benchmark.progress import logger, step
from oasis.benchmark.request import BenchRequest
from oasis.cli import vary
from oasis.cli.models import add_model_options, model_options
from oasis.cli.options import DEVICE_OPTION, ENGINE_OPTION
from oasis.cli.parser import Commands, add_command
from oasis.core.options import usage_of
from oasis.core.progress import on_stdout
from oasis.core.runs import allocator, limits
from oasis.errors import UserError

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
    usage = partial(usage_of, BenchRequest)
    parser.add_usage(f"""
        --method NAME=WHAT...  a method to compare; repeat it for each. WHAT is a torch module or function (net.py:Net,
                           followed by --weights), a folder of outputs (SET/CLIP, or CLIP), a command ('./infer.sh
                           {{input}} {{output}}'), a recipe (see --clone), or anything that --methods takes
        --methods NAMES    comma-separated built-in methods: oasis (dense and routed), published networks, model
                           folders (default, without --method: oasis, bicubic, and the networks that were fetched)
        --config FILE      run an experiment, such as the OUT/experiment.yaml of an earlier run; other options override
                           it, and --method adds a method, or replaces the one of its name
        {usage()}
        --dry-run          only print the plan, with its estimated time, memory and disk space
        [estimates with error bars]
        {usage("estimates")}
        [subsets]
        {usage("subsets")}
        [ablations, which go to OUT/ablation.tex]
        {vary.OPTION}
        {usage("ablations")}
        [for the paper]
        {usage("paper")}
        --figure WHERE...  region of the qualitative figures: CLIP[:FRAME[:X,Y,WxH]] in output pixels; repeat it for
                           each (default: where the methods differ most)
        [for experts]
        {usage("experts")}
        {ENGINE_OPTION}
        {DEVICE_OPTION}
    """)
    per_method = f"""
        [protocol (after a --method for that one, otherwise for all models)]
        {usage("protocol")}
        [scripts and their outputs (these options apply to the --method before them)]
            A command takes {{input}} (PNG frames) or {{input_video}}, or many clips as {{input_videos}} or
            {{input_clips}}. It may begin with environment variables: 'mine=CUDA_VISIBLE_DEVICES=1 python infer.py
            {{input}} {{output}}'. The recipes are dove, seedvr2, flashvsr, star, upscale-a-video, mgld-vsr and
            realviformer.
        --clone FOLDER     the method's code, in which its command or recipe runs
        --python PATH      the Python of the method's environment
        --exclude PART     leave this part out of its parameters, FLOPs and time, as in `oasis flops`; repeatable
        --include PART     count this part although it was taken for a metric; repeatable
        --formulas FILE    Python file with FLOP formulas for its own operators
        {usage("scripts")}
    """
    parser.add_usage(per_method, action=_PerMethod, type=str)  # as text, because they may have placeholders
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

    options, added = _options_and_methods(args)
    with opened_request(args.config, options, added) as request:
        return _run(request, started, is_dry=args.dry_run)


def _run(request: BenchRequest, started: float, *, is_dry: bool) -> int:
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
    if result.complete and bench.setup.has_only_read_files:
        repetition.store(answer)
    if not (request.data or request.sets or request.sample):
        print(
            "This run used the built-in clips. For REDS4, VideoLQ, UDM10 or your own clips, run: oasis bench --data "
            "FOLDER"
        )
    return 0 if result.complete else 1


def _announce(request: BenchRequest) -> None:
    """Print the first line before torch is imported, which takes seconds, and much longer from a network drive."""
    if "torch" not in sys.modules:
        data = ", ".join(str(entry.path) for entry in request.data) or "the default clips"
        logger.info(f"planning the benchmark on {data}; the results go to {request.out}")
        with step("loading PyTorch"):
            importlib.import_module("oasis.benchmark.runner")


def _options_and_methods(args: argparse.Namespace) -> tuple[dict[str, Any], list[MethodEntry]]:
    """Return the options that were given, and the methods to add."""
    shared = args.per_method.get(-1, {})
    if misplaced := [name for name in shared if name not in _FOR_ALL]:
        raise UserError(
            f"--{misplaced[0]} must follow the --method of a command or a recipe, as in --method dove --clone DOVE"
        )
    names = dict.fromkeys(filter(None, map(str.strip, (args.methods or "").split(","))))
    is_oasis = args.model is None or _is_oasis(args.model)
    options = {field.name: getattr(args, field.name, None) for field in fields(BenchRequest)} | {
        "methods": [MethodEntry(source=name) for name in names],
        "data": args.data or None,
        "study_heads": "oasis" in names if names else None,
        "model": args.model if is_oasis else None,
        "vary": vary.parse_lists(args.vary) or None,
        "timing": False if args.no_timing else None,
        "figure": args.figure,
        "cache": not args.no_cache,
    }
    added = _named_methods(args, args.method if is_oasis else [*args.method, args.model])
    return options | shared, list(added)


def _is_oasis(model: str) -> bool:
    from oasis.networks.loading.sources import kind_of  # imports torch

    return kind_of(model) == "oasis"


def _named_methods(args: argparse.Namespace, texts: list[str]) -> Iterator[MethodEntry]:
    """Yield each --method with its name, and with the options that follow it."""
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
