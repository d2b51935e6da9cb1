"""The routings of a benchmark's rows: those that a rule chooses from head statistics, and their random controls."""

import functools
import re
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np

from oasis.benchmark.entries import DENSE, split_routing
from oasis.core import files
from oasis.errors import UserError, prefixed
from oasis.routing import RoutingTable, candidates, decide
from oasis.routing.heads import read_heads
from oasis.routing.rules import Choices, default_rule, parse_rule

_STATISTIC = re.compile(r"[:,]statistic=([^,]*)")


class RowRouting(NamedTuple):
    """A routing: what a model takes, its label in the name of a row, and the head statistics that it comes from."""

    value: RoutingTable | Path | str
    label: str
    heads: Path | None = None


class RoutingReader:
    """Turns values of --routing into routings. Each file of head statistics is read once."""

    def __init__(self) -> None:
        self._heads = functools.cache(read_heads)

    def read(self, given: RoutingTable | str, number: int) -> RowRouting:
        """Return the routing that is the `number`-th of a method. Raises UserError if its rule cannot be met."""
        if isinstance(given, RoutingTable):
            return RowRouting(given, f"routing-{number}")
        if given == DENSE:
            return RowRouting(DENSE, "dense")
        file, rule = split_routing(given)
        path = files.existing_path(file).absolute()
        if rule is None:
            label = path.parent.name if path.stem == "routing" else path.stem
            return RowRouting(path, label, path.with_name("heads.csv"))
        with prefixed(f"--routing {given}"):
            return RowRouting(self._by_rule(path, rule), f"{path.parent.name} {rule}".strip(), path)

    def _by_rule(self, path: Path, text: str) -> RoutingTable:
        statistic = _STATISTIC.search(f":{text}")
        text = re.sub(r"^(\w[\w-]*),", r"\1:", _STATISTIC.sub("", f":{text}").lstrip(":,"))
        rule = parse_rule(text) if text else None
        if candidates.is_candidates_file(path) and not statistic:
            return candidates.Candidates.load(path).route(candidates.budget_of(rule) if rule else 0.5)
        choices = Choices.of(self._heads(path), statistic[1] if statistic else "kl_mean", files.sha256(path))
        return decide.route(choices, rule or default_rule(choices))

    def control(self, routing: RowRouting, table: RoutingTable, seed: int) -> RoutingTable:
        """Return a routing with the patterns of `table` on random heads, at exactly its cost.

        Raises:
            UserError: If its heads may differ in cost, and their statistics are missing.
        """
        if not table.parts:  # all heads cost the same
            letters = np.random.default_rng(seed).permutation(sorted("".join(table.layers)))
            layers = tuple(map("".join, letters.reshape(len(table.layers), -1)))
            return replace(table, layers=layers, rule={**table.rule, "name": "random", "seed": seed})
        heads = routing.heads
        if not (heads and heads.is_file() and files.sha256(heads) == table.probe.get("heads_csv_sha256")):
            raise UserError(
                f"--controls needs the cost of each head of {table.model}, which the routing {routing.label} lacks; "
                "keep the heads.csv that it was made from beside it, or pass --routing HEADS.csv:RULE"
            )
        return decide.random_of_equal_cost(Choices.of(self._heads(heads)), table, seed=seed)
