"""Report sections and combined reports: content, escaping, and round trips through chapter.json."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml
from matplotlib.figure import Figure
from messages import raises_about

from oasis.core.pages import sections
from oasis.core.pages.sections import Section, SectionFinding

TEXTS = {
    "question": "Whether & why.",
    "terms": {"rho": "Spearman's"},
    "pictures": {"map": {"alt": "a map", "caption": "a caption of {{ what }}"}},
    "tables": {"rows 1.csv": "all rows", "absent.csv": "nothing"},
}
RECORD = {"clips": ["<script>alert(1)</script>"], "seed": 0, "trained": True}


@pytest.fixture(autouse=True)
def texts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    titles = {"first": "Is <it> so?", "second": "Second"}
    for name, title in titles.items():
        (tmp_path / "texts").mkdir(exist_ok=True)
        (tmp_path / "texts" / f"{name}.yaml").write_text(
            yaml.safe_dump({"title": title, **TEXTS}, sort_keys=False), encoding="utf-8"
        )
    monkeypatch.setattr(sections, "PACKAGE", tmp_path)
    monkeypatch.setattr(sections, "_TEXT_FOLDERS", ["texts"])


def _write(folder: Path, name: str = "first", model: str = "tiny", **kwargs: Any) -> Section:
    folder.mkdir()
    (folder / "rows 1.csv").write_text("clip,value\n<i>,0.123456\nNA,3\n", encoding="utf-8")
    findings = [SectionFinding("rho 0.5 (0.2 to 0.7) <b>", "shown"), SectionFinding("none", "not shown")]
    figure = Figure(figsize=(2, 1))
    figure.subplots().plot([0, 1])
    links = {"../other/index.html": "the heads"}
    record = {**RECORD, "model": model}
    return sections.write_section(folder, name, findings, {"map": figure}, record, links=links, what="heads", **kwargs)


def test_a_section_is_read_back_as_it_was_written(tmp_path: Path) -> None:
    section = _write(tmp_path / "one", answer=["It does."])
    assert sections.read_section(tmp_path / "one") == section and section.trained
    assert section.pictures == [{"name": "map", "alt": "a map", "caption": "a caption of heads"}]
    assert section.tables == [{"file": "rows 1.csv", "caption": "all rows"}]
    assert {path.name for path in (tmp_path / "one").iterdir()} == {
        *("rows 1.csv", "map.png", "map.svg", "chapter.json", "index.html")
    }


def test_a_failed_figure_or_sentence_does_not_affect_the_rest(tmp_path: Path) -> None:
    def output() -> Iterator[SectionFinding]:
        yield SectionFinding("first", "shown")
        raise KeyError("second")

    (tmp_path / "rows 1.csv").write_text("clip,value\na,1\n", encoding="utf-8")
    figures = {"map": lambda: Figure().no_such_method(), "other": partial(Figure, figsize=(2, 1))}
    texts = sections.PACKAGE / "texts" / "first.yaml"
    texts.write_text(
        texts.read_text(encoding="utf-8").replace("  map:", "  other: {alt: '', caption: ''}\n  map:"), encoding="utf-8"
    )
    with pytest.warns(UserWarning) as warned:
        section = sections.write_section(tmp_path, "first", output(), figures, RECORD, what="heads")
    assert [str(item.message).partition(" could")[0] for item in warned] == ["first: some sentences", "map.png"]
    assert [image["name"] for image in section.pictures] == ["other"] and (tmp_path / "other.svg").is_file()
    assert [finding.text for finding in section.findings] == ["first"] and not (tmp_path / "map.png").exists()
    page = (tmp_path / "index.html").read_text(encoding="utf-8")
    assert "rows%201.csv" in page and "other.png" in page and "map.png" not in page


def test_texts_and_cells_of_files_are_escaped(tmp_path: Path) -> None:
    _write(tmp_path / "one")
    page = (tmp_path / "one" / "index.html").read_text(encoding="utf-8")
    assert "<script>alert" not in page and "<i>" not in page and "<it>" not in page
    assert "0.1235" in page and ">NA<" in page and 'href="rows%201.csv"' in page


def test_a_report_links_into_the_folders_of_its_sections(tmp_path: Path) -> None:
    first, second = tmp_path / "a #1", tmp_path / "two"
    _write(first)
    _write(second, "second", trained=False)
    page = sections.write_report(tmp_path, "All", [first, second]).read_text(encoding="utf-8")
    assert page.index("Is &lt;it&gt; so?") < page.index("Second")
    assert 'src="a%20%231/map.png"' in page and 'href="other/index.html"' in page
    assert '<a href="#two">' in page and '<section id="two">' in page
    assert "UNTRAINED WEIGHTS" in page


def test_a_page_opens_with_the_answer_and_the_first_figure(tmp_path: Path) -> None:
    first, second = tmp_path / "one", tmp_path / "two"
    _write(first, answer=["It costs 1 dB.", "Others cost more."])
    _write(second, answer=["Any may be narrowed."])
    page = (first / "index.html").read_text(encoding="utf-8")
    texts = ("It costs 1 dB.", 'src="map.png"', "Others cost more.", "Whether &amp; why.")
    positions = [page.index(text) for text in texts]
    assert positions == sorted(positions) and page.count('src="map.png"') == 1
    report = sections.write_report(tmp_path, "All", [first, second], [second, first]).read_text(encoding="utf-8")
    positions = [report.index(text) for text in ("Any may be narrowed.", 'src="one/map.png"', "It costs 1 dB.", "<nav")]
    assert positions == sorted(positions) and report.count('src="one/map.png"') == 1


def test_answers_about_several_models_name_theirs_and_the_figure_is_of_the_first(tmp_path: Path) -> None:
    folders = [tmp_path / name for name in ("a", "b")]
    for folder in folders:
        _write(folder, answer=["It costs 1 dB.", "Others cost more."], model=folder.name)
    page = sections.write_report(tmp_path, "All", folders, folders).read_text(encoding="utf-8")
    texts = ("a: It costs", 'src="a/map.png"', "a: Others", "b: It costs", "b: Others", "<nav")
    positions = [page.index(text) for text in texts]
    assert positions == sorted(positions)


def test_equal_sections_give_equal_bytes(tmp_path: Path) -> None:
    _write(tmp_path / "one")
    _write(tmp_path / "two")
    for name in ("map.png", "map.svg", "chapter.json", "index.html"):
        assert (tmp_path / "one" / name).read_bytes() == (tmp_path / "two" / name).read_bytes()


def test_an_invalid_section_file_is_named(tmp_path: Path) -> None:
    (tmp_path / "chapter.json").write_text('{"format": 1, "findings": [], "titel": "x"}', encoding="utf-8")
    with raises_about("chapter.json 'titel' title"):
        sections.read_section(tmp_path)
