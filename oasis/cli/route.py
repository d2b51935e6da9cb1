"""The command `route`."""

import argparse
import json
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli.options import check_result_file
from oasis.cli.parser import Commands, add_command
from oasis.core import files
from oasis.core.files import records
from oasis.core.files.backups import keeping_replaced
from oasis.core.files.manifest import ALL, command_of, keeping_edits
from oasis.errors import UserError, errors_as_warnings
from oasis.heads.studies import import_study
from oasis.routing import RoutingTable

if TYPE_CHECKING:
    import pandas as pd

    from oasis.routing.rules import Choices


def add(commands: Commands) -> None:
    """Add the command."""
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


def _route(args: argparse.Namespace) -> None:
    """Assign a pattern to each head from measured statistics.

    Reads heads.csv, writes routing.json, and prints the attention mass that each restricted head loses. The default
    rule meets a FLOP budget at any loss; threshold:tau=0.5 restricts only heads that are already local.
    """
    from oasis.routing.candidates import is_candidates_file
    from oasis.routing.heads import path_for_shape, read_heads_by_shape

    if is_candidates_file(args.heads_csv):
        _route_summaries(args)
        return
    by_shape, out = read_heads_by_shape(args.heads_csv), args.out or args.heads_csv.with_name("routing.json")
    for index, (shape, heads) in enumerate(by_shape.items()):
        if len(by_shape) > 1:
            print(f"\nThe layers with {shape}, numbered from 0:")
        _route_layers(args, heads, partial(path_for_shape, shape=shape) if index else Path, out)


def _route_summaries(args: argparse.Namespace) -> None:
    """Choose a routing with summary keys for another budget."""
    from oasis.routing import candidates
    from oasis.routing.rules import parse_rule

    if args.rule == "all" or any((args.statistic, args.harms, args.changes, args.latency, args.dense_layers)):
        raise UserError(f"{args.heads_csv} takes only --rule budget:ratio=R and --out; pass heads.csv for the others")
    out = check_result_file(args.out or args.heads_csv.with_name(candidates.ROUTING_FILE), RoutingTable.load)
    budget = candidates.budget_of(parse_rule(args.rule)) if args.rule else 0.5
    table = candidates.Candidates.load(args.heads_csv).route(budget)
    _save_routing(table, out)
    print_routing(table)
    print(candidates.describe_summaries(table), out, sep="\n")


def _route_layers(args: argparse.Namespace, heads: "pd.DataFrame", rename: Callable[[Path], Path], out: Path) -> None:
    """Route layers of one shape; `rename` gives their files a name of their own."""
    from oasis.routing import decide
    from oasis.routing.needs import Needs
    from oasis.routing.rules import default_rule, parse_rule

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
    from oasis.routing import decide
    from oasis.routing.heads import IMPORTANCE
    from oasis.routing.rules import STATISTICS

    if args.harms and args.changes:
        raise UserError("--harms and --changes cannot be combined; pass one of them")
    allowed: tuple[str, ...] = (*STATISTICS, IMPORTANCE)
    if args.harms or args.changes:
        allowed = decide.HARM_STATISTICS if args.harms else ("write_change",)
    statistic = args.statistic or allowed[0]
    if statistic not in allowed:
        raise UserError(f"--statistic is {statistic!r}; allowed: {', '.join(allowed)}")
    return statistic


def _compare_rules(args: argparse.Namespace, heads: "pd.DataFrame", statistic: str) -> None:
    from oasis.routing import decide

    if args.out or args.harms or args.changes or args.latency:
        raise UserError(
            "--out, --harms, --changes and --latency do not apply to --rule all, which only compares rules by FLOPs; "
            "leave them out"
        )
    print(decide.compare_rules(heads, statistic=statistic).to_string(index=False, float_format="{:.4f}".format))


def _choices_of_arguments(args: argparse.Namespace, heads: "pd.DataFrame", statistic: str) -> "Choices":
    """Return the loss and cost of each head under each pattern, from heads.csv or the files of `oasis harm`."""
    from oasis.routing import decide
    from oasis.routing.rules import Choices

    measured = args.harms or args.changes
    choices = Choices.of(heads, "kl_mean" if measured else statistic, files.sha256(args.heads_csv))
    if measured:
        choices = decide.with_measured_loss(choices, measured, statistic)
    return decide.with_seconds(choices, args.latency) if args.latency else choices


def _save_routing(table: RoutingTable, out: Path) -> None:
    """Save a routing and keep the one that it replaces. The page of a profile that shows it is written again."""
    from oasis.routing.candidates import ROUTING_FILE

    folder, before = out.parent, out.exists() and out.read_bytes()
    with keeping_replaced(folder, [out]):
        table.save(out)
    has_page = out.name in ("routing.json", ROUTING_FILE) and command_of(folder) == "profile"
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
