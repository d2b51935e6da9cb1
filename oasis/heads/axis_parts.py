"""Represent a tensor axis as parts of the axes of a clip, which a model may split, merge and concatenate."""

import itertools
import math
from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple, TypeAlias

Order: TypeAlias = Literal["row", "raster", "sorted"]
"""The order of a token sequence: along one axis of a clip (`row`), along several (`raster`), or rearranged, for
example into windows (`sorted`).
"""
Role: TypeAlias = Literal["", "t", "h", "w", "channels", "other input"]
"""The meaning of an axis, as inferred from a convolution, a linear layer or the arguments of a forward pass."""
SIDES = ("t", "h", "w")
PICKED = (0, 0)
"""The `key` of tokens that were gathered by index."""


class Part(NamedTuple):
    """An axis of a clip, or a part of one.

    `key` is what parts sort by: the index of the clip, of the axis, and of the half in each split. A negative clip
    index marks a tensor of which only the token order is known. `pieces` are the sequences concatenated into it.
    """

    key: tuple[int, ...]
    length: int
    role: Role = ""
    pieces: tuple[tuple["Part", ...], ...] = ()

    @property
    def is_of_clip(self) -> bool:
        """Whether it is known to be frames, rows or columns, or another axis of a clip that a forward got."""
        return self.key[0] >= 0 and self.role != "channels"


Axis: TypeAlias = tuple[Part, ...] | None
"""What was merged into an axis, in order; None if that is not known."""


def length_of(parts: Sequence[Part]) -> int:
    """Return the length of an axis."""
    return math.prod(part.length for part in parts)


def pieces_of(parts: tuple[Part, ...]) -> tuple[tuple[Part, ...], ...]:
    """Return the sequences that were joined in an axis; itself if none were."""
    return parts[0].pieces if len(parts) == 1 and parts[0].pieces else (parts,)


def certainty(axis: Axis) -> int:
    """Rank how much is known about an axis. When two axes are broadcast together, the higher rank wins."""
    if axis is None:
        return 0
    pieces = pieces_of(axis)
    if any(part.is_of_clip for piece in pieces for part in piece):
        return 6 if len(pieces) == 1 else 5
    if any(len(piece) > 1 for piece in pieces):
        return 4
    return 3 if len(pieces) > 1 else 1 + any(part.role for part in axis)


def order_of(axis: Axis) -> Order | None:
    """Return the order of the tokens of an axis, None if it is not known; of joined ones, whether any are sorted."""
    if not axis:
        return None
    if len(pieces := pieces_of(axis)) > 1:
        return "sorted" if _are_any_sorted(pieces) else None
    if len(axis) == 1 and axis[0].key[0] < 0:
        return None
    if _is_sorted(axis):
        return "sorted"
    if any(part.key[0] < 0 for part in axis):
        return None
    return "raster" if len(list(runs_of(axis))) > 1 else "row"


def _is_sorted(parts: Sequence[Part]) -> bool:
    """Return whether the tokens of a sequence are out of raster order."""
    runs = [[part.key for part in run] for run in runs_of(parts)]
    roles = [part.role for part in parts if part.role in SIDES]
    picked = any(part.key[0] == PICKED[0] for part in parts)
    apart = len({run[0][:2] for run in runs}) < len(runs)  # other axes lie between the parts of one
    frames_inside = "t" in roles and roles[0] != "t"
    swapped = any(run != sorted(run) for run in runs)
    return picked or apart or frames_inside or swapped


def _are_any_sorted(pieces: Sequence[tuple[Part, ...]]) -> bool:
    """Return whether concatenated sequences were reordered; text tokens gathered next to a whole grid are ignored."""
    with_sides = [piece for piece in pieces if len(piece) > 1]
    return any(order_of(piece) == "sorted" for piece in with_sides or pieces)


def runs_of(parts: Sequence[Part]) -> Iterator[list[Part]]:
    """Yield runs of adjacent parts that were split from one axis."""
    return ([*run] for _, run in itertools.groupby(parts, key=lambda part: part.key[:2]))


def regroup(axes: Sequence[tuple[Part, ...]], after: Sequence[int]) -> tuple[Axis, ...]:
    """Return the axes after a reshape, which merges and splits parts; None from the first length that does not fit."""
    remaining = [part for axis in axes for part in axis if part.length > 1]
    result: list[Axis] = []
    for length in after:
        parts: list[Part] = []
        while length > 1 and remaining:
            part = remaining.pop(0)
            if length % part.length and part.length % length:
                return *result, *((None,) * (len(after) - len(result)))
            if length % part.length:
                remaining.insert(0, Part((*part.key, 1), part.length // length, part.role))
                part = Part((*part.key, 0), length, part.role)
            parts.append(part)
            length //= part.length
        result.append(_merge_halves(parts))
    return tuple(result)


def _merge_halves(parts: Sequence[Part]) -> tuple[Part, ...]:
    """Merge the two halves of a split again, and merge channels into the rows or columns that they upsample.

    Splits of unknown axes stay, because they reveal the grid of a model that receives flat tokens.
    """
    if len(parts) == 2 and parts[0].role in ("h", "w") and parts[1].role == "channels":
        return (parts[0]._replace(length=length_of(parts)),)
    merged: list[Part] = []
    for part in parts:
        while merged and _are_halves(merged[-1], part):
            part = Part(part.key[:-1], merged.pop().length * part.length, part.role)
        merged.append(part)
    return tuple(merged)


def _are_halves(first: Part, second: Part) -> bool:
    whole = second.key[:-1]
    return whole[0] > 0 and len(whole) > 1 and (first.key, second.key) == ((*whole, 0), (*whole, 1))


def join(axes: Sequence[tuple[Part, ...]], key: tuple[int, ...]) -> tuple[Part, ...]:
    """Return the concatenation of some axes; concatenated frames remain frames."""
    pieces = tuple(piece for axis in axes for piece in pieces_of(axis) if length_of(piece))
    if len(pieces) < 2:
        return pieces[0] if pieces else ()
    length = sum(map(length_of, pieces))
    if all(len(piece) < 2 for piece in pieces):
        for part in itertools.chain(*pieces):
            if part.is_of_clip or part.role == "channels":
                return (part._replace(length=length),)
    return (Part(key, length, pieces=pieces),)


def slice_axis(parts: tuple[Part, ...], start: int, stop: int, key: tuple[int, ...]) -> tuple[Part, ...]:
    """Return a slice of an axis; `key` is used for a slice that is neither whole sequences nor whole frames."""
    if stop - start == length_of(parts):
        return parts
    if len(pieces := pieces_of(parts)) > 1:
        slices, offset = [], 0
        for piece in pieces:
            first, last = max(start - offset, 0), min(stop - offset, length_of(piece))
            if first < last:
                slices.append(slice_axis(piece, first, last, key))
            offset += length_of(piece)
        return join(slices, key)
    frame = length_of(parts[1:])
    if not parts or start % frame or stop % frame or parts[0].pieces:
        return (Part(key, stop - start),)
    count = (stop - start) // frame
    return parts[1:] if count == 1 else (parts[0]._replace(length=count), *parts[1:])
