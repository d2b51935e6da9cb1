"""The timer of dense against routed, and the digits that its rounds support."""

import json
from pathlib import Path

import pytest

import oasis
from oasis.cli import main
from oasis.core.runs.formatting import format_measured
from oasis.heads.profile.answer import read_answer, routing_hash
from oasis.heads.savings import DENSE, median_of, rounds_against_dense
from oasis.routing import RoutingTable


def timed(dense: list[float], routed: list[float]):
    """Time forward passes that return their own seconds."""
    series = {"routed": iter(routed), DENSE: iter(dense)}
    setups = {name: lambda seconds=seconds: seconds.__next__ for name, seconds in series.items()}
    seconds, ratios = rounds_against_dense(setups, len(dense), lambda forward: forward())
    return median_of(seconds), {name: median_of(values) for name, values in ratios.items()}


def test_ratios_are_taken_within_rounds_so_that_drift_cancels() -> None:
    seconds, ratios = timed([1, 2, 3, 4, 5, 6, 7], [0.5, 1, 1.5, 2, 2.5, 3, 3.85])
    assert seconds == (4, 0.75)
    assert ratios["routed"] == pytest.approx((0.5, 0.05))


def test_five_rounds_have_no_confidence_interval() -> None:
    seconds, ratios = timed([2] * 5, [1] * 5)
    assert (seconds, ratios["routed"]) == ((2, None), (0.5, None))


@pytest.mark.parametrize(
    ("value", "spread", "text"),
    [
        (1.7612, None, "~1.8"),
        (1.7612, 0.1, "1.8"),
        (1.7612, 0.01, "1.76"),
        (1.7612, 0.0, "1.76"),
        (1.7612, 9.0, "2"),
        (0.01634, None, "~0.016"),
        (563.2, None, "~600"),
        (563.2, 0.02, "560"),
    ],
)
def test_a_figure_has_the_digits_that_its_interval_supports(value: float, spread: float | None, text: str) -> None:
    assert format_measured(value, spread) == text


@pytest.mark.parametrize(("spread", "cells"), [(None, ("~3.0 s", "~1.9x")), (0.01, ("2.99 s", "1.88x"))])
def test_the_answer_of_a_run_has_those_digits(tmp_path, spread: float | None, cells: tuple[str, str]) -> None:
    table = RoutingTable.load(Path(oasis.__file__).parent / "assets/tiny/routing.json")
    table.save(tmp_path / "routing.json")
    routed = {"patterns_sha256": routing_hash(table), "attention_flops_ratio": 0.5, "time_ratio": 0.532, "mse": 1e-5}
    comparison = {
        "frames": "a",
        "held_out": True,
        "size": [1, 8, 8],
        "timed": "all",
        "rounds": 8,
        "dense_seconds": 5.62,
    }
    if spread:  # earlier versions stored none
        routed["ratio_spread"] = comparison["dense_spread"] = spread
    record = {"device": "CPU", "comparison": comparison | {"routings": {"routed": routed, "random": routed}}}
    (tmp_path / "run.json").write_text(json.dumps(record))
    assert read_answer(tmp_path).rows[2][2:4] == cells


@pytest.mark.slow
@pytest.mark.usefixtures("quick", "undrawn")
@pytest.mark.parametrize(("data", "columns"), [("builtin", 16), ("builtin-test", 32)])
@pytest.mark.exhaustive
def test_a_cpu_compares_fewer_columns_only_of_the_default_clips(tmp_path, monkeypatch, data, columns) -> None:
    monkeypatch.setattr("oasis.heads.profile.measure.BUILTIN_SAMPLE_WIDTH", 16)
    options = ["--frames", "5", "--crop", "16x32", "--rounds", "1", "--explorer-detail", "0", "--device", "cpu"]
    assert main(["profile", "--data", data, "--out", str(tmp_path), *options]) == 0
    comparison = json.loads((tmp_path / "run.json").read_bytes())["comparison"]
    assert comparison["size"] == [5, 16, columns]
