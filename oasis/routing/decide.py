"""Build a routing table from head statistics by applying a rule to per-head losses and costs."""

import bisect
import importlib.metadata
import itertools
import math
import platform
import string
from collections.abc import Sequence
from dataclasses import fields, replace
from pathlib import Path
from typing import get_args

import numpy as np
import pandas as pd
from jaxtyping import Float

from oasis import __version__
from oasis.attention.patterns import Kind
from oasis.core import files
from oasis.core.files import tables
from oasis.core.files.tables import Harm, OutputChange, Timing
from oasis.errors import UserError, prefixed
from oasis.routing import Pattern, RoutingTable, rules
from oasis.routing.heads import check_complete, column_array
from oasis.routing.rules import Choices, Rule, random_like

HARM_STATISTICS = ("latent_mse", "latent_mse_rel", "pixel_mse", "psnr_y_loss")
"""The head importance columns that a routing can minimise."""


def with_measured_loss(choices: Choices, path: Path, statistic: str) -> Choices:
    """Return the same choices with a column of harms.csv or changes.csv as the loss, averaged over its clips.

    `write_change` is read from changes.csv; all other statistics are single-head ablations from harms.csv. Raises
    UserError if the file was measured with other weights or on another grid, or lacks a head or pattern.
    """
    row_type: type[Harm | OutputChange] = OutputChange if statistic == "write_change" else Harm
    rows, fingerprint = tables.read_rows(path, row_type)
    grid = choices.grid
    for name, expected in (("weights_sha256", choices.weights_sha256), ("grid", [grid.t, grid.h, grid.w])):
        if fingerprint.get(name) != expected:
            raise UserError(
                f"{path} was measured with {name} {fingerprint.get(name)}, but the head statistics with {expected}; "
                "measure both with the same weights and clip size"
            )
    clips = sorted({row.clip for row in rows})
    names = [pattern.name for pattern in choices.patterns[1:]]
    with prefixed(path):
        loss = loss_array(rows, statistic, clips, choices.loss.shape[:2], names).mean(axis=0)
    source = {"clips": clips, "statistic": statistic, f"{row_type.KIND}_csv_sha256": files.sha256(path)}
    return replace(choices, loss=np.pad(loss, ((0, 0), (0, 0), (1, 0))), record={**choices.record, **source})


def with_seconds(choices: Choices, path: Path) -> Choices:
    """Return the same choices with costs in nanoseconds per head, from timing rows of attention at the same grid.

    Each row times one pattern. Its time is computed as its ratio times the median of its baseline, because ratios are
    robust to drift in machine speed. A row times several heads together; the fingerprint's `heads` gives their number.
    """
    if choices.flops is not None:
        raise UserError(f"{path} has the times of one shape of layer, but these layers differ; leave out --latency")
    rows, fingerprint = tables.read_rows(path, Timing)
    heads = fingerprint.get("heads")
    if not isinstance(heads, int) or heads < 1:
        raise UserError(
            f"the fingerprint of {path} has heads={heads!r}; it must be a positive integer, the number of heads timed "
            "per row"
        )
    timings = {row.subject: row for row in rows if row.what == "attention" and row.case == str(choices.grid)}
    names = [pattern.name for pattern in choices.patterns]
    missing = [name for name in names if name not in timings or timings[name].baseline not in timings]
    if missing:
        raise UserError(
            f"{path} has no attention timing for {missing[0]} on the token grid {choices.grid}; time these patterns "
            f"on that grid: {', '.join(names)}"
        )
    seconds = [timings[name].ratio * timings[timings[name].baseline].p50 for name in names]
    nanoseconds = np.array([round(1e9 * duration / heads) for duration in seconds], np.int64)
    record = {**choices.record, "latency_csv_sha256": files.sha256(path)}
    return replace(choices, nanoseconds=nanoseconds, record=record)


def loss_array(
    rows: Sequence[Harm | OutputChange],
    statistic: str,
    clips: Sequence[str],
    shape: tuple[int, int],
    patterns: Sequence[str],
) -> Float[np.ndarray, "clips layers heads patterns"]:
    """Return one column of the single-head rows as an array; UserError if a row is missing or duplicated."""
    if not rows:
        raise UserError("the table has no rows; it needs one for every combination of layer, head, pattern and clip")
    single_heads = [row for row in rows if not isinstance(row, Harm) or row.kind == "head"]
    columns = {"layers": "layer", "heads": "head", "patterns": "pattern"}
    table = pd.DataFrame(single_heads, columns=[field.name for field in fields(type(rows[0]))]).rename(columns=columns)
    table = table[table["clip"].isin(clips) & table["pattern"].isin(patterns)].astype({"layer": int, "head": int})
    check_complete(table, shape, patterns, clips)
    if (without_value := table[statistic].isna()).any():
        clip = table["clip"][without_value].iloc[0]
        raise UserError(
            f"{statistic} is missing for clip {clip}, which has no ground truth; use clips with ground truth, or "
            "another statistic"
        )
    return column_array(table, statistic, patterns, ["clip", "layer", "head", "pattern"])


def route_heads(heads: pd.DataFrame, rule: Rule, *, heads_csv_sha256: str, statistic: str = "kl_mean") -> RoutingTable:
    """Choose a pattern for every head by `rule`, from head statistics in the form of heads.csv.

    The same statistics give the same table, whatever the order of their rows. ValueError if the rule cannot be met.
    """
    return route(Choices.of(heads, statistic, heads_csv_sha256), rule)


def route(choices: Choices, rule: Rule) -> RoutingTable:
    """Choose a pattern for every head by `rule`; ValueError if it cannot be met."""
    return _table_of(choices, rule, rule.choose(choices))


def random_of_equal_cost(choices: Choices, table: RoutingTable, *, seed: int) -> RoutingTable:
    """Return the random baseline of a routing: the same patterns, on random heads of the same costs."""
    chosen = rules.shuffled(choices, choices.indices_of(table), seed=seed)
    return _table_of(choices, random_like(table, seed=seed), chosen)


def _table_of(choices: Choices, rule: Rule, chosen: rules.PatternIndices) -> RoutingTable:
    rows = (row[exists] for row, exists in zip(chosen, choices.exists, strict=True))
    letters = _pattern_letters(choices.patterns)
    ratios = {"attention_flops_ratio": choices.ratio(chosen)}
    if choices.nanoseconds is not None:
        ratios["attention_seconds_ratio"] = choices.cost_ratio(chosen)
    return RoutingTable(
        model=choices.model,
        weights_sha256=choices.weights_sha256,
        patterns=dict(zip(letters, choices.patterns, strict=True)),
        layers=tuple("".join(letters[number] for number in row) for row in rows),
        parts=choices.parts,
        rule={"name": rule.name, **rule.parameters, **ratios},
        probe=choices.record,
        made_with={
            "oasis": __version__,
            "python": platform.python_version(),
            "pandas": pd.__version__,
            "torch": importlib.metadata.version("torch"),
        },
    )


def most_sensitive_layers(choices: Choices, count: int) -> list[int]:
    """Return the layers to keep dense: those with the highest loss when every head gets its best local pattern."""
    layers = len(choices.loss)
    if not 0 < count <= layers:
        raise UserError(f"cannot keep {count} layers dense; choose a number from 1 to {layers}")
    lost = choices.loss[..., 1:].min(axis=-1).sum(axis=-1)
    return sorted(np.argsort(-lost, kind="stable")[:count].tolist())


def total_loss(choices: Choices, table: RoutingTable) -> float:
    """Return the total loss of all heads under their patterns in `table`; UserError if the table does not fit."""
    layers, heads = choices.loss.shape[:2]
    if (len(table.layers), table.heads) != (layers, heads):
        raise UserError(
            f"the routing table has {len(table.layers)} layers of {table.heads} heads, but the head statistics have "
            f"{layers} layers of {heads} heads; use files from the same model"
        )
    return choices.total(choices.indices_of(table))


def compare_rules(heads: pd.DataFrame, *, statistic: str = "kl_mean") -> pd.DataFrame:
    """Return one row for each of `rules_to_compare` (rule, heads, attention_flops_ratio, total)."""
    choices = Choices.of(heads, statistic)
    rows = []
    for rule in rules_to_compare(choices):
        chosen = rule.choose(choices)
        counts = np.bincount(chosen[choices.exists], minlength=len(choices.patterns)).tolist()
        rows.append((str(rule), counts, choices.ratio(chosen), choices.total(chosen)))
    return pd.DataFrame(rows, columns=["rule", "heads", "attention_flops_ratio", "total"])


def rules_to_compare(choices: Choices) -> list[Rule]:
    """Return the rules to compare: cost-matched ones, followed by the uniform ones.

    A quota with equal shares sets the cost, which `budget` and `threshold` (tau in steps of 0.001) may not exceed. The
    random baselines use the same number of heads per pattern.
    """
    size = int(choices.exists.sum())
    share, remainder = divmod(size, len(choices.patterns))
    shares = {pattern.name: share + (number < remainder) for number, pattern in enumerate(choices.patterns)}
    quota = Rule(name="quota", parameters=shares)
    ratio = math.ceil(1e4 * choices.ratio(quota.choose(choices))) / 1e4

    return [
        Rule(name="budget", parameters={"ratio": ratio}),
        Rule(name="threshold", parameters={"tau": lowest_tau_within(choices, ratio)}),
        quota,
        *(Rule(name="random", parameters={"seed": seed, **shares}) for seed in range(3)),
        *(Rule(name="uniform", parameters={"pattern": pattern.name}) for pattern in choices.patterns),
    ]


def lowest_tau_within(choices: Choices, ratio: float) -> float:
    """Return the lowest tau of `threshold`, in steps of 0.001, that costs at most `ratio` of dense."""
    highest = math.ceil(1000 * float(choices.loss.max())) + 1
    thousandths = bisect.bisect_left(
        range(highest), True, key=lambda tau: choices.cost_ratio(rules.threshold(choices, tau / 1000)) <= ratio
    )
    return thousandths / 1000


def _pattern_letters(patterns: Sequence[Pattern]) -> list[str]:
    """Return G, F, W, N, S for the first pattern of each kind, then X, Y, Z, A, B, ... for the others, however many."""
    letter_of_kind = {kind: kind[0].upper() for kind in get_args(Kind)}
    capitals = sorted(set(string.ascii_uppercase) - {*"XYZ", *letter_of_kind.values()})
    others = itertools.chain("XYZ", capitals, string.ascii_lowercase, map(chr, itertools.count(ord("À"))))
    return [letter_of_kind.pop(pattern.kind, None) or next(others) for pattern in patterns]
