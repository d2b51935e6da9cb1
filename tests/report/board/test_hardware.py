"""A table says on which processors its times were measured."""

import board_rows
import pytest

from oasis.report.board import rows
from oasis.report.board.measured import scored_datasets


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("", "", [[]]),
        ("A100", "A100", [["A100"]]),
        ("A100", "H100", [["comparable"], ["H100", "Two"], ["A100", "One"]]),
        ("A100", "", [["comparable"], ["A100", "One"], ["unrecorded", "Two"]]),
    ],
)
def test_methods_are_listed_by_hardware_only_if_it_differs(first, second, expected, tmp_path):
    folder = board_rows.board(tmp_path, {"one": [30.0, 31.0], "two": [20.0, 22.0]})
    for method, hardware in (("one", first), ("two", second)):
        scores = board_rows.of_values(method, [30.0, 31.0], dataset="timed")
        fingerprint = {"bench": {"seconds": 1.0, "hardware": hardware}}
        board_rows.scores(folder, f"{method}-timed.csv", scores, fingerprint=fingerprint)
    table = scored_datasets(rows.load(folder / "results", folder / "methods"))["timed"].table
    words = ("comparable", "A100", "H100", "unrecorded", "One", "Two")
    assert [[word for word in words if word in remark] for remark in table.remarks] == expected
