"""Lengths of time and runs of numbers in words."""

from oasis.core.runs.formatting import format_duration, format_ranges, runs_of


def test_a_duration_comes_in_the_largest_unit_of_which_it_holds_two() -> None:
    expected = {0.2: "0 s", 119: "119 s", 120: "2 min", 5400: "90 min", 7200: "2 hours", 3 * 86400: "3 days"}
    assert {seconds: format_duration(seconds) for seconds in expected} == expected


def test_neighbouring_numbers_become_ranges() -> None:
    assert runs_of([3, 7, 8, 9]) == [range(3, 4), range(7, 10)]
    assert format_ranges([3, 7, 8, 9]) == "3,7-9"
    assert format_ranges([3, 7, 8, 9], to=" to ", comma=", ") == "3, 7 to 9"
    assert format_ranges([]) == ""
