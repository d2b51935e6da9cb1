"""Open pages from disk, offline. No test may cause a script error, a request, or the execution of a name."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from explorer_pages import Reader


@pytest.fixture
def read(browser) -> Iterator[Callable[..., Reader]]:
    context = browser.new_context(viewport={"width": 1280, "height": 1000}, offline=True)
    tab, problems = context.new_page(), []
    tab.on("pageerror", lambda error: problems.append(str(error)))
    tab.on("request", lambda request: request.url.startswith(("file:", "blob:")) or problems.append(request.url))

    def open_page(path: Path, view: str = "") -> Reader:
        tab.goto("about:blank")
        tab.goto(f"{path.as_uri()}#{view}")
        return Reader(tab)

    yield open_page
    executed = tab.evaluate("window.executed")
    context.close()
    assert (problems, executed) == ([], None)
