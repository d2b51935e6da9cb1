"""Parse a routing given to a profiler: a routing.json, or the fraction of heads per pattern."""

import string
from fractions import Fraction
from pathlib import Path

from oasis.attention.patterns import parse_pattern
from oasis.errors import UserError
from oasis.routing import Pattern, RoutingTable
from oasis.routing.rules import apportion, parse_value

THIRDS = "global=1,frame=1,window-3x5x5=1"
"""As the OASIS paper groups heads; it does not say how many are in each group."""


def patterns_by_shares(text: str, heads: int) -> tuple[Pattern, ...]:
    """Return a pattern for each of `heads` from a text such as `frame` or `global=1,frame=1,window-8x8=2`.

    Numbers are relative; see `apportion` for how they are rounded.
    """
    weights: dict[Pattern, float] = {}
    for item in text.split(","):
        name, _, number = item.partition("=")
        pattern, weight = parse_pattern(name), parse_value(number or "1")
        if pattern in weights or type(weight) not in (int, float) or not 0 < weight < float("inf"):
            raise UserError(
                f"invalid entry {item!r} in routing {text!r}; write PATTERN=SHARE with a positive share, and list "
                "each pattern only once"
            )
        weights[pattern] = weight
    counts = apportion([Fraction(weight) for weight in weights.values()], heads)
    return tuple(pattern for pattern, count in zip(weights, counts, strict=True) for _ in range(count))


def read_or_build_table(text: str, model: str, layers: int, heads: int) -> RoutingTable:
    """Return a routing.json, or a table with the same shares of patterns in every layer of `model`."""
    if text.endswith(".json"):
        return RoutingTable.load(Path(text))
    chosen = patterns_by_shares(text, heads)
    letters = dict(zip(dict.fromkeys(chosen), string.ascii_letters, strict=False))
    return RoutingTable(
        model=model,
        weights_sha256="",
        patterns={letter: pattern for pattern, letter in letters.items()},
        layers=("".join(letters[pattern] for pattern in chosen),) * layers,
    )
