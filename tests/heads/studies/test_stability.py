"""Tables held against each other: by hand, by exhaustive search, and as a page that says what its rows say."""

import io
import itertools
from dataclasses import replace
from pathlib import Path

import head_tables
import numpy as np
import pandas as pd
import pytest
from head_tables import GRID, drawn, write
from hypothesis import given
from hypothesis import strategies as st
from messages import assert_mentions
from scipy import stats

from oasis.attention.patterns import GLOBAL, parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import uniform_kl
from oasis.cli import main
from oasis.core.pages.sections import read_section
from oasis.heads.studies.stability import comparisons as stability
from oasis.heads.studies.stability import page as stability_page
from oasis.heads.studies.stability.tables import ChosenRouting, ComparisonSettings, HeadStatistics, read_tables
from oasis.routing import decide
from oasis.routing.heads import read_heads
from oasis.routing.rules import STATISTICS, Choices, Rule, parse_rule

pytestmark = pytest.mark.usefixtures("undrawn")


def read(paths: dict[str, Path], *, rule: str = "budget:ratio=0.5") -> list[HeadStatistics]:
    return read_tables(paths, ComparisonSettings(statistic="kl_mean", rule=parse_rule(rule), resamples=60, seed=0))


def value(pairs: pd.DataFrame, metric: str, pattern: str = "", a: str = "a", b: str = "b") -> pd.Series:
    result = pairs[(pairs["measure"] == metric) & (pairs["pattern"] == pattern) & (pairs["a"] == a) & (pairs["b"] == b)]
    assert len(result) == 1
    return result.iloc[0]


def test_a_table_is_what_rules_see(tmp_path: Path) -> None:
    path = write(tmp_path / "heads.csv", drawn(0, 5))
    (table,) = read({"a": path})
    for statistic in STATISTICS:
        table = HeadStatistics("a", path, replace(table.comparison, statistic=statistic))
        choices = Choices.of(read_heads(path), statistic)
        loss = choices.loss.reshape(-1, len(choices.patterns)).T
        assert np.array_equal(table.mean, loss[1:]) and np.array_equal(table.routing.loss.T, loss)


TABLES = {
    "pairs": """\
a,b,pattern,measure,value,low,high,clips_a,clips_b,clips_shared
a,b,frame,spearman,-0.4615385,-0.6639477,-0.2140784,8,6,6
a,b,frame,kendall,-0.2727273,-0.4108402,-0.03228051,8,6,6
a,b,frame,difference,0.6483247,0.5653576,0.7084573,8,6,6
a,b,window-8x8,spearman,-0.01398601,-0.3015758,0.2950398,8,6,6
a,b,window-8x8,kendall,0,-0.2148674,0.2451671,8,6,6
a,b,window-8x8,difference,0.5851378,0.420286,0.6527519,8,6,6
a,b,,changed,0.6666667,0.341406,0.8333333,8,6,6
a,b,,kappa,0,-0.25,0.4878909,8,6,6
a,b,frame,spearman-chance,0.9431077,0.8804196,0.986014,8,6,6
a,b,window-8x8,spearman-chance,0.909328,0.7996503,0.9867133,8,6,6
a,b,,changed-chance,0.1652542,0,0.25,8,6,6
a,b,,regret_share-chance,0.02071203,0,0.07106764,8,6,6
a,b,,regret,4.655302,2.739807,6.251614,8,6,6
a,b,,regret_share,1.174601,0.6856473,1.588615,8,6,6
b,a,,regret,4.188016,3.233128,5.423473,6,8,6
b,a,,regret_share,1.249103,0.9740012,1.603577,6,8,6
""",
    "enough": """\
against,clips,pattern,measure,mean,low,high,draws
all,1,frame,spearman,0.9090909,0.7945804,0.9671329,8
all,1,window-8x8,spearman,0.8994755,0.8428322,0.9601399,8
all,1,,same,0.7916667,0.68125,0.9708333,8
all,1,,regret_share,0.0454045,0.0002840021,0.1333872,8
others,1,frame,spearman,0.8276723,0.6171329,0.9414336,56
others,1,window-8x8,spearman,0.8131868,0.6896853,0.9178322,56
others,1,,same,0.7202381,0.53125,1,56
others,1,,regret_share,0.1202333,0,0.2969707,56
""",
    "transfer": """\
a,b,pattern,statistic,measure,value,low,high,clips_a,clips_b
a,b,frame,kl_mean,spearman,-0.4615385,-0.6639477,-0.2140784,8,6
a,b,frame,kl_mean,slope,-0.6760657,-1.044305,-0.3155703,8,6
a,b,frame,kl_mean,error,0.573348,0.5154075,0.6289119,8,6
a,b,frame,kl_rel,spearman,-0.4615385,-0.6639477,-0.2140784,8,6
a,b,frame,kl_rel,slope,-0.4614866,-0.712849,-0.2154102,8,6
a,b,frame,kl_rel,error,0.5568608,0.4738901,0.5893012,8,6
a,b,frame,kl_mean - kl_rel,spearman,0,0,0,8,6
a,b,frame,kl_mean - kl_rel,error,0.01648717,-0.01889564,0.08834864,8,6
""",
}
"""How the tables of two small grids begin: programs read these columns, rows and numbers."""


def test_tables_keep_their_columns_rows_and_numbers(tmp_path: Path) -> None:
    a, b = read(
        {
            "a": write(tmp_path / "a" / "heads.csv", drawn(1, 8)),
            "b": write(tmp_path / "b" / "heads.csv", drawn(2, 6), grid=Grid(5, 24, 40)),
        }
    )
    tables = {
        "pairs": stability.compare_pairs([a, b]),
        "enough": stability.agreement_by_clips(a),
        "transfer": stability.transfer_to_grids([a, b], a),
    }
    for name, text in TABLES.items():
        expected = pd.read_csv(io.StringIO(text), keep_default_na=False)
        pd.testing.assert_frame_equal(tables[name].head(len(expected)), expected, rtol=1e-5, atol=1e-9)


def test_metrics_between_tables_are_those_of_their_means(tmp_path: Path) -> None:
    first, second = drawn(1, 6), drawn(2, 4)
    paths = {"a": write(tmp_path / "a" / "heads.csv", first), "b": write(tmp_path / "b" / "heads.csv", second)}
    pairs = stability.compare_pairs(read(paths))
    one, other = (kl.mean(axis=0).reshape(-1, 2).T for kl in (first, second))
    for number, pattern in enumerate(head_tables.PATTERNS):
        row = value(pairs, "spearman", pattern)
        assert row["value"] == pytest.approx(stats.spearmanr(one[number], other[number]).statistic, rel=1e-6)
        assert row["low"] <= row["value"] <= row["high"]
    row = value(pairs, "changed")
    rule = parse_rule("budget:ratio=0.5")
    letters = [
        "".join(decide.route_heads(read_heads(path), rule, heads_csv_sha256="").layers) for path in paths.values()
    ]
    assert row["value"] == sum(a != b for a, b in zip(*letters, strict=True)) / len(letters[0])


def test_the_changed_share_by_hand(tmp_path: Path) -> None:
    # One head each that frame, window and neither keep whole; threshold 0.5 takes the cheapest pattern below.
    kl = np.array([[0.1, 9.0], [9.0, 0.1], [9.0, 9.0], [0.1, 0.1]]).reshape(1, 2, 2, 2)
    other = kl.copy()
    other[0, 0, 0] = [9.0, 0.1]  # frame becomes window
    other[0, 1, 0] = [0.1, 9.0]  # global becomes frame
    paths = {
        name: write(tmp_path / name / "heads.csv", np.repeat(item, 3, axis=0))
        for name, item in (("a", kl), ("b", other))
    }
    result = read(paths, rule="threshold:tau=0.5")
    assert value(stability.compare_pairs(result), "changed")["value"] == 0.5
    rows = stability.patterns_of_heads(result, result[0])
    assert rows["pattern"].tolist() == [
        *("frame", "window-8x8", "global", "window-8x8"),
        *("window-8x8", "window-8x8", "frame", "window-8x8"),
    ]
    assert rows["same"].tolist() == [1, 1, 1, 1, 0, 1, 0, 1]
    assert (rows["kept"] == 1).all()  # all clips are equal


small = st.integers(0, 2**32 - 1).map(lambda seed: np.random.default_rng(seed).integers(0, 5, (2, 4, 3)) / 4)


@given(small, st.sampled_from([0.2, 0.35, 0.5, 0.8, 1.0]))
def test_regret_is_against_the_best_of_every_choice(losses: np.ndarray, ratio: float) -> None:
    losses[..., 0] = 0
    pairs = np.array([12, 4, 2])
    patterns = (GLOBAL, *map(parse_pattern, head_tables.PATTERNS))
    rule = Rule(name="budget", parameters={"ratio": ratio})
    one, other = (ChosenRouting(rule, Choices(patterns=patterns, pairs=pairs, loss=loss[None])) for loss in losses)
    chosen = one.chosen
    every = [np.array(item) for item in itertools.product(range(3), repeat=4)]
    best = min(losses[1][np.arange(4), item].sum() for item in every if pairs[item].sum() <= pairs[chosen].sum())
    random = np.mean([losses[1][np.arange(4), chosen[list(order)]].sum() for order in itertools.permutations(range(4))])
    lost = losses[1][np.arange(4), chosen].sum() - best
    assert one.regret(other) == pytest.approx((lost, lost / (random - best) if lost else 0))


def test_nothing_is_lost_where_every_placement_is_equally_good_but_for_rounding() -> None:
    """As under patterns that hold the only frame: what is left of their KL is the same rounding for all heads."""
    patterns, pairs = (GLOBAL, *map(parse_pattern, head_tables.PATTERNS)), np.array([12, 4, 2])
    rule = parse_rule("budget:ratio=0.25")
    other = ChosenRouting(rule, Choices(patterns=patterns, pairs=pairs, loss=np.tile([0, 0.1, 0.7], (1, 9, 1))))
    for seed in range(40):
        loss = np.random.default_rng(seed).random((1, 9, 3)) * [0, 1, 2]
        assert ChosenRouting(rule, Choices(patterns=patterns, pairs=pairs, loss=loss)).regret(other)[1] == 0


def test_a_table_loses_nothing_against_itself(tmp_path: Path) -> None:
    path = write(tmp_path / "heads.csv", drawn(4, 6))
    pairs = stability.compare_pairs(read({"a": path, "b": path}))
    for metric in ("regret", "regret_share", "changed"):
        assert value(pairs, metric)[["value", "low", "high"]].tolist() == [0, 0, 0]
    assert value(pairs, "spearman", "frame")["low"] == pytest.approx(1)
    assert value(pairs, "changed-chance")["value"] > 0


def test_other_clips_of_the_same_heads_change_no_more_than_the_resampling_baseline(tmp_path: Path) -> None:
    both = drawn(5, 16, layers=4, heads=6)
    paths = {
        "a": write(tmp_path / "a" / "heads.csv", both[:8], [f"a-{n}" for n in range(8)]),
        "b": write(tmp_path / "b" / "heads.csv", both[8:], [f"b-{n}" for n in range(8)]),
        "c": write(tmp_path / "c" / "heads.csv", drawn(6, 8, layers=4, heads=6), [f"c-{n}" for n in range(8)]),
    }
    pairs = stability.compare_pairs(read(paths))
    assert value(pairs, "changed")["value"] <= value(pairs, "changed-chance")["high"]
    assert value(pairs, "changed", b="c")["low"] > value(pairs, "changed-chance", b="c")["high"]
    assert value(pairs, "spearman", "frame")["high"] > 0.95 > value(pairs, "spearman", "frame", b="c")["high"]


def test_the_curve_against_plain_subsets(tmp_path: Path) -> None:
    kl = drawn(7, 5)
    (table,) = read({"a": write(tmp_path / "heads.csv", kl)})
    curve = stability.agreement_by_clips(table).set_index(["against", "clips", "pattern", "measure"])
    means = {part: kl[list(part)].mean(axis=0).reshape(-1, 2)[:, 0] for part in itertools.combinations(range(5), 2)}
    apart = [
        stats.spearmanr(means[one], means[other]).statistic
        for one, other in itertools.permutations(means, 2)
        if not set(one) & set(other)
    ]
    row = curve.loc[("others", 2, "frame", "spearman")]
    assert row["draws"] == len(apart) and row["mean"] == pytest.approx(np.mean(apart))
    assert [row["low"], row["high"]] == pytest.approx(np.quantile(apart, [0.025, 0.975]))
    against_all = [stats.spearmanr(part, kl.mean(axis=0).reshape(-1, 2)[:, 0]).statistic for part in means.values()]
    assert curve.loc[("all", 2, "frame", "spearman"), "mean"] == pytest.approx(np.mean(against_all))
    assert [set(curve.loc[against].index.get_level_values("clips")) for against in ("others", "all")] == [
        {1, 2},
        {1, 2, 3, 4},
    ]
    assert (curve.xs("regret_share", level="measure")["low"] >= 0).all()


def test_drawn_subsets_are_disjoint_where_they_must_be() -> None:
    drawn_parts = stability.draw_disjoint_groups(14, 6, 2, 0)
    assert len(drawn_parts) == stability.MAX_SUBSETS
    assert all(len(set(one) | set(other)) == 12 for one, other in drawn_parts)


def test_clips_needed_by_hand() -> None:
    # Two sets of 4 agree at 0.5, so of 8 at 2/3 and of 16 at 0.8.
    assert stability.clips_needed(0.5, 4, 0.8) == pytest.approx(16)
    assert stability.clips_needed(0.0, 4, 0.8) == np.inf


def test_what_is_a_share_of_uniform_carries_over_to_another_grid(tmp_path: Path) -> None:
    large = Grid(5, 24, 40)
    share = drawn(8, 6, noise=0.05) / 2
    scales = [
        np.array([uniform_kl(parse_pattern(name), grid) for name in head_tables.PATTERNS]) for grid in (GRID, large)
    ]
    paths = {
        "a": write(tmp_path / "a" / "heads.csv", share * scales[0]),
        "b": write(tmp_path / "b" / "heads.csv", share * scales[1], grid=large),
    }
    a, b = read(paths)
    rows = stability.transfer_to_grids([a, b], a).set_index(["pattern", "statistic", "measure"])["value"]
    assert rows["all", "kl_rel", "error"] == pytest.approx(0, abs=1e-9)
    assert rows["frame", "kl_rel", "slope"] == pytest.approx(1) and rows["all", "kl_mean - kl_rel", "error"] > 0.1
    assert stability.transfer_to_grids([a], a).empty


def test_a_pattern_that_holds_the_whole_grid_is_left_out(tmp_path: Path) -> None:
    kl = drawn(9, 4)
    kl[..., 0] = 0
    paths = {
        "a": write(tmp_path / "a" / "heads.csv", drawn(9, 4)),
        "b": write(tmp_path / "b" / "heads.csv", kl, grid=Grid(1, 16, 24)),
    }
    a, b = read(paths, rule="budget:ratio=0.9")
    assert set(stability.compare_pairs([a, b])["pattern"]) == {"window-8x8", ""}
    assert set(stability.agreement_by_clips(b)["pattern"]) == {"window-8x8", ""}
    stability_page.write_page(paths, tmp_path / "out", rule="budget:ratio=0.9", resamples=40)


def test_order_of_rows_changes_nothing_and_equal_tables_give_equal_bytes(tmp_path: Path) -> None:
    paths = {"x/a": write(tmp_path / "a.csv", drawn(10, 5)), "y/b": write(tmp_path / "b.csv", drawn(11, 5))}
    shuffled = {name: tmp_path / f"shuffled-{path.name}" for name, path in paths.items()}
    for name, path in paths.items():
        pd.read_csv(path).sample(frac=1, random_state=3).to_csv(shuffled[name], index=False)
    for number in range(2):
        stability_page.write_page(paths, tmp_path / f"out-{number}", resamples=40)
    names = sorted(path.name for path in (tmp_path / "out-0").iterdir())
    assert {
        "intervals.csv",
        "changed.csv",
        "enough.csv",
        "pairs.csv",
        "chapter.json",
        "index.html",
        "against.svg",
    } <= set(names)
    for name in names:
        assert (tmp_path / "out-0" / name).read_bytes() == (tmp_path / "out-1" / name).read_bytes(), name
    first, second = (stability.compare_pairs(read(item)) for item in (paths, shuffled))
    pd.testing.assert_frame_equal(first, second, check_exact=True)


def test_the_command_writes_a_section(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write(tmp_path / "small" / "heads.csv", drawn(12, 6))
    write(tmp_path / "large" / "heads.csv", drawn(12, 6), grid=Grid(5, 24, 40))
    out = tmp_path / "out"
    texts = [str(tmp_path / "small" / "heads.csv"), f"other/<b>={tmp_path / 'large' / 'heads.csv'}"]
    options = ["--out", str(out), "--resamples", "40", "--reference", "small", "--statistic", "kl_rel"]
    assert main(["stability", *texts, *options]) == 0
    assert capsys.readouterr().out.strip() == str(out / "index.html")
    section = read_section(out)
    assert section.record["reference"] == "small" and section.record["statistic"] == "kl_rel"
    assert set(section.record["tables"]) == {"small", "other/<b>"}
    pairs = pd.read_csv(out / "pairs.csv")
    worst = pairs[pairs["measure"] == "spearman"]["value"].min()
    assert f"{worst:.2f} (" in next(finding.text for finding in section.findings if "lowest Spearman" in finding.text)
    page = (out / "index.html").read_text(encoding="utf-8")
    assert "<b>=" not in page and "other/&lt;b&gt;" in page
    for image in section.pictures:
        assert (out / f"{image['name']}.png").exists() and (out / f"{image['name']}.svg").exists()


def test_one_table_has_intervals_and_the_curve_and_the_run_beside_it_says_whether_it_is_trained(tmp_path: Path) -> None:
    path = write(tmp_path / "one" / "heads.csv", drawn(13, 4))
    assert main(["stability", str(path), "--out", str(tmp_path / "out"), "--resamples", "40"]) == 0
    assert {path.name for path in (tmp_path / "out").glob("*.csv")} == {"intervals.csv", "changed.csv", "enough.csv"}
    assert read_section(tmp_path / "out").trained
    path.with_name("run.json").write_text('{"trained": false}', encoding="utf-8")
    stability_page.write_page({"one": path}, tmp_path / "out", resamples=40)
    assert not read_section(tmp_path / "out").trained


def test_few_clips_have_no_intervals_and_say_so(tmp_path: Path) -> None:
    paths = {name: write(tmp_path / name, drawn(clips, clips)) for clips, name in enumerate(("a", "b"), start=1)}
    stability_page.write_page(paths, tmp_path / "out", resamples=40)
    assert pd.read_csv(tmp_path / "out" / "intervals.csv")[["low", "high"]].isna().all(axis=None)
    section = read_section(tmp_path / "out")
    assert "a has 1 clip" in section.findings[0].text and section.findings[0].verdict == "limit"
    assert any("no interval" in finding.text for finding in section.findings)


def test_parts_of_the_reference_are_compared_with_each_other(tmp_path: Path) -> None:
    kl = drawn(14, 6)
    names = [f"clip-{number}" for number in range(6)]
    result = read(
        {
            "all": write(tmp_path / "all", kl),
            "content/first": write(tmp_path / "first", kl[:3], names[:3]),
            "content/second": write(tmp_path / "second", kl[3:], names[3:]),
        }
    )
    (axis,) = stability_page.compare_axes(stability.compare_pairs(result), result[1:], result[0])
    assert axis["spearman"]["pair"] == "content/first and content/second"


OTHERS = {
    "layers": {"kl": drawn(0, 3, layers=2)},
    "one": {"kl": drawn(0, 3, patterns=1), "patterns": ("frame",)},
    "patterns": {"kl": drawn(0, 3), "patterns": ("frame", "window-4x4")},
    "small": {"kl": drawn(0, 3), "grid": Grid(2, 8, 8)},
}
"""Tables that do not fit one of three layers, on a larger grid."""


@pytest.mark.parametrize(
    ("arguments", "facts"),
    [
        (["a={}", "b=layers.csv"], "'b' 2 layers 4 heads 'a' 3"),
        (["a={}", "b=one.csv"], "'b' patterns frame 'a' window-8x8"),
        (["a={}", "b=patterns.csv"], "'b' patterns window-4x4 window-8x8"),
        (["a={}", "b=small.csv", "--rule", "budget:ratio=0.4"], "'b' ratio 0.4"),
        (["a={}", "a={}"], "name a=heads.csv"),
        (["={}"], "name empty"),
        (["a={}", "--reference", "c"], "reference 'c'"),
        (["a={}", "--statistic", "entropy_mean"], "statistic entropy_mean"),
        (["a={}", "--rule", "budget"], "budget ratio"),
        (["a={}", "--resamples", "3"], "resamples 3"),
        (["a={}", "--seed", "-1"], "seed -1"),
        (["a=nothing.csv"], "nothing.csv"),
    ],
)
def test_what_does_not_fit_is_refused(tmp_path: Path, capsys, monkeypatch, arguments: list[str], facts: str) -> None:
    monkeypatch.chdir(tmp_path)
    for name, table in {"heads": {"kl": drawn(0, 3)}, **OTHERS}.items():
        write(Path(f"{name}.csv"), **table)
    assert main(["stability", *(text.format("heads.csv") for text in arguments), "--out", "out"]) == 2
    assert_mentions(capsys.readouterr().err, facts)
    assert not Path("out").exists()
