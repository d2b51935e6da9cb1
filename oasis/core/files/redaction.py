"""Remove secrets and the paths of this machine from text that is stored in files which people share."""

import os
import re
import shlex
from collections.abc import Sequence

HIDDEN_FOLDERS = "..."
"""Stands for the folders above a file outside the working directory."""
_SECRET_NAME = re.compile(
    r"(?i)(?:^|[-_.=])(?:\w*(?:token|secret|passw(?:or)?d|passphrase|apikey)|(?<!weights[-_])(?<!state[-_])key"
    r"|pwd|pass|pat|auth\w*|bearer|cookie|credentials?|licen[cs]e)$"
)
_SECRET_VALUE = re.compile(r"\b(?:hf_|gh[pousr]_|github_pat_|glpat-|sk-|xox[abp]-|AKIA|eyJ)[\w.-]{8,}")
_RANDOM_VALUE = re.compile(r"(?=(?:[A-Za-z]*\d){3})(?=(?:\d*[A-Za-z]){3})[A-Za-z\d]{20,}")
_LOGIN = re.compile(r"(?<=://)[^/\s@]+(?=@)")
_QUERY = re.compile(r"(://[^\s?]+\?)\S+")
_HEADER = re.compile(r"(?i)\b(bearer |authorization: (?:basic |token )?(?!bearer))\S+")
_ASSIGNMENT = re.compile(r"(-{0,2}[A-Za-z_][\w.-]*(?:=[A-Z_][A-Z_\d]*(?==[^=]))?)=(.*)", re.DOTALL)
_ABSOLUTE_PATH = re.compile(r"""(?<![\w./}~$:-])~?/(?:[^\s/'":]+/)+(?=[^\s/'"])|(?<=\w:)/(?:[^\s/'":]+/)+""")
_MIN_SECRET_LENGTH = 6
"""Shorter values of variables are not searched for, because they would match ordinary words and numbers."""


def clean_command(command: str | Sequence[str]) -> str:
    """Return a command line as it may be stored.

    Secrets and the values of variables become `${NAME}`. Paths become relative to the working directory, or keep
    only their last name if they are outside it. An argument that is itself a command is cleaned in the same way.
    """
    words = []
    for word in hide_secrets(_split(command) if isinstance(command, str) else command):
        name, value = _name_and_value(word)
        is_variable = re.fullmatch(r"(.*=)?[A-Z_][A-Z_\d]*", name) and not _is_command(word)
        if is_variable and not re.fullmatch(r"[\d.,]{0,15}", value):
            value = placeholder(name)
        elif _is_command(word):
            name, value = "", clean_command(word)
        else:
            value = _clean_path(value)
        words.append(f"{name}={value}" if name else value)
    return join(words)


def hide_secrets(words: Sequence[str]) -> list[str]:
    """Return the words of a command with `${NAME}` in place of each secret."""
    hidden = []
    for previous, word in zip(("", *words), words, strict=False):
        name, value = _name_and_value(word)
        if previous.startswith("-") and "=" not in previous and _is_secret(previous, word):
            hidden.append(_placeholder_for(word, previous))
        elif name and _is_secret(name, value) and "{input" not in value:
            hidden.append(f"{name}={_placeholder_for(value, name)}")
        elif _is_command(word):
            hidden.append(join(hide_secrets(_split(_without_secret_values(word)))))
        else:
            hidden.append(_without_secret_values(word))
    return hidden


def clean_text(text: str) -> str:
    """Return a message without what looks like a secret, and with paths as in `clean_command`."""
    for folder in {os.getcwd(), os.path.realpath(os.getcwd())} - {os.sep}:
        text = text.replace(folder + os.sep, "")
    return _ABSOLUTE_PATH.sub(f"{HIDDEN_FOLDERS}/", _without_secret_values(text))


def join(words: Sequence[str]) -> str:
    """Return words as a command line, in which placeholders such as {input} and ${NAME} need no quotes."""
    return " ".join(
        word if re.fullmatch(r"(?:[\w@%+=:,./-]|\$?\{\w+\})+", word) else shlex.quote(word) for word in words
    )


def placeholder(name: str) -> str:
    """Return `${HF_TOKEN}` for the variable HF_TOKEN or the option --hf-token."""
    return "${" + re.sub(r"\W", "_", name.rpartition("=")[2].lstrip("-")).upper() + "}"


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


def _is_secret(name: str, value: str) -> bool:
    is_plain = value.startswith(("--", "$")) or value in ("", "0", "1", "true", "false", "True", "False")
    return _SECRET_NAME.search(name) is not None and not is_plain


def _secret_variables() -> dict[str, str]:
    """Return the names of this process's secret variables, by their values."""
    secrets = ((value, name) for name, value in os.environ.items() if name != "PWD" and _is_secret(name, value))
    return {value: name for value, name in secrets if len(value) >= _MIN_SECRET_LENGTH}


def _placeholder_for(value: str, name: str) -> str:
    return placeholder(_secret_variables().get(value, name))


def _without_secret_values(text: str) -> str:
    for value, name in _secret_variables().items():
        text = text.replace(value, placeholder(name))
    if os.path.lexists(text):
        return text
    name, value = _name_and_value(text)
    if _RANDOM_VALUE.fullmatch(value):
        return text.removesuffix(value) + placeholder(name or "secret")
    text = _LOGIN.sub(placeholder("login"), _SECRET_VALUE.sub(placeholder("token"), text))
    return _HEADER.sub(rf"\1{placeholder('token')}", _QUERY.sub(rf"\1{placeholder('query')}", text))


def _clean_path(value: str) -> str:
    if not os.path.isabs(value) or os.pathsep + os.sep in value or f",{os.sep}" in value:
        return clean_text(value)
    relative = os.path.relpath(value)
    is_outside = relative.partition(os.sep)[0] == os.pardir or os.getcwd() == os.sep
    return f"{HIDDEN_FOLDERS}/{os.path.basename(os.path.normpath(value))}" if is_outside else relative
