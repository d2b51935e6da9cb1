import dataclasses
import random
from pathlib import Path
from typing import Any

import board_rows
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import assert_mentions

from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.published import published_tables
from oasis.benchmark.leaderboard.writing import write_tables
from oasis.core.files import tables
from oasis.errors import UserError


def load(root: Path) -> rows.Rows:
    return rows.load(root / "results", root / "methods")


def refused(root: Path) -> str:
    with pytest.raises(UserError) as refusal:
        load(root)
    return str(refusal.value)


def test_rows_have_their_kind_file_and_line_and_are_sorted(tmp_path: Path) -> None:
    board_rows.board(tmp_path, {"two": [1.0, 2.0]})
    board_rows.card(tmp_path, "one")
    board_rows.scores(tmp_path, "x.csv", board_rows.of_values("one", [3.0, None])[::-1], kind="others")
    result = load(tmp_path).scores
    assert result["method"].tolist() == ["one", "one", "two", "two"]
    assert result["kind"].tolist() == ["measured by others"] * 2 + ["measured here"] * 2
    assert result["file"].tolist() == ["results/others/x.csv"] * 2 + ["results/measured/two.csv"] * 2
    assert result["line"].tolist() == [3, 2, 2, 3]
    assert result["value"].isna().tolist() == [False, True, False, False]


@pytest.mark.slow
@given(st.randoms())
@settings(max_examples=3)
def test_the_order_of_rows_and_files_changes_no_byte(
    tmp_path_factory: pytest.TempPathFactory, order: random.Random
) -> None:
    values = {"b": [30.0, 31.0, 32.0], "a": [30.5, 31.0, None], "c": [30.5, 30.0, 32.5]}
    roots = [tmp_path_factory.mktemp("board") for _ in range(2)]
    for number, root in enumerate(roots):
        names = list(values)
        if number:
            order.shuffle(names)
        (root / "results").mkdir()
        for name in names:
            board_rows.card(root, name)
            result = board_rows.of_values(name, values[name]) + board_rows.of_values(
                name, [0.1, 0.2, 0.3], measure="lpips@alex"
            )
            if number:
                order.shuffle(result)
            board_rows.scores(root, f"{name}.csv", result)
    for one, two in zip(*(write_tables(load(root), root / "out") for root in roots), strict=True):
        assert one.read_bytes() == two.read_bytes()


@pytest.mark.parametrize(
    ("good", "changed", "facts"),
    [
        (1, {"measure": "psnr@z"}, "'psnr@z'"),
        (1, {"measure": "ssim@y", "value": 85.3}, "value 85.3 -1 1 ssim@y unit"),
        (1, {"measure": "psnr@y", "value": -3.0}, "value -3.0 0 inf psnr@y"),
        (1, {"clip": "000"}, "'000' second psnr@y 'one' 'own-set' 2"),
        (1, {"method": "two"}, "method 'two' 'one' fingerprint"),
        (1, {"dataset": "reds4"}, "dataset 'reds4' 'own-set' fingerprint"),
        (0, {"dataset": "reds4", "clip": "999"}, "clip '999' reds4"),
        (0, {"dataset": "UDM10"}, "dataset 'UDM10' card"),
        (0, {"method": "two"}, "method 'two' card"),
    ],
)
def test_a_bad_row_is_rejected_with_its_file_and_line(
    tmp_path: Path, good: int, changed: dict[str, Any], facts: str
) -> None:
    board_rows.card(tmp_path, "one")
    bad = board_rows.score(**{"clip": "001"} | changed)
    board_rows.scores(tmp_path, "a.csv", [board_rows.score()] * good + [bad])
    location, _, reason = refused(tmp_path).partition(": ")
    assert location == f"results/measured/a.csv, line {2 + good}"
    assert_mentions(reason, facts)


def test_nan_is_rejected_with_its_file_and_line(tmp_path: Path) -> None:
    path = board_rows.board(tmp_path, {"one": [1.0, 2.5]}) / "results" / "measured" / "one.csv"
    path.write_text(path.read_text(encoding="utf-8").replace(",2.5,", ",nan,"), encoding="utf-8")
    assert_mentions(refused(tmp_path), "one.csv line 3 value 'nan'")


def test_the_line_of_a_row_is_that_of_its_file(tmp_path: Path) -> None:
    path = board_rows.board(tmp_path, {"one": [1.0, 2.5]}) / "results" / "measured" / "one.csv"
    path.write_text(path.read_text(encoding="utf-8").replace("\none,", "\n\none,"), encoding="utf-8")
    assert load(tmp_path).scores["line"].tolist() == [3, 5]


def test_a_second_file_with_the_same_rows_is_refused_but_another_kind_is_not(tmp_path: Path) -> None:
    board_rows.board(tmp_path, {"one": [1.0]})
    path = board_rows.scores(tmp_path, "again.csv", board_rows.of_values("one", [2.0]), kind="others")
    assert len(load(tmp_path).scores) == 2
    path.rename(tmp_path / "results" / "measured" / "again.csv")
    assert_mentions(refused(tmp_path), "again.csv one.csv second psnr@y")


def test_a_file_without_rows_is_refused(tmp_path: Path) -> None:
    board_rows.board(tmp_path, {"two": [1.0]})
    tables.write_rows(
        tmp_path / "results" / "measured" / "a.csv", tables.Score, [], {"method": "two", "dataset": "own-set"}
    )
    assert_mentions(refused(tmp_path), "results/measured/a.csv no rows")


def test_a_folder_that_is_not_there_is_refused(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="results"):
        load(tmp_path)


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"reference_sha256": "c" * 64}, "other reference"),
        ({"frames": 29}, "other frames"),
        ({"version": 7}, "other version"),
    ],
)
def test_rows_of_another_protocol_are_reported_and_not_compared(
    tmp_path: Path, changed: dict[str, Any], reason: str
) -> None:
    board_rows.board(tmp_path, {name: [30.0, 31.0] for name in ("one", "two", "three")})
    board_rows.card(tmp_path, "odd")
    board_rows.scores(tmp_path, "odd.csv", board_rows.of_values("odd", [50.0, 51.0], **changed))
    loaded = load(tmp_path)
    assert set(loaded.scores.loc[loaded.scores["method"] == "odd", "apart"]) == {reason}
    assert set(loaded.scores.loc[loaded.scores["method"] != "odd", "apart"]) == {""}
    (problem,) = loaded.problems
    assert problem.startswith("results/measured/odd.csv: 2 rows")
    assert_mentions(problem, "psnr@y 000 ranked")


OTHER = {"reference_sha256": "c" * 64, "kind": "others"}
NIQE = {"measure": "niqe@pyiqa"}


@pytest.mark.parametrize(
    ("methods", "reasons"),
    [
        # Rows measured here say what the reference is, and measures without one do not mind another.
        ({"here": {}, "x": OTHER, "y": OTHER}, {"here": "", "x": "other reference", "y": "other reference"}),
        ({"one": NIQE, "two": NIQE, "odd": {**NIQE, "reference_sha256": ""}}, {"one": "", "two": "", "odd": ""}),
        # Other low-quality input is set apart where it is known.
        (
            {"one": {"lq": "l"}, "two": {"lq": "l"}, "odd": {"lq": "m"}, "unknown": {}},
            {"one": "", "two": "", "odd": "other input", "unknown": ""},
        ),
    ],
)
def test_which_rows_are_not_compared(
    tmp_path: Path, methods: dict[str, dict[str, str]], reasons: dict[str, str]
) -> None:
    for name, more in methods.items():
        board_rows.card(tmp_path, name)
        changed = {key: value for key, value in more.items() if key not in ("lq", "kind")}
        output = {"lq_sha256": {"000": more["lq"]}} if "lq" in more else {}
        result = board_rows.of_values(name, [30.0], **changed)
        board_rows.scores(tmp_path, f"{name}.csv", result, kind=more.get("kind", "measured"), fingerprint=output)
    loaded = load(tmp_path).scores
    assert dict(zip(loaded["method"], loaded["apart"], strict=True)) == reasons


def test_a_reported_number_twice_from_one_source_is_refused(tmp_path: Path) -> None:
    board_rows.board(tmp_path, {})
    board_rows.reported(tmp_path, "A,x,UDM10,PSNR,24,true,DOVE,paper", "A,x,UDM10,PSNR,25,true,DOVE,paper")
    assert_mentions(refused(tmp_path), "results/reported/published.csv line 3 'A' second PSNR 'UDM10'")


def test_reported_numbers_say_what_they_mean(tmp_path: Path) -> None:
    board_rows.board(tmp_path, {})
    board_rows.reported(tmp_path, "A,x,UDM10,PSNR,24,true,DOVE,paper", "A,x,UDM10,DOVER,.5,true,DOVE,paper")
    result = load(tmp_path).reported
    assert result[["metric", "status", "card"]].to_numpy().tolist() == [
        ["DOVER", "irreproducible", "udm10"],
        ["PSNR", "same", "udm10"],
    ]
    assert result["measure"].isna().tolist() == [True, False]


@pytest.mark.slow
def test_the_committed_rows_load_and_every_reported_value_has_its_cell() -> None:
    committed = load(Path(__file__).parents[3] / "reports")
    papers = published_tables(committed)
    lines = [line for result in papers.values() for table in result for line in table.lines]
    assert sum(bool(cell.text) for line in lines for cell in line.cells) == len(committed.reported) > 1000
    assert set(papers) == set(committed.reported["source"])


def test_a_routing_that_is_no_number_is_refused(tmp_path: Path) -> None:
    for folder in ("results/routings", "methods"):
        (tmp_path / folder).mkdir(parents=True)
    row = "tiny,budget:ratio=0.4,0,G=1,0.4,60.5,nan,psnr@y,28.5,28.4,4"
    names = ",".join(field.name for field in dataclasses.fields(tables.Routing))
    (tmp_path / "results" / "routings" / "r.csv").write_text(f'# {{"format": 1, "kind": "routings"}}\n{names}\n{row}\n')
    with pytest.raises(ValueError, match=r"r\.csv, line 3: .*seconds_ratio.*'nan'"):
        rows.load(tmp_path / "results", tmp_path / "methods")
