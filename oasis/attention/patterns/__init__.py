"""Attention patterns: which keys a query may attend to, and what that costs. This package does not import torch.

The OASIS paper has three patterns: global, frame and window. Its public reviews mention windows of 3x5x5 tokens
(frames, rows, columns). A second-hand summary centres them on the query (`sliding-r1x2x2`); non-overlapping windows are
`window-3x5x5`. Summary keys (`window-8x8+summary`) are our addition; see `oasis.attention.kernels.summary`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, fields, replace
from typing import Any, Literal, Union, get_args

from ...errors import UserError

DEFAULT_SUMMARY = 128
"""The number of summary keys of `+summary` without a size."""
SUMMARY_KINDS = ("frame", "window")
"""The kinds that can have a summary: their queries fall into groups that see the same keys."""
Kind = Literal["global", "frame", "window", "neighbour", "sliding"]
_NUMBERS_OF_KIND = {"window": ("size", (2, 3), 1), "neighbour": ("frames", (1,), 0), "sliding": ("radius", (2, 3), 0)}
"""For each kind with parameters: the field name, the allowed numbers of integers, and their minimum."""
Sides = Union[tuple[int, int], tuple[int, int, int]]
"""A size in tokens: (rows, columns), which spans all frames, or (frames, rows, columns)."""


def _check_integers(name: str, values: Any, counts: tuple[int, ...], minimum: int) -> None:
    valid = isinstance(values, tuple) and len(values) in counts
    if not valid or any(type(value) is not int or value < minimum for value in values):
        allowed = "an integer" if counts == (1,) else f"{' or '.join(map(str, counts))} integers"
        raise UserError(f"pattern field {name!r} must be {allowed} of at least {minimum}, got {values!r}")


@dataclass(frozen=True)
class Pattern:
    """An attention pattern: the set of keys that a query at (t, y, x) attends to.

    `parse_pattern` builds one from a name such as `window-8x8`. Sizes and radii are (rows, columns), which spans all
    frames, or (frames, rows, columns). Windows at the border are smaller, never padded.

    Attributes:
        kind: `global` (all tokens), `frame` (the same frame), `window` (the same non-overlapping window), `neighbour`
            (nearby frames) or `sliding` (a window centred on the query).
        size: The size of a `window`, in tokens.
        shift: Whether to shift a `window` by half its size.
        frames: The largest frame distance of `neighbour`.
        radius: The largest distance along each axis of `sliding`.
        text: The number of prompt tokens before the video tokens, in models with joint attention. They attend to all
            tokens, and all tokens attend to them.
        summary: The number of summary keys, which stand in for all keys outside a `frame` or `window`; 0 drops those
            keys. A grid with no more tokens than this is attended to exactly.

    Raises:
        UserError: If a field is invalid or does not apply to `kind`.
    """

    kind: Kind
    size: Sides | None = None
    shift: bool = False
    frames: int | None = None
    radius: Sides | None = None
    text: int = 0
    summary: int = 0

    def __post_init__(self) -> None:
        if self.kind not in get_args(Kind):
            raise UserError(f"unknown pattern kind {self.kind!r}; choose from {', '.join(get_args(Kind))}")
        needed_field = _NUMBERS_OF_KIND.get(self.kind, ("",))[0]
        for name in ("size", "frames", "radius"):
            value = getattr(self, name)
            if (value is not None) != (name == needed_field):
                state = "needs" if name == needed_field else "does not take"
                raise UserError(f"pattern kind {self.kind!r} {state} {name!r}, got {value!r}")
        if self.shift and self.kind != "window":
            raise UserError(f"pattern kind {self.kind!r} does not take 'shift'; only 'window' does")
        if needed_field:
            numbers = (self.frames,) if needed_field == "frames" else getattr(self, needed_field)
            _check_integers(needed_field, numbers, *_NUMBERS_OF_KIND[self.kind][1:])
        _check_integers("text", (self.text,), (1,), minimum=0)
        _check_integers("summary", (self.summary,), (1,), minimum=0)
        if self.summary and self.kind not in SUMMARY_KINDS:
            raise UserError(f"pattern kind {self.kind!r} cannot have a summary; use {' or '.join(SUMMARY_KINDS)}")

    @property
    def numbers(self) -> tuple[int, ...]:
        """The parameters of the pattern: its size, radius or frame distance."""
        return self.size or self.radius or (() if self.frames is None else (self.frames,))

    @property
    def shifts(self) -> tuple[int, ...]:
        """The offset of a window along each axis, in tokens."""
        return tuple(side // 2 if self.shift else 0 for side in self.size or (0, 0))

    @property
    def name(self) -> str:
        """A short name with the parameters, such as `window-3x5x5`, `sliding-r2x2` or `frame+summary64+text226`."""
        numbers = "x".join(map(str, self.numbers))
        shape = f"-{'r' if self.radius else ''}{numbers}" if numbers else ""
        summary = f"+summary{self.summary}" if self.summary else ""
        text = f"+text{self.text}" if self.text else ""
        return self.kind + shape + ("-shift" if self.shift else "") + summary + text

    def to_json(self) -> dict[str, Any]:
        """Return the fields that are set, as in routing.json."""
        defaults = {field.name: field.default for field in fields(self)}
        values = {name: getattr(self, name) for name in defaults if getattr(self, name) != defaults[name]}
        return {name: list(value) if isinstance(value, tuple) else value for name, value in values.items()}

    @classmethod
    def read(cls, file: Any) -> "Pattern":
        """Parse the output of `to_json`, given as a `records.Field`; UserError names an invalid field."""
        entries = file.record(("kind",), ("size", "shift", "frames", "radius", "text", "summary"))
        if "shift" in entries:
            entries["shift"].boolean()
        arguments: dict[str, Any] = {name: entry.value for name, entry in entries.items()}
        arguments |= {name: tuple(value) for name, value in arguments.items() if isinstance(value, list)}
        return cls(**arguments)


GLOBAL = Pattern(kind="global")
FRAME = Pattern(kind="frame")


def window(rows: int, columns: int, *, frames: int | None = None, shift: bool = False) -> Pattern:
    """Return a window of `rows` x `columns` tokens that spans all frames, or groups of `frames` frames."""
    return Pattern(kind="window", size=(rows, columns) if frames is None else (frames, rows, columns), shift=shift)


def _parse_sides(text: str) -> Any:
    return tuple(map(int, text.split("x")))


def parse_pattern(name: str) -> Pattern:
    """Return the pattern of a name such as `global`, `window-3x5x5-shift`, `frame+summary64` or `frame+text226`."""
    video = name.partition("+")[0]
    suffixes = _SUFFIXES.fullmatch(name.removeprefix(video))
    for expression, build in _PATTERN_PARSERS.items():
        match = re.fullmatch(expression, video)
        if match and suffixes:
            summary = int(suffixes["size"] or DEFAULT_SUMMARY) if suffixes["summary"] else 0
            return replace(build(match), summary=summary, text=int(suffixes["text"] or 0))
    raise UserError(
        f"unknown pattern {name!r}; use global, frame, window-[Tx]AxC[-shift], neighbour-K or sliding-r[Tx]RxS, "
        "optionally followed by +summary[N] and +textL"
    )


_SUFFIXES = re.compile(r"(?P<summary>\+summary(?P<size>[1-9][0-9]*)?)?(?:\+text(?P<text>[1-9][0-9]*))?")
_PATTERN_PARSERS: dict[str, Callable[[re.Match[str]], Pattern]] = {
    "global": lambda _: GLOBAL,
    "frame": lambda _: FRAME,
    r"window-((?:\d+x){1,2}\d+)(-shift)?": lambda m: Pattern(kind="window", size=_parse_sides(m[1]), shift=bool(m[2])),
    r"neighbour-(\d+)": lambda m: Pattern(kind="neighbour", frames=int(m[1])),
    r"sliding-r((?:\d+x){1,2}\d+)": lambda m: Pattern(kind="sliding", radius=_parse_sides(m[1])),
}
