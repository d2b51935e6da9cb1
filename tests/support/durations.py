"""The stored duration of each test function, by which the longest files start first.

With `OASIS_TEST_DURATIONS=FILE`, a run of the tests updates that file. CONTRIBUTING.md has the command.
"""

import json
from collections import Counter
from pathlib import Path

import pytest

STORED = Path(__file__).with_name("durations.json")


def load(path: Path = STORED) -> dict[str, int]:
    """Return the seconds of each test function that takes at least one, summed over its cases."""
    return json.loads(path.read_text()) if path.exists() else {}


def function_of(node_id: str) -> str:
    """Return the ID of a test without its parameters."""
    return node_id.partition("[")[0]


class Recorder:
    """A pytest plugin that updates a file with the durations of the tests that ran, fixtures included."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.seconds = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.seconds[function_of(report.nodeid)] += report.duration

    def pytest_sessionfinish(self) -> None:
        merged = load(self.path) | self.seconds
        kept = {name: round(seconds) for name, seconds in sorted(merged.items()) if seconds >= 1}
        self.path.write_text(json.dumps(kept, indent=0) + "\n")
