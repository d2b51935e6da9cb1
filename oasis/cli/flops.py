"""The command `oasis flops`."""

import argparse
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

from oasis import __version__
from oasis.attention.patterns import GLOBAL, parse_pattern
from oasis.attention.patterns.axes import Tile
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import EXACT
from oasis.cli import scripts, traces
from oasis.cli.cost_files import CostFiles
from oasis.cli.models import MODEL_HELP, add_model_options, model_options, model_spec
from oasis.cli.options import BACKEND_HELP, DEVICE_OPTION, check_result_file
from oasis.cli.parser import Commands, add_command
from oasis.cli.values import parse_model_or_script, parse_sizes
from oasis.core import files
from oasis.core.files import tables
from oasis.core.progress import logger
from oasis.errors import UserError
from oasis.model import cost
from oasis.model.configs import BACKENDS, MODELS, PRESETS, OasisConfig
from oasis.model.cost.operations import ITEMSIZE, cost_rows, format_table, total
from oasis.model.tiling import Tiling
from oasis.profiling.gpu.devices import CARDS, load_gpus
from oasis.profiling.table import depth_for, is_profile_file
from oasis.routing import RoutingTable
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from torch import Tensor

    from oasis.networks.loader import LoadedModel
    from oasis.profiling.api import ModelProfile
    from oasis.profiling.clips import ShapeRecorder, Size
    from oasis.profiling.trace.model import Trace

UNMEASURED_RULES = ("uniform", "random")
"""Routing rules that need no measured heads."""
_OASIS_OPTIONS = ("tile", "backend", "kernel_tile", "rule")


def add(commands: Commands) -> None:
    """Add the command."""
    parser = add_command(commands, _flops)
    presets = f"an OASIS preset, which needs no weights: {', '.join(PRESETS)}"
    model_help = f"{MODEL_HELP}; or {presets}; or {scripts.MODEL_HELP}; or {traces.MODEL_HELP}"
    parser.add_argument("--model", default="tiny", type=parse_model, help=model_help)
    parser.add_usage(f"""
        --size TxHxW=33x180x320  frames, height and width of the low-quality input
        --data FOLDER       really run on this clip, or on the first of this folder, for a script or for a model whose
                            work depends on the content (default: noise of --size)
        --per-layer         list every module, not only the top-level ones
        --details           also print the bytes, the time by kind of operator, what sets the peak, and what is not
                            counted; for OASIS models, the FLOPs of every group of heads
        --save-trace PLACE  also write the trace, as in model.trace, which then stands for the model as --model
        --csv OUT.csv       also write all modules to this file
        --time              also measure the warm time by part and by kind of operator, and the peak memory
        --rounds N          number of timed calls (default: until the median is stable, for up to 10 s; at least 6), or
                            of timed runs of a script (default: 1; 6 give a confidence interval)
        --gpu NAMES         also estimate the time and memory on one or more GPUs, separated by commas:
                            {", ".join(CARDS)}, or a YAML file; a script needs a recipe or placeholders
        --autocast float16|bfloat16  with --gpu, the model runs under torch.autocast
        --plot PLACE        PNG file for the figure of --time or --gpu (default: runs/flops-NAME.png)
        --trace OUT.json    with --time, also write the profiler's events with the names of the parts, for Perfetto
        --formulas FILE     Python file with FLOP formulas for your own operators: FORMULAS = {{"name": function}}
        --dtype DTYPE       float32, bfloat16 or float16 (default: the model's; bfloat16 for the bytes of OASIS models)
        {DEVICE_OPTION}
        --routing ROUTING   routing.json from `oasis profile`, or none for dense attention (default: the routing that
                            the model was trained with, if any)
        [only for OASIS models]
        --tile TxHxW        count all tiles that `oasis upscale --tile` makes (default: one call for the whole clip)
        --backend {"|".join(BACKENDS)}  {BACKEND_HELP} (default: folded)
        --kernel-tile QxK   also count the padding to the tiles of a fused attention kernel, such as 64x64
        --rule RULE         instead of --routing, a rule that needs no measured heads: uniform:pattern=NAME or
                            random:seed=N,NAME=SHARE,...
    """)
    parser.add_usage(f"""
        {scripts.OPTIONS}
        --frames N          frames of a command without {{input}} (default after --: those of the first clip it names)
        {scripts.COUNTING_OPTIONS}
    """)
    add_model_options(parser)


def parse_model(text: str) -> str:
    """Check a --model that may also be a preset, a script or a trace."""
    return text if text in PRESETS else parse_model_or_script(text)


def _flops(args: argparse.Namespace) -> None:
    """Count the parameters and FLOPs of any model by module, and measure its speed.

    Counting uses tensor shapes only, so the size may exceed this machine's memory. Example: oasis flops --model
    net.py:Net --weights net.pth --size 7x180x320 --time

    A script runs as it is, and is counted by part: oasis flops --time -- python infer.py input output
    """
    if traces.is_requested(args):
        traces.count_trace(args)
        return
    of_timing = ("rounds", "trace") if args.gpu else ("rounds", "plot", "trace")
    if not args.time and (option := next((name for name in of_timing if getattr(args, name)), None)):
        raise UserError(f"--{option} {getattr(args, option)} needs --time")
    if scripts.is_requested(args):
        scripts.count_script(args)
        return
    size = parse_sizes("--size", args.size, 3)
    if args.gpu:
        load_gpus(args.gpu)  # an unknown one fails before any work
    if args.formulas:
        from oasis.profiling.formulas import load_formulas

        load_formulas(args.formulas)
    if config := oasis_config(args.model):
        _profile_oasis(args, config, size)
    else:
        _profile_any_model(args, size)


def oasis_config(source: str) -> OasisConfig | None:
    """Return the configuration of an OASIS preset or folder, or None for any other model."""
    from oasis.model.loading import find_config
    from oasis.networks.loading.sources import kind_of

    return PRESETS.get(source) or (find_config(source) if kind_of(source) == "oasis" else None)


def _profile_any_model(args: argparse.Namespace, size: "Size") -> None:
    from oasis.networks import loader
    from oasis.profiling.api import profile_loaded

    if option := next((name for name in _OASIS_OPTIONS if getattr(args, name)), None):
        raise UserError(f"--{option.replace('_', '-')} applies to OASIS models, not to {args.model}; leave it out")
    if args.csv:
        files.check_overwrite([args.csv], may_replace=is_profile_file)
    loaded = loader.load(model_spec(args), device=choose_device(args.device), dtype=args.dtype)
    outputs = CostFiles(args, loaded.name)
    clip = _clip_of_data(args) if args.data else None
    size = size if clip is None else (clip.shape[2], clip.shape[3], clip.shape[4])
    dense_flops = profile_loaded(loaded, size, clip=clip).flops if isinstance(args.routing, Path) else None
    loaded = with_routing(loaded, args.routing)
    loaded.log_assumed()
    profile = profile_loaded(loaded, size, clip=clip, dense_flops=dense_flops, **_options(args))
    _print_and_write(args, outputs, profile)
    if args.csv:
        print(profile.save(args.csv))


def with_routing(loaded: "LoadedModel", routing: Path | str | None) -> "LoadedModel":
    """Apply the file of --routing to a model, if there is one."""
    if not isinstance(routing, Path):
        return loaded
    from oasis.heads.loaded_routing import route_loaded

    return route_loaded(loaded, RoutingTable.load(routing))


def _clip_of_data(args: argparse.Namespace) -> "Tensor":
    from oasis.data.video.tensors import to_network

    if args.gpu:
        raise UserError("--gpu follows only shapes, so --data has no effect on a model; pass the clip's --size")
    _, frames = next(scripts.clip_to_count(args))
    return to_network(frames).transpose(0, 1)[None]


def _options(args: argparse.Namespace) -> dict[str, Any]:
    import torch

    autocast = args.autocast and getattr(torch, args.autocast)
    return {"time": args.time, "rounds": args.rounds, "gpu": args.gpu and load_gpus(args.gpu), "autocast": autocast}


def _print_and_write(args: argparse.Namespace, outputs: CostFiles, profile: "ModelProfile") -> None:
    from oasis.profiling.breakdown import trace_events

    assert profile.costs is not None
    print(profile.costs.text(depth_for(args.per_layer), is_brief=not args.details))
    outputs.write(profile.costs, trace_events(profile.trace), profile.recorded)


def _profile_oasis(args: argparse.Namespace, config: OasisConfig, size: "Size") -> None:
    """Print the table of any model for an OASIS model, and on request the FLOPs of every group of heads, by formula."""
    _check_oasis_options(args)
    kernel_tile = Tile(*parse_sizes("--kernel-tile", args.kernel_tile, 2)) if args.kernel_tile else EXACT
    table = _routing_of_arguments(args, config)
    tiling = Tiling.of(*parse_sizes("--tile", args.tile, 3)) if args.tile else None
    by_formula = args.details or args.per_layer or args.backend or args.kernel_tile
    args.backend = args.backend or "folded"
    operations = cost.operations(config, size, table, backend=args.backend, tile=kernel_tile, tiling=tiling)
    outputs = CostFiles(args, config.name)
    profile = _record_oasis(args, config, size, table, tiling)
    _print_and_write(args, outputs, profile)
    latency = profile.latency
    args.dtype = args.dtype or "bfloat16"
    itemsize = ITEMSIZE[args.dtype]
    if by_formula:
        print(f"\n{_heading(args, config, table)}")
        print(format_table(operations, itemsize=itemsize, per_layer=args.per_layer))
        print(f"\n{_explain_counts(args, config)}")
    if args.csv:
        name = Path(args.routing).stem if args.routing else args.rule
        subject = f"{args.model}/{name}" if name else args.model
        rows = cost_rows(operations, subject=subject, case=args.size, itemsize=itemsize)
        settings = {"backend": args.backend, "dtype": args.dtype, "kernel_tile": args.kernel_tile, "tile": args.tile}
        settings |= {"latency": asdict(latency)} if latency else {}
        if estimate := profile.forecast:
            figures = {"seconds": estimate.seconds, "peak_bytes": estimate.peak_bytes}
            settings["estimate"] = {"gpu": estimate.gpu.title, **figures}
        tables.write_rows(args.csv, tables.Cost, rows, {"oasis": __version__, "routing": name, **settings})
        print(args.csv)


def _check_oasis_options(args: argparse.Namespace) -> None:
    if option := next(iter(model_options(args)), None):
        raise UserError(f"--{option.replace('_', '-')} does not apply to the OASIS model {args.model}; leave it out")
    if args.data:
        raise UserError(f"the work of the OASIS model {args.model} depends only on --size; leave out --data")
    if args.time and args.tile:
        raise UserError(f"--time measures one call; replace --tile {args.tile} with --size {args.tile}")
    if args.rule and args.routing:
        raise UserError("--routing and --rule contradict each other; pass one of them")
    if args.csv:
        check_result_file(args.csv, lambda path: tables.read_rows(path, tables.Cost))


def _record_oasis(
    args: argparse.Namespace, config: OasisConfig, size: "Size", table: RoutingTable | None, tiling: Tiling | None
) -> "ModelProfile":
    """Profile an OASIS model like any other. Only timing needs weights, which are random for an untrained preset."""
    import torch

    from oasis.model.loading import load_model
    from oasis.networks.loader import LoadedModel
    from oasis.profiling.api import profile_loaded
    from oasis.profiling.presets import preset_without_values, trace_preset

    dtype = args.dtype or ("float32" if args.time and not args.gpu else "bfloat16")
    model = without_values = preset_without_values(config, table, getattr(torch, dtype))
    notes = _routing_notes(args) if table else []

    def tracer(size: "Size", shapes: "ShapeRecorder") -> "Trace":
        trace = trace_preset(without_values, size, tiling, shapes).with_metadata(notes=tuple(notes))
        if table is None:
            return trace
        work = total(cost.operations(config, size, table, tiling=tiling))
        return trace.with_metadata(is_routed=True, saved_flops=work.dense - work.executed)

    if args.time:
        device = choose_device(args.device)
        model = load_model(_model_to_time(args, device), dense=True).model
        if table is not None:
            model.dit.route(table)
        model.dit.backend = args.backend
        model.to(device, getattr(torch, args.dtype or "float32"))
    settings = ["routed" if table else "dense", dtype, *([f"tiles of {args.tile}"] if args.tile else [])]
    loaded = LoadedModel(model=model, name=f"{config.name} ({', '.join(settings)})", weights_sha256="")
    return profile_loaded(loaded, size, tracer=tracer, **_options(args))


def _routing_notes(args: argparse.Namespace) -> list[str]:
    notes = [] if args.routing or args.rule else ["The model runs with the routing that it was trained with."]
    if args.gpu or args.backend != "folded":
        notes.append("FLOPs, bytes and estimates in this table are those of the backend 'folded' on torch's kernels.")
    return notes


def _model_to_time(args: argparse.Namespace, device: str) -> str:
    """Say what is timed on a CPU, and return the name to load. An untrained preset gets random weights."""
    if device == "cpu":
        logger.info(f"timing {args.model} at {args.size} on the CPU; if that is slow, pass a smaller --size")
    has_no_weights = args.model in PRESETS and args.model not in MODELS
    return f"random-{args.model}" if has_no_weights else args.model


def routing_of_oasis(model: str, routing: Path | str | None, config: OasisConfig) -> RoutingTable | None:
    """Return the routing table of --routing; without it, that of the model, if it has one."""
    from oasis.model.loading import select_routing

    table = select_routing(model, routing)
    if table and table.model not in (config.name, f"random-{model}"):
        raise UserError(
            f"{routing}: the routing table is for model {table.model!r}, but --model is {config.name!r}; "
            "pass the matching model"
        )
    return table


def _routing_of_arguments(args: argparse.Namespace, config: OasisConfig) -> RoutingTable | None:
    """Return the routing table of --routing or --rule; without them, that of the model, if it has one."""
    import numpy as np

    from oasis.routing import decide
    from oasis.routing.rules import Choices, parse_rule

    if args.rule is None:
        return routing_of_oasis(args.model, args.routing, config)
    rule = parse_rule(args.rule)
    if rule.name not in UNMEASURED_RULES:
        allowed = f"{' or '.join(UNMEASURED_RULES)}, or pass --routing FILE"
        raise UserError(f"--rule is {args.rule!r}, which needs head statistics; use {allowed}")
    names = [value if name == "pattern" else name for name, value in rule.parameters.items() if name != "seed"]
    local = [pattern for pattern in map(parse_pattern, names) if pattern != GLOBAL]
    loss = np.zeros((config.dit.layers, config.dit.heads, len(local)))
    return decide.route(Choices.of_patterns(local, Grid(1, 1, 1), loss), rule)  # of any size: nothing looks at costs


def _heading(args: argparse.Namespace, config: OasisConfig, table: RoutingTable | None) -> str:
    routed = f"routed by {args.routing or args.rule or 'the routing that it was trained with'}" if table else "dense"
    tiles = f"in tiles of {args.tile}" if args.tile else "one call of the network"
    size = f"LQ {args.size} (frames x height x width)"
    return f"{config.name}, {routed}; {size}, {tiles}; attention {args.backend}; {args.dtype}\n"


def _explain_counts(args: argparse.Namespace, config: OasisConfig) -> str:
    padding = f", including padding to {args.kernel_tile} (an estimate)" if args.kernel_tile else ""
    prompt = config.prompt_tokens
    padded = config.dit.text_len - prompt
    padding_note = f", and one for all {padded} identical padding tokens" if padded else ""
    lines = [
        "This table is by formula, and has only convolutions, matrix products and attention.",
        "dense: with global attention in every head. useful: query-key pairs inside the patterns. "
        f"executed: what the backend {args.backend!r} computes{padding}.",
        f"Memory traffic is for {args.dtype}: weights once per call, inputs and outputs once per operation.",
        "setup runs once, when the model is loaded; only its parameters are in the total.",
        f"Cross-attention has {prompt} keys for the prompt{padding_note}.",
    ]
    return "\n".join(lines)
