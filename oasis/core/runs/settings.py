"""Compare the settings of a run with those that its folder records."""

import itertools
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from oasis.errors import UserError

VERSIONS = ("oasis", "torch", "dependencies")
"""Settings that change with an update. Such a change counts as one of the code."""
_SHOWN_CHARACTERS = 40


def read_matching(path: Path, folder: Path, settings: Mapping[str, Any], key: str | None = "settings") -> str | None:
    """Check the settings under a `key` of a JSON file. Return the version of the code, or None if a library changed.

    Raises:
        UserError: If the file is invalid, or if `folder` holds a run with other settings.
    """
    try:
        stored = json.loads(path.read_text(encoding="utf-8"))
        differences = _differing_settings(stored[key] if key else stored, json.loads(json.dumps(settings)))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise UserError(
            f"{path} is not a valid settings file ({error!r}); remove the folder or use another one"
        ) from error
    if conflicts := [difference for difference in differences if difference[0] not in VERSIONS]:
        what = "; ".join(_describe_difference(*conflict) for conflict in conflicts)
        raise UserError(
            f"{folder} contains a run with different settings ({what}); remove the folder or use another one"
        )
    return None if differences else stored.get("code")


def _differing_settings(stored: Mapping[str, Any], current: Mapping[str, Any]) -> list[tuple[str, Any, Any]]:
    pairs = [(name, stored.get(name), current.get(name)) for name in {**current, **stored}]
    return [(name, old, new) for name, old, new in pairs if _without_none(old) != _without_none(new)]


def _describe_difference(name: str, old: Any, new: Any) -> str:
    """Name the innermost values that differ, such as `crops > videos > a.mp4`, and show where they do."""
    if isinstance(old, list) and isinstance(new, list) and max(len(repr(old)), len(repr(new))) > _SHOWN_CHARACTERS:
        old, new = ({f"item {number}": item for number, item in enumerate(items, 1)} for items in (old, new))
    if isinstance(old, dict) and isinstance(new, dict) and (differences := _differing_settings(old, new)):
        (key, *values), *others = differences
        return _describe_difference(f"{name} > {key}", *values) + (f", and {len(others)} more" if others else "")
    characters = enumerate(itertools.zip_longest(repr(old), repr(new)))
    shared = next((position for position, (one, other) in characters if one != other), 0)
    return f"{name} {_excerpt(repr(old), shared)}, not {_excerpt(repr(new), shared)}"


def _excerpt(text: str, position: int) -> str:
    start = max(0, min(position - _SHOWN_CHARACTERS // 2, len(text) - _SHOWN_CHARACTERS))
    end = start + _SHOWN_CHARACTERS
    return ("..." if start else "") + text[start:end] + ("..." if end < len(text) else "")


def _without_none(value: Any) -> Any:
    """Drop None values recursively, because their keys may have been added after the run was recorded."""
    if isinstance(value, dict):
        return {name: _without_none(part) for name, part in value.items() if part is not None}
    return [_without_none(part) for part in value] if isinstance(value, list) else value
