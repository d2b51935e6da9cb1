"""reports/studies/wins.md is what its rows give, and single cells of it are what plain arithmetic gives."""

import csv
import itertools
import json
import math
import shutil
import statistics
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import worth_of_wins
from wins import by_clip, claims, errors, picture, printed, spreads

from oasis.core.files.dataframes import read_csv
from oasis.score.significance import SPREADS_FILE

REPORTS = Path(__file__).parents[2] / "reports"
T_OF_FIVE = 2.5706
"""From a table of Student's distribution: 5 degrees of freedom, two-sided, 5 %."""


def read(name):
    with (REPORTS / ("studies" if name.startswith("wins") else "") / name).open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_section_is_what_its_rows_give(tmp_path):
    worth_of_wins.write_chapter(tmp_path, derive=False, file=None)
    for name in ("wins.md", "wins/leads.csv"):
        committed = (REPORTS / "studies" / name).read_text(encoding="utf-8")
        assert (tmp_path / name).read_text(encoding="utf-8") == committed, (
            "run python benchmarks/studies/worth_of_wins.py --out reports/studies"
        )
    assert (tmp_path / "wins" / "leads.png").stat().st_size > 10_000


def test_reduced_copies_of_a_network_do_not_count_as_other_methods(tmp_path):
    shutil.copytree(REPORTS / "studies" / "results", tmp_path / "studies" / "results")
    measured = shutil.copytree(REPORTS / "results" / "measured", tmp_path / "results" / "measured")
    for name in ("rlfn-reduced", "rlfn-other"):
        read_csv(measured / "rlfn-vid4-bi.csv").assign(method=name).to_csv(measured / f"{name}.csv", index=False)
    methods = {method for scores in by_clip.read_measured(tmp_path / "results") for method in scores.values}
    assert methods & {"rlfn", "rlfn-reduced", "rlfn-other"} == {"rlfn", "rlfn-other"}


def test_plans_take_the_spreads_of_the_section():
    pairs = read_csv(REPORTS / "studies" / "wins" / "spreads.csv")
    assert SPREADS_FILE.read_text(encoding="utf-8") == spreads.package_file(pairs)


def test_the_figure_has_every_lead_on_its_side_of_the_line():
    leads = read_csv(REPORTS / "studies" / "wins" / "leads.csv")
    figure = picture.draw_leads(leads)
    positions = np.concatenate([dots.get_offsets()[:, 0] for dots in figure.axes[0].collections])
    assert (len(positions), (positions > 1).sum()) == (len(leads), leads["carried"].sum())
    assert figure.get_suptitle() in (REPORTS / "studies" / "wins" / "leads.svg").read_text(encoding="utf-8")


@pytest.fixture(scope="module")
def ratings(shared):
    return shared("data/ratings/avt-vqdb-uhd-1-vsr.json")


@pytest.mark.slow
def test_the_stored_spreads_are_those_of_the_ratings(ratings):
    stored = read_csv(REPORTS / "studies" / "wins" / "spreads.csv")
    pd.testing.assert_frame_equal(spreads.derive_from_ratings(ratings), stored, rtol=1e-3)


@pytest.mark.parametrize(
    ("metric", "column", "divisor", "paper", "dataset", "clips"),
    [
        ("PSNR", "psnr-y", 1, "OASIS", "UDM10", 10),
        ("NIQE", "niqe", 1, "SEEDVR", "VideoLQ", 50),
        ("DOVER", "dover", 100, "DOVE", "YouHQ40", 40),
    ],
)
def test_a_cell_by_plain_arithmetic(ratings, metric, column, divisor, paper, dataset, clips):
    videos = json.loads(ratings.read_text(encoding="utf-8"))
    value = {(video["method"], video["source"], video["resolution"], video["codec"]): video[column] for video in videos}
    sources = {video["source"] for video in videos}
    variances = [
        statistics.variance(value[one, source, size, codec] - value[two, source, size, codec] for source in sources)
        for one, two in itertools.combinations(("dove", "seedvr2", "starlightmini", "rhea"), 2)
        for size, codec in itertools.product(("360p", "720p"), ("original", "av1", "dcvcrt"))
    ]
    threshold = T_OF_FIVE * math.sqrt(statistics.mean(variances) / clips) / divisor

    def of_cell(name):
        return [
            row for row in read(name) if (row["protocol"], row["dataset"], row["metric"]) == (paper, dataset, metric)
        ]

    values = [float(row["value"]) for row in of_cell("results/reported/published.csv")]
    first, second, *_ = sorted(values, reverse=metric != "NIQE")
    (stored,) = of_cell("wins/leads.csv")
    assert float(stored["least"]) == pytest.approx(threshold, rel=1e-3)
    assert float(stored["lead"]) == pytest.approx(abs(first - second))
    assert stored["carried"] == str(abs(first - second) > threshold)


@pytest.mark.parametrize("content", ["{}", "[]", '[{"source": "a"}]', "no json"])
def test_another_file_than_the_ratings_is_refused(tmp_path, content):
    (tmp_path / "other.json").write_text(content)
    with pytest.raises(ValueError, match=r"other\.json"):
        spreads.derive_from_ratings(tmp_path / "other.json")


def test_the_tables_by_clip_have_the_means_that_their_authors_print():
    means = {
        (row["metric"], row["method"]): float(row["value"])
        for row in read("results/reported/published.csv")
        if row["protocol"] == "PFNL-MATLAB-Y"
    }
    rows = read_csv(REPORTS / "studies" / "wins" / "printed_by_clip.csv").query("dataset == 'UDM10-BDx4'")
    assert rows.groupby(["metric", "method"])["value"].mean().to_dict() == pytest.approx(means, rel=3e-4)


def test_versions_and_copies_make_no_leads_of_their_own():
    table = [("Big-7B", 0.20), ("Big-3B", 0.21), ("Other", 0.25), ("Last", 0.40)]
    published = pd.DataFrame(
        {"protocol": paper, "dataset": "UDM10", "metric": "LPIPS", "method": method, "value": value}
        for paper in ("DOVE", "STAR")
        for method, value in table
    ).assign(higher_is_better=False, source="")
    rows = printed.with_clips(published)
    (lead,) = printed.find_leads(rows).to_dict("records")
    assert (lead["first"], lead["second"], lead["lead"], lead["clips"]) == ("Big-7B", "Other", 0.05, 10)
    assert printed.find_leads(rows, "method")["second"].tolist() == ["Big-3B"]


def test_on_normal_scores_the_simulation_finds_the_stated_error():
    values = pd.DataFrame(np.random.default_rng(0).normal(size=(300, 8)), columns=[by_clip.POOR, *"abcdefg"])
    shares = errors.of_real_differences(by_clip.Scores("normal", "PSNR", values))
    assert shares["own"] == pytest.approx([0.05] * len(errors.CLIPS), abs=0.007)
    assert 0.01 < min(shares["borrowed"]) <= max(shares["borrowed"]) < 0.05  # pooling makes it cautious


@pytest.mark.parametrize(
    ("count", "verdict"),
    [
        ((6, 3, 1), "stands"),
        ((6, 2, 2), "depends on the table"),
        ((5, 5, 0), "cannot be told"),
        ((0, 1, 9), "the opposite stands"),
    ],
)
def test_verdicts_on_claims(count, verdict):
    assert claims.Count(*count).verdict == verdict
