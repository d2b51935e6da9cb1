"""The leaderboard of real videos: its committed page, and how methods are ranked on it."""

from pathlib import Path

import board_of_films
import pandas as pd

REPORTS = Path(__file__).parents[2] / "reports" / "studies"


def test_the_committed_page_follows_from_the_committed_rows():
    page = "\n".join(board_of_films.page_lines(pd.read_csv(REPORTS / "results" / "films.csv"))) + "\n"
    assert page == (REPORTS / "films.md").read_text(encoding="utf-8")


def test_the_nearest_to_the_ground_truth_comes_first_and_others_are_compared_with_ours():
    values = {"tiny": (0.3, 25.0), "far": (0.9, 20.0), "near": (0.1, 24.0)}
    rows = pd.DataFrame(
        {
            "recipe": "damaged",
            "size": "64x48",
            "method": method,
            "frames": "bad",
            "measure": metric,
            "clip": clip,
            "value": value,
        }
        for method, (lpips, psnr) in values.items()
        for metric, value in (("lpips@alex-every4", lpips), ("dists@pyiqa-every4", lpips), ("psnr@y", psnr))
        for clip in "abc"
    )
    lines = [line for line in board_of_films.page_lines(rows) if line.startswith("| ") and "Network" not in line]
    assert [line.split(" | ")[0] for line in lines] == ["| near", "| tiny", "| far"]
    assert lines[0].endswith("| +1.00 dB (+1.00 to +1.00) |") and lines[1].endswith("|  |")
