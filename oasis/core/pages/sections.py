"""Report sections (a question, findings with their confidence, figures and tables), and reports that combine them.

The texts of a section are Jinja templates in studies/STUDY/NAME.yaml. `{{ rho | form(".2f") }}` formats a number or an
`intervals.Mean`, and `{{ rho | verdict }}` gives the `Verdict` of its confidence interval.
"""

import json
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any, Literal, cast
from urllib.parse import quote

import pandas as pd
from jinja2 import Environment, StrictUndefined

from oasis.core import files
from oasis.core.files import records
from oasis.core.files.dataframes import read_csv
from oasis.core.files.records import Field
from oasis.core.pages import plotting
from oasis.core.pages.html import PACKAGE, file_names, render_template
from oasis.errors import UserError, errors_as_warnings

FORMAT = 1
SECTION_FILE = "chapter.json"
_TEXT_FOLDERS = ("heads/studies/*", "heads/profile", "extras/recall")
LINES = 3
"""Number of summary sentences below the first figure of a report."""
PREVIEW_ROWS = 60
"""Number of table rows shown on a page; the linked file has all of them."""
Verdict = Literal["shown", "not shown", "against", "limit"]
"""Whether the evidence supports a hypothesis, is inconclusive, or contradicts it; "limit" marks a limitation."""


def _interval_verdict(mean: Any, bound: float = 0.0) -> Verdict:
    """Return whether a mean's confidence interval lies above a bound ("shown"), below it ("against"), or around it."""
    if mean.low > bound:
        return "shown"
    return "against" if mean.high < bound else "not shown"


_SENTENCES = Environment(undefined=StrictUndefined, trim_blocks=True, lstrip_blocks=True)
_SENTENCES.filters["form"] = format
_SENTENCES.filters["verdict"] = _interval_verdict


@dataclass(frozen=True)
class SectionFinding:
    """A sentence with an effect size and its confidence interval, and the verdict on it."""

    text: str
    verdict: Verdict


@dataclass(frozen=True, kw_only=True)
class Section:
    """A report section: one question, its answer, and the evidence.

    Attributes:
        answer: One or two sentences that open the page, together with the first figure.
        terms: Definitions by term.
        pictures: The `name` (of the PNG and SVG files), `alt` text and `caption` of each figure.
        tables: The `file` (a CSV file beside the page) and `caption` of each table.
        links: Link texts by relative path of other pages.
        record: How the results were obtained.
        trained: False if the model had random weights.
    """

    title: str
    question: str
    findings: Sequence[SectionFinding]
    answer: Sequence[str] = ()
    terms: Mapping[str, str] = field(default_factory=dict)
    pictures: Sequence[Mapping[str, str]] = ()
    tables: Sequence[Mapping[str, str]] = ()
    links: Mapping[str, str] = field(default_factory=dict)
    record: Mapping[str, Any] = field(default_factory=dict)
    trained: bool = True


def read_texts(name: str) -> dict[str, Any]:
    """Return the text templates of a section from its YAML file."""
    path = next(path for folder in _TEXT_FOLDERS for path in PACKAGE.glob(f"{folder}/{name}.yaml"))
    return records.parse_file(path, lambda file: file.value)


def fill_paragraphs(template: str, values: Mapping[str, object]) -> list[str]:
    """Return the paragraphs of a Jinja template, each as one line."""
    paragraphs = _SENTENCES.from_string(template).render(values).split("\n\n")
    return [line for paragraph in paragraphs if (line := " ".join(paragraph.split()))]


def fill_findings(template: str, values: Mapping[str, object]) -> list[SectionFinding]:
    """Return the findings of a template with paragraphs of the form "VERDICT: SENTENCE"."""
    parts = [paragraph.partition(": ") for paragraph in fill_paragraphs(template, values)]
    return [SectionFinding(text, cast(Verdict, verdict)) for verdict, _, text in parts]


def write_section(
    folder: Path,
    name: str,
    findings: Iterable[SectionFinding] = (),
    figures: Mapping[str, plotting.Drawing] | None = None,
    record: Mapping[str, Any] | None = None,
    *,
    answer: Iterable[str] = (),
    links: Mapping[str, str] | None = None,
    trained: bool | None = None,
    tables: Mapping[str, pd.DataFrame] | None = None,
    digits: int = 6,
    **values: object,
) -> Section:
    """Write a report section (chapter.json, index.html, figures and tables) from the templates in NAME.yaml.

    The output is deterministic. A figure that fails to draw is skipped with a warning, and so are all sentences after
    the first that fails. Tables that the templates name but the folder lacks are left out.

    Args:
        folder: Output folder. It may already contain tables.
        name: Name of the YAML file with the templates.
        findings: Findings to add to those of the templates.
        figures: Figures, or functions that draw them, by name. Each is saved as PNG and SVG.
        record: How the results were obtained.
        answer: Sentences to add to the answer of the templates.
        links: Link texts by relative path of other pages.
        trained: Whether the weights were trained. Defaults to `record["trained"]`.
        tables: Tables to write as CSV, by name. Empty ones are not written.
        digits: Significant digits in those tables.
        **values: Variables for the templates. `page_template` names one that extends chapters.html.j2.

    Returns:
        The section that was written.
    """
    folder.mkdir(parents=True, exist_ok=True)
    for table, rows in (tables or {}).items():
        path = folder / f"{table}.csv"
        if len(rows):
            files.write_csv(path, rows, digits)
        else:
            path.unlink(missing_ok=True)  # left by a previous run
    texts = read_texts(name)
    answers = list[str]()
    sentences = list[SectionFinding]()
    with errors_as_warnings(f"{name}: some sentences"):
        answers += fill_paragraphs(texts.get("answer", ""), values)
        answers.extend(answer)
        sentences += fill_findings(texts.get("findings", ""), values)
        sentences.extend(findings)
    rendered = {path.stem for path in plotting.write_figures(folder, figures or {})}
    record = record or {}

    def fill(template: str) -> str:
        return " ".join(fill_paragraphs(template, values))

    section = Section(
        title=fill(texts["title"]),
        question=fill(texts["question"]),
        findings=sentences,
        answer=answers,
        terms=texts.get("terms", {}),
        pictures=[
            {"name": stem, **{kind: fill(text) for kind, text in _figure_texts(texts, stem).items()}}
            for stem in figures or {}
            if stem in rendered
        ],
        tables=[
            {"file": file, "caption": caption} for file, caption in texts["tables"].items() if (folder / file).exists()
        ],
        links=links or {},
        record=record,
        trained=bool(record["trained"]) if trained is None else trained,
    )
    with errors_as_warnings(f"{name}: index.html"):
        content = json.dumps({"format": FORMAT, **asdict(section)}, indent=1, ensure_ascii=False, allow_nan=False)
        files.write_text(folder / SECTION_FILE, content + "\n")
        _write_page(folder, section.title, {folder: section}, [folder], **values)
    return section


def _figure_texts(texts: Mapping[str, Any], stem: str) -> Mapping[str, str]:
    """Return the alt text and caption of a figure, by longest prefix: "kl-frame" falls back to "kl"."""
    return texts["pictures"][max((name for name in texts["pictures"] if stem.startswith(name)), key=len)]


def read_section(folder: Path) -> Section:
    """Read a chapter.json written by `write_section`; raise `UserError` if it is invalid."""

    def parse(file: Field) -> Section:
        entries = file.record(("title", "question", "findings"), tuple(part.name for part in fields(Section)[3:]))
        findings = [finding.as_dataclass(SectionFinding) for finding in entries["findings"].items()]
        return Section(**{name: entry.value for name, entry in entries.items()} | {"findings": findings})

    return records.parse_file(folder / SECTION_FILE, parse, FORMAT)


def write_report(folder: Path, title: str, sections: Sequence[Path], opening: Sequence[Path] = ()) -> Path:
    """Write one page that combines several sections, and regenerate each section's own page.

    Args:
        folder: The folder for index.html.
        title: The title of the page.
        sections: The folders of the sections, in order.
        opening: The sections whose answers form the summary: one sentence, a figure, and up to LINES more sentences.
            The figure is the first one of the last section that is about the same model as the first section.

    Returns:
        The path of the page.
    """
    contents = {path: read_section(path) for path in sections}
    for path, section in contents.items():
        _write_page(path, section.title, {path: section}, [path])
    return _write_page(folder, title, contents, opening)


def _write_page(
    folder: Path, title: str, sections: Mapping[Path, Section], opening: Sequence[Path], /, **values: Any
) -> Path:
    """Write index.html. Each section's anchor is the name of its folder, as in index.html#harm."""
    anchors = file_names(path.name for path in sections)
    parts = {
        path: {
            "section": section,
            "anchor": anchors[path.name],
            "tables": [(table, *_preview_table(path / table["file"])) for table in section.tables],
            "url": lambda name, path=path: quote(Path(os.path.relpath(path / name, folder)).as_posix()),
            "has_file": lambda name, path=path: (path / name).is_file(),
            "record": records.flatten_record(section.record, " ").items(),
        }
        for path, section in sections.items()
    }
    answers = _choose_answers(sections, opening)
    first = [path for path in opening if _model(sections[path]) == _model(sections[opening[0]])]
    featured = parts[first[-1]] if answers and sections[first[-1]].pictures else None
    trained = all(section.trained for section in sections.values())
    summary = [(sentence, parts[path]) for path, sentence in answers]
    values.update(title=title, parts=list(parts.values()), trained=trained, answers=summary, featured=featured)
    files.write_text(folder / "index.html", render_template(values.get("page_template", "chapters.html.j2"), **values))
    return folder / "index.html"


def _choose_answers(sections: Mapping[Path, Section], opening: Sequence[Path]) -> list[tuple[Path, str]]:
    """Select 1 + LINES summary sentences, preferring each section's first; name the model if there are several."""
    several = len({_model(sections[path]) for path in opening}) > 1
    ranked = [(rank, path) for path in opening for rank in range(len(sections[path].answer))]
    chosen = sorted(ranked, key=lambda item: item[0])[: 1 + LINES]
    return [
        (path, (f"{_model(sections[path])}: " if several else "") + sections[path].answer[rank])
        for rank, path in ranked
        if (rank, path) in chosen
    ]


def _model(section: Section) -> str:
    return str(section.record.get("model", ""))


def _preview_table(path: Path) -> tuple[list[str], list[list[str]], int]:
    """Return the columns of a table, its first rows as short texts, and the total number of rows."""
    try:
        frame = read_csv(path, dtype=str, keep_default_na=False)
    except (ValueError, OSError) as error:
        raise UserError(f"{path} is not a valid CSV file: {error}") from error
    rows = [[_shorten_number(cell) for cell in row] for row in frame.head(PREVIEW_ROWS).to_numpy().tolist()]
    return list(frame.columns), rows, len(frame)


def _shorten_number(cell: str) -> str:
    """Round a decimal number to four significant digits, and leave other text unchanged."""
    if "." not in cell and "e-" not in cell:
        return cell
    try:
        return f"{float(cell):.4g}"
    except ValueError:
        return cell
