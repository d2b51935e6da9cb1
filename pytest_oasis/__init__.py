"""The pytest plugin of OASIS: the `oasis_references` fixture, `--record-references` and `--try-faults`.

pytest loads this plugin in every run of an environment that has OASIS. It is therefore a package of its own, and
imports `oasis` only when a test requests the fixture.
"""

from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

FOLDER = "references"
"""Default of the ini option `oasis_references`."""
_SUMMARY = pytest.StashKey[list[str]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the command-line options and the ini option."""
    parser.getgroup("oasis").addoption(
        "--record-references",
        action="store_true",
        help="store the videos passed to `oasis_references.check` as references instead of checking them",
    )
    parser.getgroup("oasis").addoption(
        "--try-faults",
        action="store_true",
        help="inject faults into the videos that pass `oasis_references.check`, and report which ones it detects",
    )
    parser.addini("oasis_references", f"folder of references, relative to rootdir (default: {FOLDER})", default=FOLDER)


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Report which references were recorded and which faults were detected."""
    for line in config.stash.get(_SUMMARY, []):
        terminalreporter.write_line(line)


@pytest.fixture
def oasis_references(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    """Known-good generated videos. `oasis_references.check(video, prompt)` compares a new video with them."""
    config = request.config
    summary = config.stash.setdefault(_SUMMARY, [])
    folder = config.rootpath / config.getini("oasis_references")
    recording, trying = config.getoption("--record-references"), config.getoption("--try-faults")
    references = import_module("oasis.extras.references.checker").References
    return references(folder, summary if recording else None, tmp_path, summary if trying else None)
