"""Routing rules, which choose one attention pattern per head from arrays of losses and costs.

All rules are this project's own: the OASIS paper groups heads by their KL divergence, but does not say which KL
decides, or how many heads of a layer get each pattern. `quota` with `per_layer` is closest to the paper's figure.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple, get_args

import numpy as np
import pandas as pd
from jaxtyping import Bool, Float, Int, Shaped

from oasis.attention.patterns import GLOBAL, Kind, parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.errors import UserError
from oasis.routing import Part, Pattern, RoutingTable, identity_of
from oasis.routing.heads import IMPORTANCE, THUMBNAILS, check_heads, worst_step_by_head
from oasis.routing.layers import by_head, has_names, main_grid, parts_of

STATISTICS = ("kl_mean", "kl_p50", "kl_p95", "kl_rel", "out_err")
"""Columns of heads.csv that can serve as the loss: 0 for a global head, and higher for a larger error."""

DEFAULT_BUDGET = 0.5
MAX_STATES = 4096
"""The states that `budget` keeps where heads differ in cost. All of them would be millions for a UNet."""

PatternIndices = Int[np.ndarray, "layers heads"]
"""For every head, the index of its pattern in `Choices.patterns`."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Choices:
    """The candidate patterns of every head, with their losses and costs. This is the input of every rule.

    Attributes:
        patterns: Global first, then sorted by kind and size. Every rule breaks remaining ties in this order, so global
            wins if a pattern covers the whole grid.
        pairs: The number of (query, key) pairs that one head attends to under each pattern.
        loss: The statistic, averaged over the clips, at each head's worst timestep; 0 for global.
        nanoseconds: The time of one head under each pattern, to budget latency instead of FLOPs.
        model: The name of the profiled model.
        weights_sha256: The hash of the profiled weights.
        grid: The profiled token grid.
        record: Further provenance, which is stored in the routing table.
        parts: The names of the layers, if they are known.
        flops: The FLOPs of each head under each pattern, in place of `pairs`, unless all heads cost the same. A layer
            with fewer heads than others is padded with heads that have no cost and no loss.
    """

    patterns: tuple[Pattern, ...]
    pairs: Int[np.ndarray, "patterns"]
    loss: Float[np.ndarray, "layers heads patterns"]
    nanoseconds: Int[np.ndarray, "patterns"] | None = None
    model: str = ""
    weights_sha256: str = ""
    grid: Grid = field(default_factory=lambda: Grid(1, 1, 1))
    record: Mapping[str, Any] = field(default_factory=dict)
    parts: tuple[Part, ...] = ()
    flops: Int[np.ndarray, "layers heads patterns"] | None = None

    @classmethod
    def of(cls, heads: pd.DataFrame, statistic: str = "kl_mean", heads_csv_sha256: str = "") -> "Choices":
        """Return the choices by a column of heads.csv, averaged over clips; the order of rows does not matter."""
        if statistic not in (allowed := (*STATISTICS, IMPORTANCE)):
            raise UserError(f"unknown statistic {statistic!r}; choose from {', '.join(allowed)}")
        if statistic == IMPORTANCE and IMPORTANCE not in heads:
            raise UserError(f"heads.csv has no column {IMPORTANCE!r}; run `oasis profile --importance` to add it")
        check_heads(heads)
        local = sorted((parse_pattern(name) for name in heads["pattern"].unique()), key=_pattern_sort_key)
        choices = cls.of_rows(heads, statistic, local)
        record = {"heads_csv_sha256": heads_csv_sha256, **choices.record}
        return replace(choices, record={**record, "dtype": str(heads["dtype"].iloc[0]), "statistic": statistic})

    @classmethod
    def of_rows(cls, rows: pd.DataFrame, column: str, local: Sequence[Pattern]) -> "Choices":
        """Return the choices of checked rows with the keys, model and grid of heads.csv, by a column of losses."""
        names, grid = [pattern.name for pattern in local], main_grid(rows)
        # Rounding can make a KL slightly negative, which must not look better than global.
        choices = cls.of_patterns(local, grid, worst_step_by_head(rows, column, names).clip(min=0))
        record: dict[str, Any] = {
            "clips": sorted(str(clip) for clip in rows["clip"].unique()),
            "grid": [grid.t, grid.h, grid.w],
        }
        if THUMBNAILS in rows:
            record[THUMBNAILS] = sorted(set(rows[THUMBNAILS]))
        if not has_names(rows):
            model, sha256 = (str(rows[name].iloc[0]) for name in ("model", "weights_sha256"))
            return replace(choices, model=model, weights_sha256=sha256, record=record)
        flops = np.dstack([by_head(rows, "dense_flops", names[:1], "sum"), by_head(rows, "flops", names, "sum")])
        parts = parts_of(rows)
        model, sha256 = identity_of(parts).values()
        choices = replace(choices, model=model, weights_sha256=sha256, record=record, parts=parts)
        if np.allclose(flops / flops[0, 0, 0], choices.pairs / choices.pairs[0], rtol=1e-9, atol=0):
            return choices
        if len(rows[["T", "H", "W"]].drop_duplicates()) > 1:
            del record["grid"]
        return replace(choices, flops=flops)

    @classmethod
    def of_patterns(
        cls, local: Sequence[Pattern], grid: Grid, loss: Float[np.ndarray, "layers heads local"]
    ) -> "Choices":
        """Return the choices between global and other patterns, whose losses are given."""
        patterns = (replace(GLOBAL, text=max((pattern.text for pattern in local), default=0)), *local)
        pairs = np.array([attended_pairs(pattern, grid) for pattern in patterns], np.int64)
        return cls(patterns=patterns, pairs=pairs, loss=np.pad(loss, ((0, 0), (0, 0), (1, 0))), grid=grid)

    @property
    def cost(self) -> Int[np.ndarray, "patterns"]:
        """The cost of one head under each pattern (attended pairs or time), as integers so that sums are exact."""
        return self.pairs if self.nanoseconds is None else self.nanoseconds

    @property
    def costs(self) -> Int[np.ndarray, "layers heads patterns"]:
        """The cost of every head under each pattern."""
        return np.broadcast_to(self.cost, self.loss.shape) if self.flops is None else self.flops

    @property
    def exists(self) -> Bool[np.ndarray, "layers heads"]:
        """Which heads are not padding."""
        return self.costs[..., 0] > 0

    @property
    def dense_cost(self) -> int:
        """The cost of all heads without a routing."""
        return int(self.costs[..., 0].sum())

    @property
    def min_ratio(self) -> float:
        """The lowest cost that the patterns allow, as a share of dense, rounded up to four decimals."""
        return math.ceil(Fraction(10_000 * int(self.costs.min(axis=-1).sum()), self.dense_cost)) / 1e4

    def limit(self, ratio: float) -> int:
        """Return the highest total cost that is at most `ratio` of the dense cost."""
        return math.floor(Fraction(str(ratio)) * self.dense_cost)

    def index(self, name: str) -> int:
        """Return the index of a pattern, given its name (`+text` is optional) or an unambiguous kind."""
        name = parse_pattern(name).name if "+summary" in name else name  # its size is optional, too
        same_name = [i for i, p in enumerate(self.patterns) if name in (p.name, replace(p, text=0).name)]
        matches = same_name or [i for i, p in enumerate(self.patterns) if p.kind == name]
        if not matches and name == "window":  # a sliding window is a window, too
            matches = [i for i, p in enumerate(self.patterns) if p.kind == "sliding"]
        if len(matches) != 1:
            problem = "matches several patterns" if matches else "is not in the head statistics"
            raise UserError(f"pattern {name!r} {problem}; choose from {', '.join(p.name for p in self.patterns)}")
        return matches[0]

    def indices_of(self, table: RoutingTable) -> PatternIndices:
        """Return the index of every head's pattern in a routing table."""
        indices = {letter: self.index(table.patterns[letter].name) for letter in set("".join(table.layers))}
        return np.array([[*map(indices.get, layer)] + [0] * (table.heads - len(layer)) for layer in table.layers])

    def placed(self, chosen: Int[np.ndarray, "existing"]) -> PatternIndices:
        """Arrange the patterns of the heads that exist by layer."""
        indices = np.zeros(self.exists.shape, np.int64)
        indices[self.exists] = chosen
        return indices

    def ratio(self, chosen: PatternIndices) -> float:
        """Return the attention FLOPs of a choice as a share of dense attention, in (0, 1]."""
        if self.flops is not None:
            return self.cost_ratio(chosen)
        return int(self.pairs[chosen].sum()) / (int(self.pairs[0]) * chosen.size)

    def cost_ratio(self, chosen: PatternIndices) -> float:
        """Return the cost of a choice as a fraction of dense attention; budgets limit this ratio."""
        return int(values_of_chosen(self.costs, chosen).sum()) / self.dense_cost

    def total(self, chosen: PatternIndices) -> float:
        """Return the sum of the statistic over all heads."""
        return math.fsum(values_of_chosen(self.loss, chosen).flat)


def values_of_chosen(values: Shaped[np.ndarray, "*heads patterns"], chosen: Int[np.ndarray, "*heads"]) -> np.ndarray:
    """Return the value of every head under its chosen pattern."""
    return np.take_along_axis(values, chosen[..., None], axis=-1)[..., 0]


def threshold(choices: Choices, tau: float) -> PatternIndices:
    """Choose the cheapest pattern whose loss is below `tau`, else global; ties go to the lower loss."""
    allowed = choices.loss < tau
    allowed[..., 0] = True
    return np.lexsort((choices.loss, choices.costs, ~allowed))[..., 0]


def quota(choices: Choices, shares: Mapping[str, float], *, per_layer: bool = False) -> PatternIndices:
    """Give each pattern its share of the heads, of the network or of every layer.

    Patterns are assigned from the cheapest up, each to the remaining heads with the lowest loss under it. The rest stay
    global. The most local heads therefore get the cheapest pattern.
    """
    by_layer = [loss[exists] for loss, exists in zip(choices.loss, choices.exists, strict=True)]
    cheapest_first = 1 + np.argsort(choices.costs.sum(axis=(0, 1))[1:], kind="stable")
    rows = []
    for values in by_layer if per_layer else [np.concatenate(by_layer)]:
        counts = _head_counts(choices, shares, len(values))
        row, free = np.zeros(len(values), np.int64), np.arange(len(values))
        for pattern in cheapest_first:
            ranked = free[np.argsort(values[free, pattern], kind="stable")]
            row[ranked[: counts[pattern]]] = pattern
            free = np.sort(ranked[counts[pattern] :])
        rows.append(row)
    return choices.placed(np.concatenate(rows))


def budget(choices: Choices, ratio: float) -> PatternIndices:
    """Choose the least total loss among all choices of at most `ratio` of the dense cost; then the cheapest of them.

    A multiple-choice knapsack, solved exactly by dynamic programming over undominated (cost, loss) states, which takes
    well under a second for 360 heads of 5 patterns. Rounding is monotone, so a dominated state stays dominated: the
    result is the optimum of the sums in floating point, added from the last head to the first. Where heads differ in
    cost, states beyond `MAX_STATES` are thinned out: the budget still holds exactly, and the loss is nearly the least.
    """
    steps = [(cost, choice) for cost, _, choice in _undominated_states(choices, choices.limit(ratio))]
    cost, _ = steps[-1]
    if not len(cost):
        raise _unreachable_ratio_error(choices, ratio)
    remaining = cost[-1]  # among undominated states, the most expensive has the lowest loss
    chosen = []
    for (cost, choice), of_head in zip(reversed(steps), choices.costs[choices.exists], strict=True):
        chosen.append(int(choice[np.searchsorted(cost, remaining)]))
        remaining = remaining - of_head[chosen[-1]]
    return choices.placed(np.array(chosen))


def pareto_front(choices: Choices) -> list[tuple[int, float]]:
    """Return all undominated (cost, total loss), cheapest first: what `budget` reaches at every ratio."""
    limit = int(choices.costs.max(axis=-1).sum())
    for cost, loss, _ in _undominated_states(choices, limit):
        last = cost, loss
    return [(int(cost), float(value)) for cost, value in zip(*last, strict=True)]


def greedy(choices: Choices, ratio: float) -> PatternIndices:
    """Start from dense and repeat the change that adds the least loss per saved cost, until `ratio` is met.

    The usual knapsack heuristic, as a baseline for `budget`. Ties go to the first head, then to the first pattern.
    """
    loss, costs, limit = choices.loss[choices.exists], choices.costs[choices.exists], choices.limit(ratio)
    chosen = np.zeros(len(loss), np.int64)
    while int(values_of_chosen(costs, chosen).sum()) > limit:
        saved = values_of_chosen(costs, chosen)[:, None] - costs
        added = loss - np.take_along_axis(loss, chosen[:, None], axis=1)
        price = np.divide(added, saved, out=np.full(loss.shape, np.inf), where=saved > 0)
        head, pattern = np.unravel_index(int(price.argmin()), price.shape)
        if not np.isfinite(price[head, pattern]):
            raise _unreachable_ratio_error(choices, ratio)
        chosen[head] = pattern
    return choices.placed(chosen)


def random_within(choices: Choices, ratio: float, *, seed: int) -> PatternIndices:
    """Start from dense and give heads in random order a random cheaper pattern each, until `ratio` is met.

    Once all heads have changed, each may change again to one cheaper still. Drawn by NumPy's default generator.
    """
    generator, limit = np.random.default_rng(seed), choices.limit(ratio)
    costs = choices.costs[choices.exists]
    chosen = np.zeros(len(costs), np.int64)
    if int(costs.min(axis=1).sum()) > limit:
        raise _unreachable_ratio_error(choices, ratio)
    while True:
        for head in generator.permutation(chosen.size):
            if int(values_of_chosen(costs, chosen).sum()) <= limit:
                return choices.placed(chosen)
            cheaper = np.flatnonzero(costs[head] < costs[head, chosen[head]])
            if len(cheaper):
                chosen[head] = generator.choice(cheaper)


def random(choices: Choices, shares: Mapping[str, float], *, seed: int) -> PatternIndices:
    """Give each pattern its share of the heads, drawn by NumPy's default generator."""
    heads = int(choices.exists.sum())
    numbers = np.repeat(np.arange(len(choices.patterns)), _head_counts(choices, shares, heads))
    return choices.placed(np.random.default_rng(seed).permutation(numbers))


def shuffled(choices: Choices, chosen: PatternIndices, *, seed: int) -> PatternIndices:
    """Deal the patterns of a choice out again among heads of equal costs, so that the total cost stays the same."""
    generator, patterns = np.random.default_rng(seed), chosen[choices.exists]
    _, groups = np.unique(choices.costs[choices.exists], axis=0, return_inverse=True)
    for members in (groups.ravel() == group for group in np.unique(groups)):
        patterns[members] = generator.permutation(np.sort(patterns[members]))
    return choices.placed(patterns)


def uniform(choices: Choices, pattern: str) -> PatternIndices:
    """Give every head the same pattern."""
    return choices.exists * np.int64(choices.index(pattern))


def _undominated_states(choices: Choices, limit: int) -> Iterator[tuple[np.ndarray, np.ndarray, np.ndarray]]:
    """Yield (cost, loss, pattern of the newest head) of undominated states after each head, from the last to the first.

    Both `cost` and `-loss` rise. Of equal states the one whose newest head has the first pattern is kept, so the
    lexicographically first choice over the network wins.
    """
    flat, head_costs = choices.loss[choices.exists], choices.costs[choices.exists]
    reserved = np.cumsum([0, *head_costs.min(axis=1)])  # for the heads that come before each
    costs, loss = np.zeros(1, np.int64), np.zeros(1)
    for number in reversed(range(len(flat))):
        cost = (head_costs[number][:, None] + costs).ravel()
        value = (flat[number][:, None] + loss).ravel()
        order = np.argsort(cost, kind="stable")  # which merges sorted runs, one for each pattern
        order = order[: np.searchsorted(cost[order], limit - reserved[number], side="right")]
        best_before = np.minimum.accumulate(np.concatenate([[np.inf], value[order]]))[:-1]
        order = order[value[order] < best_before]
        order = order[np.diff(cost[order], append=limit + 1) > 0]  # of equal costs, the last has the lowest loss
        if choices.flops is not None and len(order) > MAX_STATES:
            order = order[_thinned(cost[order], value[order])]
        costs, loss = cost[order], value[order]
        yield costs, loss, (order // (len(cost) // len(choices.patterns))).astype(np.uint8)


def _thinned(cost: np.ndarray, loss: np.ndarray) -> np.ndarray:
    """Return the indices of the first and last state, and of the one in each run that lies lowest below its trend."""
    length = -(-len(cost) // MAX_STATES)
    index = np.minimum(np.arange(-(-len(cost) // length) * length), len(cost) - 1).reshape(-1, length)
    left, right = (np.clip(index[:, :1] + offset, 0, len(cost) - 1) for offset in (-32 * length, 32 * length))
    slope = (loss[right] - loss[left]) / (cost[right] - cost[left])
    lowest = (loss[index] - slope * (cost[index] - cost[left])).argmin(axis=1)
    return np.unique(np.concatenate([[0, len(cost) - 1], values_of_chosen(index, lowest)]))


def _unreachable_ratio_error(choices: Choices, ratio: float) -> ValueError:
    return UserError(
        f"the budget ratio {ratio} cannot be reached with these patterns; use at least {choices.min_ratio}, or profile "
        "cheaper patterns"
    )


def _head_counts(choices: Choices, shares: Mapping[str, float], heads: int) -> list[int]:
    """Turn shares of patterns into numbers of heads, in the order of the patterns."""
    exact_shares = [Fraction(0)] * len(choices.patterns)
    for name, share in shares.items():
        exact_shares[choices.index(name)] += Fraction(str(share))
    total = sum(exact_shares, Fraction(0))
    if total != heads and abs(total - 1) > 1e-6:
        raise UserError(
            f"the shares add up to {float(total):g}; they must add up to 1, or to the number of heads ({heads})"
        )
    return apportion(exact_shares, heads)


def apportion(shares: Sequence[Fraction], heads: int) -> list[int]:
    """Return numbers of heads in proportion to `shares`, rounded by largest remainder; equal ones go to the first."""
    exact = [share * heads / sum(shares) for share in shares]
    counts = [math.floor(share) for share in exact]
    for number in sorted(range(len(exact)), key=lambda number: counts[number] - exact[number])[: heads - sum(counts)]:
        counts[number] += 1
    return counts


def _pattern_sort_key(pattern: Pattern) -> tuple[int, tuple[int, ...], bool, int]:
    return get_args(Kind).index(pattern.kind), pattern.numbers, pattern.shift, pattern.summary


class RuleEntry(NamedTuple):
    """A rule: its function, its parameters, and a line of help."""

    choose: Callable[..., PatternIndices]
    parameters: tuple[str, ...]
    help: str


def _is_number(value: Any) -> bool:
    return type(value) in (int, float) and math.isfinite(value) and value >= 0


_SHARES = "PATTERN"
_OPTIONAL = (_SHARES, "per_layer")
PARAMETERS: dict[str, tuple[Callable[[Any], bool], str]] = {
    "ratio": (lambda value: _is_number(value) and 0 < value <= 1, "a number above 0 and at most 1"),
    "tau": (_is_number, "a non-negative number"),
    "seed": (lambda value: type(value) is int and value >= 0, "a non-negative integer"),
    "per_layer": (lambda value: type(value) is bool, "true or false"),
    "pattern": (lambda value: isinstance(value, str), "a pattern's name"),
    _SHARES: (_is_number, "a non-negative number"),
}
"""For each rule parameter, a validator and a description of the valid values."""
RULES = {
    "budget": RuleEntry(budget, ("ratio",), "budget:ratio=R minimises the loss at no more than R times the dense cost"),
    "greedy": RuleEntry(greedy, ("ratio",), "greedy:ratio=R approximates budget with a greedy heuristic"),
    "threshold": RuleEntry(threshold, ("tau",), "threshold:tau=T picks the cheapest pattern with a loss below T"),
    "quota": RuleEntry(
        quota,
        (_SHARES, "per_layer"),
        "quota:global=S,frame=S,window=S[,per_layer=true] gives each pattern a share S of the heads",
    ),
    "random": RuleEntry(
        random,
        ("seed", _SHARES),
        "random:seed=N,global=S,... or random:seed=N,like=FILE assigns the shares to random heads",
    ),
    "random-within": RuleEntry(
        random_within,
        ("seed", "ratio"),
        "random-within:seed=N,ratio=R restricts random heads until the cost ratio is R",
    ),
    "uniform": RuleEntry(uniform, ("pattern",), "uniform:pattern=NAME gives every head the same pattern"),
}
"""All rules by name. To add one, write a function above and register it here."""


@dataclass(frozen=True, kw_only=True)
class Rule:
    """A rule's name and parameters; invalid ones raise UserError.

    `threshold` tau (nats), `quota` shares and optionally per_layer, `budget` ratio, and as baselines `greedy` ratio,
    `random` seed and shares, `random-within` seed and ratio, `uniform` pattern. Shares are given as PATTERN=SHARE, by
    the pattern's name or by a kind that only one pattern is of; they add up to 1, or to the number of heads.
    """

    name: str
    parameters: Mapping[str, Any]

    def __post_init__(self) -> None:
        if self.name not in RULES:
            raise UserError(f"unknown rule {self.name!r}; choose from {', '.join(RULES)}")
        allowed = RULES[self.name].parameters
        for name, value in self.parameters.items():
            parameter = _SHARES if _is_pattern_name(name) else name
            if parameter not in allowed or name == _SHARES:
                raise UserError(
                    f"rule {self.name!r} has no parameter {name!r}; its parameters are {', '.join(allowed)}"
                )
            is_valid, meaning = PARAMETERS[parameter]
            if not is_valid(value):
                raise UserError(f"parameter {name!r} of rule {self.name!r} must be {meaning}, got {value!r}")
        for name in allowed:
            if name not in self.parameters and name not in _OPTIONAL:
                raise UserError(f"rule {self.name!r} needs the parameter {name!r}")

    def __str__(self) -> str:
        values = (str(value).lower() if isinstance(value, bool) else value for value in self.parameters.values())
        return f"{self.name}:" + ",".join(map("{}={}".format, self.parameters, values))

    def choose(self, choices: Choices) -> PatternIndices:
        """Return the number of the pattern of every head."""
        entry = RULES[self.name]
        arguments = {name: value for name, value in self.parameters.items() if not _is_pattern_name(name)}
        if _SHARES in entry.parameters:
            arguments["shares"] = {name: value for name, value in self.parameters.items() if _is_pattern_name(name)}
        return entry.choose(choices, **arguments)


def default_rule(choices: Choices) -> Rule:
    """Return the budget of half the dense cost, or of the least that the patterns allow."""
    return Rule(name="budget", parameters={"ratio": max(DEFAULT_BUDGET, choices.min_ratio)})


def parse_rule(text: str) -> Rule:
    """Return the rule that a text such as `budget:ratio=0.35` or `random:seed=0,like=routing.json` stands for.

    `like=FILE` stands for as many heads of each pattern as that routing table has.
    """
    name, _, rest = text.partition(":")
    parameters: dict[str, str] = {}
    for item in rest.split(",") if rest else []:
        key, _, value = item.partition("=")
        if not value or key in parameters:
            raise UserError(
                f"invalid parameter {item!r} in rule {text!r}; write name=value, and give each name only once"
            )
        parameters[key] = value
    if name == "random" and set(parameters) == {"seed", "like"}:
        return random_like(RoutingTable.load(Path(parameters["like"])), seed=parse_value(parameters["seed"]))
    return Rule(name=name, parameters={key: parse_value(value) for key, value in parameters.items()})


def random_like(table: RoutingTable, *, seed: int) -> Rule:
    """Return the random baseline with as many heads of each pattern as `table`."""
    numbers = Counter[str]()
    for letter, count in table.counts().items():
        numbers[table.patterns[letter].name] += count
    return Rule(name="random", parameters={"seed": seed, **numbers})


def _is_pattern_name(name: str) -> bool:
    try:
        return name in get_args(Kind) or bool(parse_pattern(name))
    except ValueError:
        return False


def parse_value(text: str) -> Any:
    """Return a number, a JSON boolean, or else the text itself."""
    for convert in (int, float):
        try:
            return convert(text)
        except ValueError:
            continue
    return {"true": True, "false": False}.get(text, text)
