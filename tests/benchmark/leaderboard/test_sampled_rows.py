"""A mean of a few clips never passes for a mean of the dataset."""

import re
from dataclasses import asdict

import board_rows
import pytest
from pages.readme import outdated_readme

from oasis.benchmark.leaderboard import figures, rows
from oasis.benchmark.leaderboard.estimates import NOT_SAMPLED
from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.core.files import tables


def write_estimates(root, method, psnr, clips, rise=0.0, metric="psnr@y"):
    estimates = []
    for number, clip in enumerate(board_rows.CLIPS):
        mean = psnr + rise * number
        fields = {"value": mean, "frames": 2} if number < clips else {"status": "unavailable", "reason": NOT_SAMPLED}
        sample = f"3={mean - 0.5} 20={mean + 0.5}" if number < clips else ""
        score = board_rows.score(method=method, clip=clip, measure=metric, **fields)
        estimates.append(tables.Estimate(**asdict(score), population=32, sample=sample))
    board_rows.card(root, method, title=f"{method}, a network with a title that fills a whole label")
    path = root / "results" / "estimates" / f"{method}.csv"
    path.parent.mkdir(parents=True, exist_ok=True)
    fingerprint = {"method": method, "dataset": "own-set", "bench": {"seconds": abs(psnr)} | board_rows.weights(method)}
    tables.write_rows(path, tables.Estimate, estimates, fingerprint)


def test_rows_of_too_few_clips_say_so_and_follow_the_others(tmp_path):
    samples = {"six": (31.0, 6), "all": (30.0, 8), "two": (35.0, 2), "one": (40.0, 1), "none": (50.0, 0)}
    for method, (psnr, clips) in samples.items():
        write_estimates(tmp_path, method, psnr, clips)
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    (table,) = measured_tables(loaded)
    cells = {line.method: line.cells[0] for line in table.lines}
    assert list(cells) == list(samples)
    assert [method for method, cell in cells.items() if cell.best] == ["six"]
    assert [cell.text for cell in cells.values() if "clip" in cell.text] == ["≈ 35.00 (2 clips)", "≈ 40.00 (1 clip)"]
    (axes,) = figures.draw_quality(figures.quality_and_time(loaded)).axes
    labels = {label.xy[1]: label.get_text() for label in axes.texts}
    assert labels[40].endswith("(1 clip)")
    assert "clip" not in labels[31]


def test_the_caption_says_that_unequal_samples_are_not_comparable(tmp_path):
    write_estimates(tmp_path, "all", 30.0, 8, rise=1.0)
    write_estimates(tmp_path, "two", 32.0, 2)
    (table,) = measured_tables(rows.load(tmp_path / "results", tmp_path / "methods"))
    assert [line.cells[0].value for line in table.lines] == [33.5, 32.0]
    assert any("not comparable" in sentence for sentence in table.caption)


def test_the_caption_gives_the_range_of_the_samples_and_a_cell_its_own(tmp_path):
    for method, clips in {"slow": 1, "fast": 8, "quick": 8}.items():
        write_estimates(tmp_path, method, 30.0, clips)
    (table,) = measured_tables(rows.load(tmp_path / "results", tmp_path / "methods"))
    (caveat,) = (caveat for caveat in table.caveats if caveat.startswith("Sample"))
    assert "2 frames of 1 to 8 clips" in caveat
    assert [line.cells[0].exact.rpartition(" of ")[2] for line in table.lines] == ["8 clips", "8 clips", "1 clip"]


def test_the_caption_says_in_which_column_a_bound_is_missing(tmp_path):
    for number, metric in enumerate(("psnr@y", "lpips@alex", "ewarp_excess@dis-full-occ-x1000")):
        write_estimates(tmp_path, f"all-{number}", 0.6 + (number == 2), 8, metric=metric)
    write_estimates(tmp_path, "two", 30.0, 2)
    (table,) = measured_tables(rows.load(tmp_path / "results", tmp_path / "methods"))
    reasons = dict(remark.split(": ", 1) for remark in table.remarks if "≈" in remark)
    assert set(reasons) == {"PSNR (Y)", "Excess warping error"}
    assert "6" in reasons["PSNR (Y)"]
    assert "temporal" in reasons["Excess warping error"]


def test_the_readme_leaves_out_a_method_with_fewer_clips(tmp_path):
    reports = tmp_path / "reports"
    for method, clips in {"fast": 8, "fast-reduced": 8, "slow": 1, "slow-reduced": 8}.items():
        write_estimates(reports, method, 30.0, clips, rise=1.0)
    (tmp_path / "README.md").write_text("<!-- generated: own-set+estimates:psnr -->\n<!-- end -->\n")
    (text,) = outdated_readme(rows.load(reports / "results", reports / "methods"), reports).values()
    assert re.findall(r"(\w+), a network.*\| (\S+) ±", text) == [("fast", "33.50")]


def test_values_of_the_same_few_clips_are_comparable(tmp_path):
    for method in ("one", "other"):
        write_estimates(tmp_path, method, 30.0, 2)
    (table,) = measured_tables(rows.load(tmp_path / "results", tmp_path / "methods"))
    assert not any("not comparable" in sentence for sentence in table.caption)


def test_the_mark_of_a_lead_agrees_with_the_comparison_of_the_ranked_methods(tmp_path):
    for method, (psnr, clips, rise) in {"top": (35.0, 6, 0.1), "next": (30.0, 6, 0), "few": (36.0, 2, 0)}.items():
        write_estimates(tmp_path, method, psnr, clips, rise)
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    (table,) = measured_tables(loaded)
    assert loaded.comparisons.set_index(["method_a", "method_b"]).loc["next", "top"]["better"] == "b"
    assert (table.lines[0].method, table.lines[0].cells[0].best, table.lines[0].cells[0].sign) == ("top", True, "")
    assert any(re.search("few.*may lead in PSNR", text) for text in table.caption)


@pytest.mark.parametrize(("metric", "ideal"), [("ewarp_excess@dis-full-occ-x1000", 0), ("boundary@cut", 1)])
def test_a_distance_that_noise_alone_would_give_is_withheld(tmp_path, metric, ideal):
    write_estimates(tmp_path, "near", ideal - 0.3, 8, rise=0.1, metric=metric)
    write_estimates(tmp_path, "far", ideal + 3.0, 8, metric=metric)
    (table,) = measured_tables(rows.load(tmp_path / "results", tmp_path / "methods"))
    cells = {line.method: line.cells[0] for line in table.lines}
    assert cells["far"].value == ideal + 3 and not cells["near"].text
    assert any("near" in text and "score more frames" in text for text in table.warnings)
    assert "mean" in table.other_means[0]
