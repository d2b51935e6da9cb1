"""The commands `profile`, `route`, `plot` and `describe`."""

import argparse
import os
import textwrap
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path

from oasis.cli import scripts
from oasis.cli.models import add_model_options, model_options, model_text
from oasis.cli.options import (
    BACKEND_HELP,
    DATA_HELP,
    DEVICE_OPTION,
    DIFFUSERS_OPTIONS,
    PATTERNS_HELP,
    crop_size,
    dataclass_from_arguments,
    diffusers_options,
    model_name,
)
from oasis.cli.parser import Commands, add_command
from oasis.cli.values import parse_sizes
from oasis.core import files
from oasis.core.files import tables
from oasis.core.files.manifest import ALL, check_owner, check_result_folder, command_of, keeping_edits
from oasis.core.progress import logger
from oasis.core.runs import allocator
from oasis.core.runs.default_folders import default_folder
from oasis.core.runs.limits import available_cpus
from oasis.errors import UserError
from oasis.heads.profile import startup
from oasis.heads.studies import import_study
from oasis.model import cost
from oasis.model.configs import BACKENDS, CELL_WINDOW, PRESETS, with_stored_window
from oasis.model.cost.operations import SumLevel, sums_by_level
from oasis.routing import RoutingTable
from oasis.score.devices import choose_device

TEXT_WIDTH = 100
ROUNDS = 2
GPU_ROUNDS = 6
"""The fewest that give a confidence interval. On a CPU they would take nearly as long as probing the heads."""
COUNTED_PRESETS = "tiny|wan-1.3b|wan-1.3b-fast"
"""Presets whose cost can be counted from their configuration."""


def add(commands: Commands) -> None:
    """Add the subcommands."""
    profile = add_command(commands, _profile)
    profile.add_usage(f"""
        --data CLIPS=builtin  {DATA_HELP}
        --model MODEL_OR_SCRIPT=tiny  tiny, random-tiny, random-wan-1.3b[-fast] or the folder of an OASIS model; a
                             super-resolution transformer by name (dat-light), by file, or as file.py:Name; or
                             diffusers:PATH, the folder of a Wan or CogVideoX pipeline; or {scripts.MODEL_HELP}
        --out OUT            output folder (default: runs/profile-MODEL, with a number appended if that folder holds a
                             run on other clips)
        --frames N=17        use at most N frames of each clip
        --crop HxW           height and width of the centre crop (default: 48x80; 192x320 for diffusers)
        --patterns PATTERNS  {PATTERNS_HELP}
        --rule RULE          how to assign a pattern to each head (default: budget:ratio=0.5, or the lowest feasible
                             ratio for small clips), one of: RULES
        --statistic NAME=kl_mean  loss that the rule minimises, as for `oasis route`; importance implies --importance
        --importance         add the column importance to heads.csv: the output error of restricting each head,
                             estimated from gradients
        --summaries          also write routing-summaries.json, in which local heads see cluster means of all other
                             keys; chosen by importance (not in the OASIS paper)
        --run-size TxHxW     choose summaries for inputs or tiles of this size (default: the crop; on a GPU, the tile
                             that an OASIS model was trained at)
        --steps TIMESTEPS    also measure at these comma-separated timesteps, noisiest first, and write density.csv,
                             the attention density of each head in the format of SVOO and SparseVideo
        --run-steps N        write density.csv for a sampling run of N steps, of which --steps lists a subset
        --rounds INT         how often the dense and the routed model are timed on held-out frames (default: {ROUNDS} on
                             a CPU, {GPU_ROUNDS} on a GPU, and 1 for a script); 0 skips that
        --explorer-clip NAME  the clip that the head explorer shows (default: the one with most colour and motion)
        --explorer-detail NUMBER=1  scales the number of stored attention weights, at most 0.5 MB per head at 1; 0
                             leaves the explorer out
        [for experts]
        --time               also count the FLOPs of the dense and the routed model, for run.json (always done for
                             models other than OASIS), and time them in at least one round
        --queries N=48       queries sampled per latent frame for density, entropy and distances
        --workers N={available_cpus()}        clips processed in parallel, for small models on a CPU
        --backend {"|".join(BACKENDS)}=folded  {BACKEND_HELP}
        {DEVICE_OPTION}
        {DIFFUSERS_OPTIONS}
        {scripts.OPTIONS}
        --part NAME          the module to profile, by its name in `oasis flops` or its class (default: all parts
                             but autoencoders and text encoders)
    """)
    add_model_options(profile)
    add_command(commands, _route).add_usage("""
        heads_csv FILE      heads.csv written by `oasis profile` or `oasis harm`, or summaries.csv
        --rule RULE|all     how to assign a pattern to each head (default: as for `oasis profile`); `all` compares the
                            rules at equal cost and writes nothing; otherwise one of: RULES
        --out OUT.json      output file (default: routing.json next to FILE); an earlier one moves to replaced-N
        --statistic NAME    loss to minimise: kl_mean (default), kl_p50, kl_p95, kl_rel, out_err, or importance (output
                            error estimated from gradients; needs `oasis profile --importance`); with --harms:
                            latent_mse (default), latent_mse_rel, pixel_mse or psnr_y_loss
        [using the files of `oasis harm`]
        --harms FILE        harms.csv: minimise the output error measured by ablation
        --changes FILE      changes.csv: minimise the change of what heads add to the residual stream
        --latency FILE      latency.csv: count cost in seconds instead of FLOPs
        [for inference engines]
        --dense-layers INT  also write dense_layers.json: this many layers to keep dense, namely those that lose most
                            when all their heads are restricted
    """)
    add_command(commands, _plot).add_usage("""
        folder PATH   a heads.csv, or a folder written by `oasis profile`, `harm`, `frontier` or `study`
        --out PLACE   figure to write for a heads.csv: .png, .svg or .pdf (default: its name with .png)
    """)
    add_command(commands, _describe).add_usage(f"preset {COUNTED_PRESETS}  network to count")


def _profile(args: argparse.Namespace) -> None:
    """Measure where each attention head attends, and route it to a local pattern.

    Prints the time that the routing saves and how much it changes the output. Writes the statistics (heads.csv), the
    routing (routing.json), and a page with an explorer of all heads (index.html).

    A script runs as it is: oasis profile -- python infer.py input output
    """
    table, out, next_command = scripts.profile_script(args) if scripts.is_requested(args) else _profile_model(args)
    from oasis.cli.route import print_routing
    from oasis.heads.profile.answer import read_answer
    from oasis.routing.candidates import ROUTING_FILE

    answer = read_answer(out)
    print(*replace(answer, command=answer.command and next_command).lines(TEXT_WIDTH), "", sep="\n")
    print_routing(table)
    if args.summaries:
        print(f"\n{ROUTING_FILE}:")
        print_routing(RoutingTable.load(out / ROUTING_FILE))
    _print_findings(out)


def _profile_model(args: argparse.Namespace) -> scripts.Profiled:
    logger.info(f"measuring the heads of {args.model} on {args.data}")  # before the slow imports
    allocator.keep_freed_memory()  # as in `oasis bench`, and before torch makes its first tensor
    with ExitStack() as stack:
        render_ahead = args.data == "builtin" and args.workers > 1 and startup.is_fresh_process()
        rendered = stack.enter_context(startup.rendering_builtin_clips()) if render_ahead else dict
        return _run_profile(args, rendered)


def _run_profile(args: argparse.Namespace, rendered: startup.RenderedClips) -> scripts.Profiled:
    with startup.importing():
        from oasis.heads.models import PREFIX, default_patterns
        from oasis.heads.profile import measure as profiling
        from oasis.heads.profile.plan import ProfileRequest
        from oasis.networks.loading.sources import kind_of

    default_rounds = ROUNDS if choose_device(args.device) == "cpu" else GPU_ROUNDS
    named_by_rule = [CELL_WINDOW] if CELL_WINDOW in (args.rule or "") else []
    profile_request = dataclass_from_arguments(
        ProfileRequest,
        args,
        model=model_text(args),
        patterns=args.patterns or with_stored_window(default_patterns(args.model), named_by_rule),
        crop=crop_size(args, "48x80", "192x320"),
        run_size=parse_sizes("--run-size", args.run_size, 3) if args.run_size else None,
        diffusers=diffusers_options(args),
        time=args.time or kind_of(args.model) != "oasis",
        rounds=default_rounds if args.rounds is None else args.rounds or int(args.time),
        bench=_bench_command(args),
    )
    model = model_text(args).removeprefix(PREFIX)
    inputs = [model] if args.data == ProfileRequest.data else [model, args.data]
    out = args.out or default_folder(f"profile-{model_name(args.model.removeprefix(PREFIX))}", inputs)
    check_result_folder(out, "profile")
    is_parallel = args.workers > 1 and not Path(args.data).is_file()
    # Threads, because processes would take seconds to import torch.
    with ThreadPoolExecutor(args.workers) if is_parallel else nullcontext() as pool:
        table = profiling.profile(profile_request, out, pool, rendered)
    return table, out, scripts.with_best_routing(profile_request.bench, out, has_summaries=args.summaries)


def _bench_command(args: argparse.Namespace) -> tuple[str, ...]:
    """Return the command that scores the profiled model dense and routed, up to the path of the routing."""
    options = []
    for name, value in model_options(args).items():
        flag = "--stateless" if name == "stateful" else f"--{name.replace('_', '-')}"
        options += [flag] if isinstance(value, bool) else [flag, str(value)]
    unrouted = ["--routing", "none"] if os.path.isfile(Path(args.model, "routing.json")) else []
    dense = ["--method", f"dense={args.model}", *options, *unrouted]
    return ("oasis", "bench", *dense, "--method", f"routed={args.model}", *options, "--routing")


def _print_findings(out: Path) -> None:
    """Print the findings at the top of a run's page and where to open it; without a page, where the tables are."""
    from oasis.core.pages.sections import SECTION_FILE, read_section

    if not ((out / SECTION_FILE).exists() and (out / "index.html").exists()):
        print(f"\nResults: {out}")
        return
    section = read_section(out)
    untrained = [] if section.trained else ["UNTRAINED WEIGHTS: these numbers say nothing about a trained model."]
    findings = [textwrap.fill(text, TEXT_WIDTH, break_on_hyphens=False) for text in (*untrained, *section.answer)]
    print("", *findings, "", f"Open {out / 'index.html'} (heads.csv and routing.json are next to it)", sep="\n")


def _route(args: argparse.Namespace) -> None:
    """Assign a pattern to each head from measured statistics.

    Reads heads.csv, writes routing.json, and prints the attention mass that each restricted head loses. The default
    rule meets a FLOP budget at any loss; threshold:tau=0.5 restricts only heads that are already local.
    """
    from oasis.cli.route import route

    route(args)


def _plot(args: argparse.Namespace) -> None:
    """Plot the pattern that each head needs, or rebuild the pages of a run or study."""
    if args.folder.is_file():
        _plot_table(args.folder, args.out or args.folder.with_suffix(".png"))
        return
    if args.out:
        raise UserError(f"--out applies only when plotting a table, such as {args.folder}/heads.csv")
    command = command_of(args.folder) or "profile"
    check_owner(args.folder, command)
    if command == "study":
        from oasis.heads.studies.report import rewrite_pages

        with keeping_edits(args.folder, ALL):
            rewrite_pages(args.folder)
    elif command in ("profile", "harm", "frontier"):
        with keeping_edits(args.folder, ALL):
            import_study(command, "page").write_page(args.folder)
    else:
        raise UserError(
            f"{args.folder} contains results of `oasis {command}`; pass the results of profile, harm, frontier or study"
        )
    print(args.folder / "index.html")


def _plot_table(heads_csv: Path, out: Path) -> None:
    from oasis.routing.heads import path_for_shape, read_heads_by_shape
    from oasis.routing.needs import Needs

    by_shape = read_heads_by_shape(heads_csv)
    if find_spec("matplotlib") is None:
        raise UserError("plotting needs matplotlib: pip install matplotlib")
    from oasis.core.pages import plotting
    from oasis.heads import head_map

    for index, (shape, heads) in enumerate(by_shape.items()):
        needs, path = Needs.of(heads), path_for_shape(out, shape) if index else out
        files.check_file_or_folder(path, folder=False)
        files.check_overwrite([path], [heads_csv], may_replace=plotting.is_oasis_figure)
        head_map.save(needs, path)
        print(needs, path, sep="\n")


def _describe(args: argparse.Namespace) -> None:
    """Count the parameters of each part of a network."""
    config = PRESETS[args.preset]
    sums = sums_by_level(cost.operations(config, (1, 16, 16)))  # of any size: only parameters are shown
    phases = {level.phase: work.parameters for level, work in sums.items() if level == SumLevel(level.phase)}
    phases["total"] = phases.pop("total")  # comes last
    print(f"{config.name}: parameters")
    rows = [(name, f"{count:,}") for name, count in phases.items() if count]
    print(*tables.align_columns(rows, right=True), sep="\n")
