"""Candidate patterns with summary keys: which to try on a grid, their measurements (summaries.csv), and the choice."""

import itertools
import math
import warnings
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import pandas as pd

from oasis.attention.patterns import GLOBAL, SUMMARY_KINDS, parse_pattern, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.core import files
from oasis.core.files import records
from oasis.errors import UserError, prefixed
from oasis.routing import Pattern, RoutingTable, decide
from oasis.routing.heads import THUMBNAILS, ColumnForm, check_complete, mean_by_head, parse_column
from oasis.routing.layers import LAYER_COLUMNS, check_layers, has_names
from oasis.routing.rules import Choices, Rule

ROUTING_FILE = "routing-summaries.json"
CANDIDATES_FILE = "summaries.csv"
COLUMNS = ("model", "weights_sha256", "clip", "T", "H", "W", "layer", "head", "pattern", "statistic", "error", "time")
_TEXT_COLUMNS = ("model", "weights_sha256", "clip", "pattern", "statistic", "part", "module", THUMBNAILS)
_OPTIONAL_COLUMNS = (*LAYER_COLUMNS, THUMBNAILS)
_CONSTANT_COLUMNS = ("model", "weights_sha256", "T", "H", "W", "statistic")
MAX_COST = 0.6
"""The largest share of dense FLOPs at which a summary is tried; above it, overhead takes most of the saving."""
DROPPED = "dropped_summaries"
"""The entry of a routing's `probe` that has, by pattern name, the key in `_REASONS` for which no head could get it."""
_REASONS = {
    "small grid": f"would cost more than {MAX_COST:.0%} of dense attention on so small a token grid",
    "slower than dense": "ran slower than dense attention",
    "slower than more exact": "ran slower than a more exact pattern",
}


def candidate_patterns(patterns: Sequence[Pattern], grid: Grid, run_grid: Grid | None = None) -> tuple[Pattern, ...]:
    """Return the given patterns and windows that suit the grid, each without and with summaries of three sizes.

    Larger windows cost attention, and more windows cost summaries. The two balance near the square root of the number
    of tokens, so sizes grow with that.

    Args:
        patterns: The local patterns to try.
        grid: The grid on which errors are measured. Patterns that see most of it are left out.
        run_grid: The grid on which the routing will run. Sizes suit it, unless all are too large for `grid`.

    Raises:
        UserError: If a grid is too small for any summary to save work.
    """
    grids = [run_grid or grid, grid]
    for suited in grids:
        candidates = _patterns_that_suit(patterns, suited)
        for on in grids:
            candidates = [pattern for pattern in candidates if _saves_work(pattern, on, is_given=pattern in patterns)]
        if any(pattern.summary for pattern in candidates):
            return tuple(candidates)
    raise UserError(
        f"summary keys save no work on a token grid of {min(grids, key=lambda on: on.tokens)}; use a larger input, or "
        "patterns without a summary"
    )


def _patterns_that_suit(patterns: Sequence[Pattern], grid: Grid) -> list[Pattern]:
    text, root = patterns[0].text, math.sqrt(grid.tokens)
    windows = [_window_of(4.5 * root, grid, grid.t), _window_of((4.5 if grid.t > 1 else 12) * root, grid, 1)]
    given = [*patterns, *(replace(pattern, text=text) for pattern in windows)]
    return list(dict.fromkeys([*given, *_with_summaries(given, grid)]))


def _saves_work(pattern: Pattern, grid: Grid, *, is_given: bool) -> bool:
    share = attended_pairs(pattern, grid) / attended_pairs(replace(GLOBAL, text=pattern.text), grid)
    return share < 1 if is_given or not pattern.summary else share <= MAX_COST


def _with_summaries(patterns: Iterable[Pattern], grid: Grid) -> list[Pattern]:
    """Return each plain pattern that can have a summary, with summaries of three sizes."""
    middle = 2 ** round(math.log2(2 * math.sqrt(grid.tokens)))
    bases = [pattern for pattern in patterns if pattern.kind in SUMMARY_KINDS and not pattern.summary]
    return [replace(base, summary=size) for base in bases for size in (max(1, middle // 4), middle, 4 * middle)]


def count_summarised_heads(table: RoutingTable) -> int:
    """Return how many heads of a routing have summary keys."""
    return sum(bool(pattern.summary) for pattern in table.pattern_by_head.values())


def describe_summaries(table: RoutingTable) -> str:
    """Say how many heads of a routing from `Candidates.route` have summary keys, which were dropped, and why."""
    used, heads = count_summarised_heads(table), len(table.pattern_by_head)
    text = f"{used} of {heads} heads have summary keys." if used else "NO HEAD HAS SUMMARY KEYS."
    dropped = Counter(table.probe.get(DROPPED, {}).values())
    reasons = [f"{dropped[key]} {reason}" for key, reason in _REASONS.items() if dropped[key]]
    if reasons:
        text += f" Candidates with summary keys were dropped: {'; '.join(reasons)}."
    if not used:
        text += " Any others lost to plain patterns within this budget. Try a larger budget or --run-size."
    return text


def _window_of(tokens: float, grid: Grid, frames: int) -> Pattern:
    """Return a window of about so many tokens: nearly square, and if possible without slow ragged borders."""

    def misfit(sides: tuple[int, int]) -> float:
        rows, columns = sides
        ragged = bool(grid.h % rows) + bool(grid.w % columns)
        return abs(math.log(frames * rows * columns / tokens)) + 0.3 * abs(math.log(rows / columns)) + 0.3 * ragged

    heights, widths = (sorted({-(-length // parts) for parts in range(1, length + 1)}) for length in (grid.h, grid.w))
    rows, columns = min(itertools.product(heights, widths), key=misfit)
    return window(rows, columns, frames=None if frames == grid.t else frames)


def budget_of(rule: Rule) -> float:
    """Return the ratio of a budget rule; UserError for other rules, which are stated in KL or in named patterns."""
    if rule.name != "budget":
        raise UserError(f"summaries are chosen within a budget, not by the rule {rule}; use --rule budget:ratio=R")
    return float(rule.parameters["ratio"])


def is_candidates_file(path: Path) -> bool:
    """Return whether a CSV file has the columns of summaries.csv."""
    try:
        return bool(_read_texts(path).rows)
    except UserError:
        return False


def _read_texts(path: Path) -> records.TextTable:
    numbers = {name: name not in _TEXT_COLUMNS for name in (*COLUMNS, *_OPTIONAL_COLUMNS)}
    return records.read_csv_texts(Path(path), numbers, optional=_OPTIONAL_COLUMNS)


@dataclass(frozen=True, eq=False)
class Candidates:
    """The error and time of every head under every candidate pattern, from which a routing is chosen.

    Attributes:
        rows: One row per clip, layer, head and pattern. `error` is the value of the `statistic`, and `time` the
            measured time of the pattern as a share of dense attention's. `T`, `H` and `W` are the token grid that the
            routing is chosen for: times and the budget refer to it, while errors may be from smaller inputs.
            Layers that differ from each other also have the columns of `oasis.routing.layers`.

    Raises:
        UserError: If the rows are incomplete, or from several models or token grids.
    """

    rows: pd.DataFrame

    def __post_init__(self) -> None:
        if has_names(self.rows):
            check_layers(self.rows)
            return
        for name in _CONSTANT_COLUMNS:
            if self.rows[name].nunique() != 1:
                raise UserError(f"column {name!r} must have one value; keep separate runs in separate files")
        shape = int(self.rows["layer"].max()) + 1, int(self.rows["head"].max()) + 1
        check_complete(self.rows, shape, sorted(set(self.rows["pattern"])), sorted(set(self.rows["clip"])))

    def route(self, budget: float = 0.5) -> RoutingTable:
        """Choose the patterns with the least total error within a budget.

        No head gets a pattern that is slower than a more exact one, unless the budget leaves no other way, which is
        warned about. A routing without any summary keys comes with a warning that says why, and
        `probe["dropped_summaries"]` of every routing names the candidates that were dropped, with the reason.

        Args:
            budget: The share of the dense self-attention FLOPs, clustering included.

        Returns:
            The routing, for `oasis.adapters.route`.

        Raises:
            UserError: If no choice of patterns is as cheap as the budget.
        """
        budget = float(budget) if isinstance(budget, np.floating) else budget
        rule, choices = Rule(name="budget", parameters={"ratio": budget}), self._choices()
        time = mean_by_head(self.rows, "time", [pattern.name for pattern in choices.patterns[1:]])
        time = np.pad(time, ((0, 0), (0, 0), (1, 0)), constant_values=1)
        is_more_exact = choices.loss[..., None, :] <= choices.loss[..., None]
        is_dominated = np.asarray((is_more_exact & (time[..., None, :] < time[..., None])).any(axis=-1))
        lowest_cost = np.where(is_dominated, choices.costs.max(), choices.costs).min(axis=-1).sum()
        if lowest_cost > choices.limit(budget):
            is_dominated[...] = False
        dropped = _dropped_summaries(choices, time[choices.exists].min(axis=0), is_dominated[choices.exists])
        allowed = replace(choices, loss=np.where(is_dominated, np.inf, choices.loss))
        table = decide.route(replace(allowed, record={**choices.record, DROPPED: dropped}), rule)
        if lowest_cost > choices.limit(budget):
            warnings.warn(
                f"on a token grid of {choices.grid}, the budget {budget} needs patterns that are slower than more "
                "exact ones; raise the budget, or use a larger input",
                stacklevel=2,
            )
        if not count_summarised_heads(table):
            warnings.warn(describe_summaries(table), stacklevel=2)
        return table

    def save(self, path: Path) -> None:
        """Write the rows as CSV, which `load` and `oasis route` read.

        Args:
            path: The output file. Its folder is created if needed.
        """
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        files.write_csv(Path(path), self.rows.filter([*COLUMNS, *_OPTIONAL_COLUMNS]), digits=None)

    @classmethod
    def load(cls, path: Path) -> "Candidates":
        """Read a summaries.csv.

        Args:
            path: A file that `save` or `oasis profile --summaries` wrote.

        Returns:
            The candidates.

        Raises:
            UserError: If the file is invalid. The message names the line or the missing row.
        """
        sheet = _read_texts(path)
        with prefixed(path):
            if not sheet.rows:
                raise UserError(f"the table needs rows with the columns {', '.join(COLUMNS)}")
            texts = zip(sheet.header, zip(*sheet.rows, strict=True), strict=True)
            columns = {name: parse_column(name, cells, sheet.lines, _FORMS.get(name)) for name, cells in texts}
            return cls(pd.DataFrame(columns))

    def _choices(self) -> Choices:
        patterns = [parse_pattern(name) for name in sorted(set(self.rows["pattern"]))]
        choices = Choices.of_rows(self.rows, "error", patterns)
        return replace(choices, record={**choices.record, "statistic": str(self.rows["statistic"].iloc[0])})


def _dropped_summaries(choices: Choices, time: np.ndarray, is_dominated: np.ndarray) -> dict[str, str]:
    """Return the entry `DROPPED`, from the time of each pattern and whether it is ruled out for each head."""
    dense = attended_pairs(choices.patterns[0], choices.grid)
    dropped = {
        pattern.name: "small grid"
        for pattern in _with_summaries(choices.patterns, choices.grid)
        if pattern not in choices.patterns and attended_pairs(pattern, choices.grid) > MAX_COST * dense
    }
    for index, pattern in enumerate(choices.patterns):
        if pattern.summary and is_dominated[..., index].all():
            dropped[pattern.name] = "slower than dense" if time[index] > 1 else "slower than more exact"
    return dropped


_FORMS: dict[str, ColumnForm] = {
    "pattern": (lambda name: parse_pattern(name).name, lambda name: not name.startswith("global"), "a local pattern"),
    "statistic": (str, str.strip, "a non-empty string"),
    **dict.fromkeys(("error", "time"), (float, lambda value: 0 <= value < math.inf, "a finite, non-negative number")),
}
