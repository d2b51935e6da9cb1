"""Names and files of patterns with a summary, the candidates for a grid, and the choice among them."""

import json
from pathlib import Path

import pandas as pd
import pytest

from oasis.attention.patterns import DEFAULT_SUMMARY, parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.errors import UserError
from oasis.routing import FRAME, RoutingTable, routing_ratio
from oasis.routing.candidates import DROPPED, Candidates, candidate_patterns, is_candidates_file

GRID = Grid(5, 24, 40)
ERRORS = {"window-8x8": (9.0, 90.0), "window-8x8+summary32": (2.0, 20.0), "frame": (1.0, 30.0)}
"""Of two heads; the patterns cost 0.067, 0.082 and 0.2 of dense."""


def measured(*times: float) -> Candidates:
    rows = [
        {"layer": 0, "head": head, "pattern": name, "error": error, "time": time}
        for (name, errors), time in zip(ERRORS.items(), times, strict=True)
        for head, error in enumerate(errors)
    ]
    shared = {"model": "m", "weights_sha256": "0", "clip": "007", "statistic": "importance"}
    return Candidates(pd.DataFrame(rows).assign(T=GRID.t, H=GRID.h, W=GRID.w, **shared))


def names(table: RoutingTable) -> list[str]:
    return [pattern.name for pattern in table.layer_patterns(0)]


def test_names_have_an_optional_size() -> None:
    assert parse_pattern("frame+summary").summary == DEFAULT_SUMMARY
    pattern = parse_pattern(name := "window-2x4x4-shift+summary30+text7")
    assert (pattern.name, pattern.summary, pattern.text) == (name, 30, 7)


@pytest.mark.parametrize(
    "name", ["global+summary", "sliding-r2x2+summary", "neighbour-1+summary", "frame+summary0", "frame+summary-4"]
)
def test_what_cannot_have_a_summary_is_refused(name: str) -> None:
    with pytest.raises(UserError, match="summary"):
        parse_pattern(name)


def test_only_patterns_with_a_summary_store_one(tmp_path: Path) -> None:
    table = measured(0.1, 0.15, 0.2).route(0.1)
    table.save(path := tmp_path / "routing.json")
    assert RoutingTable.load(path) == table
    stored = json.loads(path.read_text())["patterns"]
    assert stored["W"] == {"kind": "window", "size": [8, 8]} and stored["X"] == {**stored["W"], "summary": 32}


@pytest.mark.parametrize("grid", [GRID, Grid(9, 45, 80), Grid(1, 37, 37), Grid(1, 1, 512), Grid(40, 3, 3)], ids=str)
def test_candidates_save_work_on_any_grid(grid: Grid) -> None:
    given = parse_pattern("sliding-r1x2x2+text1")
    patterns = candidate_patterns([given], grid)
    assert given in patterns and len({pattern.summary for pattern in patterns}) > 2
    assert all(pattern.text == 1 and attended_pairs(pattern, grid) < grid.tokens**2 for pattern in patterns)


def test_a_small_grid_has_no_candidates() -> None:
    with pytest.raises(UserError, match="1x4x4"):
        candidate_patterns([FRAME], Grid(1, 4, 4))


def test_the_budget_goes_to_the_head_that_needs_it() -> None:
    table = measured(0.1, 0.15, 0.2).route(0.075)
    assert names(table) == ["window-8x8", "window-8x8+summary32"]
    assert table.ratio == routing_ratio(table, GRID) <= 0.075


def test_no_head_gets_a_pattern_that_is_slower_than_a_more_exact_one() -> None:
    assert names(measured(0.1, 0.15, 0.2).route(0.1)) == ["window-8x8+summary32"] * 2
    assert names(measured(0.1, 0.25, 0.2).route(0.1)) == ["window-8x8", "window-8x8+summary32"]


def test_dropped_summaries_are_named_with_their_reason() -> None:
    assert measured(0.1, 0.15, 0.2).route(0.1).probe[DROPPED].get("window-8x8+summary32") is None
    with pytest.warns(UserWarning, match="slower than dense"):
        table = measured(0.1, 1.1, 0.2).route(0.1)
    assert names(table) == ["window-8x8"] * 2
    assert table.probe[DROPPED]["window-8x8+summary32"] == "slower than dense"

    rows = measured(0.1, 0.25, 0.2).rows.replace({"error": {30.0: 3.0}})
    with pytest.warns(UserWarning, match="more exact"):
        table = Candidates(rows).route(0.2)
    assert table.probe[DROPPED]["window-8x8+summary32"] == "slower than more exact"


def test_summaries_that_a_small_grid_rules_out_are_named() -> None:
    grid = Grid(2, 8, 12)
    tried = candidate_patterns([FRAME], grid)
    row = measured(0.1, 0.1, 0.1).rows.iloc[:1].assign(T=grid.t, H=grid.h, W=grid.w)
    rows = [row.assign(pattern=pattern.name, error=1.0 if pattern.summary else 9.0) for pattern in tried]
    dropped = Candidates(pd.concat(rows)).route(0.6).probe[DROPPED]
    assert dropped["frame+summary128"] == "small grid"
    assert not dropped.keys() & {pattern.name for pattern in tried}


def test_a_budget_that_only_slow_patterns_meet_is_warned_about() -> None:
    with pytest.warns(UserWarning, match="slower"):
        assert measured(2, 2, 2).route(0.1).ratio <= 0.1
    with pytest.raises(UserError, match=r"0\.0667"):
        measured(2, 2, 2).route(0.01)


def test_stored_candidates_give_the_same_routing_and_damage_is_named(tmp_path: Path) -> None:
    candidates = measured(0.1, 0.25, 0.2)
    candidates.save(path := tmp_path / "summaries.csv")
    assert is_candidates_file(path) and Candidates.load(path).route(0.1) == candidates.route(0.1)
    text = path.read_text()
    damaged = {"line 4": text.replace("0.25", "-1"), "missing": text.strip().rpartition("\n")[0], "columns": "clip\n1"}
    for word, content in damaged.items():
        path.write_text(content)
        with pytest.raises(UserError, match=word):
            Candidates.load(path)
