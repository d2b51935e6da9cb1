"""Recognise ground-truth (GT) and low-quality (LQ) folders by their names and frame sizes."""

import re
import warnings
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from oasis import video
from oasis.data import clips
from oasis.data.cards import FrameSize
from oasis.errors import UserError
from oasis.video import folders

Role = Literal["gt", "lq", ""]
_GT_WORD = re.compile(r"gt(mod\d+)?|hr|hq|(ground)?truth|originals?|targets?|sharp|clean|reference|highres")
_LQ_WORD = re.compile(r"(lq|lr|lrbic)(x\d)?|b[id]x\d|bicubic|blur\d*|inputs?\d?|lowres|degraded|downsampled")
_SCALE_FOLDER = re.compile(r"x\d", re.IGNORECASE)
_NOT_INPUT_AT_FULL_SIZE = {"bicubic", "blur"}  # outputs of the bicubic baseline, and the deblurring task of REDS


@dataclass(frozen=True)
class Version:
    """One version of the clips in a folder, such as the ground truth or an LQ input.

    Attributes:
        place: Where the clips are, relative to the folder: "GT/{clip}", "{clip}/blur4", or "gt.mp4" for a single clip.
        role: The role that the folder names indicate, or "".
        clips: Videos or folders of frames, by clip name.
    """

    place: str
    role: Role
    clips: dict[str, Path]

    @property
    def label(self) -> str:
        """The path pattern without the clip: "LR_bicubic/X4"."""
        return "/".join(part for part in self.place.split("/") if part != "{clip}")


def words_of(name: str) -> list[str]:
    """Split a file name into lower-case words."""
    return re.findall(r"[^\W_]+", name.lower())


def role_of_name(name: str) -> Role:
    """Return "gt" for names such as GT, HR or val_sharp, "lq" for LQ, BIx4 or sharp_bicubic, and "" for others."""
    words = words_of(re.sub(r"(?i)(high|low)[\W_]?res(olution)?", r"\1res", name))
    if any(map(_LQ_WORD.fullmatch, words)):
        return "lq"
    if any(map(_GT_WORD.fullmatch, words)):
        return "gt"
    return "lq" if _SCALE_FOLDER.fullmatch(name) else ""


def clips_at(folder: Path, place: str) -> dict[str, Path]:
    """Return `clips.find_clips_at`, or nothing if the files there are unusable."""
    try:
        return clips.find_clips_at(folder, place)
    except (ValueError, OSError):
        return {}


def versions_in(folder: Path) -> list[Version]:
    """List the versions of clips in a folder: one for each subfolder, and one for each GT or LQ name within clips."""
    entries = folders.visible_entries(folder)
    single = [entry for entry in entries if clips.is_clip(entry)]
    groups = [entry for entry in entries if entry.is_dir() and entry not in single]
    found = [version for group in groups for version in _versions_of_group(group)]
    inner = {entry.name for group in groups for entry in folders.visible_entries(group) if role_of_name(entry.name)}
    places = {f"{{clip}}/{name}": role_of_name(name) for name in sorted(inner)}
    found += [Version(place, role, clips_at(folder, place)) for place, role in places.items()]
    named = {entry: role for entry in single if (role := role_of_name(entry.name))}
    found += [Version(entry.name, role, {clips.clip_name(folder): entry}) for entry, role in named.items()]
    return [version for version in found if version.clips]


def _versions_of_group(group: Path) -> Iterator[Version]:
    role = role_of_name(group.name)
    scales = [each for each in folders.visible_entries(group) if role == "lq" and _SCALE_FOLDER.fullmatch(each.name)]
    for scale in scales:
        yield Version(f"{group.name}/{scale.name}/{{clip}}", role, clips_at(scale, "{clip}"))
    if not scales:
        yield Version(f"{group.name}/{{clip}}", role, clips_at(group, "{clip}") or (_nested(group) if role else {}))


def _nested(group: Path) -> dict[str, Path]:
    """Return the clips further below a GT or LQ folder, unless the folders in between name a role themselves."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the caller warns about the clips that it uses
        try:
            found = clips.find_clips(group)
        except (ValueError, OSError):
            return {}
    between = {part for path in found.values() for part in path.relative_to(group).parts}
    return {} if any(map(role_of_name, between)) else found


def frame_size(clip: Path) -> FrameSize | None:
    """Return the size of a clip's first frame, or None if it cannot be read."""
    try:
        info = video.clip_info(clip, frames=1)
    except (ValueError, OSError):
        return None
    return FrameSize(info.width, info.height)


def scale_between(truth: Version, lq: Version) -> int:
    """Return the ratio of GT size to LQ size on the first shared clip, or 0 if they are not a pair.

    A single clip, or a folder whose name does not say that it is LQ, must match the ratio exactly.
    """
    name = next((name for name in lq.clips if name in truth.clips), None)
    if name is None or truth.clips[name] == lq.clips[name] or (not lq.role and lq.clips.keys() - truth.clips.keys()):
        return 0
    large, small = frame_size(truth.clips[name]), frame_size(lq.clips[name])
    if large is None or small is None:
        return clips.SCALE if lq.role else 0  # reading the clip reports the damage
    scale = round(large.width / small.width)
    if not lq.role or "{clip}" not in lq.place:
        return scale if scale > 1 and (large.width // scale, large.height // scale) == small else 0
    if large.width < small.width or (scale == 1 and _NOT_INPUT_AT_FULL_SIZE.intersection(words_of(lq.label))):
        return 0
    return scale


def inputs_of(truth: Version, versions: Sequence[Version], scale: int = clips.SCALE) -> list[Version]:
    """Return the LQ versions of a ground truth at `scale` or, if there are none, at the largest scale present."""
    scales = [(each, scale_between(truth, each)) for each in versions if each.role != "gt"]
    present = {found for _, found in scales if found}
    best = scale if scale in present else max(present, default=None)
    return sorted((each for each, found in scales if found == best), key=lambda each: not each.role)


def find_pair(folder: Path, versions: Sequence[Version]) -> tuple[Version, list[Version]] | None:
    """Find the ground truth and its LQ inputs among the versions in a folder.

    Args:
        folder: The folder, for error messages.
        versions: The result of `versions_in`.

    Returns:
        The ground truth and at least one LQ input, or None if there is no pair.

    Raises:
        UserError: If folders are named GT and LQ but do not match, or if several folders could be the ground truth.
    """
    named = [each for each in versions if each.role == "gt"]
    candidates = named or [each for each in versions if not each.role]
    found = [(truth, inputs) for truth in candidates if (inputs := inputs_of(truth, versions))]
    smaller = [each for _, inputs in found for each in inputs]
    found = [pair for pair in found if pair[0] not in smaller]
    if len(found) > 1 and not named:
        labels = " and ".join(truth.label for truth, _ in found)
        raise UserError(f"{folder}: {labels} could each be the ground truth. Rename the right folder to GT.")
    if not found:
        _reject_mismatched_folders(folder, versions)
        return None
    truth, inputs = found[0]
    return replace(truth, role="gt"), inputs


def _reject_mismatched_folders(folder: Path, versions: Sequence[Version]) -> None:
    groups = [each for each in versions if each.place.endswith("/{clip}")]
    truth = next((each for each in groups if each.role == "gt"), None)
    inputs = (each for each in groups if each.role == "lq" and each.label.lower() not in _NOT_INPUT_AT_FULL_SIZE)
    if truth and (lq := next(inputs, None)):
        raise UserError(
            f"{folder}: {truth.label} and {lq.label} are not a pair. They need the same clip names, and the frames in "
            f"{lq.label} must not be larger than those in {truth.label}."
        )
