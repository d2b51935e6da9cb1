"""Remove secrets and the paths of this machine from text that is stored in files which people share."""

import os
import re
import shlex
from collections.abc import Callable, Sequence

Variable = Callable[[str, str], str]
"""Returns what stands for a secret, given its name and its value."""
HIDDEN_FOLDERS = "..."
"""Stands for the folders above a file outside the working directory."""
_SECRET_NAME = re.compile(
    r"(?i)(?:^|[-_.=])(?:\w*(?:token|secret|passw(?:or)?d|passphrase|apikey)|key|pwd|pass|pat|auth|authorization"
    r"|bearer|cookie|credentials?)$"
)
_SETTING_NAME = re.compile(
    r"(?i)(?:cls|class|pad|[be]os|sep|unk|mask|placeholder)[-_]?token$"
    r"|(?:weights?|state|dict|params?|ckpt|checkpoint|model|input|output|sort)[-_]key$"
)
"""The tokens and keys of networks."""
_PLAIN_VALUE = re.compile(r"|--.*|\$+\{?[A-Z_][A-Z_\d]*\}?|.*\{\w+\}.*|\d{1,3}|\d*\.\d+|(?i:true|false|none)")
"""What is no secret under any name: an option, a variable, a placeholder, a small number or a switch."""
_USER_NAME = re.compile(r"(?i)(?:^|[-_.=])(?:u|user|username|login|account)$")
_USER_AND_PASSWORD = re.compile(r"(?!\d+:\d+$)[^\s:/]+:.+")
_SHAPES = {
    "token": r"\b(?:(?:hf|gh[pousr])_[^\W_]{8,}(?![\w./=-])|(?:github_pat_|glpat-|sk-|xox[abp]-|AKIA|eyJ)[\w.-]{16,})"
    r"|(?<=Bearer )[\w.=+/-]{8,}",
    "login": r"(?<=://)[^/\s@]+(?=@)|(?<![^\s='\"])[\w.-]+:[^/\s@:,=]+(?=@[\w.-]+:)",
    "query": r"://[^\s?]+\?(?P<secret>[^\s'\"]+)",
}
"""Secrets that need no name to be recognised. They are the whole match, or its group."""
_NAMED_IN_TEXT = re.compile(
    r"""(?<![\w.${-])(?=(?:(?P<option>-[\w.-]+)\s+|(?P<key>[\w.-]+)(?:=|["']: *)"""
    r"""|(?P<header>(?i:authorization|cookie|\w+-[\w-]+)): *(?:(?i:bearer|basic|token) )?)"""
    r"""(?:"(?P<double>[^"]*)"|'(?P<single>[^']*)'|(?P<bare>[^\s"';&|,)]+)))"""
)
"""A value within a longer text, such as a shell's command, JSON or a header. Matches may overlap."""
_RANDOM_VALUE = re.compile(r"(?=(?:[A-Za-z]*\d){3})(?=(?:\d*[A-Za-z]){3})[A-Za-z\d]{20,}")
_ASSIGNMENT = re.compile(r"(-{0,2}[A-Za-z_][\w.-]*(?:=[A-Z_][A-Z_\d]*(?==[^=]))?)=(.*)", re.DOTALL)
_ABSOLUTE_PATH = re.compile(r"""(?<![\w./}~$:-])~?/(?:[^\s/'":]+/)+(?=[^\s/'"])|(?<=\w:)/(?:[^\s/'":]+/)+""")
_MIN_SECRET_LENGTH = 6
"""Shorter values of variables are not searched for, because they would match ordinary words and numbers."""


def placeholder(name: str, value: str = "") -> str:
    """Return `${HF_TOKEN}` for the variable HF_TOKEN or the option --hf-token, whatever its value."""
    return "${" + re.sub(r"\W|^(?=\d)", "_", name.rpartition("=")[2].lstrip("-"), flags=re.ASCII).upper() + "}"


def clean_command(command: str | Sequence[str]) -> str:
    """Return a command line as a record may show it, which is never run.

    Secrets and the values of variables become `${NAME}`. Paths become relative to the working directory, or keep
    only their last name if they are outside it. An argument that is itself a command is cleaned in the same way.
    """
    words = []
    for word in hide_secrets(_split(command) if isinstance(command, str) else command):
        name, value = _name_and_value(word)
        is_variable = re.fullmatch(r"(.*=)?[A-Z_][A-Z_\d]*", name) and not _is_command(word)
        if is_variable and not re.fullmatch(r"[\d.,]{0,15}", value):
            value = placeholder(name)
        elif _RANDOM_VALUE.fullmatch(value) and not os.path.lexists(value):
            value = placeholder(name or "secret")
        elif _is_command(word):
            name, value = "", clean_command(word)
        else:
            value = _clean_path(value)
        words.append(f"{name}={value}" if name else value)
    return join(words)


def hide_secrets(words: Sequence[str], variable: Variable = placeholder) -> list[str]:
    """Return the words of a command with a `variable` in place of each secret. Nothing else in them changes."""
    hidden = []
    for previous, word in zip(("", *words), words, strict=False):
        name, value = _name_and_value(word)
        follows_option = previous.startswith("-") and "=" not in previous
        if follows_option and is_secret(previous, word):
            hidden.append(_hidden(previous, word, variable))
        elif is_secret(name, value) and (name.startswith("-") or not (follows_option and _is_command(word))):
            hidden.append(f"{name}={_hidden(name, value, variable)}")
        else:
            hidden.append(without_secrets(word, variable))
    return hidden


def is_secret(name: str, value: str) -> bool:
    """Return whether the value of an option, a variable or a keyword is a password, a token or a login."""
    if _PLAIN_VALUE.fullmatch(value) or _SETTING_NAME.search(name):
        return False
    return bool(_SECRET_NAME.search(name) or (_USER_NAME.search(name) and _USER_AND_PASSWORD.fullmatch(value)))


def without_secrets(text: str, variable: Variable = placeholder) -> str:
    """Return a text with a `variable` in place of each secret of a known shape. Nothing else in it changes."""
    for match in reversed(list(_NAMED_IN_TEXT.finditer(text))):
        start, end = match.span(match.lastgroup or 0)
        name = match["option"] or match["key"] or match["header"]
        if text[start:end] == match[match.lastgroup or 0] and is_secret(name, text[start:end]):
            text = text[:start] + _hidden(name, text[start:end], variable) + text[end:]
    return _without_unnamed_secrets(text, variable)


def clean_text(text: str) -> str:
    """Return a message without what looks like a secret, and with paths as in `clean_command`."""
    for folder in {os.getcwd(), os.path.realpath(os.getcwd())} - {os.sep}:
        text = text.replace(folder + os.sep, "")
    return _ABSOLUTE_PATH.sub(f"{HIDDEN_FOLDERS}/", _without_unnamed_secrets(text, placeholder))


def join(words: Sequence[str]) -> str:
    """Return words as a command line, in which placeholders such as {input} and ${NAME} need no quotes."""
    return " ".join(
        word if re.fullmatch(r"(?:[\w@%+=:,./-]|\$?\{\w+\})+", word) else shlex.quote(word) for word in words
    )


def _split(command: str) -> list[str]:
    try:
        return shlex.split(command)
    except ValueError:  # an unclosed quote
        return command.split()


def _name_and_value(word: str) -> tuple[str, str]:
    """Split an assignment at its last name, as in `mine=TOKEN=abc`. The name is "" for any other word."""
    match = _ASSIGNMENT.fullmatch(word)
    return (match[1], match[2]) if match else ("", word)


def _is_command(word: str) -> bool:
    """Return whether a word has several of its own. A path with spaces has not."""
    value = _name_and_value(word)[1]
    is_path = os.path.lexists(value) or (os.path.isabs(value) and not re.search(r"\s[-{/]", value))
    return not is_path and _split(word) not in ([word], []) and re.search(r"\s", word) is not None


def _secret_variables() -> dict[str, str]:
    """Return the names of this process's secret variables, by their values."""
    secrets = ((value, name) for name, value in os.environ.items() if name != "PWD" and is_secret(name, value))
    return {value: name for value, name in secrets if len(value) >= _MIN_SECRET_LENGTH}


def _hidden(name: str, value: str, variable: Variable) -> str:
    """Return the variable of a secret. That of a login is not USER, which every shell sets."""
    return variable(_secret_variables().get(value, "login" if _USER_NAME.search(name) else name), value)


def _without_unnamed_secrets(text: str, variable: Variable) -> str:
    for value, name in _secret_variables().items():
        text = text.replace(value, variable(name, value)) if value in text else text
    for name, shape in () if os.path.lexists(text) else _SHAPES.items():
        for match in reversed(list(re.finditer(shape, text))):
            start, end = match.span(match.lastgroup or 0)
            if not _PLAIN_VALUE.fullmatch(text[start:end]):
                text = text[:start] + variable(name, text[start:end]) + text[end:]
    return text


def _clean_path(value: str) -> str:
    if not os.path.isabs(value) or os.pathsep + os.sep in value or f",{os.sep}" in value:
        return clean_text(value)
    relative = os.path.relpath(value)
    is_outside = relative.partition(os.sep)[0] == os.pardir or os.getcwd() == os.sep
    return f"{HIDDEN_FOLDERS}/{os.path.basename(os.path.normpath(value))}" if is_outside else relative
