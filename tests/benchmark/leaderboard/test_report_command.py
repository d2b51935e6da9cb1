import re
import shutil
from pathlib import Path

import board_rows
import pytest
from messages import assert_mentions

from oasis.cli import main
from oasis.cli.report import compare_files
from oasis.core.pages.unchanged import drawn_once


def run(root: Path, *more: str) -> int:
    return main(["report", "--folder", str(root), "--out", f"{root}/out", *more])


@pytest.fixture
def board(tmp_path: Path) -> Path:
    """Return a folder with two methods."""
    steady = [30.0 + clip for clip in range(8)]
    return board_rows.board(tmp_path, {"one": steady, "two": [value + 1 + value / 10 for value in steady]})


def pair(folder: Path, method: str, **more: object) -> tuple[str, str]:
    """Write a card and a score file outside of the reports, as someone has them before contributing."""
    card = board_rows.card(folder, method)
    return str(card), str(board_rows.scores(folder, "s.csv", board_rows.of_values(method, [31.0] * 8, **more)))


def test_only_the_svg_version_of_a_png_figure_may_be_missing(tmp_path: Path) -> None:
    names = ("flops.png", "flops.svg", "teaser.svg")
    for name in names:
        (tmp_path / name).touch()
    assert [bool(compare_files(tmp_path / "out" / name, tmp_path / name)) for name in names] == [True, False, True]


@pytest.mark.slow
def test_report_writes_its_files_and_knows_which_are_stale(board: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(board) == 0
    lines = capsys.readouterr().out.split()
    assert [Path(line).name for line in lines if "leaderboard" in line or "comparisons" in line] == [
        "leaderboard.md",
        "leaderboard-notes.md",
        "leaderboard.csv",
        "leaderboard.tex",
        "comparisons.csv",
    ]
    assert run(board, "--stale") == 0
    assert capsys.readouterr().out == ""

    # No path of this machine gets into what is committed.
    texts = [path for path in (board / "out").rglob("*") if path.is_file() and path.suffix != ".png"]
    assert {path.suffix for path in texts} >= {".md", ".csv", ".tex", ".html"}
    for path in texts:
        text = path.read_text(encoding="utf-8")
        assert str(board) not in text and "/tmp" not in text

    # Tables without the page are not stale, but a page without its parts is.
    for name in ("rows", "data", "site"):
        shutil.rmtree(board / "out" / name)
    assert run(board, "--stale") == 1
    (board / "out" / "index.html").unlink()
    assert run(board, "--stale") == 0

    # A changed and a missing file are named, and left as they are.
    (board / "out" / "leaderboard.md").write_text("edited", encoding="utf-8")
    (board / "out" / "leaderboard.tex").unlink()
    capsys.readouterr()
    assert run(board, "--stale") == 1
    lines = capsys.readouterr().out.splitlines()
    assert [Path(line.partition(":")[0]).name for line in lines] == ["leaderboard.md", "leaderboard.tex"]
    assert ["missing" in line for line in lines] == [False, True]
    assert (board / "out" / "leaderboard.md").read_text(encoding="utf-8") == "edited"


@pytest.mark.slow
def test_rows_and_cards_may_lie_in_folders_of_other_names(board: Path, tmp_path: Path) -> None:
    shutil.copytree(board / "results", tmp_path / "mine" / "rows")
    shutil.copytree(board / "methods", tmp_path / "mine" / "cards")
    options = ("--results", str(tmp_path / "mine" / "rows"), "--methods", str(tmp_path / "mine" / "cards"))
    assert main(["report", *options, "--out", str(tmp_path / "out")]) == run(board) == 0
    assert (tmp_path / "out" / "leaderboard.csv").read_bytes() == (board / "out" / "leaderboard.csv").read_bytes()


@pytest.mark.slow
def test_a_report_replaces_no_folder_that_it_did_not_write(board: Path, capsys: pytest.CaptureFixture[str]) -> None:
    mine = board / "out" / "data" / "film.mkv"
    mine.parent.mkdir(parents=True)
    mine.write_bytes(b"film")
    assert run(board) == 2
    assert_mentions(capsys.readouterr().err, "out/data already")
    assert mine.read_bytes() == b"film" and not (board / "out" / "index.html").exists()
    shutil.rmtree(board / "out")
    assert run(board) == run(board) == 0


def test_a_bad_row_writes_nothing(board: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = board / "results" / "measured" / "one.csv"
    path.write_text(path.read_text(encoding="utf-8").replace(",30.0,", ",nan,"), encoding="utf-8")
    assert run(board) == 2
    assert capsys.readouterr().err.count("\n") == 1
    assert not (board / "out").exists()


@pytest.mark.parametrize("reference", ["b", "c"])
def test_check_summarises_a_submission_and_notes_a_different_ground_truth(
    board: Path, tmp_path: Path, reference: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(board, "--check", *pair(tmp_path / "mine", "three", reference_sha256=reference * 64)) == 0
    out = capsys.readouterr().out
    summary, *notes = out.splitlines()[:-1]
    assert_mentions(summary, "three own-set others 1 8")
    assert len(notes) == (reference == "c")
    for note in notes:
        assert_mentions(note, "s.csv 8 ground truth")


def test_check_of_a_submission_that_is_already_in_the_report(board: Path, capsys: pytest.CaptureFixture[str]) -> None:
    card = board_rows.card(board, "three")
    scores = board_rows.scores(board, "three.csv", board_rows.of_values("three", [31.0] * 7), kind="others")
    assert run(board, "--check", str(card), str(scores)) == 0
    assert_mentions(capsys.readouterr().out.splitlines()[1], "note psnr@y 7 8")


@pytest.mark.parametrize(
    ("arguments", "facts"),
    [
        ("--check cut.yaml scores", "cut.yaml missing title"),
        ("--check four scores", "s.csv 'three' 'four'"),
        ("--check taken scores", "name 'one' already"),
        ("--check card nan", "line 3 value 'nan'"),
        ("--check card scores again", "again second psnr@y 'three'"),
        ("--check card", "--check SCORES.csv"),
        ("--check card nowhere", "nowhere"),
        ("--compare one no", "--compare 'no' one two"),
        ("--compare one one", "--compare 'one'"),
    ],
)
def test_check_and_compare_refuse_in_a_sentence(
    board: Path, tmp_path: Path, arguments: str, facts: str, capsys: pytest.CaptureFixture[str]
) -> None:
    mine = tmp_path / "mine"
    card, scores = pair(mine, "three")
    paths = {"card": card, "scores": scores, "four": board_rows.card(mine, "four")}
    paths |= {"taken": board_rows.card(mine, "one", title="Another")}
    paths |= {name: mine / name for name in ("cut.yaml", "nan", "again", "nowhere")}
    (mine / "cut.yaml").write_text("name: three\n", encoding="utf-8")
    text = Path(scores).read_text(encoding="utf-8")
    (mine / "again").write_text(text, encoding="utf-8")
    (mine / "nan").write_text(text.replace("001,psnr@y,1,ok,31.0", "001,psnr@y,1,ok,nan"), encoding="utf-8")
    assert run(board, *(str(paths.get(argument, argument)) for argument in arguments.split())) == 2
    err = capsys.readouterr().err
    assert_mentions(err, facts)
    assert err.count("\n") == 1


def test_check_of_all_rows(board: Path, capsys: pytest.CaptureFixture[str]) -> None:
    board_rows.card(board, "unused")
    assert run(board, "--check") == 0
    out = capsys.readouterr().out
    one, two, note = out.splitlines()[:3]
    assert_mentions(one, "one own-set here 1 8")
    assert_mentions(two, "two own-set here 1 8")
    assert_mentions(note, "note unused")


def test_compare_prints_the_first_title_minus_the_second(board: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(board, "--compare", "two", "one") == 0
    one = capsys.readouterr().out
    assert run(board, "--compare", "one", "two") == 0
    assert re.search(r"(?s)One - Two.* -4.3500 +-4.5548 \.\. -4.1452 .* Two\n", capsys.readouterr().out)
    name, metric, _, difference, low, _, high, *rest = one.splitlines()[1].split()
    assert (name, metric, difference, rest[::2]) == ("own-set", "PSNR", "+4.3500", ["8", "Two"]) and float(
        rest[1]
    ) < 1e-8
    assert 4.1 < float(low) < 4.35 < float(high) < 4.6


def test_a_file_is_drawn_again_only_if_it_or_its_data_changed(tmp_path):
    calls = []

    def draw():
        calls.append((tmp_path / "plot.png").write_text("pixels"))
        return [tmp_path / "plot.png"]

    for data, count in (("a", 1), ("a", 1), ("b", 2), ("b", 2)):
        assert drawn_once(tmp_path, "plot", data, draw) == [tmp_path / "plot.png"] and len(calls) == count
    (tmp_path / "plot.png").write_text("edited")
    drawn_once(tmp_path, "plot", "b", draw)
    assert len(calls) == 3
