"""`oasis memory` with --vary or several sizes: record each setting, and compare them."""

import argparse
import copy
import hashlib
import itertools
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from oasis.cli import traces
from oasis.cli.values import parse_sizes
from oasis.cli.vary import parse_lists
from oasis.core import files, vary
from oasis.core.files.manifest import ALL, check_result_folder, keeping_edits
from oasis.core.files.redaction import clean_text
from oasis.core.progress import logger
from oasis.core.runs.default_folders import default_folder
from oasis.errors import UserError, one_line
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.devices import load_gpus
from oasis.profiling.idle.settings import (
    RESULT_COLUMNS,
    SIZE_COLUMNS,
    Comparison,
    SettingCosts,
    write_page,
    write_table,
)
from oasis.profiling.scripts.cost_table import redundancy_of_trace, table_of_trace
from oasis.profiling.trace import file
from oasis.profiling.trace.model import Trace

Check = Callable[[argparse.Namespace], object]
Record = Callable[[argparse.Namespace, list[Gpu]], Trace]


def compare(args: argparse.Namespace, sizes: Sequence[str], check: Check, record: Record) -> int:
    """Record all settings at some sizes, and keep each as soon as it is finished. Return the exit status.

    `check` rejects the options that do not apply to a model, and `record` makes its trace.

    Raises:
        UserError: If the options are wrong, before anything runs; or if no setting could be recorded.
    """
    planned = list(_planned(args, sizes))
    check(planned[0][1])
    gpus = load_gpus(args.gpu) if args.gpu else []
    out = _result_folder(args)
    done: list[SettingCosts] = []
    comparison = Comparison(args.model, done, gpus)
    for number, (setting, arguments) in enumerate(planned, 1):
        logger.info(f"setting {number} of {len(planned)}: {setting.label}")
        try:
            trace = record(arguments, gpus)
            if len(sizes) > 1 and not trace.metadata.size:
                raise UserError("it reads no input, so --size decides nothing; vary its own options with --vary")
            done.append(_keep(setting, trace, gpus, out))
            comparison = replace(comparison, title=trace.metadata.title.partition(" (")[0])
            del trace
        except UserError as error:
            logger.info(f"it failed: {error}")
            done.append(replace(setting, error=clean_text(one_line(error, 400))))
        if comparison.recorded:
            with keeping_edits(out, ALL, owner="memory --vary"):
                write_table(comparison, out)
                write_page(comparison, out)
    if not comparison.recorded:
        raise UserError(f"no setting could be recorded. The first, {done[0].label}, failed: {done[0].error}")
    print(comparison)
    print(f"For one setting in detail, pass its file in {out / 'traces'} as --model.")
    print(out / "index.html")
    return 0 if len(comparison.recorded) == len(done) else 1


def _planned(args: argparse.Namespace, sizes: Sequence[str]) -> Iterator[tuple[SettingCosts, argparse.Namespace]]:
    """Yield each setting with the arguments that record it."""
    if traces.is_requested(args):
        raise UserError(f"the trace {args.model} has one setting and one size; pass the model itself to compare others")
    if args.save_trace:
        raise UserError("--save-trace takes one recording; leave it out, as each setting's is kept in OUT/traces")
    lists = parse_lists(args.vary)
    vary.check_names(lists, args.script or [args.model])
    if name := next((name for name in lists if name in (*SIZE_COLUMNS, *RESULT_COLUMNS)), None):
        raise UserError(f"--vary {name} has the name of a column of settings.csv; write it as {name.upper()}")
    parsed = {size: parse_sizes("--size", size, 3) for size in sizes}
    for size, values in itertools.product(parsed, vary.settings_of(lists, len(parsed))):
        arguments = copy.copy(args)
        arguments.size = size
        arguments.model = vary.filled(args.model, values)
        arguments.script = args.script and [word for text in args.script for word in _filled_word(text, values)]
        arguments.typed_options = [option for option in args.typed_options if not _is_vary(option)]
        shown = vary.shown(values, lists)
        label = ", ".join(filter(None, [size if len(parsed) > 1 else "", vary.describe(shown)]))
        yield SettingCosts(size=() if args.script else parsed[size], values=shown, label=label), arguments


def _is_vary(option: str) -> bool:
    return len(option) > len("--") and "--vary".startswith(option)


def _filled_word(word: str, values: vary.Setting) -> list[str]:
    """Return what a word of a command becomes. One that is only a placeholder may become several words, or none."""
    if not (re.fullmatch(r"\{\w+\}", word) and word[1:-1] in values):
        return [vary.filled(word, values) if "{" in word else word]
    try:
        return shlex.split(values[word[1:-1]])
    except ValueError as error:
        raise UserError(f"--vary {word[1:-1]} has the value {values[word[1:-1]]!r}; close its quotes") from error


def _result_folder(args: argparse.Namespace) -> Path:
    command = args.script or [args.model]
    out = args.out or default_folder("memory-settings", [*command, *args.vary])
    return check_result_folder(out, "memory --vary")


def _keep(setting: SettingCosts, trace: Trace, gpus: Sequence[Gpu], out: Path) -> SettingCosts:
    """Save a recording, and return its setting with the figures."""
    result = redundancy_of_trace(trace, gpus)
    flops = result.estimates[0][0].count.total if gpus else table_of_trace(trace).total.flops or 0
    words = re.sub(r"[^A-Za-z0-9.]+", "-", setting.label).strip("-.")[:60]
    name = f"traces/{words}-{hashlib.sha256(setting.label.encode(errors='replace')).hexdigest()[:6]}{file.SUFFIX}"
    files.check_overwrite([out / name], may_replace=file.is_saved_trace)
    file.save_trace(trace, out / name)
    return setting.with_result(result, flops, name)
