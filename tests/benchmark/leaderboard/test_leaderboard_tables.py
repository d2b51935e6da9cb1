import csv
import io
import math
import re
import shutil
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import board_rows
import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st
from matplotlib.text import Text

from oasis.benchmark.leaderboard import figures, paper_table, rows, statistics, tables
from oasis.benchmark.leaderboard import writing as leaderboard
from oasis.benchmark.leaderboard.cells import three_digits
from oasis.benchmark.leaderboard.columns import dataset_metrics
from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.benchmark.leaderboard.published import published_beside_ours, published_tables
from oasis.benchmark.leaderboard.reported_rows import ReportedRow
from oasis.benchmark.leaderboard.writing import rounded_text, write_tables
from oasis.core.files.tables import Timing, write_rows
from oasis.core.pages import escaping
from oasis.data import cards
from oasis.score import registry

NASTY = "<script>|x"


def written(root: Path) -> dict[str, str]:
    loaded = rows.load(root / "results", root / "methods")
    paths = [path for path in write_tables(loaded, root / "out") if path.suffix not in (".png", ".pdf")]
    return {path.name: path.read_text(encoding="utf-8") for path in paths}


def cells(page: str, start: str) -> list[str]:
    """Return the cells of the table row that starts with a method."""
    (line,) = [line for line in page.splitlines() if line.startswith(f"| {start} ")]
    return [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[2:-1]]


@pytest.fixture(scope="module")
def board(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with three methods, one of them with a clip missing, and one contributed; tests only read it."""
    values = {"one": [30.0, 31.0, 32.0, 33.0], "two": [31.0, 32.0, 33.0, 34.5], "part": [50.0, None, 50.0, 50.0]}
    root = board_rows.board(tmp_path_factory.mktemp("board"), values)
    board_rows.card(root, "theirs", title="Their_s & co", link="https://x.org/a (b)|c", venue="Venue2025")
    board_rows.scores(
        root, "x.csv", board_rows.of_values("theirs", [40.0] * 4, align="crop:left=0,width=8"), kind="others"
    )
    board_rows.reported(root, "Printed,x,UDM10,PSNR,24.10,true,DOVE,paper A", "B,,UDM10,PSNR,25,true,DOVE,paper A")
    return root


@pytest.fixture(scope="module")
def texts(board: Path) -> dict[str, str]:
    return written(board)


def test_a_table_is_short_sorted_and_marks_the_best_and_the_second(texts: dict[str, str]) -> None:
    page = texts["leaderboard.md"]
    assert cells(page, "Two") == ["**32.62**"] and cells(page, "One") == ["<ins>31.50</ins>"]
    assert cells(page, "Part") == ["3 of 4 clips‖"]
    assert page.index("| Two ") < page.index("| One ") < page.index("| Part ")
    assert "| Method | PSNR (Y) ↑ |\n" in page
    # What others measured says so, and is never marked.
    (line,) = [line for line in page.splitlines() if line.startswith("| [Their")]
    assert "[Their\\_s &amp; co](https://x.org/a%20%28b%29%7Cc) <sub>Venue2025; measured by others</sub>" in line
    assert "| 40.00‖ |" in line
    assert re.search(r"Their.*--align crop:left=0,width=8", page)
    # Printed tables keep their digits, on a page of their own.
    assert "paper A" not in page and "(printed.md)" in texts["leaderboard-notes.md"]
    page = texts["printed.md"]
    assert "<summary>DOVE: paper A</summary>" in page
    assert cells(page, "B") == ["25"] and cells(page, "Printed <sub>x</sub>") == ["24.1"]


def test_a_reported_column_says_how_it_was_computed(board: Path) -> None:
    (table,) = published_tables(rows.load(board / "results", board / "methods"))["paper A"]
    assert table.columns[0].note.startswith("is psnr@pyiqa:")


def test_all_details_of_a_number_are_kept_beside_it(board: Path) -> None:
    (table,) = measured_tables(rows.load(board / "results", board / "methods"))
    cell = {line.method: line.cells[0] for line in table.lines}
    assert re.fullmatch(r"32\.6250 \[3\d\.\d{4}, 3\d\.\d{4}\], rank 1", cell["two"].exact)
    assert (cell["two"].value, cell["two"].best, cell["one"].best, cell["theirs"].best) == (32.625, True, False, False)


@pytest.mark.parametrize(
    ("other", "expected"),
    [
        (None, "31.00"),
        ([29.0, 30.1, 30.9], "**31.00**"),
        ([32.0, 29.0, 31.0], "**31.00**†"),
        ([31.0, 30.0, 32.001], "**31.00**†"),
        ([31.0, 32.0, 33.1], "<ins>31.00</ins>"),
    ],
    ids=["alone", "ahead on every clip", "ahead by the choice of clips", "equal in its digits", "second"],
)
def test_a_lead_that_is_not_significant_is_marked(
    tmp_path: Path, other: list[float | None] | None, expected: str
) -> None:
    root = board_rows.board(tmp_path, {"one": [30.0, 31.0, 32.0]} | ({"two": other} if other else {}))
    assert cells(leaderboard.markdown(rows.load(root / "results", root / "methods")), "One")[0] == expected


@pytest.mark.parametrize(
    ("dataset", "sharp", "blurred", "column"),
    [
        ("videolq", {"ewarp@dis-output-full-occ-x1000": 3, "musiq@pyiqa": 60}, [1, 30], "MUSIQ"),
        (
            "videolq",
            {"musiq@pyiqa": None, "ewarp@dis-output-full-occ-x1000": 3, "sharpness@laplacian": 9},
            [None, 1, 2],
            "Sharpness",
        ),
        ("videolq", {"clipiqa@pyiqa": 0.27, "niqe@pyiqa": 5.6}, [0.3, 7.7], "NIQE"),
        ("reds4-bi", {"lpips@alex": None, "psnr@y": 28, "psnr@rgb": 27}, [None, 29, 26], "PSNR (RGB)"),
    ],
)
def test_a_table_is_sorted_by_a_filled_column_of_its_protocol_that_blur_does_not_win(
    tmp_path: Path, dataset: str, sharp: dict[str, float | None], blurred: list[float | None], column: str
) -> None:
    for method, values in {"sharp": sharp.values(), "blurred": blurred}.items():
        board_rows.card(tmp_path, method)
        result = [
            board_rows.score(
                method=method, dataset=dataset, measure=name, value=value, status="ok" if value else "unavailable"
            )
            for name, value in zip(sharp, values, strict=True)
        ]
        board_rows.scores(tmp_path, f"{method}.csv", result)
    (table,) = measured_tables(rows.load(tmp_path / "results", tmp_path / "methods"))
    assert [line.method for line in table.lines] == ["sharp", "blurred"]
    assert [item.name for item in table.columns if item.key == table.sorted_by] == [column]


def test_an_infinite_mean_which_earlier_versions_stored_is_shown_last(tmp_path: Path) -> None:
    root = board_rows.board(tmp_path, {"old": [math.inf, 20.0, 21.0], "better": [30.0, 31.0, 32.0]})
    (table,) = measured_tables(rows.load(root / "results", root / "methods"))
    assert [line.method for line in table.lines] == ["better", "old"]


def test_the_csv_has_every_value_of_every_kind(texts: dict[str, str]) -> None:
    table = list(csv.DictReader(io.StringIO(texts["leaderboard.csv"])))
    result = {(row["kind"], row["method"]): row for row in table}
    assert result["measured here", "two"]["mean"] == "32.625"
    assert result["measured here", "two"]["source"] == "results/measured/two.csv"
    assert result["measured here", "part"]["mean"] == "" and result["measured here", "part"]["n_ok"] == "3"
    assert result["measured by others", "theirs"]["align"] == "crop:left=0,width=8"
    assert result["reported", "Printed"]["mean"] == "24.1" and result["reported", "Printed"]["source"] == "paper A"


def test_comparisons_have_every_pair(texts: dict[str, str]) -> None:
    table = list(csv.DictReader(io.StringIO(texts["comparisons.csv"])))
    assert len(table) == 6
    assert list(table[0]) == statistics.COMPARISONS
    first = {(row["method_a"], row["method_b"]): row for row in table}["one", "two"]
    assert first["difference"] == "-1.125"
    assert (first["p"], first["better"], first["test"]) == ("0.00289581", "b", "paired t-test")


def test_names_from_files_are_shown_as_they_are(tmp_path: Path) -> None:
    root = board_rows.board(tmp_path, {NASTY: [30.0, 31.0], "plain": [30.0, 31.5]})
    board_rows.scores(
        root, "more.csv", [board_rows.score(method="plain", clip=NASTY, value=None, status="failed", measure="ssim@y")]
    )
    texts = written(root)
    assert "<script" not in texts["leaderboard.md"].casefold() and "&lt;Script&gt;\\|X" in texts["leaderboard.md"]
    assert r"\textless{}Script\textgreater{}\textbar{}X & " in texts["leaderboard.tex"]
    assert NASTY in {row["method"] for row in csv.DictReader(io.StringIO(texts["leaderboard.csv"]))}


@given(st.text(st.characters(exclude_categories=("Cs",)), max_size=20))
def test_escaped_markdown_has_no_live_character(text: str) -> None:
    result = escaping.escape_markdown(text)
    assert "\n" not in result and "<" not in result and ">" not in result
    assert re.findall(r"(?<!\\)(?:\\\\)*[|`*_\[\]]", result) == []


@pytest.mark.slow
@given(st.text(max_size=20))
def test_escaped_latex_has_no_live_character(text: str) -> None:
    result = escaping.escape_latex(text)
    for command in sorted(escaping.LATEX_CHARACTERS.values(), key=len, reverse=True):
        result = result.replace(command, "")
    result = re.sub(r"""\\([`'^~=u."rHvdc]|textcommabelow)(?=\{)""", "", result)  # accents
    assert re.search(r"[\\$&#_%^~<>|\"`]", result) is None
    assert result.isprintable() or result == ""
    assert balanced(escaping.escape_latex(text))


def balanced(text: str) -> bool:
    """Say whether every brace that is not escaped is closed."""
    depth = 0
    for sign in re.findall(r"\\.|[{}]", text):
        depth += {"{": 1, "}": -1}.get(sign, 0)
        if depth < 0:
            return False
    return depth == 0


def test_the_latex_has_the_structure_that_compiles(board: Path, tmp_path: Path) -> None:
    board = Path(shutil.copytree(board, tmp_path / "wide"))
    board_rows.card(board, "wide", title="50 % {Wide} #1")
    names = list(registry.METRICS)[:20]
    wide = [row for name in names for row in board_rows.of_values("wide", [0.5] * 4, measure=name, dataset="wide-set")]
    board_rows.scores(board, "wide.csv", wide)
    text = written(board)["leaderboard.tex"]
    body = re.sub(r"^%.*$", "", text, flags=re.MULTILINE)
    assert balanced(body)
    stack: list[str] = []
    for what, name in re.findall(r"\\(begin|end)\{(\w+)\}", body):
        if what == "begin":
            stack.append(name)
        else:
            assert stack.pop() == name
    assert stack == []
    for columns, table in re.findall(r"\\begin\{tabular\}\{(\w+)\}(.*?)\\end\{tabular\}", body, flags=re.DOTALL):
        lines = [line for line in table.splitlines() if line.endswith(r" \\")]
        assert len(lines) > 1
        assert {len(re.findall(r"(?<!\\)&", line)) for line in lines} == {len(columns) - 1}
        assert len(columns) <= 15
    assert text.count(r"\toprule") == text.count(r"\midrule") == text.count(r"\bottomrule")
    assert r"\textbf{32.62}" in text and r"\underline{31.50}" in text
    assert r"50 \% \{Wide\} \#1" in text


def test_a_board_without_any_row_says_so(tmp_path: Path) -> None:
    page = written(board_rows.board(tmp_path, {}))["leaderboard.md"]
    assert "Nothing" in page and "| Method" not in page


def test_reported_values_are_compared_with_measured_ones_of_the_same_metric(tmp_path: Path) -> None:
    board_rows.card(tmp_path, "dove", title="DOVE")
    value = {"psnr@pyiqa": 25.0, "dover@technical": 0.5, "ewarp@dove-exact-half-occ-x1000": 1.5}
    result = [
        board_rows.score(method="dove", dataset="udm10", clip=clip, measure=name, value=value[name])
        for name in value
        for clip in cards.load("udm10").clips.names or ()
    ]
    board_rows.scores(tmp_path, "dove.csv", result)
    board_rows.reported(
        tmp_path,
        "DOVE,x,UDM10,PSNR,26.48,true,DOVE,paper",
        "DOVE,x,UDM10,DOVER,0.78,true,DOVE,paper",
        "DOVE,x,UDM10,E_warp,1.77,false,DOVE,paper",
        "DOVE,x,UDM10,DOVER-technical,13.1,true,SEEDVR2,other paper",
        "DOVE,x,UDM10,SSIM,0.7,true,DOVE,paper",
        "DOVE,x,SPMCS,PSNR,23,true,DOVE,paper",
        "Other,x,UDM10,PSNR,24,true,DOVE,paper",
    )
    table = published_beside_ours(rows.load(tmp_path / "results", tmp_path / "methods"))
    assert table is not None
    texts = {line.cells[1].text: [cell.text for cell in line.cells[2:]] for line in table.lines}
    assert {name: result[:2] for name, result in texts.items()} == {
        "PSNR": ["26.48", "25.0000"],
        "DOVER-technical": ["13.1", "50.0000"],
        "E_warp": ["1.77", "1.5000"],
    }
    assert texts["PSNR"][2].startswith("same definition; input:") and texts["E_warp"][2].startswith("may differ:")


def test_a_routing_shows_its_savings_and_its_loss_in_every_metric() -> None:
    shared = {"model": "m", "attention_flops_ratio": 0.5, "kl_total": 12.0, "seconds_ratio": 0.8}
    result = [
        {**shared, "rule": "budget", "control": 0, "measure": "psnr@y", "quality": 29.9, "quality_dense": 30.0},
        {**shared, "rule": "budget", "control": 0, "measure": "lpips@alex", "quality": 0.25, "quality_dense": 0.2},
        {**shared, "rule": "random", "control": 1, "measure": "psnr@y", "quality": 30.5, "quality_dense": 30.0},
    ]
    (table,) = tables.routing_tables(SimpleNamespace(routings=pd.DataFrame(result)))
    assert [column.name for column in table.columns][3:] == ["LPIPS lost", "PSNR (Y) lost"]
    lines = {line.title: (line.venue, [cell.text for cell in line.cells]) for line in table.lines}
    assert lines["budget"] == ("", ["0.500", "0.800", "12.0", "0.0500", "0.100"])
    assert lines["random"] == ("control", ["0.500", "0.800", "12.0", "–", "\N{MINUS SIGN}0.500"])  # noqa: RUF001


@pytest.mark.parametrize(
    ("write", "value", "text"),
    [
        (three_digits, 27.2549, "27.3"),
        (three_digits, 0.2106, "0.211"),
        (three_digits, -1.0785, "\N{MINUS SIGN}1.08"),
        (three_digits, 619.4, "619"),
        (three_digits, 0.0, "0"),
        (three_digits, math.inf, "∞"),
        (partial(rounded_text, digits=6), 1 / 3, "0.333333"),
        (partial(rounded_text, digits=6), -1e-17, "0"),
        (partial(rounded_text, digits=6), 30.0, "30"),
        (partial(rounded_text, digits=6), math.inf, "inf"),
        (partial(rounded_text, digits=6), math.nan, ""),
    ],
)
def test_tables_have_three_digits_and_csv_files_fixed_decimals(
    write: Callable[[float], str], value: float, text: str
) -> None:
    assert write(value) == text


def write_scores(root: Path, method: str, dataset: str, values: dict[str, float], **fingerprint: object) -> None:
    result = [board_rows.score(method=method, dataset=dataset, clip=clip, value=values[clip]) for clip in values]
    board_rows.scores(root, f"{method}-{dataset}.csv", result, fingerprint=fingerprint)


@pytest.mark.slow
def test_the_fullest_complete_table_comes_first_then_the_core_datasets_and_fragments_last(tmp_path: Path) -> None:
    vid4 = cards.load("vid4").clips.names or ()
    for method, psnr in {"bicubic": 26.0, "oasis-tiny-dense": 25.0, "other": 30.0}.items():
        board_rows.card(tmp_path, method)
        write_scores(tmp_path, method, "reds4-bi", {"011": psnr})
        write_scores(tmp_path, method, "reds4-bi+015", {"015": 52 - psnr})
        write_scores(tmp_path, method, "spmcs", {"car05": 52 - psnr})
        write_scores(tmp_path, method, "vid4-real", dict.fromkeys(vid4, 52 - psnr))
    write_scores(tmp_path, "bicubic", "vid4-bi", dict.fromkeys(vid4, 24.0))
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    result = list(measured_tables(loaded))
    assert [table.name for table in result] == ["vid4-real", "vid4-bi", "reds4-bi", "reds4-bi+015", "spmcs"]
    assert [table.is_partial for table in result] == [False, False, True, True, True]
    assert "(clip 011)" in result[2].caption[0] and "clip" not in " ".join(result[0].caption)
    page = leaderboard.markdown(loaded)
    assert re.findall(r"\n## (\w+)", page) == ["Vid4", "Vid4", "REDS4"]
    assert f"({leaderboard.FRAGMENTS})" in page
    assert re.findall(r"\n## (\w+)", written(tmp_path)[leaderboard.FRAGMENTS]) == ["REDS4", "SPMCS"]
    notes = leaderboard.markdown(loaded, "benchmark/leaderboard/templates/leaderboard-notes.md.j2")
    assert notes.count("47 %") == 1  # agreement with viewers is stated once


def test_every_cell_without_a_value_says_why(tmp_path: Path) -> None:
    root = board_rows.board(tmp_path, {"one": [30.0, 31.0], "two": [32.0, 33.0], "three": [20.0, 21.0]})
    board_rows.scores(root, "a.csv", board_rows.of_values("one", [0.1, 0.2], measure="lpips@alex"))
    board_rows.scores(root, "b.csv", board_rows.of_values("two", [None, None], measure="lpips@alex", reason="crashed"))
    (root / "results" / "timings").mkdir()
    write_rows(root / "results" / "timings" / "a.csv", Timing, [board_rows.timing("one", "10x48x80", 7.0)], {})
    page = leaderboard.markdown(rows.load(root / "results", root / "methods"))
    assert [cells(page, name)[1:] for name in ("Two", "Three")] == [
        [f"*not scored*{mark}", "*not timed*"] for mark in ("‖", "")
    ]
    assert re.search("Two: LPIPS .*crashed", page)


def test_each_main_table_with_times_has_its_plot_and_names_its_clip(tmp_path: Path) -> None:
    for method, psnr in {"one": 30.0, "two": 31.0}.items():
        board_rows.card(tmp_path, method)
        for dataset, clip in {"reds4-bi": "011", "videolq": "000", "spmcs": "car05"}.items():
            write_scores(tmp_path, method, dataset, {clip: psnr})
    (tmp_path / "results" / "timings").mkdir()
    timings = [replace(board_rows.timing(method, "10x48x80", 7.0), baseline=method) for method in ("one", "two")]
    write_rows(tmp_path / "results" / "timings" / "a.csv", Timing, timings, {})
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    sections = leaderboard.markdown(loaded).split("\n## ")[1:]
    assert [(section[:5], re.findall(r"pictures/(.*)\.png", section)) for section in sections] == [
        ("REDS4", ["quality-time"]),
        ("Video", ["quality-time-2"]),
    ]
    notes = leaderboard.markdown(loaded, "benchmark/leaderboard/templates/leaderboard-notes.md.j2")
    assert notes.count("10 input frames of 80x48") == 1


@pytest.mark.slow
def test_the_plot_joins_a_network_and_its_reduced_copy(tmp_path: Path) -> None:
    for method, psnr, seconds in (("one", 30.0, 4.0), ("one-reduced", 29.9, 1.0), ("two", 31.0, 9.0)):
        board_rows.card(tmp_path, method)
        write_scores(
            tmp_path, method, "reds4-bi", {"011": psnr}, bench={"seconds": seconds} | board_rows.weights(method)
        )
        write_scores(tmp_path, method, "videolq", {"000": psnr})
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    (plot,) = figures.find_plots(loaded)
    lines = [sorted(line.get_xydata().tolist()) for line in plot.draw(plot.rows).axes[0].lines]
    assert [line for line in lines if len(line) > 1] == [[[1.0, 29.9], [4.0, 30.0]]]
    assert ["pictures/" in section for section in leaderboard.markdown(loaded).split("\n## ")[1:3]] == [True, False]


def test_no_label_lies_on_the_line_to_a_reduced_copy(tmp_path: Path) -> None:
    points = (("one", 30.0, 9.0), ("one-reduced", 30.0, 1.0), ("two", 29.95, 2.0), ("low", 28.0, 0.1))
    for method, psnr, seconds in points:
        board_rows.card(tmp_path, method)
        write_scores(
            tmp_path, method, "reds4-bi", {"011": psnr}, bench={"seconds": seconds} | board_rows.weights(method)
        )
    (plot,) = figures.find_plots(rows.load(tmp_path / "results", tmp_path / "methods"))
    (axes,) = plot.draw(plot.rows).axes
    (left, height), (right, _) = axes.transData.transform([(1.0, 30.0), (9.0, 30.0)])
    boxes = [Text.get_window_extent(label) for label in axes.texts]
    assert len(boxes) == 4
    assert not [box for box in boxes if box.y0 < height < box.y1 and box.x0 < right and box.x1 > left]


def test_no_label_lies_on_an_error_bar(tmp_path: Path) -> None:
    for method, psnr, seconds in (("one", 30.0, 4.0), ("two", 29.7, 4.7), ("low", 28.0, 0.1)):
        board_rows.card(tmp_path, method)
        write_scores(
            tmp_path, method, "reds4-bi", {"011": psnr}, bench={"seconds": seconds} | board_rows.weights(method)
        )
    (plot,) = figures.find_plots(rows.load(tmp_path / "results", tmp_path / "methods"))
    (axes,) = plot.draw(plot.rows.assign(sampling_error=[0.8 if x == 4.7 else None for x in plot.rows["p50"]])).axes
    (x, bottom), (_, top) = axes.transData.transform([(4.7, 28.9), (4.7, 30.5)])
    boxes = [Text.get_window_extent(label) for label in axes.texts]
    assert len(boxes) == 3
    assert not [box for box in boxes if box.x0 < x < box.x1 and box.y0 < top and box.y1 > bottom]


def test_a_column_that_several_tables_lack_is_explained_once(tmp_path: Path) -> None:
    board_rows.card(tmp_path, "one")
    for dataset, reason in (("first", "no weights"), ("second", "weights were not found")):
        lacking = board_rows.score(dataset=dataset, measure="musiq@pyiqa", status="unavailable", reason=reason)
        board_rows.scores(tmp_path, f"{dataset}.csv", [board_rows.score(dataset=dataset), lacking])
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    assert leaderboard.markdown(loaded, "benchmark/leaderboard/templates/leaderboard-notes.md.j2").count("MUSIQ") == 1


@pytest.mark.parametrize(("metric", "unit"), [("niqe@basicsr", "frame"), ("ewarp@dis-output-full-occ-x1000", "pair")])
def test_the_heading_says_which_frames_a_metric_skips(tmp_path: Path, metric: str, unit: str) -> None:
    root = board_rows.board(tmp_path, {"one": [1.0]}, measure=f"{metric}-every3")
    loaded = rows.load(root / "results", root / "methods")
    (table,) = paper_table.paper_tables(loaded)
    assert table.columns[0].name.endswith(f"1 {unit} in 3)")
    assert f"1 {unit} in 3)" in paper_table.as_latex([table]).partition(r"\toprule")[2].replace(r"\\\strut", "")


def test_no_default_metric_skips_frames() -> None:
    datasets = [*map(cards.load, cards.card_names()), *cards.cards_of_lq_inputs().values()]
    defaults = {name for card in datasets for name in dataset_metrics(card)}
    defaults.update(registry.parse_names("basic,blind,leaderboard,verify,generated"))
    assert "dists@pyiqa" in defaults
    assert not list(filter(registry.selects_frames, defaults))


@pytest.mark.parametrize("heading", ["dists", "dists@pyiqa"])
def test_a_reported_value_does_not_join_a_column_that_skips_frames(tmp_path: Path, heading: str) -> None:
    root = board_rows.board(tmp_path, {"one": [0.25]}, measure="dists@pyiqa-every10")
    reported = [ReportedRow(method="Theirs", dataset="", source="", values={heading: "0.125"})]
    (table,) = paper_table.paper_tables(rows.load(root / "results", root / "methods"), reported=reported)
    texts = {column.name: [cell.text for cell in cells.values()] for column, cells in table.columns_with_cells()}
    assert texts["DISTS (1 frame in 10)"] == ["", "0.2500"]
    assert texts["DISTS"] == ["0.125", ""]


def test_an_alignment_option_of_all_methods_is_stated_once(tmp_path: Path) -> None:
    matrix = "matrix:output=601,reference=601"
    for method, align in (("first", matrix), ("second", matrix), ("shifted", f"{matrix};as-is")):
        board_rows.card(tmp_path, method)
        board_rows.scores(tmp_path, f"{method}.csv", board_rows.of_values(method, [30.0, 31.0], align=align))
    (table,) = measured_tables(rows.load(tmp_path / "results", tmp_path / "methods"))
    common, exception = table.warnings
    assert matrix in common and not re.search("First|Second|Shifted|as-is", common)
    assert "Shifted" in exception and "as-is" in exception and matrix not in exception


def test_a_method_scored_on_other_pixels_is_not_ranked(tmp_path: Path) -> None:
    for method, psnr, first_row in (("one", 30.0, 0), ("two", 31.0, 0), ("inner", 40.0, 8)):
        board_rows.card(tmp_path, method)
        write_scores(tmp_path, method, "own-set", {"a": psnr}, compared={"a": f"rows {first_row} to 63"})
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    (table,) = measured_tables(loaded)
    assert [line.method for line in table.lines if line.cells[0].best] == ["two"]
    assert len(loaded.problems) == 1 and "Inner" in table.caveats[0]


@pytest.mark.slow
def test_real_video_comes_first_with_its_main_metrics_and_time_per_frame(tmp_path: Path) -> None:
    root = board_rows.board(tmp_path, {})
    clips = {
        "vid4-bd": "calendar city foliage walk",
        "builtin-test": " ".join(cards.load("builtin-test").clips.names or ()),
    }
    for method in ("one", "two"):
        board_rows.card(root, method)
        for dataset, names in clips.items():
            values = [
                board_rows.score(method=method, dataset=dataset, clip=clip, measure=metric, value=0.5)
                for clip in names.split()
                for metric in ("ssim@rgb", "lpips@alex", "ssim@y")
            ]
            board_rows.scores(root, f"{method}-{dataset}.csv", values)
    (root / "results" / "timings").mkdir()
    small = [board_rows.timing("one", "10x48x80", 7.0), board_rows.timing("two", "10x48x80", 8.0)]
    large = [
        board_rows.timing("one", "10x144x180", 25.0),
        board_rows.timing("one", "10x144x180", 1.0, phase="encode"),
        board_rows.timing("other", "10x144x180", 3.0),
    ]
    write_rows(root / "results" / "timings" / "a.csv", Timing, [*small, *large], {})
    texts = written(root)
    real, rendered = (texts[name].split("\n## ")[1] for name in ("leaderboard.md", leaderboard.FRAGMENTS))
    assert real.startswith("Vid4 (BD)") and rendered.startswith("Built-in clips")
    assert "| Method | SSIM (Y) ↑ | SSIM (RGB) ↑ | LPIPS ↓ | Runtime (s/frame) ↓ |\n" in real
    assert "SSIM (Y): ssim@y" in texts[leaderboard.NOTES]
    for table in (real, rendered):  # one definition of time
        assert [cells(table, name)[3] for name in ("One", "Two")] == ["0.700", "0.800"]
    assert "ssim@rgb" in texts["leaderboard.csv"]


def test_a_column_without_any_value_is_left_out_with_its_reason(tmp_path: Path) -> None:
    board_rows.card(tmp_path, "one")
    missing = board_rows.of_values("one", [None, None], measure="dover@fused", reason="no weights")
    board_rows.scores(tmp_path, "one.csv", [*board_rows.of_values("one", [30.0, 31.0]), *missing])
    (table,) = measured_tables(rows.load(tmp_path / "results", tmp_path / "methods"))
    assert [column.key for column in table.columns] == ["psnr@y"]
    lines = [line for line in written(tmp_path)["leaderboard.md"].splitlines() if "DOVER" in line]
    assert any("no weights" in line for line in lines) and all(not line.startswith("|") for line in lines)
