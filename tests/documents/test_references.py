"""The generated references are current and complete, and links lead to headings that exist."""

import re
import runpy
from pathlib import Path

import pytest
from page_examples import ROOT

from oasis import cli
from oasis.score import registry

LINK = re.compile(r"\]\(([^)#:\s]*\.md|)#([^)\s]+)\)")


@pytest.fixture(scope="module")
def references() -> dict[Path, str]:
    return runpy.run_path(str(ROOT / "docs" / "write_references.py"))["pages"]()


def test_the_references_are_current(references: dict[Path, str]) -> None:
    stale = [path.name for path, text in references.items() if path.read_text(encoding="utf-8") != text]
    assert not stale, "run `python docs/write_references.py`"


def test_the_references_have_every_command_and_metric(references: dict[Path, str]) -> None:
    commands, metrics, experiment = references.values()
    assert "| `figures.teaser.cost` | one of runtime, flops | `runtime` |" in experiment
    assert set(re.findall(r"^## oasis (\w+)$", commands, re.MULTILINE)) == set(cli._MainParser().commands)
    assert (
        "| `--max-drop NUMBER` | tolerated loss of PSNR-Y against the ground truth, in dB (default: 0.1) |" in commands
    )
    assert [name for name in (*registry.METRICS, *registry.PROFILES) if f"`{name}`" not in metrics] == []


def anchors_of(page: Path) -> set[str]:
    """Return the anchors that GitHub makes of a page's headings."""
    headings = re.findall(r"^#+ (.+)", page.read_text(encoding="utf-8"), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_links_lead_to_headings() -> None:
    folders = ("benchmarks", "docs", "oasis", "reports")
    pages = [*ROOT.glob("*.md"), *(page for folder in folders for page in (ROOT / folder).rglob("*.md"))]
    links = [(page, *link) for page in pages for link in LINK.findall(page.read_text(encoding="utf-8"))]
    assert len(links) > 100
    broken = [
        f"{page.relative_to(ROOT)}: {target}#{anchor}"
        for page, target, anchor in links
        if anchor not in anchors_of(page.parent / target if target else page)
    ]
    assert broken == []
