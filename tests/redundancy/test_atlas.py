"""The committed atlas is what its rows give."""

import runpy
from pathlib import Path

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
