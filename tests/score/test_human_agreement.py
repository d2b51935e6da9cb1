"""How often measures agree with people: the rule, and the committed numbers against the published file."""

import json
import math
from collections.abc import Callable
from itertools import combinations
from pathlib import Path

import agree_with_people
import pytest

from oasis.score import listing, registry, summary


def rated(method: str, mos: float, lpips: float) -> dict[str, object]:
    return {
        "method": method,
        "source": "film",
        "source_encoding": "film_360p",
        "mos": mos,
        "ci": 0.3,
        "lpips-alex": lpips,
    }


def test_only_videos_that_people_tell_apart_count() -> None:
    result = agree_with_people.pairs_from_one_input(
        [rated("a", 4, 0.1), rated("b", 3, 0.2), rated("c", 2.9, 0.15), rated("source", 5, 0)]
    )
    assert [pair.apart for pair in result] == [True, True, False]
    assert agree_with_people.agreement(result, "lpips-alex")["share"] == 1


def test_committed_numbers_are_those_of_the_published_file(shared: Callable[[str], Path]) -> None:
    videos = json.loads(shared("data/ratings/avt-vqdb-uhd-1-vsr.json").read_text(encoding="utf-8"))
    apart = [
        (one, two)
        for one, two in combinations([video for video in videos if video["method"] != "source"], 2)
        if one["source_encoding"] == two["source_encoding"]
        and abs(one["mos"] - two["mos"]) > math.hypot(one["ci"], two["ci"])
    ]
    assert len(apart) == registry.HUMAN_STUDY["pairs"] == 204
    for name, column, sign in (("dists@pyiqa", "dists", -1), ("lpips@alex", "lpips-alex", -1), ("psnr@y", "psnr-y", 1)):
        share = sum(sign * (one[column] - two[column]) * (one["mos"] - two["mos"]) > 0 for one, two in apart) / len(
            apart
        )
        assert registry.find(name).people.share == pytest.approx(share, abs=5e-4)  # type: ignore[union-attr]
        good = [(one, two) for one, two in apart if not {one["method"], two["method"]} & {"lanczos", "scst"}]
        right = sum(sign * (one[column] - two[column]) * (one["mos"] - two["mos"]) > 0 for one, two in good)
        assert registry.find(name).agreement_cells[1] == f"{right} of {len(good)}"


def test_the_share_never_stands_without_the_count_among_good_upscalers() -> None:
    mean = summary.MetricMean(measure="lpips@alex", mean=0.2, n_ok=1, n_expected=1, reason="")
    texts = [
        registry.agreement_sentence({"LPIPS": registry.find("lpips@alex"), "PSNR": registry.find("psnr@rgb")}),
        " ".join(" ".join(listing.describe("lpips@alex")).split()),
        next(line for line in listing.list_metrics() if line.startswith("lpips@alex")),
        summary.format_means([mean])[1],
    ]
    assert [text for text in texts if "81 %" not in text or "24 of 46" not in text] == []
    assert registry.agreement_sentence({"PSNR": registry.find("psnr@rgb")}) == ""
