"""The committed atlas is what its rows give."""

import json
import runpy
from pathlib import Path

from oasis.redundancy.reporting.answer import HEADLINE_WIDTH, headline

ROOT = Path(__file__).parents[2]


def test_the_atlas_page_follows_from_its_rows():
    script = runpy.run_path(str(ROOT / "benchmarks" / "experiments" / "redundancy_atlas.py"))
    assert set(script["read"](ROOT / "reports" / "redundancy")[1]) == set(script["NETWORKS"])
    assert script["page_text"](ROOT / "reports" / "redundancy") == (ROOT / "reports" / "redundancy.md").read_text(
        "utf-8"
    )


def test_all_networks_of_the_atlas_were_measured_alike():
    script = runpy.run_path(str(ROOT / "benchmarks" / "experiments" / "redundancy_atlas.py"))
    records = script["read"](ROOT / "reports" / "redundancy")[1].values()
    assert len({(record["processor"], record["torch"], record["method"]) for record in records}) == 1


def test_a_smaller_network_competes_at_its_fastest_lossless_time(tmp_path):
    rows = ["input,clip,network,variant,seconds,psnr,lpips"]
    for network, times in {"rlfn": (4, 3, 1), "imdn": (5, 6, 2)}.items():
        for variant, seconds in zip(("original", "lossless", "reduced"), times, strict=True):
            rows += [f"bicubic,{clip},{network},{variant},{clip * seconds},30,0.2" for clip in (1, 3)]
    (tmp_path / "smaller_networks.csv").write_text("\n".join(rows))
    script = runpy.run_path(str(ROOT / "benchmarks" / "experiments" / "redundancy_atlas.py"))
    seconds = script["variant_means"](tmp_path).loc["bicubic", "seconds"].unstack()
    assert seconds.to_dict() == {"original": {"rlfn": 6, "imdn": 10}, "reduced": {"rlfn": 2, "imdn": 4}}


def test_each_finding_fits_one_line_of_the_terminal_and_keeps_its_verdict():
    for record in json.loads((ROOT / "reports" / "redundancy" / "atlas.json").read_text("utf-8")).values():
        for finding in record["findings"].values():
            line = headline(finding)
            assert len(line) <= HEADLINE_WIDTH and line[:4] == finding[:4] and line.count("(") == line.count(")")
            assert all((words in line) == (words in finding) for words in ("exceed the tolerance", "; reach "))
