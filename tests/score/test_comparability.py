from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from messages import assert_mentions, raises_about

from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.score import comparability, summary

PRINT: dict[str, Any] = {
    "dataset": "UDM10",
    "card_sha256": "c",
    "clips": "all",
    "lq_sha256": {"000": "l0", "001": "l1"},
    "environment": {"packages": {"torch": "2.15"}, "device": "cpu"},
    "weights": {},
}


def rows(method: str, **more: object) -> list[Score]:
    common = {
        "dataset": "UDM10",
        "version": 1,
        "status": "ok",
        "value": 30.0,
        "frames": 32,
        "align": "none",
        "output_sha256": method,
        "reference_sha256": "g",
        "reason": "",
    }
    return [
        Score(**{**common, "method": method, "clip": clip, "measure": metric, **more})  # type: ignore[arg-type]
        for clip in ("000", "001")
        for metric in ("psnr@y", "ssim@y")
    ]


def read(tmp_path: Path) -> tuple[comparability.ScoreTable, comparability.ScoreTable]:
    return comparability.match_clips(tmp_path / "a.csv", tmp_path / "b.csv")


def found(tmp_path: Path, one: tuple[list[Score], dict], two: tuple[list[Score], dict]) -> list[comparability.Reason]:
    for name, (scores, fingerprint) in (("a.csv", one), ("b.csv", two)):
        tables.write_rows(tmp_path / name, Score, scores, fingerprint)
    return comparability.find_differences(*read(tmp_path))


def test_two_methods_under_one_protocol_are_comparable(tmp_path: Path) -> None:
    assert found(tmp_path, (rows("a"), PRINT), (rows("b", value=20.0), PRINT)) == []


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"version": 2}, "metric changed for psnr@y, ssim@y"),
        ({"align": "crop:left=0,top=0,width=1264,height=720"}, "pixels or frames"),
        ({"reference_sha256": "h"}, "truth differs for 000, 001"),
        ({"frames": 29}, "number of scored frames"),
        ({"status": "failed", "value": None, "reason": "cut off"}, "000, 001 (cut off)"),
        ({"measure": "psnr@rgb"}, "first: psnr@y, ssim@y"),
        ({"clip": "002"}, "first: 000, 001"),
    ],
)
def test_a_difference_is_named(tmp_path: Path, change: dict, message: str) -> None:
    reasons = found(tmp_path, (rows("a"), PRINT), (rows("b", **change), PRINT))
    assert comparability.summarize(reasons) == "different"
    assert any(reason.kind == "different" and message in reason.text for reason in reasons)


@pytest.mark.parametrize(
    ("change", "kind", "message"),
    [
        ({"lq_sha256": {"000": "l0", "001": "other"}}, "different", "the low-quality input differs for 001"),
        ({"lq_sha256": {}}, "unknown", "the second result"),
        ({"card_sha256": "d"}, "caution", "dataset card"),
        ({"environment": {"packages": {"torch": "2.11"}, "device": "cpu"}}, "caution", "packages.torch: 2.15 and 2.11"),
    ],
)
def test_a_difference_of_the_fingerprint_is_named(tmp_path: Path, change: dict, kind: str, message: str) -> None:
    reasons = found(tmp_path, (rows("a"), PRINT), (rows("b"), PRINT | change))
    assert comparability.summarize(reasons) == {"caution": "comparable"}.get(kind, kind)
    assert [reason.kind for reason in reasons if message in reason.text] == [kind]


def test_weights_count_for_the_metrics_that_both_results_have(tmp_path: Path) -> None:
    """One result may have LPIPS, too, or lack its weights: that says nothing against comparing PSNR."""
    one, two = (rows(name) + rows(name, measure="lpips@alex")[::2] for name in "ab")
    fingerprint, other = (PRINT | {"weights": {"alexnet": text}} for text in "xy")
    (reason,) = found(tmp_path, (one, fingerprint), (two, other))
    assert reason == comparability.Reason(kind="different", text="weights.alexnet: x and y")
    (reason,) = found(tmp_path, (one, fingerprint), (rows("b"), PRINT))
    assert reason.kind == "caution" and "first: lpips@alex" in reason.text
    missing = rows("b", measure="lpips@alex", status="unavailable", value=None, reason="no weights")[::2]
    (reason,) = found(tmp_path, (one, fingerprint), (rows("b") + missing, PRINT | {"weights": {"alexnet": None}}))
    assert reason.kind == "caution" and "lpips@alex is left out" in reason.text


def test_the_same_ground_truth_under_other_names_is_the_same_data(tmp_path: Path) -> None:
    """As on another machine, whose folder has another name; without a ground truth names are all that is known."""
    one, two = ([replace(row, reference_sha256=row.clip) for row in rows(name)] for name in "ab")
    fingerprint = PRINT | {"dataset": "gt"}
    renamed = [replace(row, dataset="gt", clip=f"clip_{row.clip}", value=29.5) for row in two]
    fingerprint["lq_sha256"] = {f"clip_{clip}": text for clip, text in PRINT["lq_sha256"].items()}
    assert found(tmp_path, (one, PRINT), (renamed, fingerprint)) == []
    assert comparability.losses_by_clip(*read(tmp_path))["psnr@y"] == {"000": 0.5, "001": 0.5}
    blind = [[replace(row, reference_sha256="") for row in part] for part in (one, renamed)]
    assert "datasets" in found(tmp_path, (blind[0], PRINT), (blind[1], fingerprint))[0].text
    saved = [replace(row, clip=str(int(row.clip))) for row in blind[0]]  # by a spreadsheet
    assert found(tmp_path, (blind[0], PRINT), (saved, PRINT)) == []


def test_the_compared_part_counts_and_not_the_words_of_the_policy(tmp_path: Path) -> None:
    part = {
        "000": "rows 0 to 95, columns 0 to 127, frames 0 to 3",
        "001": "rows 0 to 95, columns 0 to 127, frames 0 to 5",
    }
    cropped = rows("b", align="crop:left=0,top=0")
    assert found(tmp_path, (rows("a"), PRINT | {"compared": part}), (cropped, PRINT | {"compared": part})) == []
    other = PRINT | {"compared": part | {"001": "rows 0 to 95, columns 0 to 119, frames 0 to 5"}}
    (reason,) = found(tmp_path, (rows("a"), PRINT | {"compared": part}), (rows("b"), other))
    assert reason.kind == "different"
    assert_mentions(reason.text, "pixels frames 001")
    before = PRINT | {"compared": dict.fromkeys(part, "none")}  # of videos without a ground truth, by earlier versions
    assert found(tmp_path, (rows("a"), before), (rows("b"), PRINT | {"compared": part})) == []


def test_a_metric_that_fails_is_left_out_and_the_others_are_compared(tmp_path: Path) -> None:
    short = [
        replace(row, status="failed", value=None, reason="too short") if row.measure == "ssim@y" else row
        for row in rows("b", value=29.0)
    ]
    (reason,) = found(tmp_path, (rows("a"), PRINT), (short, PRINT))
    assert reason.kind == "caution"
    assert_mentions(reason.text, "short ssim@y")
    assert comparability.losses_by_clip(*read(tmp_path)) == {"psnr@y": {"000": 1.0, "001": 1.0}}


def test_scores_of_several_methods_in_one_file_are_rejected(tmp_path: Path) -> None:
    """Else the last one would count, whichever that is."""
    with raises_about("b.csv '000' two psnr@y"):
        found(tmp_path, (rows("a"), PRINT), (rows("b") + rows("c", value=20.0), PRINT))


def test_it_is_said_which_is_better(tmp_path: Path) -> None:
    one = (
        rows("a", measure="psnr@y")[:1]
        + rows("a", measure="lpips@alex", value=0.2)[:1]
        + rows("a", clip="001", value=31.0)[:1]
    )
    two = rows("b", measure="psnr@y", value=30.5)[:1] + rows("b", measure="lpips@alex", value=0.3)[:1]
    two += rows("b", clip="001", value=30.75)[:1]
    assert found(tmp_path, (one, PRINT), (two, PRINT)) == []
    lost = comparability.losses_by_clip(*read(tmp_path))
    assert [
        comparability.describe_difference(name, list(by_clip.values()), ("a", "b")) for name, by_clip in lost.items()
    ] == [
        "psnr@y: b is better by 0.1250 dB, on 1 of 2 clips",
        "lpips@alex: a is better by 0.1000, on 1 of 1 clips",
    ]
    assert comparability.describe_difference("psnr@y", [0.0, 0.0], ("a", "b")) == "psnr@y: equal on 2 clips"


def test_what_moves_no_pixel_makes_no_other_comparison(tmp_path: Path) -> None:
    for align in ("matrix:output=709", "as-is", "matrix:output=709;as-is"):
        assert found(tmp_path, (rows("a"), PRINT), (rows("b", align=align), PRINT)) == []
    shifted = rows("b", align="shift:x=1,y=0;matrix:output=709")
    assert comparability.summarize(found(tmp_path, (rows("a"), PRINT), (shifted, PRINT))) == "different"


def test_long_clips_count_more_where_frames_are_pooled() -> None:
    row = rows("ours")[0]
    clips = [replace(row, clip="short", value=20, frames=10), replace(row, clip="long", value=30, frames=40)]
    assert summary.metric_means(clips)[0].mean == 25
    assert summary.metric_means(clips, by_frames=True)[0].mean == pytest.approx(28)
