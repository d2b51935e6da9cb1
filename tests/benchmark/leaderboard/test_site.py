import dataclasses
import os
import re
from html import unescape
from pathlib import Path
from urllib.parse import unquote

import board_rows
import numpy as np
import pytest
from hostile import METHODS, load, write_frames
from hypothesis import given
from hypothesis import strategies as st

from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.benchmark.leaderboard.published import published_tables
from oasis.benchmark.leaderboard.rows import load as load_rows
from oasis.benchmark.leaderboard.site import write_site
from oasis.core import files
from oasis.core.files.tables import Fidelity, write_rows
from oasis.core.pages.html import file_names

NAMES = st.lists(st.text(max_size=100) | st.sampled_from(["a", "A", "..", "a/b", "a\\b", "REPORTED", "", "a-3b9c"]))
ROOT = Path(__file__).parents[3]


@pytest.mark.slow
def test_equal_rows_give_equal_bytes_in_any_folder(site: Path, rows, tmp_path: Path) -> None:
    written = write_site(rows, tmp_path, site / "frames", tmp_path)
    assert len(written) > 25
    differing = [path for path in written if path.read_bytes() != (site / path.relative_to(tmp_path)).read_bytes()]
    assert differing == []
    assert not list(tmp_path.rglob(".*"))


def test_the_page_opens_on_the_table_with_the_most_scores(tmp_path: Path) -> None:
    for method in "ab":
        board_rows.card(tmp_path, method)
    for dataset, methods in {"reds4-bi": "a", "udm10-bi": "ab"}.items():
        for method in methods:
            scores = [board_rows.score(method=method, dataset=dataset, clip="000")]
            (path := tmp_path / "results" / "measured" / f"{method}-{dataset}.csv").parent.mkdir(
                parents=True, exist_ok=True
            )
            write_rows(path, type(scores[0]), scores, {"method": method, "dataset": dataset})
    write_site(load_rows(tmp_path / "results", tmp_path / "methods"), tmp_path, tmp_path / "frames", tmp_path)
    page = (tmp_path / "index.html").read_text(encoding="utf-8")
    assert re.findall(r'class="dataset( open)?" role="tabpanel" id="set-(\w+)', page) == [
        ("", "reds4"),
        (" open", "udm10"),
    ]


def test_every_link_leads_to_a_file_and_an_anchor_in_it(site: Path) -> None:
    pages = {path: path.read_text(encoding="utf-8") for path in site.rglob("*.html")}
    anchors = {path: {unescape(text) for text in re.findall(r' id="([^"]*)"', html)} for path, html in pages.items()}
    checked = 0
    for path, html in pages.items():
        for text in re.findall(r'(?:src|href)="([^"]*)"', html):
            link, _, anchor = unescape(text).partition("#")
            if link.startswith("https://example.org/") or link == "comparisons.csv":
                continue
            target = (path.parent / unquote(link)).resolve() if link else path
            assert target.is_file() and target.is_relative_to(site.resolve()), f"{path.name}: {text}"
            assert not anchor or unquote(anchor) in anchors[target], f"{path.name}: {text}"
            checked += 1
    assert checked > 80


def test_names_from_files_are_escaped_everywhere(site: Path) -> None:
    pages = [path.read_text(encoding="utf-8") for path in site.rglob("*.html")]
    assert any("<img src=x" in unescape(html) for html in pages)
    for html in pages:
        assert (
            "<img src=x" not in html and "<script>window" not in html and "<set>" not in html and "<b>fast" not in html
        )
    for path in (site / "data").iterdir():
        assert "<" not in path.read_text(encoding="utf-8")


def test_every_number_of_the_rows_is_on_its_page(site: Path, rows) -> None:
    html = (site / "rows" / "bicubic" / "udm10.html").read_text(encoding="utf-8")
    scores = rows.scores[(rows.scores["method"] == "bicubic") & (rows.scores["dataset"] == "udm10")]
    values = [float(text) for text in re.findall(r'data-v="([^"]+)"', html)]
    assert sorted(values) == sorted(scores["value"]) and len(values) == 30


def test_reported_values_share_no_table_with_measured_ones_or_with_another_source(rows) -> None:
    papers = published_tables(rows)
    assert {line.kind for table in measured_tables(rows) for line in table.lines} == {
        "measured here",
        "measured by others",
    }
    count = sum(
        bool(cell.text) for result in papers.values() for table in result for line in table.lines for cell in line.cells
    )
    assert count == len(rows.reported) and set(papers) == set(rows.reported["source"])


def test_a_failure_leaves_the_old_page_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    few = load(board_rows.board(tmp_path, {"one": [30.0] * 8}))
    write_frames(tmp_path / "frames")
    out = tmp_path / "out"
    out.mkdir()
    (out / "index.html").write_text("old", encoding="utf-8")
    monkeypatch.setattr("shutil.copytree", lambda *args: 1 / 0)  # of the frames, when all else is written
    with pytest.raises(ZeroDivisionError):
        write_site(few, out, tmp_path / "frames", out)
    assert {path.name: path.read_text(encoding="utf-8") for path in out.iterdir()} == {"index.html": "old"}


@pytest.mark.slow
def test_a_page_of_reported_values_alone_or_of_infinite_values_is_written(rows, tmp_path: Path) -> None:
    for name, scores in {
        "a": rows.scores.head(0),
        "b": rows.scores.assign(value=np.where(rows.scores["measure"] == "psnr@rgb", np.inf, rows.scores["value"])),
    }.items():
        write_site(dataclasses.replace(rows, scores=scores), tmp_path / name, tmp_path / "none", tmp_path / name)
    only_reported = (tmp_path / "a" / "index.html").read_text(encoding="utf-8")
    assert 'id="papers"' in only_reported and 'role="tab"' not in only_reported
    assert "∞" in (tmp_path / "b" / "index.html").read_text(encoding="utf-8")


def test_a_report_inside_another_uses_its_scripts_and_styles(site: Path, rows, tmp_path: Path) -> None:
    inside = site / "inside"
    written = write_site(rows, tmp_path / "new", tmp_path / "none", inside)
    assert not (tmp_path / "new" / "site").exists()
    targets = [
        Path(os.path.normpath(inside / path.relative_to(tmp_path / "new").parent / link))
        for path in written
        if path.suffix == ".html"
        for link in re.findall(r'(?:src|href)="([^"]*/site/[^"]*)"', path.read_text(encoding="utf-8"))
    ]
    assert targets and all(target.is_file() for target in targets)


def test_cards_are_named_and_a_hash_stands_beside_each_file(site: Path) -> None:
    html = (site / "index.html").read_text(encoding="utf-8")
    hashes = [files.sha256(path)[:16] for path in (site / "results").rglob("*.csv")]
    assert hashes and all(digest in html for digest in hashes)
    assert all(method in unescape(html) for method in METHODS)


@given(NAMES)
def test_no_two_names_share_a_file_and_none_leaves_its_folder(names: list[str]) -> None:
    result = file_names(names)
    assert set(result) == set(names)
    lower = [slug.lower() for slug in result.values()]
    assert len(lower) == len(set(lower))
    assert all(
        re.fullmatch(r"[A-Za-z0-9_@+][A-Za-z0-9._@+-]*", slug) and not slug.endswith(".") for slug in result.values()
    )


def test_usual_names_stay() -> None:
    usual = ["tiny-dense", "BasicVSR++", "psnr@rgb", "SeedVR2_3B", "v1.2"]
    assert file_names(usual) == {name: name for name in usual}
    assert file_names(["x" * 300])["x" * 300].startswith("x" * 80 + "-")


def test_the_file_of_the_fidelity_table_is_listed_with_its_hash(tmp_path: Path) -> None:
    root = board_rows.board(tmp_path, {})
    path = root / "results" / "fidelity" / "a.csv"
    path.parent.mkdir()
    shared = {"model": "tiny", "arm": "a", "seed": None, "attention_flops_ratio": 0.5, "heads": "G=1", "clip": "000"}
    values = {"psnr_to_dense": 40.0, "psnr_y": 29.0, "psnr_y_dense": 30.0}
    write_rows(path, Fidelity, [Fidelity(control=control, **shared, **values) for control in (0, 1)], {})
    write_site(load(root), root, root / "frames", root)
    assert files.sha256(path)[:16] in (root / "index.html").read_text(encoding="utf-8")
