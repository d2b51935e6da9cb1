"""Analyse redundancy in video super-resolution (VSR) networks, benchmark VSR methods, and run the OASIS model."""

import argparse
import os
import sys
import textwrap
from collections.abc import Sequence
from typing import Any

from oasis import __version__
from oasis.cli import (
    bench,
    compare,
    data,
    flops,
    heads,
    memory,
    recall,
    redundancy,
    repair,
    score,
    study,
    train,
    upscale,
)
from oasis.cli.failures import DEBUG_VARIABLE, exit_status
from oasis.cli.parser import Parser, add_command
from oasis.core.files.redaction import clean_command
from oasis.core.runs import with_variables
from oasis.errors import UserError, suggest_word

MAIN_COMMANDS = ("flops", "profile", "route", "bench", "memory", "redundancy")
"""Commands that `oasis --help` describes, in the order of the README."""
GROUPS = {
    "Scores and data": ("score", "verify", "metrics", "datasets", "degrade", "report"),
    "Attention heads": ("harm", "study", "plot", "describe", "frontier", "stability"),
    "The OASIS model": ("upscale", "estimate", "train", "shards", "convert", "ablate", "pretrain"),
    "Setup": ("fetch", "doctor"),
    "Extras": ("recall", "compare", "repair"),
}
"""The other commands by purpose. `oasis --help` lists them by name only."""
TAKE_A_COMMAND = ("profile", "flops", "memory")
"""Commands that run whatever follows `--`."""
_TOPICS = (compare, upscale, score, repair, data, heads, flops, memory, recall, redundancy, study, bench, train)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run an `oasis` command.

    Args:
        arguments: The command line without the program name. Defaults to `sys.argv[1:]`.

    Returns:
        The exit status: 0 for success; 1 if the command finished with a negative result, such as clips without a score
        or an incomplete dataset; 2 for invalid input, which one line on stderr explains; 70 for an unexpected error.
    """
    # Must be set before torch is imported: its threads spin while they wait, and slow each other down on a busy
    # machine.
    os.environ.setdefault("GOMP_SPINCOUNT", "10000")
    typed = list(sys.argv[1:] if arguments is None else arguments)
    # --debug is removed here, so that it works in any position and also covers errors while arguments are parsed.
    end = typed.index("--") if "--" in typed else len(typed)
    argv = [word for word in typed[:end] if word != "--debug"] + typed[end:]
    # Child processes inherit the variable.
    with with_variables({DEBUG_VARIABLE: "1"} if argv != typed else {}):
        return exit_status(lambda: _run(argv))


def _run(argv: list[str]) -> int | None:
    parser = _MainParser()
    if not argv:
        parser.print_help()
        return 0
    if not argv[0].startswith("-") and argv[0] not in parser.commands:
        suggestion = suggest_word(argv[0], parser.commands)
        raise UserError(f"{argv[0]!r} is not a command{suggestion}; `oasis --help` lists them")
    args = parser.parse_args(argv)
    args.command = clean_command(["oasis", *argv])
    return args.run(args)


class _MainParser(Parser):
    """The parser of `oasis` itself; `commands` are the summaries of all subcommands by name."""

    def __init__(self) -> None:
        super().__init__(prog="oasis", description=__doc__)
        self.add_argument("--version", action="version", version=f"oasis-vsr {__version__}")
        commands = self.add_subparsers(metavar="COMMAND", required=True, parser_class=Parser)  # not of this class
        for topic in _TOPICS:
            topic.add(commands)
        add_command(commands, _doctor)
        self.commands = {action.dest: action.help or "" for action in commands._choices_actions}

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Also set `script`, the words after `--` for `TAKE_A_COMMAND`, and `typed_options`, the options before it."""
        words = list(sys.argv[1:] if args is None else args)
        end = words.index("--") if "--" in words and words[0] in TAKE_A_COMMAND else len(words)
        arguments, unknown = super().parse_known_args(words[:end], namespace)
        arguments.script = words[end + 1 :] if end < len(words) else None
        arguments.typed_options = [word.partition("=")[0] for word in words[:end] if word.startswith("--")]
        return arguments, unknown

    def format_help(self) -> str:
        """Return the top-level help: `MAIN_COMMANDS` with their summaries, and a line for each of `GROUPS`."""
        lines = ["usage: oasis [--debug] COMMAND ...", "", *textwrap.wrap(__doc__, 100), "", "Main commands"]
        for name in MAIN_COMMANDS:
            lines += textwrap.wrap(f"  {name:12s}{self.commands[name]}", 100, subsequent_indent=14 * " ")
        lines += ["", "Other commands"]
        lines += [f"  {group + ':':18s}{', '.join(names)}" for group, names in GROUPS.items()]
        lines.append("")
        lines += ["Run `oasis COMMAND --help` for options. --debug (or OASIS_DEBUG=1) shows the traceback of an error."]
        return "\n".join(lines) + "\n"


def _doctor(args: argparse.Namespace) -> None:
    """Check the installation: package versions, devices, attention backends and codecs."""
    from oasis.cli import doctor

    for line in doctor.check_machine():
        print(line)
