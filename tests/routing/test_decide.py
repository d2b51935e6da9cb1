"""heads.csv in, routing.json out: what is refused, what is recorded, and the script."""

import subprocess
import sys
from pathlib import Path

import head_tables
import numpy as np
import pandas as pd
import pytest

from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs, uniform_kl
from oasis.cli import main
from oasis.core import files
from oasis.heads.studies.frontier import tables as frontier_tables
from oasis.routing import RoutingTable
from oasis.routing.decide import compare_rules, route_heads, total_loss
from oasis.routing.heads import COLUMNS, read_heads
from oasis.routing.rules import STATISTICS, Choices, Rule, parse_rule, random_like

SCRIPT = Path(__file__).parents[2] / "analysis" / "route_heads.py"
GRID = Grid(5, 13, 20)


def statistics(layers=3, heads=4, patterns=("frame", "window-8x8"), clips=("astronaut", "coffee"), grid=GRID, seed=0):
    """Head statistics with random losses, in the form of heads.csv."""
    widest = [uniform_kl(parse_pattern(name), grid) for name in patterns]
    losses = widest * np.random.default_rng(seed).random((len(clips), layers, heads, len(patterns)))
    return head_tables.rows(losses, clips, grid=grid, patterns=patterns, model="oasis-tiny")


@pytest.fixture
def heads_csv(tmp_path):
    path = tmp_path / "heads.csv"
    statistics().to_csv(path, index=False)
    return path


def rewrite(path, change):
    """Apply `change` to the list of lists of fields."""
    rows = [line.split(",") for line in path.read_text().splitlines()]
    changed = change(rows) or rows
    path.write_text("\n".join(",".join(row) for row in changed) + "\n")


def put(line, name, text):
    def change(rows):
        rows[line - 1][COLUMNS.index(name)] = text

    return change


def test_read_gives_back_every_digit(heads_csv):
    pd.testing.assert_frame_equal(read_heads(heads_csv), statistics(), check_exact=True)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (
            put(1, "timestep", "t"),
            r"column 7 is 't'.* 'timestep'.* model, weights_sha256, clip",
        ),
        (lambda rows: [row[:-1] for row in rows], "column 23 is None.* 'backend'"),
        (lambda rows: rows[:1], "no rows"),
        (lambda rows: rows[2].append("x"), r"line 3.*fields"),
        (put(4, "kl_mean", "nan"), "line 4, column 'kl_mean': 'nan'"),
        (put(4, "kl_mean", "-0.5"), r"line 4, column 'kl_mean': '-0\.5'"),
        (put(4, "out_err", "inf"), "line 4, column 'out_err': 'inf'"),
        (put(4, "dist_t", ""), "line 4, column 'dist_t': ''"),
        (put(5, "layer", "1.5"), r"line 5, column 'layer': '1\.5'"),
        (put(5, "T", "0"), "line 5, column 'T': '0'"),
        (put(5, "clip", " "), "line 5, column 'clip': ' '"),
        (put(5, "pattern", "global"), "'pattern': 'global'"),
        (put(5, "pattern", "window"), "line 5, column 'pattern': 'window'"),
        (put(5, "pattern", "window-0x8"), "line 5, column 'pattern': 'window-0x8'"),
        (put(5, "model", "other"), r"'model' .* oasis-tiny and other"),
        (put(5, "weights_sha256", "cd"), "column 'weights_sha256' .* 5a5a"),
        (put(5, "H", "14"), r"'H' .* 13 and 14"),
        (put(5, "dtype", "bfloat16"), "column 'dtype' .* float32 and bfloat16"),
        (lambda rows: rows.append(rows[-1]), r"layer 2, head 3, pattern window-8x8, clip coffee .*twice"),
        (
            lambda rows: rows[:3] + rows[4:],
            r"layer 0, head 1, pattern frame, clip astronaut .*missing",
        ),
        (put(2, "layer", "7"), r"layer 0, head 0, pattern frame, clip astronaut .*missing"),
        (put(2, "clip", "rocket"), r"clip .* missing"),
    ],
)
def test_malformed_statistics_are_refused(heads_csv, change, message):
    rewrite(heads_csv, change)
    with pytest.raises(ValueError, match=message) as caught:
        read_heads(heads_csv)
    assert str(caught.value).startswith(f"{heads_csv}: ")
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("content", [b"", b"\n", b"\xff\xfe\x00", b"\x89PNG\r\n"])
def test_what_is_no_table_is_refused(tmp_path, content):
    path = tmp_path / "heads.csv"
    path.write_bytes(content)
    with pytest.raises(ValueError, match=r"heads\.csv(: column 1 |.* (table|UTF-8))"):
        read_heads(path)


def test_nan_in_a_frame_is_refused():
    heads = statistics()
    heads.loc[5, "out_err"] = np.nan
    with pytest.raises(ValueError, match=r"'out_err' .*NaN.* layer 0, head 2, pattern window-8x8"):
        route_heads(heads, parse_rule("uniform:pattern=frame"), heads_csv_sha256="0")


ALL_RULES = (
    "threshold:tau=0.9",
    "quota:global=0.34,frame=0.33,window=0.33",
    "quota:global=0.25,frame=0.25,window-8x8=0.5,per_layer=true",
    "budget:ratio=0.45",
    "random:seed=1,global=4,frame=4,window=4",
    "uniform:pattern=window",
)


def test_the_order_of_rows_does_not_touch_the_last_digit():
    heads = statistics(layers=6, heads=6, clips=tuple("abcdefg"))
    shuffled = heads.sample(frac=1, random_state=3)
    pd.testing.assert_frame_equal(exact(heads), exact(shuffled), check_exact=True)


@pytest.mark.parametrize("text", ALL_RULES)
def test_table_comes_back_from_its_file_and_from_other_orders_of_rows(tmp_path, text):
    table = route_heads(statistics(), parse_rule(text), heads_csv_sha256="0")
    shuffled = statistics().sample(frac=1, random_state=3)
    assert route_heads(shuffled, parse_rule(text), heads_csv_sha256="0") == table
    path = tmp_path / "routing.json"
    table.save(path)
    assert RoutingTable.load(path) == table
    recorded = dict(table.rule)
    ratio = recorded.pop("attention_flops_ratio")
    again = route_heads(statistics(), Rule(name=recorded.pop("name"), parameters=recorded), heads_csv_sha256="0")
    assert again == table
    pairs = sum(attended_pairs(p, GRID) for layer in range(3) for p in table.layer_patterns(layer))
    assert ratio == pytest.approx(pairs / (12 * GRID.tokens**2), abs=1e-15)


def test_record_says_where_the_table_comes_from():
    table = route_heads(statistics(), parse_rule("budget:ratio=0.45"), heads_csv_sha256="cd" * 32, statistic="out_err")
    assert (table.model, table.weights_sha256) == ("oasis-tiny", "5a" * 32)
    assert table.rule["name"] == "budget"
    assert table.rule["ratio"] == 0.45
    assert 0 < table.rule["attention_flops_ratio"] <= 0.45
    assert table.probe == {
        "heads_csv_sha256": "cd" * 32,
        "clips": ["astronaut", "coffee"],
        "grid": [5, 13, 20],
        "dtype": "float32",
        "statistic": "out_err",
    }
    assert list(table.made_with) == ["oasis", "python", "pandas", "torch"]


def test_mean_over_clips_decides():
    heads = statistics(layers=1, heads=1, patterns=("frame",))
    heads["kl_mean"] = [0.2, 0.6]  # astronaut, coffee
    for tau, letters in ((0.41, "F"), (0.39, "G")):
        table = route_heads(heads, Rule(name="threshold", parameters={"tau": tau}), heads_csv_sha256="0")
        assert table.layers == (letters,)


def test_a_divergence_a_hair_below_zero_is_no_gain():
    # One frame: the pattern `frame` is global, and rounding must not make it look better.
    heads = statistics(patterns=("frame",), grid=Grid(1, 13, 20))
    heads["kl_mean"] = -1e-7
    for text in ("budget:ratio=1", "threshold:tau=0.5"):
        table = route_heads(heads, parse_rule(text), heads_csv_sha256="0")
        assert set(table.layers) == {"GGGG"}
        assert table.rule["attention_flops_ratio"] == 1


def test_letters():
    patterns = ("window-8x16", "sliding-r1x1", "neighbour-2", "frame", "window-8x8", "neighbour-1", "window-8x8-shift")
    table = route_heads(statistics(patterns=patterns), parse_rule("uniform:pattern=frame"), heads_csv_sha256="0")
    assert {letter: pattern.name for letter, pattern in table.patterns.items()} == {
        "G": "global",
        "F": "frame",
        "W": "window-8x8",
        "X": "window-8x8-shift",
        "Y": "window-8x16",
        "N": "neighbour-1",
        "Z": "neighbour-2",
        "S": "sliding-r1x1",
    }


def exact(heads: pd.DataFrame) -> pd.DataFrame:
    return frontier_tables.pareto_fronts({"kl_mean": Choices.of(heads)})


def test_front_is_what_budget_reaches():
    heads = statistics()
    points = exact(heads)
    assert points["attention_flops_ratio"].is_monotonic_increasing
    assert points["total"].is_monotonic_decreasing
    assert points.iloc[-1].to_list() == ["kl_mean", 1.0, 0.0]
    for ratio in (0.3, 0.45, 0.8):
        table = route_heads(heads, Rule(name="budget", parameters={"ratio": ratio}), heads_csv_sha256="0")
        reached = points[points["attention_flops_ratio"] <= ratio].iloc[-1]
        assert table.rule["attention_flops_ratio"] == reached["attention_flops_ratio"]
        assert total_loss(Choices.of(heads), table) == pytest.approx(reached["total"], rel=1e-12)


def test_total_refuses_a_table_that_does_not_fit():
    table = route_heads(statistics(), parse_rule("uniform:pattern=frame"), heads_csv_sha256="0")
    with pytest.raises(ValueError, match=r"3 layers of 4 .* 2 layers of 4"):
        total_loss(Choices.of(statistics(layers=2)), table)
    assert total_loss(Choices.of(statistics()), table) == pytest.approx(
        statistics().query("pattern == 'frame'")["kl_mean"].sum() / 2
    )


def test_random_like_has_the_numbers_of_the_other_table(tmp_path):
    heads = statistics()
    path = tmp_path / "routing.json"
    table = route_heads(heads, parse_rule("budget:ratio=0.45"), heads_csv_sha256="0")
    table.save(path)
    rule = parse_rule(f"random:seed=7,like={path}")
    assert rule == random_like(table, seed=7)
    control = route_heads(heads, rule, heads_csv_sha256="0")
    assert control.counts() == table.counts()
    assert control.layers != table.layers
    assert parse_rule(str(rule)) == rule


def test_compare_at_equal_cost():
    table = compare_rules(statistics(layers=6, heads=6, clips=("a",))).set_index("rule")
    quota = table.iloc[2]
    assert table.index[0].startswith("budget:ratio=")
    assert quota["heads"] == [12, 12, 12]
    assert (table["attention_flops_ratio"].iloc[:2] <= quota["attention_flops_ratio"] + 1e-4).all()
    assert table["total"].iloc[0] == table["total"].iloc[:6].min()
    assert (table["attention_flops_ratio"].iloc[3:6] == quota["attention_flops_ratio"]).all()
    assert table.loc["uniform:pattern=global"].to_list() == [[36, 0, 0], 1.0, 0.0]


@pytest.mark.parametrize("text", [*ALL_RULES, "threshold:tau=1e-05"])
def test_rule_comes_back_from_its_text(text):
    assert str(parse_rule(text)) == text
    assert parse_rule(str(parse_rule(text))) == parse_rule(text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", r"rule ''.* budget, greedy, threshold, quota, random, random-within, uniform"),
        ("best", "unknown rule 'best'"),
        ("budget", r"'budget' needs .* 'ratio'"),
        ("budget:", r"'budget' needs .* 'ratio'"),
        ("budget:ratio", r"'ratio' .* name=value"),
        ("budget:ratio=", r"'ratio=' .* name=value"),
        ("budget:ratio=0.5,ratio=0.4", r"'ratio=0\.4' .* once"),
        ("budget:share=0.5", r"'budget' .* 'share'.* ratio"),
        ("budget:ratio=0", r"'ratio' .* 'budget' .* got 0"),
        ("budget:ratio=1.5", r"'ratio' .* got 1\.5"),
        ("budget:ratio=nan", r"'ratio' .* got nan"),
        ("budget:ratio=half", r"'ratio' .* got 'half'"),
        ("budget:ratio=true", r"'ratio' .* got True"),
        ("threshold:tau=-1", r"'tau' .* 'threshold' .* got -1"),
        ("threshold:tau=inf", r"'tau' .* got inf"),
        ("threshold:frame=1", r"'frame'.* tau"),
        ("quota:PATTERN=1", "parameter 'PATTERN'.* PATTERN, per_layer"),
        ("quota:global=1,per_layer=1", r"'per_layer' .* 'quota' .* got 1"),
        ("quota:global=-1", r"'global' .* 'quota' .* got -1"),
        ("quota:dense=1", r"'quota' .* 'dense'.* PATTERN, per_layer"),
        ("random:global=1", r"'random' needs .* 'seed'"),
        ("random:seed=0.5,global=1", r"'seed' .* 'random' .* got 0\.5"),
        ("random:seed=0,global=1,like=x", "has no parameter 'like'"),
        ("uniform:pattern=8", r"'pattern' .* 'uniform' .* got 8"),
        (
            "uniform:pattern=neighbour-1",
            r"'neighbour-1' .* global, frame, ",
        ),
        ("quota:global=0.9", r"shares .* 0\.9;.*\(12\)"),
        ("random:seed=0,global=13", r"shares .* 13;.*\(12\)"),
        ("budget:ratio=0.05", r"ratio 0\.05 .* at least 0\."),
    ],
)
def test_rules_that_are_unknown_or_cannot_be_met_are_refused(text, message):
    with pytest.raises(ValueError, match=message):
        route_heads(statistics(), parse_rule(text), heads_csv_sha256="0")


def test_unknown_statistic_lists_the_known():
    with pytest.raises(ValueError, match=r"'mass'.* kl_mean, kl_p50"):
        route_heads(statistics(), parse_rule("uniform:pattern=frame"), heads_csv_sha256="0", statistic="mass")
    assert set(STATISTICS) <= set(COLUMNS)


def test_the_command_writes_a_table_or_compares(heads_csv, tmp_path, capsys):
    assert main(["route", str(heads_csv), "--rule", "budget:ratio=0.45"]) == 0
    table, output = RoutingTable.load(tmp_path / "routing.json"), capsys.readouterr().out
    assert table.probe["heads_csv_sha256"] == files.sha256(heads_csv)
    assert f"{table.rule['attention_flops_ratio']:.4f} of dense" in output
    assert f"{total_loss(Choices.of(read_heads(heads_csv)), table):.4f}" in output
    assert main(["route", str(heads_csv), "--rule", "all"]) == 0
    assert len(capsys.readouterr().out.splitlines()) == 1 + 3 + 3 + 3


@pytest.mark.slow
def test_a_script_refuses_in_one_sentence_as_the_command_does(heads_csv, tmp_path):
    process = subprocess.run(
        [sys.executable, SCRIPT, heads_csv, "--rule", "best"], capture_output=True, text=True, check=False
    )
    assert (process.returncode, process.stdout, process.stderr.count("\n")) == (2, "", 1)
    assert process.stderr.startswith("error: unknown rule 'best'")
    assert list(tmp_path.iterdir()) == [heads_csv]
