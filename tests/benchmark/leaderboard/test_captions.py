"""Warnings come first in exact and sampled tables alike, and a terminal gets only what fits."""

from dataclasses import asdict

import board_rows
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import assert_mentions

from oasis.benchmark.leaderboard import captions, paper_table, rows, writing
from oasis.benchmark.leaderboard.cells import SIGNS, BoardTable, Column, Line, TableCell
from oasis.benchmark.leaderboard.columns import NO_REFERENCE
from oasis.benchmark.leaderboard.text_table import text_board
from oasis.core.files import tables
from oasis.score import registry, undefined_frames

UNDEFINED = {"reason": undefined_frames.describe("ssim@y", {3: "it is black"}, 3), "frames": 2}
FAILED = {"status": "failed", "value": None, "reason": "it is black"}
exact_and_sampled = pytest.mark.parametrize("folder", ["measured", "estimates"])


def load(root, folder, flaws, conditions=None):
    """Score three methods, of which "top" is the best. `flaws` changes a method's SSIM row of the first clip."""
    for method, value in {"top": 0.9, "middle": 0.8, "low": 0.7}.items():
        scores = []
        for metric in ("ssim@y", "psnr@y"):
            for clip in board_rows.CLIPS:
                fields = {"value": value, "frames": 3} | ({} if scores else flaws.get(method, {}))
                score = board_rows.score(method=method, clip=clip, measure=metric, **fields)
                sample = " ".join(f"{10 * frame}={value}" for frame in range(score.frames)) if score.value else ""
                estimate = tables.Estimate(**asdict(score), population=32, sample=sample)
                scores.append(estimate if folder == "estimates" else score)
        board_rows.card(root, method)
        path = root / "results" / folder / f"{method}.csv"
        path.parent.mkdir(parents=True, exist_ok=True)
        fingerprint = {"method": method, "dataset": "own-set", "bench": conditions or {}}
        tables.write_rows(path, type(scores[0]), scores, fingerprint)
    return rows.load(root / "results", root / "methods")


def leaders(table):
    return {line.method for line in table.lines if any(cell.best for cell in line.cells)}


@pytest.mark.slow
@exact_and_sampled
@pytest.mark.parametrize("flaw", [FAILED, UNDEFINED], ids=["failed", "undefined"])
def test_a_method_with_unscored_frames_leads_nowhere_and_every_format_says_why(tmp_path, folder, flaw):
    loaded = load(tmp_path, folder, {"top": flaw}, {"caveats": [f"Caveat {number}" for number in range(30)]})
    (table,) = paper_table.paper_tables(loaded)
    assert leaders(table) == {"middle"}
    assert table.caption[0].startswith("Top") and board_rows.CLIPS[0] in table.caption[0]
    texts = [write([table]) for write in (paper_table.as_text, paper_table.as_markdown, paper_table.as_latex)]
    for text in (*texts, writing.markdown(loaded), writing.latex(loaded)):
        assert text.index("black") < text.index("Caveat")


@exact_and_sampled
def test_frames_that_are_undefined_for_all_methods_cost_none_its_rank(tmp_path, folder):
    (table,) = paper_table.paper_tables(load(tmp_path, folder, dict.fromkeys(("top", "middle", "low"), UNDEFINED)))
    assert leaders(table) == {"top"}
    assert ["black" in warning for warning in table.warnings] == [True]


@exact_and_sampled
def test_no_warning_is_left_out_of_the_caption(tmp_path, folder):
    warnings = [f"Warning {number}" for number in range(6)]
    loaded = load(tmp_path, folder, {"low": {"align": "as-is"}}, {"warnings": warnings, "caveats": ["Caveat"]})
    (table,) = paper_table.paper_tables(loaded)
    assert table.caption[:6] == warnings
    assert table.caption[6].startswith("Low") and "as-is" in table.caption[6]


@pytest.mark.slow
@exact_and_sampled
@pytest.mark.parametrize("busy", [False, True])
def test_a_legend_explains_exactly_the_marks_that_appear(tmp_path, folder, busy):
    loaded = load(tmp_path, folder, {}, {"seconds": 1.0, "busy": busy})
    page = writing.markdown(loaded)
    cells = "".join(line for line in page.splitlines() if line.startswith("|"))
    assert ("‡" in cells) == busy
    assert [sign for sign in SIGNS if SIGNS[sign] in page] == [sign for sign in SIGNS if sign in cells]
    assert ("busy" in paper_table.as_text(paper_table.paper_tables(loaded))) == busy


@settings(max_examples=40, derandomize=True)
@given(st.integers(1, 200), st.integers(1, 15), st.integers(0, 40), st.sampled_from([40, 80, 120]))
def test_a_terminal_table_fits_and_loses_no_value(title_length, count, warning_count, width):
    cells = tuple(TableCell(f"{number}.1234 ± 0.01", best=True, sign="†‡") for number in range(count))
    warnings = ("A warning about a score",) * warning_count
    table = BoardTable(
        name="set",
        title="long " * title_length,
        columns=(Column("metric"),) * count,
        lines=(Line("one", "x" * title_length, "", "", cells),),
        caveats=(*warnings, "Something else"),
        warnings=warnings,
    )
    text = text_board(table, width)
    assert max(map(len, text.splitlines())) <= width
    assert text.count(".1234") == text.count("± 0.01") == count
    assert text.count("score.") == warning_count or "index.html" in text


@pytest.mark.parametrize("width", [80, 100, 120])
def test_a_full_terminal_table_is_one_block_of_plain_numbers_under_plain_headings(width):
    names = [*NO_REFERENCE, "psnr@y", "psnr@rgb"]
    columns = [Column(registry.find(name).title, name, "higher") for name in names]
    columns += [Column("Params (M)"), Column("FLOPs (G)"), Column("Runtime (s/frame)")]
    titles = ["Bicubic (a = -0.5)", "OASIS tiny", "OASIS tiny, routed", "Real-ESRGAN general x4v3", "mine"]

    def cells(row):
        texts = [f"0.{row}{index}77 ± 0.0225" for index in range(len(names))] + ["5.07", "1234", "0.0123"]
        return tuple(
            TableCell(text, best=index == row, sign="◊†"[row % 2] * (index == row)) for index, text in enumerate(texts)
        )

    lines = tuple(Line("", title, "", "", cells(row)) for row, title in enumerate(titles))
    text = text_board(BoardTable(name="set", title="Set", columns=tuple(columns), lines=lines), width)
    assert max(map(len, text.splitlines())) <= width
    assert not set("@*†◊") & set(text) and "\n\n" not in text
    in_one_line = [line for line in text.splitlines() if "0.0077" in line]
    assert [line.count("77") for line in in_one_line] in ([len(names)], [len(titles)])
    assert_mentions(text, "Sharpness MUSIQ rgb significantly")


def test_exported_tables_state_the_variant_and_the_unit_of_each_metric():
    names = ("psnr@y", "lpips@alex", "ewarp@dis-output-full-occ-x1000")
    columns = tuple(Column(name[:4], name, measure=registry.find(name)) for name in names)
    assert [column.unit for column in columns] == ["in dB", "", "in units of 1e-3"]
    time = Column("Time", "time", note="seconds per frame")
    table = BoardTable(name="set", title="Set", columns=(*columns, time), lines=())
    assert_mentions(" ".join(captions.notes_by_tables([table])["Columns"]), " ".join([*names, "dB", "1e-3", "seconds"]))
