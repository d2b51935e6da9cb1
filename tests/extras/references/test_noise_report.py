"""The noise report matches its rows, and the regression test has the stated error rates on them."""

import itertools
from pathlib import Path

import noise_of_runs as script
import pandas as pd
import pytest
from noise_of_runs import CASES, FAULTS, FAULTY, Prompt

pytestmark = pytest.mark.slow
REPORTS = Path(__file__).parents[3] / "reports" / "studies"
FAINT = ("the same, 1 level", "a black corner")
"""Faults that the noise of some prompts hides."""
PROMISED = [fault for fault in FAULTS if not fault.startswith(FAINT)]


@pytest.fixture(scope="module")
def rows() -> pd.DataFrame:
    return pd.read_csv(REPORTS / "results" / "noise.csv", keep_default_na=False)


@pytest.fixture(scope="module")
def prompts(rows: pd.DataFrame) -> list[Prompt]:
    return [Prompt(case, rows) for case in CASES]


@pytest.mark.slow
def test_the_report_is_what_its_rows_say(rows: pd.DataFrame) -> None:
    assert (REPORTS / "noise.md").read_text(encoding="utf-8") == script.page_text(rows)


def test_at_most_one_in_twenty_good_runs_is_called_changed(
    prompts: list[Prompt], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(script, "DRAWS", 60)
    for prompt, count in itertools.product(prompts, (3, 4)):
        for pipeline in prompt.runs:
            if answers := prompt.shares(pipeline, pipeline, count):
                assert answers["changed"] <= 0.05 * 60


def test_changes_and_faults_are_found_with_three_references(
    prompts: list[Prompt], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(script, "DRAWS", 10)
    for prompt in prompts:
        for one, other in itertools.permutations(prompt.runs, 2):
            assert prompt.shares(one, other, 3) == {"noise": 0, "changed": 10, "too few references": 0}
        for path, fault in itertools.product(map(Path, FAULTY), PROMISED):
            if str(path.parent) == prompt.case:
                (name,) = (name for name, runs in prompt.runs.items() if path.stem in runs)
                answers = prompt.shares(name, name, 3, fault, path.stem)
                assert answers is not None and answers["changed"] == 10, fault
