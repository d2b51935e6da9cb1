"""Every command that a document shows is one: its options exist, and what must be given is there."""

import re
import shlex
from pathlib import Path

import pytest

from oasis import cli
from oasis.cli.values import ARGUMENT_PARSERS

ROOT = Path(__file__).parents[2]
PAGES = sorted(
    path.relative_to(ROOT).as_posix()
    for folder in (".", "benchmarks", "docs", "oasis", "reports")
    for path in (ROOT.glob("*.md") if folder == "." else (ROOT / folder).rglob("*.md"))
    if "oasis " in path.read_text(encoding="utf-8")
)
PLACES = ("IN", "PATH", "FILE", "FOLDER", "BASE", "FAST", "OUT", "WORK", "OUT.csv", "OUT.json", "CLIPS", "CARD", "RULE")
"""Kinds of arguments that need not be here for a command to be right; documents also have words in their place."""


def commands_of(text: str) -> tuple[list[str], list[str]]:
    """Return the commands in blocks of shell code, each without its comment, and those within sentences."""
    blocks, prose, language = "", "", None
    for line in text.splitlines(keepends=True):
        if fence := re.match(r" *```(\w*)", line):
            language = fence[1] if language is None else None
        elif language is None:
            prose += line
        elif language in ("", "bash", "yaml"):
            blocks += line
    lines = blocks.replace("\\\n", " ").splitlines()
    parts = (part.strip() for line in lines for part in re.split(r"\s#\s|&&|\|\||;|\s>>?\s|\s\|\s", line))
    commands = [re.sub(r"^(?:- run: |\$ |[A-Z_]+=\S+ |torchrun .* -m (?:-- )?|\S*bin/)*", "", word) for word in parts]
    return commands, re.findall(r"`([^`\n]+)`", prose)


def misunderstood(parser: cli._MainParser, command: str) -> str:
    """Return why a command cannot be read, "" if it can."""
    try:
        parser.parse_args(shlex.split(re.sub(r"\bN\b", "1", command))[1:])
    except ValueError as error:
        return str(error)
    except SystemExit:  # it prints help
        pass
    return ""


@pytest.mark.parametrize("page", PAGES)
def test_commands_in_documents_are_understood(page: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for kind in (*PLACES, "MODEL", "NETWORK", "NETWORKS", "ROUTING"):
        monkeypatch.setitem(ARGUMENT_PARSERS, kind, str)
    parser = cli._MainParser()
    blocks, in_sentences = (
        {
            command: misunderstood(parser, command)
            for command in commands
            if command.startswith("oasis ") and not re.search(r"\.\.\.|[{[]", command)
        }
        for commands in commands_of((ROOT / page).read_text(encoding="utf-8"))
    )
    wrong = {command: why for command, why in blocks.items() if why}
    # A sentence may name an option without its value, or a command without what it needs.
    unfinished = r"expected .*argument|are required|is required"
    wrong |= {command: why for command, why in in_sentences.items() if why and not re.search(unfinished, why)}
    assert wrong == {}
