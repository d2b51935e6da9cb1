"""Benchmark conditions stored in a score file's fingerprint: dataset coverage and provenance."""

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, fields
from typing import Any, Self

from oasis.errors import UserError

FIELD = "bench"
FORMAT = 2
FIRST_FRAMES = "first {} frames"
"""How the `part` of clips starts that --limit has shortened."""
_READERS: dict[object, Callable[[Any], Any]] = {
    str: str,
    float | None: lambda number: None if number is None else float(number),
    tuple[str, ...]: lambda texts: tuple(map(str, texts)),
}
"""What converts a stored value, by the type of its field."""


@dataclass(frozen=True, kw_only=True)
class Conditions:
    """The conditions of one method's scores on one dataset; files not written by `oasis bench` have the defaults.

    Attributes:
        title: The title of a dataset that has no card.
        weights: The hash of the model's weights, if the benchmark loaded any.
        original_weights: For a reduced model, that of the weights from which it was made.
        part: An addition to the title if the clips are incomplete, such as "first 10 frames".
        warnings: Sentences that cast doubt on a score, with which a caption starts.
        caveats: Other sentences that must accompany the numbers.
        protocol: The chunks, tiles, precision and seed of a model that the benchmark ran.
        seconds: Seconds per frame from file to file; None for finished outputs and for samples.
        computed: The share of the pixels that key frames left to the network; None without key frames.
        material: A hash of the clips, with which `oasis bench` recognises its cached rows.
        made_by: A hash of the method and metrics, for the same purpose.
    """

    title: str = ""
    weights: str = ""
    original_weights: str = ""
    part: str = ""
    warnings: tuple[str, ...] = ()
    caveats: tuple[str, ...] = ()
    protocol: str = ""
    seconds: float | None = None
    computed: float | None = None
    material: str = ""
    made_by: str = ""

    @classmethod
    def of_fingerprint(cls, fingerprint: Mapping[str, Any], file: object) -> Self:
        """Read the conditions from a file's fingerprint; raise `UserError` if they are malformed."""
        stated = fingerprint.get(FIELD, {})
        try:
            readers = {known.name: _READERS[known.type] for known in fields(cls)}
            return cls(**{name: readers[name](value) for name, value in stated.items() if name in readers})
        except (AttributeError, TypeError, ValueError) as error:
            allowed = ", ".join(known.name for known in fields(cls))
            raise UserError(
                f"{file}: the fingerprint's {FIELD} is {stated!r}, but must be a mapping with the keys {allowed}"
            ) from error

    def added_to(self, fingerprint: Mapping[str, Any]) -> dict[str, Any]:
        """Return a fingerprint that states these conditions."""
        return {**fingerprint, FIELD: {"format": FORMAT, **asdict(self)}}
