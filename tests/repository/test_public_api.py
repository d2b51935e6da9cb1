"""The public API of docs/api.md keeps the names and parameters in public_api.txt.

After adding a public name, run `python tests/repository/test_public_api.py` to add it to that list.
"""

import dataclasses
import importlib
import inspect
import itertools
import pkgutil
import re
from collections.abc import Iterator
from inspect import Parameter
from pathlib import Path

ROOT = Path(__file__).parents[2]
STORED = Path(__file__).with_name("public_api.txt")
PREFIXES = {Parameter.POSITIONAL_ONLY: "/", Parameter.VAR_POSITIONAL: "*", Parameter.VAR_KEYWORD: "**"}


def public_names() -> list[str]:
    """Return the names that docs/api.md documents."""
    page = (ROOT / "docs" / "api.md").read_text(encoding="utf-8")
    return sorted(set(re.findall(r"(?:^::: |`)(oasis(?:\.\w+)+)", page, flags=re.MULTILINE)))


def resolve(name: str) -> object:
    """Return the object of a dotted name. An attribute hides a submodule of the same name, as it does for users."""
    parent, _, last = name.rpartition(".")
    owner = resolve(parent) if "." in parent else importlib.import_module(parent)
    if dataclasses.is_dataclass(owner) and last in owner.__dataclass_fields__:
        return None
    return getattr(owner, last) if hasattr(owner, last) else pkgutil.resolve_name(name)


def is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).startswith("oasis.")


def is_record(value: type) -> bool:
    return dataclasses.is_dataclass(value) or issubclass(value, tuple)


def with_members(name: str) -> Iterator[str]:
    """Yield a name and, for a class, its public methods, properties and fields."""
    yield name
    if inspect.isclass(value := resolve(name)):
        members = {member for base in filter(is_ours, value.__mro__) for member in vars(base)}
        members |= set(getattr(value, "__dataclass_fields__", ()))
        yield from (f"{name}.{member}" for member in sorted(members) if member[0] != "_" or member == "__call__")


def parameters(value: object) -> list[str]:
    """Return a function's or class's parameters as words: "x" is required, "x=" optional, and keywords follow "*"."""
    if not (inspect.isroutine(value) or inspect.isclass(value)) or not is_ours(value):
        return []
    if inspect.isclass(value) and not any(map(is_ours, (value.__init__, value.__new__))) and not is_record(value):
        return []  # the constructor is Python's, as for exceptions and protocols
    words = []
    for name, parameter in inspect.signature(value).parameters.items():
        if parameter.kind is Parameter.KEYWORD_ONLY and not any(word[0] == "*" for word in words):
            words.append("*")
        words.append(PREFIXES.get(parameter.kind, "") + name + ("" if parameter.default is Parameter.empty else "="))
    return words


def positional(words: list[str]) -> list[str]:
    return [word.rstrip("=") for word in itertools.takewhile(lambda word: word[0] != "*", words)]


def breaking_changes(name: str, old: list[str]) -> list[str]:
    """Return why a call that fits the `old` parameters could fail today."""
    try:
        new = parameters(resolve(name))
    except (AttributeError, ImportError):
        return ["is gone"]
    changes = [f"lost {word}" for word in old if word not in ("*", *new) and f"{word}=" not in new]
    changes += [f"requires {word}" for word in new if word not in old and word[0] != "*" and word[-1] != "="]
    if positional(new)[: len(positional(old))] != positional(old):
        changes.append(f"no longer starts with {positional(old)}")
    return changes


def read_stored() -> dict[str, list[str]]:
    return {name: words for name, *words in map(str.split, STORED.read_text(encoding="utf-8").splitlines())}


def test_public_names_keep_their_parameters() -> None:
    stored = read_stored()
    assert {name: changes for name, old in stored.items() if (changes := breaking_changes(name, old))} == {}
    assert [name for name in public_names() if name not in stored] == [], f"run {__file__}"


if __name__ == "__main__":
    pinned = read_stored()
    for member in itertools.chain.from_iterable(map(with_members, public_names())):
        if not breaking_changes(member, pinned.get(member, parameters(resolve(member)))):  # never accept a break
            pinned[member] = parameters(resolve(member))
    STORED.write_text("".join(" ".join([name, *pinned[name]]) + "\n" for name in sorted(pinned)), encoding="utf-8")
