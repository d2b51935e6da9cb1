"""Attention patterns (which keys a query attends to) and the routing table (which head uses which pattern).

The OASIS paper has three patterns: global, frame and window. Its public reviews mention windows of 3x5x5 tokens
(frames, rows, columns). A second-hand summary centres them on the query (`sliding-r1x2x2`); non-overlapping windows are
`window-3x5x5`. Summary keys (`window-8x8+summary`) are our addition; see `oasis.model.attention.summary`.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Literal, get_args

from oasis import files
from oasis.errors import UserError
from oasis.files import records
from oasis.files.records import Field

FORMAT = 1
DEFAULT_SUMMARY = 128
"""The number of summary keys of `+summary` without a size."""
SUMMARY_KINDS = ("frame", "window")
"""The kinds that can have a summary: their queries fall into groups that see the same keys."""
Kind = Literal["global", "frame", "window", "neighbour", "sliding"]
_NUMBERS_OF_KIND = {"window": ("size", (2, 3), 1), "neighbour": ("frames", (1,), 0), "sliding": ("radius", (2, 3), 0)}
"""For each kind with parameters: the field name, the allowed numbers of integers, and their minimum."""
Sides = tuple[int, int] | tuple[int, int, int]
"""A size in tokens: (rows, columns), which spans all frames, or (frames, rows, columns)."""


def _check_integers(name: str, values: Any, counts: tuple[int, ...], minimum: int) -> None:
    valid = isinstance(values, tuple) and len(values) in counts
    if not valid or any(type(value) is not int or value < minimum for value in values):
        allowed = "an integer" if counts == (1,) else f"{' or '.join(map(str, counts))} integers"
        raise UserError(f"pattern field {name!r} must be {allowed} of at least {minimum}, got {values!r}")


@dataclass(frozen=True, kw_only=True)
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
    def read(cls, file: Field) -> "Pattern":
        """Parse the output of `to_json`; UserError names an invalid field."""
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


@dataclass(frozen=True, kw_only=True)
class RoutingTable:
    """One attention pattern per head of a model, as stored in routing.json.

    Attributes:
        model: The name of the profiled model.
        weights_sha256: The hash of the profiled weights.
        patterns: The patterns, keyed by a single letter.
        layers: One string per layer, with one letter of `patterns` per head, in checkpoint order.
        rule: The rule that chose the patterns, with its parameters and the resulting FLOPs ratio.
        probe: The clips, token grid and statistic that the decision was based on.
        made_with: The versions of the software.

    Raises:
        UserError: If the layers are empty, differ in length, or use an undefined letter.
    """

    model: str
    weights_sha256: str
    patterns: Mapping[str, Pattern]
    layers: tuple[str, ...]
    rule: Mapping[str, Any] = field(default_factory=dict)
    probe: Mapping[str, Any] = field(default_factory=dict)
    made_with: Mapping[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for letter in self.patterns:
            if len(letter) != 1:
                raise UserError(f"a pattern's key must be one letter, got {letter!r}")
        if not self.layers:
            raise UserError("a routing table needs at least one layer")
        for number, letters in enumerate(self.layers):
            if len(letters) != len(self.layers[0]) or not letters:
                raise UserError(
                    f"layer {number} has {len(letters)} heads, but layer 0 has {len(self.layers[0])}; all layers need "
                    "the same number of heads"
                )
            if unknown := sorted(set(letters) - set(self.patterns)):
                raise UserError(
                    f"layer {number} uses the undefined pattern {unknown[0]!r}; the table defines "
                    f"{', '.join(sorted(self.patterns))}"
                )
        texts = sorted({pattern.text for pattern in self.patterns.values()})
        if len(texts) > 1:
            raise UserError(
                f"the patterns have different numbers of text tokens ({texts[0]} and {texts[1]}); all patterns of a "
                "table need the same"
            )

    @property
    def heads(self) -> int:
        """The number of heads per layer."""
        return len(self.layers[0])

    @property
    def text(self) -> int:
        """The number of text tokens before the video tokens."""
        return next(iter(self.patterns.values())).text

    def layer_patterns(self, layer: int) -> tuple[Pattern, ...]:
        """Return the pattern of every head of `layer`, in checkpoint order."""
        return tuple(self.patterns[letter] for letter in self.layers[layer])

    @property
    def pattern_by_head(self) -> dict[tuple[int, int], Pattern]:
        """The pattern of every head, by (layer, head)."""
        keys = ((layer, head) for layer in range(len(self.layers)) for head in range(self.heads))
        return {(layer, head): self.patterns[self.layers[layer][head]] for layer, head in keys}

    def check(self, model: str, layers: int, heads: int) -> None:
        """Check that the table fits a model whose self-attention has no text tokens.

        Args:
            model: The model's name, for the error message.
            layers: Its number of layers.
            heads: Its number of heads per layer.

        Raises:
            UserError: If the sizes differ, or the table has text tokens.
        """
        if (len(self.layers), self.heads) != (layers, heads):
            raise UserError(
                f"the routing table has {len(self.layers)} layers of {self.heads} heads, but {model} has {layers} "
                f"layers of {heads} heads; use a table that was profiled for this model"
            )
        if self.text:
            raise UserError(
                f"the routing table has {self.text} text tokens, but the self-attention of {model} has none; use a "
                "table that was profiled for this model"
            )

    def counts(self) -> dict[str, int]:
        """Return how many heads use each pattern, by letter."""
        joined = "".join(self.layers)
        return {letter: joined.count(letter) for letter in self.patterns}

    @property
    def spread(self) -> str:
        """How many heads have each pattern, such as "G=12,F=20,W=32"."""
        return ",".join(f"{letter}={count}" for letter, count in self.counts().items())

    @property
    def ratio(self) -> float:
        """Self-attention FLOPs as a share of dense, as recorded with the rule."""
        return float(self.rule["attention_flops_ratio"])

    def save(self, path: Path) -> None:
        """Write the table as JSON, with one line per pattern and layer.

        Args:
            path: The output file. Its folder is created if needed.
        """
        patterns = [
            f"{json.dumps(letter)}: {json.dumps(pattern.to_json())}" for letter, pattern in self.patterns.items()
        ]
        plain = {"format": FORMAT, **vars(self), "patterns": None}
        texts = {name: json.dumps(value, ensure_ascii=False, allow_nan=False) for name, value in plain.items()}
        texts |= {"patterns": _by_line("{", patterns, "}"), "layers": _by_line("[", map(json.dumps, self.layers), "]")}
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        files.write_text(path, "{\n" + ",\n".join(f'  "{name}": {text}' for name, text in texts.items()) + "\n}\n")

    @classmethod
    def load(cls, path: Path) -> "RoutingTable":
        """Read a routing table.

        Args:
            path: A routing.json.

        Returns:
            The table.

        Raises:
            UserError: If the file is invalid. The message names the field.
        """
        return records.parse_file(path, cls.read, FORMAT)

    @classmethod
    def from_json(cls, data: Any) -> "RoutingTable":
        """Build a table from parsed JSON; UserError names an invalid field."""
        entries = Field("", data).mapping()
        entries.pop("format", Field("format", None)).require(FORMAT)
        return cls.read(Field("", {name: field.value for name, field in entries.items()}))

    @classmethod
    def read(cls, file: Field) -> "RoutingTable":
        """Build a table from the fields of a file, without its `format` entry."""
        entries = file.record(tuple(field.name for field in fields(cls)))
        arguments: dict[str, Any] = {name: entries[name].text("(?s).*") for name in ("model", "weights_sha256")}
        arguments |= {name: entries[name].mapping() and entries[name].value for name in ("rule", "probe", "made_with")}
        return cls(
            patterns={letter: Pattern.read(pattern) for letter, pattern in entries["patterns"].mapping().items()},
            layers=tuple(letters.text("(?s).*") for letters in entries["layers"].items()),
            **arguments,
        )


def _by_line(left: str, items: Iterable[str], right: str) -> str:
    return f"{left}\n    " + ",\n    ".join(items) + f"\n  {right}"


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
