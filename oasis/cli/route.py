"""The work of `oasis route`. This module imports pandas, so it is imported only when it is needed."""

import argparse
import json
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pandas as pd

from oasis.cli.options import check_result_file
from oasis.core import files
from oasis.core.files import records
from oasis.core.files.backups import keeping_replaced
from oasis.core.files.manifest import ALL, command_of, keeping_edits
from oasis.errors import UserError, errors_as_warnings
from oasis.heads.studies import import_study
from oasis.routing import RoutingTable, candidates, decide
from oasis.routing.heads import IMPORTANCE, path_for_shape, read_heads_by_shape
from oasis.routing.needs import Needs
from oasis.routing.rules import STATISTICS, Choices, default_rule, parse_rule


def route(args: argparse.Namespace) -> None:
    """Write a routing for the layers of each shape, and print what it costs."""
    if candidates.is_candidates_file(args.heads_csv):
        _route_summaries(args)
        return
    by_shape, out = read_heads_by_shape(args.heads_csv), args.out or args.heads_csv.with_name("routing.json")
    for index, (shape, heads) in enumerate(by_shape.items()):
        if len(by_shape) > 1:
            print(f"\nThe layers with {shape}, numbered from 0:")
        _route_layers(args, heads, partial(path_for_shape, shape=shape) if index else Path, out)


def _route_summaries(args: argparse.Namespace) -> None:
    """Choose a routing with summary keys for another budget."""
    if args.rule == "all" or any((args.statistic, args.harms, args.changes, args.latency, args.dense_layers)):
        raise UserError(f"{args.heads_csv} takes only --rule budget:ratio=R and --out; pass heads.csv for the others")
    out = check_result_file(args.out or args.heads_csv.with_name(candidates.ROUTING_FILE), RoutingTable.load)
    budget = candidates.budget_of(parse_rule(args.rule)) if args.rule else 0.5
    table = candidates.Candidates.load(args.heads_csv).route(budget)
    _save_routing(table, out)
    print_routing(table)
    print(candidates.describe_summaries(table), out, sep="\n")


def _route_layers(args: argparse.Namespace, heads: pd.DataFrame, rename: Callable[[Path], Path], out: Path) -> None:
    """Route layers of one shape; `rename` gives their files a name of their own."""
    statistic = _statistic_of_arguments(args)
    if args.rule == "all":
        _compare_rules(args, heads, statistic)
        return
    out = check_result_file(rename(out), RoutingTable.load)
    dense_layers = rename(out.with_name("dense_layers.json"))
    if args.dense_layers:
        check_result_file(
            dense_layers, lambda path: records.parse_file(path, lambda file: file.record(("dense_layers",)))
        )
    rule = parse_rule(args.rule) if args.rule else None
    choices = _choices_of_arguments(args, heads, statistic)
    table = decide.route(choices, rule or default_rule(choices))
    dense = args.dense_layers and decide.most_sensitive_layers(choices, args.dense_layers)
    _save_routing(table, out)
    print_routing(table)
    if args.latency:
        print(f"attention time   {table.rule['attention_seconds_ratio']:.4f} of dense")
    print("model FLOPs      count them with `oasis flops --routing` or oasis.adapters.measure_savings")
    print(f"total {statistic}  {decide.total_loss(choices, table):.6g}")
    cost = Needs.of(heads).cost_of(table)
    print(*cost.lines_by_layer(), *cost.sentences(), out, sep="\n")
    if dense:
        with keeping_replaced(out.parent, [dense_layers]):
            files.write_text(dense_layers, json.dumps({"dense_layers": dense}) + "\n")
        print(dense_layers)
    if cost.warning:
        warnings.warn(cost.warning, stacklevel=1)


def _statistic_of_arguments(args: argparse.Namespace) -> str:
    """Return the name of the loss to minimise, after checking that the given files provide it."""
    if args.harms and args.changes:
        raise UserError("--harms and --changes cannot be combined; pass one of them")
    allowed: tuple[str, ...] = (*STATISTICS, IMPORTANCE)
    if args.harms or args.changes:
        allowed = decide.HARM_STATISTICS if args.harms else ("write_change",)
    statistic = args.statistic or allowed[0]
    if statistic not in allowed:
        raise UserError(f"--statistic is {statistic!r}; allowed: {', '.join(allowed)}")
    return statistic


def _compare_rules(args: argparse.Namespace, heads: pd.DataFrame, statistic: str) -> None:
    if args.out or args.harms or args.changes or args.latency:
        raise UserError(
            "--out, --harms, --changes and --latency do not apply to --rule all, which only compares rules by FLOPs; "
            "leave them out"
        )
    print(decide.compare_rules(heads, statistic=statistic).to_string(index=False, float_format="{:.4f}".format))


def _choices_of_arguments(args: argparse.Namespace, heads: pd.DataFrame, statistic: str) -> Choices:
    """Return the loss and cost of each head under each pattern, from heads.csv or the files of `oasis harm`."""
    measured = args.harms or args.changes
    choices = Choices.of(heads, "kl_mean" if measured else statistic, files.sha256(args.heads_csv))
    if measured:
        choices = decide.with_measured_loss(choices, measured, statistic)
    return decide.with_seconds(choices, args.latency) if args.latency else choices


def _save_routing(table: RoutingTable, out: Path) -> None:
    """Save a routing and keep the one that it replaces. The page of a profile that shows it is written again."""
    folder, before = out.parent, out.exists() and out.read_bytes()
    with keeping_replaced(folder, [out]):
        table.save(out)
    has_page = out.name in ("routing.json", candidates.ROUTING_FILE) and command_of(folder) == "profile"
    if has_page and out.read_bytes() != before and (folder / "index.html").exists():
        with errors_as_warnings("index.html"):
            _rewrite_page(folder)


def _rewrite_page(folder: Path) -> None:
    with keeping_edits(folder, ALL):
        (folder / "index.html").unlink()  # if this fails, no page shows the old routing
        import_study("profile", "page").write_page(folder)
    if command_of(folder.absolute().parent) == "study":
        from oasis.heads.studies.report import rewrite_pages

        with keeping_edits(folder.absolute().parent, ALL):
            rewrite_pages(folder.absolute().parent)


def print_routing(table: RoutingTable) -> None:
    """Print the number of heads with each pattern, and the attention FLOPs."""
    counts, width = table.counts(), 16
    if any(table.patterns[letter].summary for letter in counts):  # these have many candidates, with long names
        counts, width = {letter: count for letter, count in counts.items() if count}, 30
    for letter, count in counts.items():
        print(f"{letter}  {table.patterns[letter].name:{width}s} {count:4d} heads")
    print(f"attention FLOPs  {table.ratio:.4f} of dense (self-attention only)")
