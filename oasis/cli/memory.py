"""The command `oasis memory`."""

import argparse
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli import scripts, traces, vary
from oasis.cli.cost_files import short_name
from oasis.cli.flops import oasis_config, parse_model, routing_of_oasis, with_routing
from oasis.cli.models import MODEL_HELP, add_model_options, model_options, model_spec
from oasis.cli.options import reject_other_options
from oasis.cli.parser import Commands, add_command
from oasis.cli.values import parse_sizes
from oasis.core import files
from oasis.core.files.manifest import check_result_folder
from oasis.core.progress import logger
from oasis.core.runs.default_folders import default_folder
from oasis.core.runs.result_folders import replacing_results
from oasis.errors import UserError, one_line
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.devices import CARDS, load_gpus

if TYPE_CHECKING:
    from oasis.networks.loader import LoadedModel
    from oasis.profiling.clips import Size
    from oasis.profiling.trace.model import Trace

DEFAULT_SIZE = "33x180x320"
PAGE = "memory.html"
"""The page of this analysis beside those on pruning and quantisation."""
_OUTPUTS = ("--out", "--save-trace")
_OF_SCRIPTS = (*_OUTPUTS, "--routing", "--device", "--exclude", "--include")
_OF_MODULES = (*_OUTPUTS, "--model", "--gpu", "--size", "--autocast", "--dtype", "--routing")


def add(commands: Commands) -> None:
    """Add the command."""
    parser = add_command(commands, _memory)
    model_help = f"{MODEL_HELP}; or {scripts.MODEL_HELP}; or {traces.MODEL_HELP}"
    parser.add_argument("--model", default="tiny", type=parse_model, help=model_help)
    parser.add_usage(f"""
        --gpu NAMES        estimate from shapes for one or more GPUs, separated by commas: {", ".join(CARDS)}, or a
                           YAML file (default: a script really runs, and a module runs on shapes)
        --size TxHxW...    frames, height and width of the low-quality input; several, separated by commas, are
                           compared (default: {DEFAULT_SIZE})
        {vary.OPTION}
        --out OUT          folder for the page and the tables (default: runs/memory-MODEL)
        --save-trace PLACE  also write the trace, which then stands for the model as --model
        --routing ROUTING  routing.json from `oasis profile`, or none for dense attention (default: the routing that the
                           model was trained with, if any)
        --dtype DTYPE      float32, bfloat16 or float16, for a module (default: its own; bfloat16 for OASIS models)
        --autocast float16|bfloat16  with --gpu, a module runs under torch.autocast
        {scripts.OPTIONS}
        --device cpu|cuda  without --gpu, the device on which the script runs (default: its own)
        {scripts.COUNTING_OPTIONS}
    """)
    parser.set_defaults(data=None, frames=None)
    add_model_options(parser)


def _memory(args: argparse.Namespace) -> int:
    """Explain the peak memory of a script or a network, and find the settings that fit a GPU.

    It names the variables that hold the peak, on the GPU and in the host's RAM, and says what to change. With --gpu it
    needs no GPU and no trained weights.

    Example: oasis memory --model 'python infer.py {input} {output} --tile {TILE}' --vary TILE=256,512 --gpu rtx4090
    """
    sizes = list(dict.fromkeys(size.strip() for text in args.size for size in text.split(","))) or [DEFAULT_SIZE]
    if args.vary or len(sizes) > 1:
        from oasis.cli import settings  # imports Matplotlib and pandas

        return settings.compare(args, sizes, _check_options, _record)
    (args.size,) = sizes
    _analyze(args)
    return 0


def _analyze(args: argparse.Namespace) -> None:
    """Record the model unless it is a trace, print the answer, and write the page."""
    from oasis.profiling.idle.page import write_page
    from oasis.profiling.scripts.cost_table import redundancy_of_trace
    from oasis.profiling.trace import file

    gpus = load_gpus(args.gpu) if args.gpu else []
    if args.save_trace:
        files.check_file_or_folder(args.save_trace, folder=False)
        files.check_overwrite([args.save_trace], may_replace=file.is_saved_trace)
    if out := args.out:
        check_result_folder(out, "redundancy")  # the lossy analysis writes memory.csv too
    if traces.is_requested(args):
        trace = traces.load(args, _OUTPUTS)
        with file.reading(Path(args.model)):
            redundancy = redundancy_of_trace(trace, gpus or trace.metadata.gpus)
    else:
        trace = _record(args, gpus)
        redundancy = redundancy_of_trace(trace, gpus)
    if args.save_trace:
        file.save_trace(trace, args.save_trace)
        logger.info(f"wrote {args.save_trace}; pass it as --model to ask further questions")
    name = f"memory-{short_name(redundancy.title.partition(' (')[0])}"
    out = out or check_result_folder(default_folder(name, [*(args.script or [args.model]), "memory"]), "redundancy")
    with replacing_results(out, "redundancy") as folder:
        write_page(redundancy, folder)
    print(redundancy)
    print(out / "index.html")


def _check_options(args: argparse.Namespace) -> None:
    """Raise UserError for an option that does not apply to the model."""
    if scripts.is_requested(args):
        scripts.counting_job(args, _OF_SCRIPTS)
        return
    allowed = (*_OF_MODULES, *(f"--{name.replace('_', '-')}" for name in model_options(args)), "--stateless")
    reject_other_options(args, allowed, "the memory of a module, or with --gpu; leave it out")
    if args.autocast and not args.gpu:
        raise UserError(f"--autocast {args.autocast} needs --gpu")


def _record(args: argparse.Namespace, gpus: list[Gpu]) -> "Trace":
    from oasis.profiling.scripts.cost_table import trace_script

    if not scripts.is_requested(args):
        return _record_module(args, gpus)
    job, gpus = scripts.counting_job(args, _OF_SCRIPTS)
    with scripts.program_to_count(args) as program:
        trace, _ = trace_script(program, job, gpus)
    return trace


def _record_module(args: argparse.Namespace, gpus: list[Gpu]) -> "Trace":
    import torch

    from oasis.networks import loader
    from oasis.profiling.presets import preset_without_values

    _check_options(args)
    size = parse_sizes("--size", args.size, 3)
    if config := oasis_config(args.model):
        dtype = args.dtype or "bfloat16"
        model = preset_without_values(config, routing_of_oasis(args.model, args.routing, config), getattr(torch, dtype))
        loaded = loader.LoadedModel(model=model, name=f"{config.name} ({dtype})", weights_sha256="")
    else:
        loaded = with_routing(loader.load(model_spec(args), device="cpu", dtype=args.dtype), args.routing)
        loaded.log_assumed()
    return _trace_module(loaded, size, gpus, args.autocast)


def _trace_module(loaded: "LoadedModel", size: "Size", gpus: list[Gpu], autocast: str | None = None) -> "Trace":
    import torch

    from oasis.profiling.api import describe
    from oasis.profiling.clips import ShapeRecorder, trace_on_shapes
    from oasis.profiling.gpu.api import naming_the_line
    from oasis.profiling.gpu.other_gpus import check_same_work

    def record(gpu: Gpu | None) -> "Trace":
        shapes = ShapeRecorder(gpu, getattr(torch, autocast) if autocast else None, finds_holders=True)
        with naming_the_line(loaded.name):
            return trace_on_shapes(loaded.model, size, shapes)

    trace = record(gpus[0] if gpus else None)
    check_same_work(loaded.name, trace, gpus, record)
    return describe(trace.with_metadata(gpus=tuple(gpus)), loaded, size)


def write_section(loaded: "LoadedModel", size: Sequence[int], folder: Path) -> str:
    """Write this analysis beside the lossy one of a module. Return its result in a line, or why there is none."""
    from oasis.profiling.idle.page import write_page
    from oasis.profiling.scripts.cost_table import redundancy_of_trace

    frames, height, width = size
    try:
        redundancy = redundancy_of_trace(_trace_module(loaded, (frames, height, width), []))
    except UserError as error:
        return f"not analysed: {one_line(error, 200)}"
    write_page(redundancy, folder, PAGE)
    peak, needed = map(redundancy.format_bytes, (redundancy.memory.peak_bytes, redundancy.memory.needed_bytes))
    return f"the same operators need {needed} of its peak of {peak}, at {frames}x{height}x{width}"
