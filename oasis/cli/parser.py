"""An argument parser that is built from usage texts and raises errors instead of exiting."""

import argparse
import functools
import inspect
import re
import textwrap
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NoReturn, TypeAlias

from oasis.cli.values import ARGUMENT_PARSERS
from oasis.errors import UserError, suggest_word

Commands: TypeAlias = "argparse._SubParsersAction[Parser]"


class _HelpFormatter(argparse.HelpFormatter):
    """A compact help format.

    The usage line shows only required and positional arguments. Paragraphs and lists (items begin with "- ") are
    preserved. Defaults are appended unless the help mentions them, and RULES expands to all routing rules.
    """

    def _format_usage(
        self, usage: str | None, actions: Iterable[argparse.Action], groups: Iterable[Any], prefix: str | None
    ) -> str:
        visible = [action for action in actions if action.required or not action.option_strings]
        text = super()._format_usage(usage, visible, [], prefix)
        return text if prefix == "" else f"{text.rstrip()} [options]\n\n"  # without a prefix it names a subcommand

    def _split_lines(self, text: str, width: int) -> list[str]:
        wrap = functools.partial(textwrap.wrap, width=width, break_on_hyphens=False)  # names and paths stay whole
        items = re.split(r"\s(?=- )", text)
        return [line for item in items for line in wrap(item, subsequent_indent="  " if item.startswith("- ") else "")]

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        fill = super()._fill_text
        return "\n\n".join(fill(paragraph, width, indent) for paragraph in text.strip().split("\n\n"))

    def _get_help_string(self, action: argparse.Action) -> str:
        text = action.help or ""
        if text.endswith("RULES"):
            from oasis.routing.rules import RULES  # imports NumPy

            text = text.removesuffix(" RULES") + "".join(f" - {rule.help}" for rule in RULES.values())
        hide_default = action.default in (None, "", [], argparse.SUPPRESS) or action.nargs == 0 or "default" in text
        return text if hide_default or not action.option_strings else f"{text} (default: %(default)s)"


class Parser(argparse.ArgumentParser):
    """A parser that raises UserError instead of exiting, and suggests corrections for misspelled options."""

    def __init__(self, **options: Any) -> None:
        options.setdefault("formatter_class", _HelpFormatter)
        super().__init__(**options)

    def add_usage(self, text: str, **overrides: Any) -> list[argparse.Action]:
        """Add and return arguments that are written as in a help page, with two spaces or more before their meaning.

            film IN             a positional argument; `ARGUMENT_PARSERS` says how IN is read
            names [NAME...]     "[NAME]" may be left out, "NAME..." can be several, or an option that may be repeated
            --frames N=17       an option with its default
            --device cpu|cuda   an option with a choice of words
            --fetch             a switch
            [for experts]       a heading; under [required] all must be given, and under [either] one at most

        A line without two spaces continues the one before, or describes a heading. `overrides` go to `add_argument`.
        """
        entries: list[list[str]] = []
        for line in filter(None, map(str.strip, text.splitlines())):
            usage, separator, help_text = line.partition("  ")
            if separator or line.startswith("["):
                entries.append([usage, help_text.strip()])
            else:
                entries[-1].append(line)
        first = len(self._actions)
        group: argparse._ActionsContainer = self
        heading = ""
        for usage, *lines in entries:
            help_text = " ".join(lines).strip()
            if usage.startswith("["):
                heading = usage.strip("[]")
                is_exclusive = heading == "either"
                group = (
                    self.add_mutually_exclusive_group() if is_exclusive else self.add_argument_group(heading, help_text)
                )
            else:
                name, *tokens = usage.split()
                options = _argparse_options(tokens, option=name.startswith("-"))
                action = group.add_argument(name, help=help_text, **options | overrides)
                action.required |= heading == "required"
        return self._actions[first:]

    def hide(self, *names: str) -> None:
        """Hide options from the help. They are still accepted."""
        for action in self._actions:
            if set(names) & set(action.option_strings):
                action.help = argparse.SUPPRESS

    def _get_value(self, action: argparse.Action, arg_string: str) -> Any:
        """Convert an argument, keeping the messages of our validators. Values with the metavar N must be positive."""
        try:
            value = super()._get_value(action, arg_string)
        except argparse.ArgumentError as error:
            if isinstance(action.type, type):  # int and the like
                raise
            raise argparse.ArgumentError(action, str(error.__context__)) from error
        if action.metavar == "N" and value < 1:
            raise UserError(f"{action.option_strings[0]} is {value}; it must be an integer of at least 1")
        return value

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Reject unknown options here, because the top-level parser cannot suggest the options of a subcommand."""
        arguments, unknown = super().parse_known_args(args, namespace)
        # argparse misses optional positionals that are separated from the others by options.
        for action in self._actions:
            if not action.option_strings and action.nargs in ("?", "*"):
                self._fill_positional(action, arguments, unknown)
        if unknown:
            options = [option for action in self._actions for option in action.option_strings]
            suggestion = suggest_word(unknown[0].partition("=")[0], options)
            self.error(f"unrecognized arguments: {' '.join(unknown)}{suggestion}")
        return arguments, unknown

    def _fill_positional(self, action: argparse.Action, arguments: Any, unknown: list[str]) -> None:
        """Move as many leading words of `unknown` as possible into an optional positional argument."""
        while unknown and not unknown[0].startswith("-"):
            previous = getattr(arguments, action.dest)
            if action.nargs == "?" and previous != action.default:
                return
            value = self._get_values(action, [unknown.pop(0)])
            setattr(arguments, action.dest, value if action.nargs == "?" else [*(previous or ()), *value])

    def error(self, message: str) -> NoReturn:
        """Raise UserError instead of exiting."""
        raise UserError(f"{message}; see {self.prog} --help")


def _argparse_options(tokens: Sequence[str], *, option: bool) -> dict[str, Any]:
    """Translate the words after an argument's name in `Parser.add_usage` into keywords for `add_argument`."""
    if not tokens:
        return {"action": "store_true"}
    if len(tokens) > 1:
        return {"nargs": len(tokens), "metavar": tuple(tokens)}
    word, _, default = (tokens[0], "", "") if tokens[0].endswith("...") else tokens[0].partition("=")
    kind, is_repeated = word.strip("[]").removesuffix("..."), "..." in word
    options: dict[str, Any] = {"default": default} if default else {}
    if kind == kind.lower():
        options["choices"] = kind.split("|")
    else:
        options |= {"metavar": kind, "type": ARGUMENT_PARSERS.get(kind, str)}
    if word.startswith("["):
        options |= {"nargs": "*", "default": None} if is_repeated else {"nargs": "?", "const": default or None}
    elif is_repeated:
        options |= {"action": "append", "default": []} if option else {"nargs": "+"}
    return options


def add_command(commands: Commands, run: Callable[[argparse.Namespace], int | None]) -> Parser:
    """Add a subcommand named after `run`. Its docstring is the help text, and the first line is the summary."""
    description = inspect.getdoc(run) or ""
    summary = description.partition("\n")[0].removesuffix(".")
    name = run.__name__.strip("_")
    parser = commands.add_parser(name, help=summary[:1].lower() + summary[1:], description=description)
    parser.set_defaults(run=run)
    return parser
