"""The `--align` policy: the differences between two clips that the user allows. It is stored with every score."""

import itertools
import re
from dataclasses import dataclass, fields, replace
from typing import Any

from oasis.errors import UserError

GRAMMAR = (
    "none, or any of these separated by ';': common  resize[:width=,height=]  crop:left=,top=,width=,height=  "
    "shift:x=,y=  frames:start=,count=  matrix:output=,reference= (601, 709 or 2020)  as-is  unregistered"
)


@dataclass(frozen=True, kw_only=True)
class ClipSize:
    """The number of frames of a clip, and their size in pixels."""

    frames: int
    height: int
    width: int


@dataclass(frozen=True, kw_only=True)
class Resize:
    """Resample the output, which was resized as a whole, to this size first, by default to that of the reference."""

    width: int | None = None
    height: int | None = None


@dataclass(frozen=True, kw_only=True)
class Crop:
    """The output shows this region of the reference, by default as large as the output."""

    left: int = 0
    top: int = 0
    width: int | None = None
    height: int | None = None


@dataclass(frozen=True, kw_only=True)
class Shift:
    """Output pixel (i, j) shows reference pixel (i + x, j + y) of the crop; the common part is compared."""

    x: int = 0
    y: int = 0


@dataclass(frozen=True, kw_only=True)
class Frames:
    """Output frame i shows reference frame i + start; `count` such pairs are compared, from the first on.

    Without `count`, every output frame from the first pair on must have a partner.
    """

    start: int = 0
    count: int | None = None


@dataclass(frozen=True, kw_only=True)
class Matrix:
    """The colour matrices of untagged videos, by the number of the ITU-R recommendation: 601, 709 or 2020."""

    output: int | None = None
    reference: int | None = None

    def __bool__(self) -> bool:
        return self != Matrix()


Part = Resize | Crop | Shift | Frames | Matrix
_PARTS: dict[str, type[Part]] = {"resize": Resize, "crop": Crop, "shift": Shift, "frames": Frames, "matrix": Matrix}
MATRICES = {601: 6, 709: 1, 2020: 9}
"""Codes of H.273 by the number of the ITU-R recommendation."""
_SWITCHES = {"common": "common", "as-is": "as_is", "unregistered": "unregistered"}
_MINIMA = {"width": 1, "height": 1, "count": 1, "left": 0, "top": 0}


@dataclass(frozen=True, kw_only=True)
class Fit:
    """The parts of two clips that are compared: frames in pairs, rows and columns.

    `output_region` is the region of an output frame, and `reference_region` the region of a reference frame. If the
    reference is not used, `reference_region` is None and `reference_frames` is empty.
    """

    resize: ClipSize | None
    output_region: tuple[slice, slice]
    reference_region: tuple[slice, slice] | None
    output_frames: range
    reference_frames: range

    def __str__(self) -> str:
        """Say which part of the reference is compared, "none" if it is not used."""
        if self.reference_region is None:
            return "none"
        parts = zip(("rows", "columns", "frames"), self._reference_spans(), strict=True)
        return ", ".join(f"{name} {start} to {stop - 1}" for name, (start, stop) in parts)

    def _reference_spans(self) -> list[tuple[int, int]]:
        rows, columns = self.reference_region or (slice(0, 0), slice(0, 0))
        frames = self.reference_frames
        return [(rows.start, rows.stop), (columns.start, columns.stop), (frames.start, frames.stop)]

    def within(self, other: "Fit") -> "Fit":
        """Return the intersection with another fit on the same reference. Raises UserError if it is empty."""
        spans = zip(self._reference_spans(), other._reference_spans(), strict=True)
        both = [(max(one[0], two[0]), min(one[1], two[1])) for one, two in spans]
        if any(start >= stop for start, stop in both):
            raise UserError(
                f"the outputs share no region of the reference: this one covers {self}, another covers {other}"
            )
        starts = (self.output_region[0].start, self.output_region[1].start, self.output_frames.start)
        moved = [start - origin for start, (origin, _) in zip(starts, self._reference_spans(), strict=True)]
        rows, columns, frames = ((start + by, stop + by) for (start, stop), by in zip(both, moved, strict=True))
        return replace(
            self,
            reference_region=(slice(*both[0]), slice(*both[1])),
            output_region=(slice(*rows), slice(*columns)),
            reference_frames=range(*both[2]),
            output_frames=range(*frames),
        )

    @property
    def height(self) -> int:
        """The number of compared rows."""
        return self.output_region[0].stop - self.output_region[0].start

    @property
    def width(self) -> int:
        """The number of compared columns."""
        return self.output_region[1].stop - self.output_region[1].start


@dataclass(frozen=True, kw_only=True)
class Policy:
    """All allowed differences; none by default.

    `check.check_alignment` replaces `common` by the crop, shift and frames that a pair of clips needs. `as_is` accepts
    any colour, shift, drift, scatter and temporal offset if sizes and frame counts match. `unregistered` allows only
    no-reference metrics. `str` gives the canonical text for `parse_policy`. Raises UserError for sides and counts below
    1, negative crop offsets, unknown matrices, and `unregistered` with any part but `matrix`.
    """

    resize: Resize | None = None
    crop: Crop | None = None
    shift: Shift | None = None
    frames: Frames | None = None
    matrix: Matrix = Matrix()
    common: bool = False
    as_is: bool = False
    unregistered: bool = False

    def __post_init__(self) -> None:
        for number in (self.matrix.output, self.matrix.reference):
            if number not in (None, *MATRICES):
                choices = ", ".join(map(str, MATRICES))
                raise UserError(f"--align {self}: the matrix is {number}; choose one of {choices}")
        parts = [part for name in _PARTS if name != "matrix" and (part := getattr(self, name))]
        if self.unregistered and (parts or self.as_is or self.common):
            raise UserError(f"--align {self}: unregistered uses no reference, so it can be combined only with matrix")
        for part, (field, minimum) in itertools.product(parts, _MINIMA.items()):
            value = getattr(part, field, None)
            if value is not None and value < minimum:
                raise UserError(f"--align {self}: {field} is {value}; it must be at least {minimum}")

    def __str__(self) -> str:
        """Return the policy as `parse_policy` reads it, "none" if nothing is allowed."""
        stated = [_part_text(name, part) for name in _PARTS if (part := getattr(self, name))]
        stated += [word for word, name in _SWITCHES.items() if getattr(self, name)]
        return ";".join(stated) or "none"

    def fit(self, output: ClipSize, reference: ClipSize) -> Fit:
        """Return the compared parts of clips of these sizes. Raises ValueError if the policy does not make them fit."""
        if self.unregistered:
            whole, frames = (slice(0, output.height), slice(0, output.width)), range(output.frames)
            return Fit(
                resize=None, output_region=whole, reference_region=None, output_frames=frames, reference_frames=range(0)
            )
        resized = output
        if size := self.resize:
            resized = replace(output, width=size.width or reference.width, height=size.height or reference.height)
        crop, width, height = self._cropped(output, resized, reference)
        x, y = (self.shift.x, self.shift.y) if self.shift else (0, 0)
        rows = _overlap(resized.height, crop.top, height, y)
        columns = _overlap(resized.width, crop.left, width, x)
        if any(span.start >= span.stop for span, _ in (rows, columns)):
            raise UserError(f"--align {self}: nothing overlaps after the shift")
        output_frames, reference_frames = _paired_frames(self.frames, output.frames, reference.frames)
        return Fit(
            resize=resized if self.resize else None,
            output_region=(rows[0], columns[0]),
            reference_region=(rows[1], columns[1]),
            output_frames=output_frames,
            reference_frames=reference_frames,
        )

    def _cropped(self, output: ClipSize, resized: ClipSize, reference: ClipSize) -> tuple[Crop, int, int]:
        """Return the part of the reference that the output shows, with its width and height.

        Raises ValueError if it reaches beyond the reference, or, without a shift, is not as large as the `resized`
        output.
        """
        crop = self.crop or Crop(width=reference.width, height=reference.height)
        width, height = crop.width or resized.width, crop.height or resized.height
        if crop.left + width > reference.width or crop.top + height > reference.height:
            raise UserError(
                f"--align {self}: the crop extends to column {crop.left + width} and row {crop.top + height}, but the "
                f"reference is only {_size_text(reference)} pixels"
            )
        if self.shift is None and (width, height) != (resized.width, resized.height):
            resize_text = f", resized to {_size_text(resized)}" if self.resize else ""
            part = f" and the crop is {width}x{height}" if self.crop else ""
            raise UserError(
                f"the output is {_size_text(output)}{resize_text}, but the reference is {_size_text(reference)}{part}"
            )
        return crop, width, height


NONE = Policy()


def parse_policy(text: str) -> Policy:
    """Parse a policy such as "crop:left=0,width=1264;as-is". Raises UserError if it is invalid."""
    if text.strip() == "none":
        return NONE
    parts: dict[str, Any] = {}
    for part in text.split(";"):
        name, _, rest = part.strip().partition(":")
        if name in parts or _SWITCHES.get(name) in parts:
            raise UserError(f"--align {text}: {name} is given twice")
        if name in _SWITCHES and not rest:
            parts[_SWITCHES[name]] = True
        elif name in _PARTS and (rest or part.strip() == "resize"):
            parts[name] = _parse_part(text, name, rest)
        else:
            raise UserError(f"--align {text}: cannot parse {part!r}; expected {GRAMMAR}")
    return Policy(**parts)


def _parse_part(text: str, name: str, rest: str) -> Part:
    kind = _PARTS[name]
    field_names = [field.name for field in fields(kind)]
    numbers: dict[str, int] = {}
    for pair in rest.split(",") if rest else ():
        key, _, value = (word.strip() for word in pair.partition("="))
        if key not in field_names or key in numbers or not re.fullmatch(r"-?[0-9]+", value):
            raise UserError(f"--align {text}: cannot parse {pair!r} in {name}; expected {GRAMMAR}")
        numbers[key] = int(value)
    if kind is Resize and len(numbers) == 1:
        raise UserError(
            f"--align {text}: resize needs both width and height, or neither to use the size of the reference"
        )
    return kind(**numbers)


def _part_text(name: str, part: Part) -> str:
    values = ((field.name, getattr(part, field.name)) for field in fields(part))
    return f"{name}:{','.join(f'{key}={value}' for key, value in values if value is not None)}".rstrip(":")


def _overlap(output: int, start: int, length: int, shift: int) -> tuple[slice, slice]:
    """Return the overlap of the output and a shifted part of the reference along one axis, as a slice of each."""
    first, last = max(0, -shift), min(output, length - shift)
    return slice(first, last), slice(start + shift + first, start + shift + last)


def _paired_frames(frames: Frames | None, outputs: int, references: int) -> tuple[range, range]:
    if frames is None:
        if outputs != references:
            raise UserError(f"the output has {outputs} frames, but the reference has {references}")
        return range(outputs), range(references)
    first, second = max(0, -frames.start), max(0, frames.start)
    count = outputs - first if frames.count is None else frames.count
    if count < 1 or first + count > outputs or second + count > references:
        raise UserError(
            f"--align {_part_text('frames', frames)} is out of range: it needs output frames {first} to "
            f"{first + count - 1} of {outputs} and reference frames {second} to {second + count - 1} of {references}"
        )
    return range(first, first + count), range(second, second + count)


def _size_text(size: ClipSize) -> str:
    return f"{size.width}x{size.height}"
