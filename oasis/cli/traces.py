"""A saved trace as the --model of `oasis flops` and `oasis memory`."""

import argparse
import sys
from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli.cost_files import CostFiles
from oasis.cli.options import reject_other_options
from oasis.core import files
from oasis.errors import UserError
from oasis.profiling.gpu.devices import load_gpus
from oasis.profiling.table import is_profile_file

if TYPE_CHECKING:
    from oasis.profiling.trace.model import Trace

MODEL_HELP = "a file from --save-trace"
_FLOPS = ("--per-layer", "--details", "--csv", "--plot", "--save-trace")


def is_requested(args: argparse.Namespace) -> bool:
    """Return whether the arguments name a saved trace."""
    from oasis.profiling.trace.file import is_trace_file

    return getattr(args, "script", None) is None and is_trace_file(args.model)


def load(args: argparse.Namespace, options: Collection[str]) -> "Trace":
    """Return the trace with the user's choice of parts. Raises UserError for an option that needs another run."""
    from oasis.profiling.trace.file import load_trace

    allowed = ("--model", "--gpu", "--exclude", "--include", *options)
    reject_other_options(args, allowed, f"the trace {args.model}; record the model again with it")
    trace = load_trace(args.model)
    if not (args.exclude or args.include):
        return trace
    if not trace.metadata.is_script:
        raise UserError(f"--exclude and --include apply to scripts, but {args.model} is of a module; leave them out")
    return trace.with_metadata(exclude=tuple(args.exclude), include=tuple(args.include))


def count_trace(args: argparse.Namespace) -> None:
    """Run `oasis flops` on a trace. Without --gpu, it is estimated for the GPUs for which it was recorded."""
    from oasis.profiling.scripts.cost_table import table_of_trace
    from oasis.profiling.trace.file import reading

    if args.csv:
        files.check_overwrite([args.csv], may_replace=is_profile_file)
    gpus = load_gpus(args.gpu) if args.gpu else None
    trace = load(args, _FLOPS)
    gpus = gpus or list(trace.metadata.gpus)
    outputs = CostFiles(args, trace.metadata.title, has_times=bool(gpus))
    with reading(Path(args.model)):
        table = table_of_trace(trace, gpus)
    print(table.text(sys.maxsize if args.per_layer else table.depth, is_brief=not args.details))
    outputs.write(table, (), trace)
    if args.csv:
        table.save(args.csv, {"frames": table.frames})
        print(args.csv)
