"""The dataset card and its strict parser."""

import re
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Annotated, Literal, NamedTuple

from oasis.core.files import records
from oasis.core.files.records import Field

FROM_FOLDER = "from the folder"


class FrameSize(NamedTuple):
    """Width and height in pixels; as text "1272x720"."""

    width: int
    height: int

    def __str__(self) -> str:
        return f"{self.width}x{self.height}"

    @classmethod
    def read(cls, value: Field) -> "FrameSize":
        """Return the size that a text states."""
        allowed = "a width and a height such as 1280x720, or null if unknown"
        return cls(*map(int, value.text("[1-9][0-9]{0,4}x[1-9][0-9]{0,4}", allowed).split("x")))


def _parse_clip_names(value: Field) -> tuple[str, ...]:
    if not isinstance(value.value, list) or not value.value:
        value.refuse(f"a list of names, or {FROM_FOLDER!r}")
    allowed = 'a unique name without / or \\, in quotes if it looks like a number ("000")'
    for number, item in enumerate(value.items()):
        if item.text(r"[^./\\{}\s][^/\\{}\x00-\x1f]*", allowed) in value.value[:number]:
            item.refuse(allowed)
    return tuple(value.value)


def _parse_clip_lengths(value: Field) -> dict[str, int] | tuple[int, ...]:
    if value.value is None:
        return ()
    if isinstance(value.value, dict):
        return {name: item.integer() for name, item in value.mapping().items()}
    if isinstance(value.value, list):
        return tuple(sorted({item.integer() for item in value.items()}))
    if type(value.value) is not int:
        value.refuse("an integer, a list of the lengths that occur, a mapping from clip name to length, or null")
    return (value.integer(),)


def _parse_frame_sizes(value: Field) -> FrameSize | dict[str, FrameSize] | None:
    if value.value is None:
        return None
    if isinstance(value.value, dict):
        return {name: FrameSize.read(item) for name, item in value.mapping().items()}
    return FrameSize.read(value)


def _parse_clip_pattern(value: Field) -> str:
    allowed = (
        'a list of paths such as "GT/{clip}", relative to the dataset\'s folder, in which {clip} is an entire path '
        "component"
    )
    parts = value.text(allowed=allowed).split("/")
    others = [part for part in parts if part != "{clip}"]
    if len(parts) != len(others) + 1 or any(not re.fullmatch(r"[^.\\{}:][^\\{}:]*", part) for part in others):
        value.refuse(allowed)
    return "/".join(parts)


def _parse_recipe_names(value: Field) -> dict[str, str]:
    for name in value.mapping():
        Field(f"name in {value.name}", name).text("[a-z0-9_]+", "lower-case letters, digits, _")
    return {name: recipe.text() for name, recipe in value.mapping().items()}


Name = Annotated[str, lambda value: value.text(r"[a-z0-9][a-z0-9_-]*", "lower-case letters, digits, - and _")]
_FRAME_NAME = r"[^{}/\\]*\{:0[1-9]d\}\.png", 'a frame name pattern such as "{:08d}.png", or null if unknown'
FrameName = Annotated[str, lambda value: value.text(*_FRAME_NAME)]
Hash = Annotated[str, lambda value: value.text("[0-9a-f]{64}", "64 hexadecimal digits in lower case")]
Fingerprint = Annotated[
    str, lambda value: value.text(r"\d+x\d+ [0-9a-f]{64}", "a result of oasis.data.fingerprints.fingerprint")
]
Link = Annotated[str, lambda value: value.text(r"https?://\S+", "a URL that starts with https://")]
Sizes = Annotated[FrameSize | dict[str, FrameSize] | None, _parse_frame_sizes]
PathPatterns = tuple[Annotated[str, _parse_clip_pattern], ...]


@dataclass(frozen=True, kw_only=True)
class Clips:
    """The clips of a dataset and their lengths.

    `names` is None if the names come from the folder. `frames` is each clip's length by name, or a tuple of all lengths
    that occur: a single one applies to all clips, and an empty tuple means unknown.
    """

    names: Annotated[
        tuple[str, ...] | None, lambda value: None if value.value == FROM_FOLDER else _parse_clip_names(value)
    ]
    count: int
    frames: Annotated[dict[str, int] | tuple[int, ...], _parse_clip_lengths]
    total_frames: int | None

    def lengths(self, clip: str) -> tuple[int, ...]:
        """Return the possible lengths of `clip`; empty if unknown."""
        if isinstance(self.frames, dict):
            return (self.frames[clip],) if clip in self.frames else ()
        return self.frames


@dataclass(frozen=True, kw_only=True)
class Layout:
    """The folder structure of a copy of the dataset.

    `gt` and `lq`: paths like "GT/{clip}", relative to the folder of the dataset; if there are several (frames and a
    lossless video, say), they hold the same clips, and the first that exists is taken. `names`: the clips' names in
    this copy, if they differ. `with_others`: clips of other datasets are stored next to them. `input`: the name of
    an LQ input that only this download has and no recipe reproduces, such as "dove".
    """

    used_by: str
    gt: PathPatterns
    lq: PathPatterns
    names: Annotated[tuple[str, ...], _parse_clip_names] = ()
    with_others: bool = False
    input: Annotated[str, lambda value: value.text("[a-z0-9_]+", "lower-case letters, digits, _")] = ""
    note: str = ""


@dataclass(frozen=True, kw_only=True)
class Anchor:
    """A reported result of a method, and its source."""

    method: str
    measure: str
    value: float
    source: str


@dataclass(frozen=True, kw_only=True)
class DatasetCard:
    """A test set; the fields are those of the file and are described in docs/datasets.md.

    `recipes` maps the name of each low-quality input (`cards.cards_of_lq_inputs`) to the recipe that creates it.
    `input_shifts` has the inputs that are not sampled at the centres of their blocks, each with its shift in pixels of
    the ground truth.
    """

    name: Name
    title: str
    aliases: tuple[str, ...] = ()
    task: Literal["synthetic", "real-paired", "real-no-gt", "built-in", "own"]
    has_gt: bool
    scale: int | None = None
    clips: Clips
    frame_name: FrameName | None = None
    hr_size: Sizes = None
    lr_size: Sizes = None
    layouts: tuple[
        Annotated[Layout, lambda value: value.as_dataclass(Layout, ("names", "with_others", "input", "note"))], ...
    ] = ()
    lq_recipe: str = "not stated"
    recipes: Annotated[dict[str, str], _parse_recipe_names] = field(default_factory=dict)
    input_shifts: dict[str, float] = field(default_factory=dict)
    source: str
    downloads: dict[str, Link] = field(default_factory=dict)
    licence: str = "not stated"
    protocol_classic: dict[str, str] = field(default_factory=dict)
    anchors: tuple[Anchor, ...] = ()
    traps: tuple[str, ...] = ()
    sha256: dict[str, Hash] = field(default_factory=dict)
    fingerprints: dict[str, Fingerprint] = field(default_factory=dict)
    look_alikes: tuple[str, ...] = ()
    uncertain: tuple[str, ...] = ()

    def size(self, field: Literal["hr_size", "lr_size"], clip: str) -> FrameSize | None:
        """Return the size of `clip`, None if it is not on the card."""
        sizes: Sizes = getattr(self, field)
        return sizes.get(clip) if isinstance(sizes, dict) else sizes


def read_card(path: Path) -> DatasetCard:
    """Read and validate a card. Raises FileNotFoundError, or UserError naming the invalid field."""
    return records.parse_file(path, _parse_card)


def _parse_card(file: Field) -> DatasetCard:
    optional = ("recipes", "input_shifts", "downloads", "fingerprints", "look_alikes")
    card, file_fields = file.as_dataclass(DatasetCard, optional), file.mapping()
    card_fields = [item.name for item in fields(DatasetCard) if item.name not in ("name", "uncertain")]
    for item in file_fields["uncertain"].items():
        if item.value not in card_fields:
            item.refuse(f"one of {', '.join(card_fields)}")
    inputs = [*card.recipes, *(layout.input for layout in card.layouts if layout.input)]
    if not set(inputs).issuperset(card.input_shifts):
        file_fields["input_shifts"].refuse(f"shifts of the inputs that the card names: {', '.join(inputs) or 'none'}")
    _check_clips(card, file_fields)
    _check_ground_truth(card, file_fields)
    for clip in card.clips.names or ("",):
        hr, lr = card.size("hr_size", clip), card.size("lr_size", clip)
        if hr and lr and card.scale and hr != (lr.width * card.scale, lr.height * card.scale):
            file_fields["lr_size"].refuse(f"hr_size {hr} divided by scale {card.scale}")
    return card


def _check_clips(card: DatasetCard, file_fields: dict[str, Field]) -> None:
    clips, clip_fields = card.clips, file_fields["clips"].mapping()
    if clips.names is not None and clips.count != len(clips.names):
        clip_fields["count"].refuse(f"{len(clips.names)}, the number of names")
    for value in (clip_fields["frames"], file_fields["hr_size"], file_fields["lr_size"]):
        _check_mapping_by_clip(value, clips.names)
    if card.sha256:
        _check_mapping_by_clip(file_fields["sha256"], clips.names)
    if (total := _sum_of_frames(clips)) not in (None, clips.total_frames):
        clip_fields["total_frames"].refuse(f"{total}, the sum of the clips' frames")
    may_rename = clips.names is not None and not isinstance(clips.frames, dict)
    for layout, item in zip(card.layouts, file_fields["layouts"].items(), strict=True):
        if layout.names and not (may_rename and len(layout.names) == clips.count):
            allowed = f"{clips.count} names, and only if the card names its clips and gives no per-clip frame counts"
            item.mapping()["names"].refuse(allowed)


def _check_mapping_by_clip(value: Field, names: tuple[str, ...] | None) -> None:
    """Reject a mapping whose keys are not the clip names. A non-mapping value applies to all clips."""
    if not isinstance(value.value, dict):
        return
    if names is None:
        value.refuse("a single value, because the card does not name its clips")
    value.record(names)


def _sum_of_frames(clips: Clips) -> int | None:
    """Return the frames of all clips together, None if the length of one is not known."""
    if isinstance(clips.frames, dict):
        return sum(clips.frames.values())
    return clips.count * clips.frames[0] if len(clips.frames) == 1 else None


def _check_ground_truth(card: DatasetCard, file_fields: dict[str, Field]) -> None:
    if card.task != "own" and card.has_gt == (card.task == "real-no-gt"):
        file_fields["has_gt"].refuse(f"{str(not card.has_gt).lower()} for the task {card.task!r}")
    gt_fields = {
        "hr_size": (card.hr_size, "null"),
        "sha256": (card.sha256, "{}"),
        "layouts": (any(layout.gt for layout in card.layouts), "paths for lq only"),
    }
    for name, (stated, allowed) in gt_fields.items():
        if stated and not card.has_gt:
            file_fields[name].refuse(f"{allowed}, because there is no ground truth")
