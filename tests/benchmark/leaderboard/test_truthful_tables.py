"""A table reports no test that did not run, explains its own marks, and goes by content and never by a name."""

import csv
import io
import re
import subprocess

import board_rows
import pytest
from messages import assert_mentions

from oasis.benchmark.leaderboard import datasets, figures, paper_table, rows, site, table_csv, terminal, writing
from oasis.benchmark.leaderboard.scored_dataset import DEMONSTRATION_WEIGHTS
from oasis.core.pages.escaping import LATEX_CHARACTERS, escape_latex
from oasis.core.pages.html import file_name
from oasis.model import legacy as model_legacy
from oasis.model.configs import TRAINED
from oasis.model.loading import packaged_routing

TINY = DEMONSTRATION_WEIGHTS[0] + "0" * 56


def add(root, method, values, card=None, stated=None, **fields):
    board_rows.card(root, method, **card or {})
    scores = board_rows.of_values(method, values, **fields)
    board_rows.scores(root, f"{method}.csv", scores, fingerprint={"bench": stated or {}})


def load(root):
    return rows.load(root / "results", root / "methods")


def caption(root):
    """Return the caption in Markdown, and check that LaTeX has the same."""
    tables = paper_table.paper_tables(load(root))
    text = paper_table.as_markdown(tables).split("\n\n")[2].replace("\\", "")
    in_latex = re.search(r"\\caption\{(.*)\}\n\\label", paper_table.as_latex(tables))[1]
    assert in_latex.replace("~", " ") == escape_latex(text)
    return text


def records(text):
    return list(csv.DictReader(io.StringIO(text)))


@pytest.mark.parametrize("clips", [1, 2, 3])
def test_no_format_reports_a_test_that_could_not_run(tmp_path, clips):
    add(tmp_path, "one", [30.0, 31.0, 35.0][:clips])
    add(tmp_path, "two", [31.0, 33.0, 34.0][:clips])
    loaded, has_run = load(tmp_path), clips == 3
    terminal_table = paper_table.as_text(paper_table.paper_tables(loaded))
    compared = "\n".join(terminal.compare_methods(loaded, "One", "two"))
    ((_, script),) = site._data_scripts(loaded)
    for text in (caption(tmp_path), terminal_table, compared, script):
        assert ("not significant" in text, "too few clips" in text) == (has_run, not has_run)
    (best,) = (row for row in records(table_csv.as_csv(loaded)) if row["mark"] == "best")
    (pair,) = records(writing._comparisons_csv(loaded.comparisons))
    assert set(map(bool, (best["significant"], best["test"], pair["p"], pair["p_holm"], pair["test"]))) == {has_run}
    assert float(pair["difference"]) < 0


@pytest.mark.parametrize(("metric", "ideal"), [("ewarp_excess@dis-full-occ-x1000", 0), ("boundary@cut", 1)])
def test_clips_on_both_sides_of_the_ideal_value_do_not_cancel(tmp_path, metric, ideal):
    for method, errors in {"cancels": [-0.9, -0.3, 0.8, 0.4], "steady": [0.1, 0.2, 0.1, 0.2]}.items():
        add(tmp_path, method, [ideal + error for error in errors], stated={"seconds": 1.0}, measure=metric)
    loaded = load(tmp_path)
    cancels, steady = records(table_csv.as_csv(loaded))
    assert [float(row[name]) - ideal for row in (cancels, steady) for name in ("value", "text")] == pytest.approx(
        [0.6, 0.6, 0.15, 0.15]
    )
    assert (steady["mark"], loaded.summary["method"][0]) == ("best", "steady")
    assert loaded.comparisons["difference"][0] == pytest.approx(0.6 - 0.15)
    assert set(figures.quality_and_time(loaded)["better"]) == {"lower"}
    assert "clips'" in caption(tmp_path)


@pytest.mark.parametrize(
    ("name", "card", "stated", "dataset", "is_tuned"),
    [
        ("dense", {}, {"weights": TINY}, "vid4-bi", True),
        ("dense", {}, {"weights": TINY}, "reds4-bi", False),
        ("small", {}, {"weights": "f" * 64, "original_weights": TINY}, "vid4-bi", True),
        ("oasis-tiny-dense", {"kind": "ours"}, {"weights": "f" * 64}, "vid4-bi", False),
        ("oasis-tiny-dense", {"kind": "own"}, {}, "vid4-bi", False),
        ("legacy", {"kind": "ours", "note": "A demonstration model that does not compete."}, {}, "vid4-bi", True),
    ],
)
def test_the_weights_decide_which_method_was_tuned_on_vid4(tmp_path, name, card, stated, dataset, is_tuned):
    board_rows.card(tmp_path, name, **card)
    score = board_rows.score(method=name, dataset=dataset, clip=datasets.clip_names(dataset)[0])
    board_rows.scores(tmp_path, "scores.csv", [score], fingerprint={"bench": stated})
    assert (f"‖ {name.title()}: tuned on crops of Vid4" in caption(tmp_path)) == is_tuned


def test_the_hashes_of_all_packaged_weights_are_known():
    hashes = [packaged_routing(name).weights_sha256[:8] for name in TRAINED] + [
        name[-8:] for name in model_legacy.MODELS
    ]
    assert set(hashes) <= set(DEMONSTRATION_WEIGHTS)


def test_a_caption_says_what_is_wrong_with_each_marked_method(tmp_path):
    shared = "Shorter than in the published dataset: 000 (3 frames)"
    drifts = "The output of Drifting drifts from its input on 000 (from frame 2)"
    add(tmp_path, "a", [30.0, 30.0], {"title": "the"}, {"warnings": [shared]})
    add(tmp_path, "drifting", [31.0, 30.0], stated={"warnings": [drifts, shared]})
    add(tmp_path, "shifted", [32.0, 30.0], stated={"warnings": [shared]}, align="as-is")
    add(tmp_path, "broken", [33.0, None], stated={"warnings": [shared]})
    doubts = dict(re.findall(r"(\w+): ([^.]+)", caption(tmp_path).partition("‖")[2]))
    assert doubts.keys() == {"Drifting", "Shifted", "Broken"}
    for title, words in {"Drifting": "drifts", "Shifted": "shifts corrected", "Broken": "ranked score"}.items():
        assert_mentions(doubts[title], words)


@pytest.mark.parametrize("name", ["my clips", "my own-made clips 2", "clips-4b1d5feb"])
def test_a_stored_dataset_without_a_title_gets_the_name_of_its_folder(name):
    assert datasets.title(file_name(name)) == datasets.title(file_name(name) + datasets.ESTIMATES) == name


@pytest.mark.slow
def test_names_are_printed_as_they_are_written(tmp_path, latex):
    names = ["Base (ECCV’24) “x”", "Ours-α β Ω", "Dvořák—Erdős", "Vide\u0301o ×2 ﬁne…", "Łódź Wałęsa Științe"]  # noqa: RUF001
    for number, name in enumerate([*names, " ".join(LATEX_CHARACTERS)]):
        add(tmp_path, f"m{number}", [30.0 + number], {"title": name}, {"title": "mes vidéos"})
    (tmp_path / "table.tex").write_text(paper_table.as_latex(paper_table.paper_tables(load(tmp_path))))
    log = subprocess.run(["pdflatex", "-halt-on-error", "table.tex"], cwd=tmp_path, check=True, capture_output=True)
    text = subprocess.check_output(["pdftotext", tmp_path / "table.pdf", "-"], text=True)
    assert "U+" not in text and b"Missing character" not in log.stdout
    assert_mentions(text, "ECCV’24 “x” Ours-α ×2")  # noqa: RUF001
