"""Check a copy of a test set for missing, extra and damaged clips and frames, and for wrong sizes."""

import itertools
import struct
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple

from PIL import Image

from oasis.data import layout
from oasis.data.cards.dataset import DatasetCard, FrameSize
from oasis.data.clips import hash_pixels
from oasis.data.layout import DatasetClips, Role
from oasis.data.video import folders
from oasis.data.video.entries import visible_entries
from oasis.data.video.reading import frame_tensors
from oasis.errors import UserError, one_line

Kind = Literal["missing", "extra", "frames", "size", "damaged", "pixels"]
_PNG_END = b"\x00\x00\x00\x00IEND\xaeB`\x82"  # the last chunk of every PNG
# What Pillow raises for damage.
_PNG_ERRORS = (OSError, SyntaxError, ValueError, struct.error, Image.DecompressionBombError)


@dataclass(frozen=True, kw_only=True)
class Flaw:
    """One flaw; `clip` is empty if it concerns the whole folder, `message` says what was found and where."""

    role: Role
    clip: str
    kind: Kind
    message: str


def check_dataset_copy(card: DatasetCard, root: Path, role: Role | None = None) -> list[Flaw]:
    """Return the flaws of a card's clips below `root`, by role and clip.

    Without `role`, ground truth and LQ are searched in all layouts of the card; a folder that contains only clips
    counts as ground truth, or as LQ if the dataset has none. Files are read by `inspect_clip`. If the card has a hash
    and nothing else is wrong, the ground truth's pixels are verified too. Raises FileNotFoundError if the folder is
    missing, and UserError if a clip occurs twice.
    """
    if not root.is_dir():
        raise FileNotFoundError(f"{root}: no such folder")
    flaws: list[Flaw] = []
    copies: dict[Role, list[dict[str, ClipFiles]]] = {"gt": [], "lq": [], "outputs": []}
    roles_of_card: tuple[Role, ...] = ("gt", "lq") if card.has_gt else ("lq",)
    for part in (role,) if role else roles_of_card:
        try:
            matches = layout.find_in_every_layout(card, root, part)
        except FileNotFoundError as error:
            flaws.append(Flaw(role=part, clip="", kind="missing", message=str(error)))
            continue
        for copy in matches:
            clips = {name: inspect_clip(path) for name, path in copy.clips.items()}
            flaws += _flaws_of_copy(card, root, part, copy, clips)
            copies[part].append(clips)
        if part == "gt" and not any(copy.layout and copy.layout.lq for copy in matches):
            break  # a copy of the ground truth alone
    reported = {(flaw.clip, flaw.kind) for flaw in flaws}
    for gt, lq in itertools.product(copies["gt"], copies["lq"]):
        flaws += [flaw for flaw in _flaws_of_pair(card, gt, lq) if (flaw.clip, flaw.kind) not in reported]
    return flaws


class ClipFiles(NamedTuple):
    """The files of a clip.

    `gaps`: number of frames that are missing between others. `sizes`: all that occur, the most frequent first. `flaws`:
    those of its files.
    """

    path: Path
    frames: int = 0
    gaps: int = 0
    sizes: tuple[FrameSize, ...] = ()
    flaws: tuple[tuple[Kind, str], ...] = ()


def _flaws_of_copy(
    card: DatasetCard, root: Path, role: Role, copy: DatasetClips, clips: dict[str, ClipFiles]
) -> list[Flaw]:
    flaws: list[tuple[str, Kind, str]] = []
    for name in copy.missing:
        path = root / copy.pattern.format(clip=name)
        reason = "the folder contains no PNG files" if path.is_dir() else "no such folder, and no video of that name"
        flaws.append((name, "missing", f"{path}: {reason}"))
    flaws += [(name, "extra", f"{path}: {card.name} has no such clip") for name, path in copy.extra.items()]
    if card.clips.names is None and len(clips) != card.clips.count:
        expected = _describe_expected(card, "clips", card.clips.count)
        message = f"{root}: {len(clips)} clips at {copy.pattern}, but {expected}"
        flaws.append(("", "missing" if len(clips) < card.clips.count else "extra", message))
    flaws += [(name, *flaw) for name, clip in clips.items() for flaw in _flaws_of_clip(card, role, name, clip)]
    total = sum(clip.frames for clip in clips.values())
    if card.clips.total_frames not in (None, total) and all(kind == "size" for _, kind, _ in flaws):
        expected = _describe_expected(card, "clips", card.clips.total_frames)
        message = f"{root}: {total} frames at {copy.pattern}, but {expected}"
        flaws.append(("", "frames", message))
    return [Flaw(role=role, clip=name, kind=kind, message=message) for name, kind, message in flaws]


def _flaws_of_clip(card: DatasetCard, role: Role, name: str, clip: ClipFiles) -> list[tuple[Kind, str]]:
    flaws = list(clip.flaws)
    lengths = card.clips.lengths(name)
    if clip.frames and lengths and clip.frames + clip.gaps not in lengths:
        expected = _describe_expected(card, "clips", " or ".join(map(str, lengths)))
        flaws.append(("frames", f"{clip.path}: {clip.frames} frames, but {expected}"))
    field: Literal["hr_size", "lr_size"] = "lr_size" if role == "lq" else "hr_size"
    size = card.size(field, name)
    if size and clip.sizes and clip.sizes[0] != size:
        flaws.append(("size", f"{clip.path}: frames of {clip.sizes[0]}, but {_describe_expected(card, field, size)}"))
    if role == "gt" and name in card.sha256 and not flaws:
        try:
            sha256 = hash_pixels(frame_tensors(clip.path)).sha256
        except ValueError as error:
            return [("damaged", str(error))]
        if sha256 != card.sha256[name]:
            hashes = f"their sha256 is {sha256}, but {_describe_expected(card, 'sha256', card.sha256[name])}"
            flaws.append(("pixels", f"{clip.path}: the pixels differ from the original's ({hashes})"))
    return flaws


def _flaws_of_pair(card: DatasetCard, gt: dict[str, ClipFiles], lq: dict[str, ClipFiles]) -> Iterator[Flaw]:
    """Yield the mismatches between an LQ copy and a ground-truth copy."""
    for name in (name for name in lq if name in gt):
        clip, gt_clip = lq[name], gt[name]
        if clip.frames and gt_clip.frames and clip.frames != gt_clip.frames:
            message = f"{clip.path}: {clip.frames} frames, but its ground truth has {gt_clip.frames}"
            yield Flaw(role="lq", clip=name, kind="frames", message=message)
        if clip.sizes and gt_clip.sizes and card.scale:
            size, gt_size = clip.sizes[0], gt_clip.sizes[0]
            if gt_size != (size.width * card.scale, size.height * card.scale):
                message = f"{clip.path}: frames of {size} at x{card.scale} do not match its ground truth of {gt_size}"
                yield Flaw(role="lq", clip=name, kind="size", message=message)


def _describe_expected(card: DatasetCard, field: str, value: object) -> str:
    doubt = " (unconfirmed)" if field in card.uncertain else ""
    return f"the card says {value}{doubt}"


def inspect_clip(path: Path) -> ClipFiles:
    """Return the facts about a folder of PNG or a video; unreadable files are reported in `flaws`, not raised.

    Of a PNG only the header and the end are read; a video is decoded.
    """
    frames = 0
    sizes: tuple[FrameSize, ...] = ()
    try:
        if path.is_dir():
            return _inspect_frame_folder(path)
        for frame in frame_tensors(path):
            frames += 1
            sizes = sizes or (FrameSize(frame.shape[2], frame.shape[1]),)
    except OSError as error:
        return ClipFiles(path, flaws=(("damaged", f"{path}: cannot be read ({error.strerror or error})"),))
    except ValueError as error:
        return ClipFiles(path, sizes=sizes, flaws=(("damaged", str(error)),))
    return ClipFiles(path, frames, sizes=sizes)


def _inspect_frame_folder(path: Path) -> ClipFiles:
    present = visible_entries(path)
    try:
        frame_files = folders.find_frame_sequence(path)
    except ValueError as error:
        return ClipFiles(path, flaws=(("extra", str(error)),))
    numbers, frames = list(frame_files.frames), list(frame_files.frames.values())
    flaws: list[tuple[Kind, str]] = [("extra", f"{entry}: not a frame") for entry in sorted({*present} - {*frames})]
    if frame_files.missing:
        message = f"{path}: frames {numbers[0]} to {numbers[-1]} are incomplete; missing: {frame_files.missing}"
        flaws.append(("frames", message))
    sizes: dict[Path, FrameSize] = {}
    for file in frames:
        try:
            sizes[file] = _png_size(file)
        except _PNG_ERRORS as error:
            reason = one_line(error)
            flaws.append(("damaged", f"{file}: damaged, truncated or not an 8-bit PNG ({reason})"))
    common_sizes = tuple(size for size, _ in Counter(sizes.values()).most_common())
    flaws += [
        ("size", f"{file}: {size}, but most frames of the clip are {common_sizes[0]}")
        for file, size in sizes.items()
        if size != common_sizes[0]
    ]
    return ClipFiles(path, len(numbers), numbers[-1] - numbers[0] + 1 - len(numbers), common_sizes, tuple(flaws))


def _png_size(path: Path) -> FrameSize:
    with Image.open(path, formats=["PNG"]) as image, open(path, "rb") as file:
        if image.mode not in ("RGB", "RGBA", "L", "P"):
            raise UserError(f"mode {image.mode!r}")
        file.seek(-len(_PNG_END), 2)
        if file.read() != _PNG_END and _PNG_END not in path.read_bytes():
            raise UserError("its end is missing")
        return FrameSize(*image.size)
