"""How the command line reports user errors and unexpected exceptions."""

import json
import os
import warnings
from pathlib import Path

import av
import pandas as pd
import pytest

from oasis import cli
from oasis.cli import failures
from oasis.cli.failures import exit_status
from oasis.errors import UserError

ERRORS = [
    (UserError("--scale is 3"), 2, False),
    (FileNotFoundError(2, "No such file", "a.mkv"), 2, False),
    (UnicodeDecodeError("utf-8", b"\xff", 0, 1, "invalid start byte"), 2, False),
    (json.JSONDecodeError("Expecting value", "", 0), 2, False),
    (pd.errors.ParserError("Expected 2 fields"), 2, False),
    (av.error.InvalidDataError(1094995529, "Invalid data"), 2, False),
    (KeyboardInterrupt(), 2, False),
    (ValueError("shapes do not match"), 2, True),
    (KeyError("psnr"), 70, True),
    (ModuleNotFoundError("No module named 'other'", name="other"), 70, True),
]


@pytest.fixture(autouse=True)
def no_debug(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OASIS_DEBUG", raising=False)


def fail_in_doctor(monkeypatch: pytest.MonkeyPatch, error: BaseException) -> None:
    def doctor(args: object) -> None:
        """Fail."""
        raise error

    monkeypatch.setattr(cli, "_doctor", doctor)


@pytest.mark.slow
@pytest.mark.parametrize(("error", "status", "unexpected"), ERRORS, ids=[type(case[0]).__name__ for case in ERRORS])
def test_an_error_is_one_line_unless_a_traceback_is_requested(monkeypatch, capsys, error, status, unexpected):
    fail_in_doctor(monkeypatch, error)
    assert cli.main(["doctor"]) == status
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith("error: ")
    assert (f"unexpected {type(error).__name__}" in line) == ("--debug" in line) == unexpected

    for arguments in (["--debug", "doctor"], ["doctor", "--debug"]):
        assert cli.main(arguments) == status
        lines = capsys.readouterr().err.splitlines()
        assert lines[0].startswith("Traceback") and lines[-1].startswith("error: ") and "    raise error" in lines
        assert "OASIS_DEBUG" not in os.environ


@pytest.mark.parametrize(("value", "shown"), [("1", True), ("0", False), ("", False)])
def test_the_environment_variable_also_covers_argument_errors(monkeypatch, capsys, value, shown):
    monkeypatch.setenv("OASIS_DEBUG", value)
    assert cli.main(["doctor", "--colour"]) == 2
    assert ("Traceback" in capsys.readouterr().err) == shown


def test_a_batch_continues_after_any_error_and_tells_the_two_kinds_apart(capsys):
    errors = {Path("a.mkv"): UserError("too small"), Path("b.mkv"): KeyError("psnr")}
    batch = failures.ClipBatch([*errors, Path("c.mkv")])
    for clip, error in errors.items():
        with batch.catch_failure(clip):
            raise error
    assert batch.status() == 1
    first, second, total = capsys.readouterr().err.splitlines()
    assert first == "error: a.mkv: too small" and second.startswith("error: b.mkv: unexpected KeyError")
    assert "2 of 3" in total


@pytest.mark.filterwarnings("default")
def test_each_warning_is_printed_once(capsys: pytest.CaptureFixture[str]) -> None:
    def run() -> None:
        for text in ("first", "second", "first", "first"):
            with warnings.catch_warnings():  # makes Python forget what it has shown
                warnings.warn(text, stacklevel=1)

    assert exit_status(run) == 0
    assert capsys.readouterr().err.splitlines() == ["warning: first", "warning: second"]
