"""The examples of a Markdown page in the reader's order, and what the page's comments say of them.

Examples are the commands of `bash` blocks and of `run:` in `yaml` blocks, `python` blocks, and code within sentences
and tables that begins with one of `PROGRAMS`. A comment on a line of its own marks those that contain its TEXT:

    <!-- not run `TEXT`: REASON -->               they cannot run here; the reason begins with one of `REASONS`
    <!-- run `TEXT` with `OPTIONS`: REASON -->    they get more options, which make them smaller
    <!-- status 1 `TEXT`: REASON -->              they end with this status, not with 0
    <!-- saved as `NAME` -->                      the next block is a file of the reader's
"""

import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import yaml
from markdown_it import MarkdownIt
from markdown_it.token import Token

ROOT = Path(__file__).parents[2]
FOLDERS = ("benchmarks", "oasis", "reports")
PROGRAMS = re.compile(r"(oasis|python|pytest|torchrun) ")
ONLY_A_NAME = re.compile(r"oasis (datasets )?[a-z]+")
"""A sentence that says `oasis train` names a command; under `EXAMPLE_COLUMNS` it is one to type."""
EXAMPLE_COLUMNS = ("Example", "Type")
SHELLS = ("bash", "sh", "shell")
RUN_BY_CI = ("<!-- ci: main -->", "<!-- ci: tests -->")
"""The two commands that `.ci/run` takes from the README."""
REASONS = ("needs a GPU", "downloads", "installs", "takes minutes", "takes hours", "needs data")
MARK = re.compile(
    r"<!-- (?P<kind>not run|run|status (?P<status>\d)) `(?P<text>[^`]+)`"
    r"(?: with `(?P<options>[^`]+)`)?: (?P<reason>.+) -->"
)
SAVED_AS = re.compile(r"<!-- saved as `([^`]+)` -->")


@dataclass(frozen=True, kw_only=True)
class Example:
    """A command, a block of Python, or the text of the file `saved_as`.

    `in_sentence`: it may be a part of a command, such as an option without its value.
    """

    line: int
    language: str
    text: str
    in_sentence: bool = False
    saved_as: str = ""


@dataclass(frozen=True, kw_only=True)
class Mark:
    """What a comment says of the examples that contain `text`."""

    text: str
    reason: str
    runs: bool
    options: str
    status: int


@dataclass(frozen=True)
class Page:
    """The examples and marks of a document."""

    examples: list[Example]
    marks: list[Mark]

    def marks_of(self, example: Example) -> list[Mark]:
        return [mark for mark in self.marks if mark.text in example.text]

    def runs(self, example: Example) -> bool:
        return all(mark.runs for mark in self.marks_of(example))


def page_paths() -> list[str]:
    """Return the README, the pages of docs/ and the READMEs of other folders, relative to the root."""
    readmes = [path for folder in FOLDERS for path in sorted((ROOT / folder).rglob("README.md"))]
    pages = [*sorted((ROOT / "docs").glob("*.md")), *readmes]
    return ["README.md", *(path.relative_to(ROOT).as_posix() for path in pages)]


def page_name(path: str) -> str:
    """Return a name for `-k` and for the page's fixture file: "front_page", "attention_heads_page"."""
    stem = path.removeprefix("docs/").removesuffix("README.md").replace(".md", "/")
    return re.sub(r"\W", "_", stem or "front/") + "page"


def read_page(markdown: str) -> Page:
    """Return the examples and marks of a text; a command that sentences and tables repeat counts once."""
    tokens = MarkdownIt().enable("table").parse(markdown)
    examples: list[Example] = []
    for example in sorted([*_in_blocks(tokens), *_in_text(tokens)], key=lambda item: item.line):
        if not (example.in_sentence and any(example.text == earlier.text for earlier in examples)):
            examples.append(example)
    comments = [line.strip() for token in tokens if token.type == "html_block" for line in token.content.splitlines()]
    return Page(examples, [_read_mark(line) for line in comments if re.match(r"<!-- (not run|run|status)\b", line)])


def _read_mark(comment: str) -> Mark:
    result = MARK.fullmatch(comment)
    if not result:
        raise ValueError(f"{comment} is no mark; {Path(__file__).name} shows their forms")
    return Mark(
        text=result["text"],
        reason=result["reason"],
        runs=result["kind"] != "not run",
        options=result["options"] or "",
        status=int(result["status"] or 0),
    )


def _in_blocks(tokens: list[Token]) -> Iterator[Example]:
    for before, token in zip([tokens[-1], *tokens], tokens, strict=False):
        comment = before.content if before.type == "html_block" else ""
        if token.type == "fence" and not any(mark in comment for mark in RUN_BY_CI):
            yield from _in_block(token, comment)


def _in_block(block: Token, comment: str) -> Iterator[Example]:
    line = block.map[0] + 2
    if saved := SAVED_AS.search(comment):
        yield Example(line=line, language=block.info, text=block.content, saved_as=saved[1])
    elif block.info == "python":
        yield Example(line=line, language="python", text=block.content)
    elif block.info in SHELLS or PROGRAMS.match(block.content):
        yield from _commands(block.content, line)
    elif block.info == "yaml" and "run:" in block.content:
        for step in yaml.safe_load(block.content):
            yield from _commands(step.get("run", ""), line)


def _commands(script: str, first_line: int) -> Iterator[Example]:
    """Yield the commands of a script without their comments; one that sets variables stays whole."""
    if re.search(r"\w=\$|^export |^cd |<<", script, re.MULTILINE):
        yield Example(line=first_line, language="bash", text=script.strip())
        return
    for result in re.finditer(r"(?:\\\n|.)+", script):
        command = re.sub(r"(^|\s)#\s.*", "", re.sub(r"\s*\\\n\s*", " ", result[0])).strip()
        if command:
            yield Example(line=first_line + script.count("\n", 0, result.start()), language="bash", text=command)


def _in_text(tokens: list[Token]) -> Iterator[Example]:
    for token, column in _texts_with_columns(tokens):
        to_type = column in EXAMPLE_COLUMNS
        for code in (child.content for child in token.children if child.type == "code_inline"):
            is_name = bool(ONLY_A_NAME.fullmatch(code)) and not to_type
            if PROGRAMS.match(code) and "..." not in code and not is_name:
                yield Example(line=token.map[0] + 1, language="bash", text=code, in_sentence=not to_type)


def _texts_with_columns(tokens: list[Token]) -> Iterator[tuple[Token, str]]:
    """Yield every text with the heading of its column, "" outside the body of a table."""
    headings: list[str] = []
    ahead: Iterator[str] = iter(())
    for before, token in itertools.pairwise(tokens):
        if token.type == "thead_open":
            headings = []
        elif token.type == "tr_open":
            ahead = iter(headings)
        elif before.type == "th_open":
            headings.append(token.content)
        elif token.type == "inline":
            yield token, next(ahead) if before.type == "td_open" else ""
