"""Every table that people type gives the same values in whatever form a spreadsheet saves it."""

import csv
import io
import warnings

import pytest
from messages import raises_about

from oasis.benchmark.leaderboard.reported_rows import ReportedRow, read_reported
from oasis.core.files import records
from oasis.errors import UserError
from oasis.score.explain.reported import read_reported_values
from oasis.score.explain.two_tables import read_values

CHANGES = {
    "plain": lambda rows: rows,
    "title": lambda rows: [["Results, from the papers; 2024"], [], *rows],
    "padded title": lambda rows: [["Results", *[""] * (len(rows[0]) - 1)], *rows],
    "separator hint": lambda rows: [["sep=;"], *rows],
    "remarks": lambda rows: [[*rows[0], "remarks"], *([*row, "see a, b; c"] for row in rows[1:])],
    "empty remarks": lambda rows: [[*rows[0], "remarks"], [*rows[1], ""], *rows[2:]],
    "trailing separator": lambda rows: [[*row, ""] for row in rows],
    "trailing separator below the header": lambda rows: [rows[0], *([*row, ""] for row in rows[1:])],
    "empty rows": lambda rows: [[], rows[0], [""] * len(rows[0]), *rows[1:], []],
    "capitals": lambda rows: [[f" {name.upper()} " for name in rows[0]], *rows[1:]],
}
DIALECTS = {
    "commas": (",", ".", "utf-8", csv.QUOTE_MINIMAL),
    "quoted": (",", ".", "utf-8-sig", csv.QUOTE_ALL),
    "semicolons": (";", ",", "utf-8-sig", csv.QUOTE_MINIMAL),
    "tabs": ("\t", ",", "utf-8", csv.QUOTE_MINIMAL),
}


@pytest.mark.filterwarnings("ignore:.*left out")
@pytest.mark.parametrize("dialect", DIALECTS)
@pytest.mark.parametrize("change", CHANGES)
def test_all_typed_tables_are_read_in_all_forms(change, dialect, tmp_path):
    separator, point, encoding, quoting = DIALECTS[dialect]

    def saved(first_column):
        rows = [[first_column, "psnr", "ssim"], ["city", f"27{point}20", f"0{point}825"], ["walk", "30", f"0{point}9"]]
        text = io.StringIO()
        csv.writer(text, delimiter=separator, quoting=quoting).writerows(CHANGES[change](rows))
        (tmp_path / "table.csv").write_bytes(text.getvalue().encode(encoding))
        return tmp_path / "table.csv"

    assert [(row.method, row.values) for row in read_reported(saved("method"))] == [
        ("city", {"psnr": "27.20", "ssim": "0.825"}),
        ("walk", {"psnr": "30", "ssim": "0.9"}),
    ]
    printed, _ = read_reported_values(str(saved("method")), ["calendar"], "city")
    assert [(value.family, value.value) for value in printed] == [("psnr", 27.2), ("ssim", 0.825)]
    printed, _ = read_reported_values(str(saved("clip")), ["city", "walk"], "")
    assert [value.value for value in printed] == [27.2, 0.825, 30, 0.9]
    psnr, _ = read_values(saved("clip")).values()
    assert {clip: frames[None].number for clip, frames in psnr.items()} == {"city": 27.2, "walk": 30}
    table = records.read_csv_texts(saved("clip"), {"ssim": True, "clip": False})
    assert table.rows == [["0.825", "city"], ["0.9", "walk"]]


def test_a_table_from_a_paper_keeps_its_digits_and_names_what_is_left_out(tmp_path):
    text = "No.;Method;PSNR (dB);Params (M);Source;Notes\n"
    text += "1;Net;2,720E+01 dB;\N{EN DASH};Müller;new\n;* retrained\n;Total;27,2\n"
    (tmp_path / "table.csv").write_bytes(text.encode())
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        rows = read_reported(tmp_path / "table.csv")
    assert rows == [ReportedRow(method="Net", dataset="", source="Müller", values={"psnr": "27.20"})]
    said = " ".join(str(warning.message) for warning in caught)
    assert all(words in said for words in ("'notes'", "line 3", "line 4"))


@pytest.mark.parametrize("content", [b"", b"PK\x03\x04\x00\x00\xff\xfe"])
def test_an_empty_or_binary_file_is_refused(content, tmp_path):
    (tmp_path / "table.csv").write_bytes(content)
    with pytest.raises(UserError, match=r"table\.csv"):
        read_reported(tmp_path / "table.csv")


@pytest.mark.parametrize("encoding", ["cp1252", "cp1251", "utf-16", "shift-jis"])
def test_another_encoding_is_refused_and_not_guessed(encoding, tmp_path):
    name = {"cp1251": "Сеть", "shift-jis": "超解像"}.get(encoding, "Müller")
    (tmp_path / "table.csv").write_text(f"method,psnr\n{name},27.2\n", encoding=encoding)
    with raises_about("table.csv UTF-8"):
        read_reported(tmp_path / "table.csv")


@pytest.mark.parametrize("separator", ",;\t")
@pytest.mark.parametrize(
    "rows",
    [
        'A|27.5|"Table 1\nB|28.1|Table 1\n',
        'A|27.5|"Table 1\nB|28.1|"Table 1"\nC|29.0|Table 2\n',
        'A|27.5|"Table 1\nB|28.1|"Table 1\n',
        'A|27.5|"Table 1\n\nB|28.1|Table 1"\n',
        '"A|27.5|Table 1\nB|28.1|Table 1\n',
        'A|"27.5|Table 1',
    ],
)
def test_an_unclosed_quote_is_refused_with_its_line(rows, separator, tmp_path):
    (tmp_path / "table.csv").write_text(f"Title\nmethod|psnr|source\n{rows}".replace("|", separator))
    with raises_about("table.csv quote line 3"):
        read_reported(tmp_path / "table.csv")


def test_closed_quotes_may_hold_line_breaks_and_be_followed_by_blanks(tmp_path):
    (tmp_path / "table.csv").write_text('method,psnr,source\n"A, v2"  ,27.5,"Table 1,\nrow 2"\nB,28.1,a 5" disk\n')
    rows = records.read_sheet(tmp_path / "table.csv", "psnr".__eq__).rows
    assert list(rows) == [(3, ["A, v2  ", "27.5", "Table 1,\nrow 2"]), (4, ["B", "28.1", 'a 5" disk'])]


@pytest.mark.parametrize(
    ("name", "opening", "closing"),
    [("a.yaml", "[", "]"), ("a.yaml", "{a: ", "}"), ("a.yaml", "- ", ""), ("a.json", "[", "]")],
)
def test_nesting_has_a_stated_limit(name, opening, closing, tmp_path):
    def depth_of(depth):
        (tmp_path / name).write_text(f"{opening * depth}1{closing * depth}")
        text = records.parse_file(tmp_path / name, lambda field: repr(field.value))
        return text.count("[") + text.count("{")

    assert depth_of(records.MAX_DEPTH) == records.MAX_DEPTH
    with raises_about(f"{name} nested {records.MAX_DEPTH}"):
        depth_of(200_000)
