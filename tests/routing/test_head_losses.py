"""Routings from measured harm and measured seconds: what is read, what is refused, and that the knapsack is exact."""

import dataclasses
import itertools
import re
from pathlib import Path

import head_tables
import numpy as np
import pytest

from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.cli import main
from oasis.core import files
from oasis.core.files import tables
from oasis.core.files.tables import Harm, OutputChange, Timing
from oasis.routing import FRAME, RoutingTable, decide, rules
from oasis.routing.heads import read_heads
from oasis.routing.rules import Choices

GRID = Grid(3, 4, 6)
NAMES = ("frame", "window-2x2")
SHAPE = (2, 3)
SHA = "5a" * 32


def test_random_within_follows_its_seed_and_spreads():
    choices = Choices(patterns=(GLOBAL, FRAME, window(2, 2)), pairs=np.array([9, 3, 1]), loss=np.zeros((4, 8, 3)))
    draws = [rules.random_within(choices, 0.5, seed=seed) for seed in range(6)]
    assert all(choices.ratio(chosen) <= 0.5 for chosen in draws) and {1, 2} <= set(np.unique(draws))
    assert np.array_equal(draws[0], rules.random_within(choices, 0.5, seed=0)) and not np.array_equal(
        draws[0], draws[1]
    )
    assert choices.ratio(rules.random_within(choices, 0.12, seed=0)) <= 0.12  # heads change twice where they must


def test_a_budget_of_seconds_for_a_large_network_is_fast_enough():
    generator = np.random.default_rng(0)
    choices = Choices(
        patterns=(GLOBAL, FRAME, window(2, 2)),
        pairs=np.array([9, 3, 1]),
        loss=np.concatenate([np.zeros((30, 12, 1)), generator.random((30, 12, 2))], axis=-1),
        nanoseconds=np.array([40_123_457, 13_987_651, 9_555_557]),
    )
    chosen = rules.budget(choices, 0.5)
    assert choices.cost_ratio(chosen) <= 0.5 and choices.total(chosen) <= choices.total(rules.greedy(choices, 0.5))


def harm_rows():
    generator = np.random.default_rng(1)
    return [
        Harm(
            **{"clip": clip, "kind": "head", "layers": str(layer), "heads": str(head), "patterns": name},
            **dict.fromkeys(("latent_mse", "latent_mse_rel", "pixel_mse"), float(generator.random())),
            **{"psnr_to_dense": 30.0, "psnr_y_loss": None},
        )
        for clip, layer, head, name in itertools.product(("a", "b"), range(2), range(3), NAMES)
    ]


def timing(subject, p50, ratio, case="3x4x6"):
    constants = {
        "what": "attention",
        "phase": "total",
        "case": case,
        "backend": "folded",
        "dtype": "float32",
        "device": "cpu",
    }
    rest = {"cache": "warm", "p20": p50, "p80": p50, "baseline": "global", "rounds": 5, "peak_mib": None, "frames": 0}
    return Timing(subject=subject, p50=p50, ratio=ratio, **constants, **rest)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    head_tables.write(
        tmp_path / "heads.csv", np.random.default_rng(0).random((2, *SHAPE, 2)), "ab", grid=GRID, patterns=NAMES
    )
    tables.write_rows(tmp_path / "harms.csv", Harm, harm_rows(), {"weights_sha256": SHA, "grid": [3, 4, 6]})
    rows = [timing("global", 0.3, 1.0), timing("frame", 0.2, 0.5), timing("window-2x2", 0.1, 0.8)]
    tables.write_rows(tmp_path / "latency.csv", Timing, rows, {"heads": 3})
    return tmp_path


def test_a_table_from_importance_and_seconds_minimises_them(folder, capsys):
    arguments = ["route", str(folder / "heads.csv"), "--rule", "budget:ratio=0.7"]
    assert main([*arguments, "--harms", str(folder / "harms.csv"), "--latency", str(folder / "latency.csv")]) == 0
    output = capsys.readouterr().out
    table = RoutingTable.load(folder / "routing.json")
    assert table.probe["statistic"] == "latent_mse" and table.probe["harms_csv_sha256"] == files.sha256(
        folder / "harms.csv"
    )
    assert table.probe["latency_csv_sha256"] == files.sha256(folder / "latency.csv") and table.weights_sha256 == SHA
    mean = decide.loss_array(harm_rows(), "latent_mse", ("a", "b"), SHAPE, NAMES).mean(axis=0)
    cost = np.array([0.1, 0.05, 0.08])  # the ratio counts, not the median that drifted

    def loss_of(chosen):
        return sum(mean[divmod(head, 3)][pattern - 1] for head, pattern in enumerate(chosen) if pattern)

    allowed = [c for c in itertools.product(range(3), repeat=6) if cost[list(c)].sum() <= 0.7 * 0.6 + 1e-12]
    best = min(allowed, key=loss_of)
    numbers = {"G": 0, "F": 1, "W": 2}
    assert [numbers[letter] for letter in "".join(table.layers)] == list(best)
    assert f"total latent_mse  {loss_of(best):.6g}" in output
    assert table.rule["attention_seconds_ratio"] == pytest.approx(cost[list(best)].sum() / 0.6, rel=1e-6)
    assert f"attention time   {table.rule['attention_seconds_ratio']:.4f} of dense" in output


def change_rows(leave_out=()):
    generator = np.random.default_rng(2)
    return [
        OutputChange(
            clip=clip, layer=layer, head=head, pattern=name, out_change=0.1, write_change=float(generator.random())
        )
        for clip, layer, head, name in itertools.product(("a", "b"), range(2), range(3), NAMES)
        if (layer, head) not in leave_out
    ]


def test_a_table_from_what_heads_write_minimises_its_mean_over_clips(folder, capsys):
    tables.write_rows(folder / "changes.csv", OutputChange, change_rows(), {"weights_sha256": SHA, "grid": [3, 4, 6]})
    arguments = ["route", str(folder / "heads.csv"), "--changes", str(folder / "changes.csv")]
    assert main([*arguments, "--rule", "threshold:tau=0.4"]) == 0
    assert "total write_change" in capsys.readouterr().out
    table = RoutingTable.load(folder / "routing.json")
    assert table.probe["statistic"] == "write_change"
    assert table.probe["changes_csv_sha256"] == files.sha256(folder / "changes.csv")
    for layer, head in np.ndindex(2, 3):
        means = {
            name: np.mean(
                [r.write_change for r in change_rows() if (r.layer, r.head, r.pattern) == (layer, head, name)]
            )
            for name in NAMES
        }
        chosen = table.layer_patterns(layer)[head].name
        assert means.get(chosen, 0) < 0.4
        assert chosen != "global" or min(means.values()) >= 0.4
    assert main([*arguments, "--rule", "threshold:tau=0.4", "--harms", str(folder / "harms.csv")]) == 2
    assert "--harms and --changes" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("fingerprint", "left_out", "message"),
    [
        ({"weights_sha256": "f" * 64, "grid": [3, 4, 6]}, (), "weights_sha256 f"),
        ({"weights_sha256": SHA, "grid": [3, 4, 5]}, (), r"grid \[3, 4, 5\]"),
        ({"weights_sha256": SHA, "grid": [3, 4, 6]}, ((1, 2),), r"layer 1, head 2, pattern frame, clip a .*missing"),
        ({"weights_sha256": SHA, "grid": [3, 4, 6]}, tuple(np.ndindex(2, 3)), "no rows"),
    ],
)
def test_changes_that_do_not_fit_are_refused(folder, capsys, fingerprint, left_out, message):
    tables.write_rows(folder / "changes.csv", OutputChange, change_rows(left_out), fingerprint)
    arguments = [
        "route",
        str(folder / "heads.csv"),
        "--rule",
        "budget:ratio=0.7",
        "--changes",
        str(folder / "changes.csv"),
    ]
    assert main(arguments) == 2
    assert re.search(message, capsys.readouterr().err) and not (folder / "routing.json").exists()


def test_other_kinds_of_rows_do_not_count_and_rows_come_back(folder):
    rows, fingerprint = tables.read_rows(folder / "harms.csv", Harm)
    assert rows == harm_rows() and fingerprint["kind"] == "harms"
    pair = dataclasses.replace(rows[0], kind="pair", layers="0,1", heads="0,1", patterns="frame,frame", latent_mse=1e9)
    infinite = dataclasses.replace(
        pair, kind="layer", layers="0", heads="all", patterns="frame", psnr_to_dense=float("inf")
    )
    tables.write_rows(folder / "harms.csv", Harm, [*rows, pair, infinite], fingerprint)
    assert tables.read_rows(folder / "harms.csv", Harm)[0] == [*rows, pair, infinite]
    before = decide.loss_array(rows, "latent_mse", ("a", "b"), SHAPE, NAMES)
    assert np.array_equal(decide.loss_array([*rows, pair, infinite], "latent_mse", ("a", "b"), SHAPE, NAMES), before)
    change = OutputChange(clip="a", layer=1, head=2, pattern="frame", out_change=0.25, write_change=0.5)
    tables.write_rows(folder / "changes.csv", OutputChange, [change], {"weights_sha256": SHA})
    assert tables.read_rows(folder / "changes.csv", OutputChange)[0] == [change]
    with pytest.raises(ValueError, match=r"columns .*clip, layer, "):
        tables.read_rows(folder / "changes.csv", Harm)


@pytest.mark.parametrize(
    ("fingerprint", "rows", "message"),
    [
        ({"weights_sha256": "cd" * 32}, harm_rows(), "harms.csv .* weights_sha256 cd"),
        ({"grid": [3, 4, 5]}, harm_rows(), r"grid \[3, 4, 5\].* \[3, 4, 6\]"),
        ({}, harm_rows()[:-1], r"layer 1, head 2, pattern window-2x2, clip b .*missing"),
        ({}, [*harm_rows(), harm_rows()[0]], r"layer 0, head 0, pattern frame, clip a .*twice"),
        ({}, [timing("global", 1.0, 1.0)], "heads=None"),
        ({"heads": 3}, [timing("global", 1.0, 1.0)], r"timing for frame .* 3x4x6"),
        ({"heads": 3}, [timing(n, 1.0, 1.0, "9x9x9") for n in ("global", *NAMES)], "timing for global"),
    ],
)
def test_harms_and_seconds_that_do_not_fit_are_refused(folder, fingerprint, rows, message):
    path = folder / ("harms.csv" if isinstance(rows[0], Harm) else "latency.csv")
    tables.write_rows(path, type(rows[0]), rows, {"weights_sha256": SHA, "grid": [3, 4, 6], **fingerprint})
    choices = Choices.of(read_heads(folder / "heads.csv"))
    with pytest.raises(ValueError, match=message):
        decide.with_seconds(
            decide.with_measured_loss(choices, folder / "harms.csv", "latent_mse"), folder / "latency.csv"
        )


def test_ablations_without_ground_truth_cannot_be_minimised_by_quality(folder, capsys):
    by_harm = ["--rule", "budget:ratio=0.5", "--harms", str(folder / "harms.csv"), "--statistic"]
    for options, message in (
        ([*by_harm, "psnr_y_loss"], "psnr_y_loss is missing for clip a"),
        ([*by_harm, "kl_mean"], "allowed: latent_mse, latent_mse_rel, pixel_mse, psnr_y_loss"),
        (["--rule", "all", "--latency", str(folder / "latency.csv")], "--rule all"),
    ):
        assert main(["route", str(folder / "heads.csv"), *options]) == 2
        assert message in capsys.readouterr().err
