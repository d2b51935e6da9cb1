import csv
import io
import math
import re
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oasis.core import files
from oasis.core.files import tables
from oasis.core.files.dataframes import read_csv
from oasis.core.files.tables import Ablation, Cost, Score, Timing

NAMES = st.text(st.characters(exclude_categories=["Cs"]) | st.sampled_from("=+-@'\\x0\r\udcc6"), max_size=12)
"""Also what spreadsheets take for formulas, line breaks, and bytes that are no UTF-8, as in names of files."""


def timing(**more: object) -> Timing:
    row = {
        "subject": "tiny-dense",
        "what": "model",
        "phase": "total",
        "case": "17x48x80",
        "backend": "folded",
        "dtype": "float32",
        "device": "cpu",
        "cache": "warm",
        "p20": 0.1,
        "p50": 0.2,
        "p80": 0.3,
        "ratio": 1.0,
        "baseline": "tiny-dense",
        "rounds": 7,
        "peak_mib": None,
        "frames": 17,
    }
    return Timing(**row | more)  # type: ignore[arg-type]


COST = Cost(
    subject="tiny",
    case="17x48x80",
    phase="dit",
    part="",
    layer=-1,
    kind="useful",
    flops=10**18,
    parameters=1,
    weight_bytes=4,
    activation_bytes=8,
)


@given(st.lists(st.tuples(NAMES, st.floats(1e-9, 1e9), st.one_of(st.none(), st.floats(0, 1e9)))))
def test_reading_gives_back_what_was_written(tmp_path_factory: pytest.TempPathFactory, rows: list) -> None:
    path = tmp_path_factory.mktemp("rows") / "timings.csv"
    written = [timing(subject=name, p20=s, p50=s, p80=s, peak_mib=peak) for name, s, peak in rows]
    tables.write_rows(path, Timing, written, {"processor": 'x, "y" # z'})
    result, fingerprint = tables.read_rows(path, Timing)
    assert result == written
    assert fingerprint == {"format": 1, "kind": "timings", "processor": 'x, "y" # z'}


def test_costs_keep_every_digit(tmp_path: Path) -> None:
    tables.write_rows(tmp_path / "c.csv", Cost, [COST], {})
    assert tables.read_rows(tmp_path / "c.csv", Cost)[0] == [COST]


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        (",fingerprint", ",about", "'fingerprint'"),
        ('""kind"": ""timings""', '""kind"": ""costs""', "timings"),
        ('""kind""', '"kind"', "line 2: "),
        ("subject,what", "subject,whom", "columns"),
        (",model,", ",modle,", "line 2: what is 'modle'"),
        (",0.2,", ",0.05,", "line 2: p20, p50, p80 are 0.1, 0.05, 0.3"),
        (",0.2,", ",nan,", "line 2: p50 is 'nan'"),
        (",0.2,", ",soon,", "line 2: p50 is 'soon'"),
        (",7,", ",7.5,", "line 2: rounds is '7.5'"),
        (",7,", ",7,7,", "line 2 .*fields"),
        ("tiny-dense", "x" * 200_000, "line 2: field larger than"),
    ],
)
def test_what_does_not_fit_is_named(tmp_path: Path, before: str, after: str, message: str) -> None:
    path = tmp_path / "timings.csv"
    tables.write_rows(path, Timing, [timing()], {})
    text = path.read_text(encoding="utf-8")
    assert before in text
    path.write_text(text.replace(before, after, 1), encoding="utf-8")
    with pytest.raises(ValueError, match=message) as error:
        tables.read_rows(path, Timing)
    assert "timings.csv" in str(error.value)


def test_numbers_of_numpy_are_written_as_numbers(tmp_path: Path) -> None:
    tables.write_rows(tmp_path / "t.csv", Timing, [timing(p50=np.float64(0.2))], {})
    assert tables.read_rows(tmp_path / "t.csv", Timing)[0] == [timing()]


def test_bytes_that_are_no_text_are_refused(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_bytes(b"\xff\xfe\x00")
    with pytest.raises(ValueError, match=r"t\.csv.*UTF-8"):
        tables.read_rows(tmp_path / "t.csv", Timing)


def score(**more: object) -> Score:
    row = {
        "method": "ours",
        "dataset": "UDM10",
        "clip": "000",
        "measure": "psnr@y",
        "version": 1,
        "status": "ok",
        "value": 31.25,
        "frames": 32,
        "align": "none",
        "output_sha256": "a" * 64,
        "reference_sha256": "b" * 64,
        "reason": "",
    }
    return Score(**row | more)  # type: ignore[arg-type]


@given(st.lists(st.tuples(NAMES, NAMES, st.one_of(st.none(), st.floats(allow_nan=False)))))
def test_reading_gives_back_scores(tmp_path_factory: pytest.TempPathFactory, rows: list) -> None:
    path = tmp_path_factory.mktemp("rows") / "scores.csv"
    written = [
        score(clip=clip, reason=" ".join(reason.split()), value=value, status="failed" if value is None else "ok")
        for clip, reason, value in rows
    ]
    tables.write_rows(path, Score, written, {"dataset": 'UDM10, # "x"'})
    result, fingerprint = tables.read_rows(path, Score)
    assert result == written
    assert fingerprint == {"format": 1, "dataset": 'UDM10, # "x"'}


def test_infinity_survives(tmp_path: Path) -> None:
    tables.write_rows(tmp_path / "s.csv", Score, [score(value=math.inf)], {})
    assert tables.read_rows(tmp_path / "s.csv", Score)[0][0].value == math.inf


def test_equal_rows_give_equal_bytes(tmp_path: Path) -> None:
    for name in ("a.csv", "b.csv"):
        tables.write_rows(tmp_path / name, Score, [score(), score(clip="001")], {"b": 1, "a": 2})
    assert (tmp_path / "a.csv").read_bytes() == (tmp_path / "b.csv").read_bytes()


@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        (",fingerprint", ",about", "'fingerprint'"),
        ('"{""format""', '"{format', "fingerprint.*corrupted"),
        ('""format"": 1', '""format"": 2', "format 1"),
        ("method,", "methods,", "columns"),
        (",ok,", ",fine,", "line 2: status is 'fine'"),
        (",31.25,", ",,", "line 2: status is 'ok'.*None"),
        (",31.25,", ",nan,", "line 2: value is 'nan'"),
        (",31.25,", ",warm,", "line 2"),
        (",ok,", ",", "number of fields"),
    ],
)
def test_scores_that_do_not_fit_are_named(tmp_path: Path, before: str, after: str, message: str) -> None:
    path = tmp_path / "scores.csv"
    tables.write_rows(path, Score, [score()], {})
    path.write_text(path.read_text().replace(before, after, 1))
    with pytest.raises(ValueError, match=message) as refusal:
        tables.read_rows(path, Score)
    assert str(path) in str(refusal.value)


def excel(text: str, mark: str, ending: str = "\r\n") -> str:
    """Return a table as a spreadsheet saves it again; with another separator than a comma numbers have one."""
    rows = list(csv.reader(io.StringIO(text)))
    if mark != ",":
        rows = [[cell.replace(".", ",") if re.fullmatch(r"\d+\.\d+", cell) else cell for cell in row] for row in rows]
    saved = io.StringIO()
    csv.writer(saved, delimiter=mark, lineterminator=ending).writerows(rows)
    return saved.getvalue()


def one_cell(line: str) -> str:
    """Return a line as a spreadsheet saves it that expects semicolons: one cell, quoted where it holds quotes."""
    return ('"' + line.replace('"', '""') + '"' if '"' in line else line) + "\n"


SAVED: dict[str, tuple[str, Callable[[str], str]]] = {
    "mark": ("utf-8-sig", str),
    "notepad": ("utf-8-sig", lambda text: text.replace("\n", "\r\n")),
    "excel": ("utf-8-sig", lambda text: excel(text, ",")),
    "german": ("utf-8", lambda text: excel(text, ";")),
    "separator": ("utf-8-sig", lambda text: "sep=;\r\n" + excel(text, ";")),
    "tabs": ("utf-8", lambda text: excel(text, "\t")),
    "empty rows": ("utf-8", lambda text: text.replace("\n", "\n\n") + ",,,,,,,,,,,\n  \n"),
    "lines in cells": ("utf-8", lambda text: "".join(map(one_cell, text.splitlines()))),
    "no empty last cells": ("utf-8", lambda text: text.removesuffix(",,\n")),
    "notes above": ("utf-8", lambda text: f"# Exported: 2016-04-14\n{text}"),
    "pandas": ("utf-8", lambda text: pd.read_csv(io.StringIO(text)).to_csv()),
    "other columns": ("utf-8", lambda text: text.replace("method,", "Note,Method,").replace("\nours", "\n?,ours")),
}


@pytest.mark.parametrize("form", SAVED)
def test_a_table_saved_again_is_read_like_the_first(tmp_path: Path, form: str) -> None:
    encoding, saved = SAVED[form]
    failed = score(clip="wälder", value=None, status="failed", frames=0, reason='cut off, "short"')
    rows, fingerprint = [failed, score(), score(clip="=1+1")], {"dataset": 'UDM10, # "x"', "grid": [3, 4, 6]}
    path = tmp_path / "scores.csv"
    tables.write_rows(path, Score, rows, fingerprint)
    path.write_text(saved(path.read_text(encoding="utf-8")), encoding=encoding, newline="")
    assert tables.read_rows(path, Score) == (rows, {"format": 1, **fingerprint})


def test_another_code_page_is_refused_with_a_remedy(tmp_path: Path) -> None:
    tables.write_rows(tmp_path / "s.csv", Score, [score(clip="wälder")], {})
    (tmp_path / "s.csv").write_text((tmp_path / "s.csv").read_text(encoding="utf-8"), encoding="cp1252")
    with pytest.raises(ValueError, match="save it as UTF-8"):
        tables.read_rows(tmp_path / "s.csv", Score)


def test_pandas_reads_a_table_as_it_is(tmp_path: Path) -> None:
    tables.write_rows(tmp_path / "s.csv", Score, [score(), score(clip="=1+1", value=30.75)], {"dataset": "UDM10"})
    frame = pd.read_csv(tmp_path / "s.csv")
    assert len(frame) == 2 and frame["value"].mean() == 31
    assert list(frame.columns) == [*vars(score()), "fingerprint"]


@pytest.mark.parametrize("text", ["=1+1", "@SUM(A1)", "-2+3", "+A1", "\t=1", "\n@A1", "'=1", "\uff1d1+1"])
def test_no_text_is_a_formula_in_any_table(tmp_path: Path, text: str) -> None:
    tables.write_rows(tmp_path / "a.csv", Score, [score(clip=text)], {})
    files.write_csv(
        tmp_path / "b.csv", pd.DataFrame({"clip": [text, None], "value": [-0.5, np.nan], "frames": [-1, 2]})
    )
    for name in ("a.csv", "b.csv"):
        with open(tmp_path / name, encoding="utf-8", newline="") as file:
            rows = list(csv.DictReader(file))
        assert rows[0]["clip"][0] in "'\\"
    assert (rows[0]["value"], rows[0]["frames"], rows[1]["clip"], rows[1]["value"]) == ("-0.5", "-1", "", "")
    assert tables.read_rows(tmp_path / "a.csv", Score)[0][0].clip == text
    assert read_csv(tmp_path / "b.csv")["clip"][0] == text


def test_integers_that_pandas_saved_as_floats_are_integers(tmp_path: Path) -> None:
    common = {
        "study": "routing",
        "model": "tiny",
        "arm": "a",
        "rule": "all",
        "control": 0,
        "attention_flops_ratio": 0.5,
    }
    common |= {"kl_total": 1.0, "seconds_ratio": None, "lq": "bi", "clip": "x", "measure": "psnr@y", "value": 30.0}
    rows = [Ablation(seed=seed, steps=steps, **common) for seed, steps in ((None, 0), (5, 10))]  # type: ignore[arg-type]
    tables.write_rows(tmp_path / "a.csv", Ablation, rows, {})
    pd.read_csv(tmp_path / "a.csv").to_csv(
        tmp_path / "b.csv", index=False, na_rep="NA"
    )  # R writes empty cells as NA, too
    assert ",5.0," in (tmp_path / "b.csv").read_text()
    assert tables.read_rows(tmp_path / "b.csv", Ablation)[0] == rows


@pytest.mark.parametrize("rows", [[], [score()], [score(), score(clip="001"), score(clip="002")]])
def test_a_long_fingerprint_fits_into_the_cells_of_spreadsheets(tmp_path: Path, rows: list[Score]) -> None:
    fingerprint = {"lq_sha256": {f"{number:05d}": "a" * 64 for number in range(700)}}
    tables.write_rows(tmp_path / "s.csv", Score, rows, fingerprint)
    with open(tmp_path / "s.csv", newline="") as file:
        assert max(len(cell) for row in csv.reader(file) for cell in row) < 32_767
    assert tables.read_rows(tmp_path / "s.csv", Score) == (rows, {"format": 1, **fingerprint})
