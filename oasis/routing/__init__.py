"""The routing table, which says which head uses which pattern, and the rules that choose one."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, NamedTuple

from oasis.attention.patterns import FRAME as FRAME
from oasis.attention.patterns import Pattern as Pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.core import files
from oasis.core.files import records
from oasis.core.files.records import Field
from oasis.errors import UserError

FORMAT = 1
FORMAT_WITH_PARTS = 2


class Part(NamedTuple):
    """A module with weights of its own, such as a UNet or its ControlNet, and the names of its layers within it."""

    name: str
    model: str
    weights_sha256: str
    layers: tuple[str, ...]

    @classmethod
    def read(cls, entry: Field) -> "Part":
        """Build a part from its entry in routing.json."""
        entries = entry.record(cls._fields)
        name, model, sha256 = (entries[key].text("(?s).*") for key in cls._fields[:3])
        return cls(name, model, sha256, tuple(layer.text("(?s).*") for layer in entries["layers"].items()))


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
        parts: Whose layers these are, in their order. Without parts, layers are known by their numbers alone.

    Raises:
        UserError: If the layers are empty, use an undefined letter, or differ in length although they have no names.
    """

    model: str
    weights_sha256: str
    patterns: Mapping[str, Pattern]
    layers: tuple[str, ...]
    rule: Mapping[str, Any] = field(default_factory=dict)
    probe: Mapping[str, Any] = field(default_factory=dict)
    made_with: Mapping[str, str] = field(default_factory=dict)
    parts: tuple[Part, ...] = ()

    def __post_init__(self) -> None:
        for letter in self.patterns:
            if len(letter) != 1:
                raise UserError(f"a pattern's key must be one letter, got {letter!r}")
        if not self.layers:
            raise UserError("a routing table needs at least one layer")
        for number, letters in enumerate(self.layers):
            if not letters or not (self.parts or len(letters) == len(self.layers[0])):
                raise UserError(
                    f"layer {number} has {len(letters)} heads, but layer 0 has {len(self.layers[0])}; all layers need "
                    "the same number of heads"
                )
            if unknown := sorted(set(letters) - set(self.patterns)):
                raise UserError(
                    f"layer {number} uses the undefined pattern {unknown[0]!r}; the table defines "
                    f"{', '.join(sorted(self.patterns))}"
                )
        self._check_names_and_texts()

    def _check_names_and_texts(self) -> None:
        if self.parts and not len(self.layers) == len(self.layer_names) == len(set(self.layer_names)):
            raise UserError(f"the parts name {len(set(self.layer_names))} layers, but the table has {len(self.layers)}")
        texts = sorted({pattern.text for pattern in self.patterns.values()})
        if len(texts) > 1:
            raise UserError(
                f"the patterns have different numbers of text tokens ({texts[0]} and {texts[1]}); all patterns of a "
                "table need the same"
            )

    @property
    def heads(self) -> int:
        """The number of heads per layer, or the largest if they differ."""
        return max(map(len, self.layers))

    @property
    def layer_names(self) -> list[str]:
        """The full name of every layer; none if the table has no parts."""
        return names_of(self.parts)

    def patterns_of(self, part: Part) -> dict[str, tuple[Pattern, ...]]:
        """Return the patterns of the heads of a part's layers, by their names within it."""
        first = sum(len(other.layers) for other in self.parts[: self.parts.index(part)])
        return {name: self.layer_patterns(layer) for layer, name in enumerate(part.layers, first)}

    def of_part(self, part: Part) -> "RoutingTable":
        """Return the table of one of its parts, which may list only some of its layers."""
        letters = dict(zip(self.layer_names, self.layers, strict=True))
        layers = tuple(letters[name] for name in names_of([part]))
        return replace(self, model=part.model, weights_sha256=part.weights_sha256, layers=layers, parts=(part,))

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
        keys = ((layer, head) for layer, letters in enumerate(self.layers) for head in range(len(letters)))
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
        if list(map(len, self.layers)) != [heads] * layers:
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

    def to_json(self) -> dict[str, Any]:
        """Return the entries of routing.json, which `from_json` reads."""
        entries = {"format": FORMAT, **vars(self)}
        entries["patterns"] = {letter: pattern.to_json() for letter, pattern in self.patterns.items()}
        if entries.pop("parts", None):
            entries |= {"format": FORMAT_WITH_PARTS, "parts": [part._asdict() for part in self.parts]}
        return entries

    def save(self, path: Path) -> None:
        """Write the table as JSON, with one line per pattern and layer.

        Args:
            path: The output file. Its folder is created if needed.
        """
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        files.write_text(path, self.to_text())

    def to_text(self) -> str:
        """Return the text that `save` writes."""
        patterns = [
            f"{json.dumps(letter)}: {json.dumps(pattern.to_json())}" for letter, pattern in self.patterns.items()
        ]
        plain = self.to_json()
        texts = {name: json.dumps(value, ensure_ascii=False, allow_nan=False) for name, value in plain.items()}
        texts |= {"patterns": _by_line("{", patterns, "}"), "layers": _by_line("[", map(json.dumps, self.layers), "]")}
        return "{\n" + ",\n".join(f'  "{name}": {text}' for name, text in texts.items()) + "\n}\n"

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
        return records.parse_file(path, lambda file: cls.from_json(file.value))

    @classmethod
    def from_json(cls, data: Any) -> "RoutingTable":
        """Build a table from parsed JSON; UserError names an invalid field."""
        entries = Field("", data).mapping()
        entries.pop("format", Field("format", None)).require(FORMAT_WITH_PARTS if "parts" in entries else FORMAT)
        return cls.read(Field("", {name: field.value for name, field in entries.items()}))

    @classmethod
    def read(cls, file: Field) -> "RoutingTable":
        """Build a table from the fields of a file, without its `format` entry."""
        entries = file.record(tuple(field.name for field in fields(cls)[:-1]), optional=("parts",))
        arguments: dict[str, Any] = {name: entries[name].text("(?s).*") for name in ("model", "weights_sha256")}
        arguments |= {name: entries[name].mapping() and entries[name].value for name in ("rule", "probe", "made_with")}
        return cls(
            patterns={letter: Pattern.read(pattern) for letter, pattern in entries["patterns"].mapping().items()},
            layers=tuple(letters.text("(?s).*") for letters in entries["layers"].items()),
            parts=tuple(map(Part.read, entries["parts"].items())) if "parts" in entries else (),
            **arguments,
        )


def names_of(parts: Sequence[Part]) -> list[str]:
    """Return the full names of the layers of some parts."""
    return [".".join(filter(None, (part.name, layer))) or part.model for part in parts for layer in part.layers]


def identity_of(parts: Sequence[Part]) -> dict[str, str]:
    """Return the `model` and `weights_sha256` of a table with these parts."""
    hashes = [part.weights_sha256 for part in parts]
    sha256 = hashes[0] if len(parts) == 1 else files.sha256_of_text(" ".join(hashes))
    return {"model": " + ".join(part.model for part in parts), "weights_sha256": sha256}


def _by_line(left: str, items: Iterable[str], right: str) -> str:
    return f"{left}\n    " + ",\n    ".join(items) + f"\n  {right}"


def routing_ratio(table: RoutingTable, grid: Grid) -> float:
    """Return the routed network's self-attention FLOPs as a share of the dense network's, in (0, 1].

    Every head is taken to attend over `grid`. For layers that differ, see `RoutingTable.ratio`.
    """
    pairs = {letter: attended_pairs(pattern, grid) for letter, pattern in table.patterns.items()}
    dense = (grid.tokens + table.text) ** 2 * sum(map(len, table.layers))
    return sum(pairs[letter] * count for letter, count in table.counts().items()) / dense
