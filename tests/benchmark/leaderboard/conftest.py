"""A page made of every kind of row, and a real Chromium where there is one."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from hostile import load, write_frames, write_reports

from oasis.benchmark.leaderboard.rows import Rows
from oasis.benchmark.leaderboard.site import write_site


@pytest.fixture(scope="session")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with a page of everything; tests only read it."""
    folder = tmp_path_factory.mktemp("reports")
    write_reports(folder)
    write_frames(folder / "frames")
    write_site(load(folder), folder, folder / "frames", folder)
    return folder


@pytest.fixture(scope="session")
def rows(site: Path) -> Rows:
    return load(site)


@pytest.fixture
def page(browser, site: Path) -> Iterator[object]:
    """Return the page from disk in a fresh window.

    Whatever the test does, nothing may be fetched, fail or be complained of.
    """
    context = browser.new_context(viewport={"width": 1280, "height": 900})
    tab = context.new_page()
    output: list[str] = []
    tab.on("console", lambda message: output.append(message.text))
    tab.on("pageerror", lambda error: output.append(str(error)))
    tab.on("request", lambda request: request.url.startswith("file://") or output.append(f"asked for {request.url}"))
    tab.on("requestfailed", lambda request: output.append(f"did not get {request.url}"))
    tab.goto((site / "index.html").as_uri())
    tab.get_by_role("tab", name="toy's <set>").click()  # the one with a missing clip; the page opens on sets with cards
    yield tab
    hacked = tab.evaluate("window.hacked")
    context.close()
    assert (output, hacked) == ([], None)
