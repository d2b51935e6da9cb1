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
        pattern: The clips' paths, relative to the folder: "GT/{clip}", "{clip}/blur4", or "gt.mp4" for a single clip.
        role: The role that the folder names indicate, or "".
        clips: Videos or folders of frames, by clip name.
    """

    pattern: str
    role: Role
    clips: dict[str, Path]

    @property
    def label(self) -> str:
        """The path pattern without the clip: "LR_bicubic/X4"."""
        return "/".join(part for part in self.pattern.split("/") if part != "{clip}")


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


def clips_at(folder: Path, pattern: str) -> dict[str, Path]:
    """Return `clips.find_clips_at`, or nothing if the files there are unusable."""
    try:
        return clips.find_clips_at(folder, pattern)
    except (ValueError, OSError):
        return {}


def versions_in(folder: Path) -> list[Version]:
    """List the versions of clips in a folder: one for each subfolder, and one for each GT or LQ name within clips."""
    entries = folders.visible_entries(folder)
    single = [entry for entry in entries if clips.is_clip(entry)]
    groups = [entry for entry in entries if entry.is_dir() and entry not in single]
    versions = [version for group in groups for version in _versions_of_group(group)]
    inner = {entry.name for group in groups for entry in folders.visible_entries(group) if role_of_name(entry.name)}
    roles = {f"{{clip}}/{name}": role_of_name(name) for name in sorted(inner)}
    versions += [Version(pattern, role, clips_at(folder, pattern)) for pattern, role in roles.items()]
    single_roles = {entry: role for entry in single if (role := role_of_name(entry.name))}
    versions += [Version(entry.name, role, {clips.clip_name(folder): entry}) for entry, role in single_roles.items()]
    return [version for version in versions if version.clips]


def _versions_of_group(group: Path) -> Iterator[Version]:
    role = role_of_name(group.name)
    scales = [entry for entry in folders.visible_entries(group) if role == "lq" and _SCALE_FOLDER.fullmatch(entry.name)]
    for scale in scales:
        yield Version(f"{group.name}/{scale.name}/{{clip}}", role, clips_at(scale, "{clip}"))
    if not scales:
        yield Version(f"{group.name}/{{clip}}", role, clips_at(group, "{clip}") or (_nested(group) if role else {}))


def _nested(group: Path) -> dict[str, Path]:
    """Return the clips further below a GT or LQ folder, unless the folders in between name a role themselves."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # the caller warns about the clips that it uses
        try:
            nested = clips.find_clips(group)
        except (ValueError, OSError):
            return {}
    between = {part for path in nested.values() for part in path.relative_to(group).parts}
    return {} if any(map(role_of_name, between)) else nested


def frame_size(clip: Path) -> FrameSize | None:
    """Return the size of a clip's first frame, or None if it cannot be read."""
    try:
        info = video.clip_info(clip, frames=1)
    except (ValueError, OSError):
        return None
    return FrameSize(info.width, info.height)


def scale_between(gt: Version, lq: Version) -> int:
    """Return the ratio of GT size to LQ size on the first shared clip, or 0 if they are not a pair.

    A single clip, or a folder whose name does not say that it is LQ, must match the ratio exactly.
    """
    name = next((name for name in lq.clips if name in gt.clips), None)
    if name is None or gt.clips[name] == lq.clips[name] or (not lq.role and lq.clips.keys() - gt.clips.keys()):
        return 0
    large, small = frame_size(gt.clips[name]), frame_size(lq.clips[name])
    if large is None or small is None:
        return clips.SCALE if lq.role else 0  # reading the clip reports the damage
    scale = round(large.width / small.width)
    if not lq.role or "{clip}" not in lq.pattern:
        return scale if scale > 1 and (large.width // scale, large.height // scale) == small else 0
    if large.width < small.width or (scale == 1 and _NOT_INPUT_AT_FULL_SIZE.intersection(words_of(lq.label))):
        return 0
    return scale


def inputs_of(gt: Version, versions: Sequence[Version], scale: int = clips.SCALE) -> list[Version]:
    """Return the LQ versions of a ground truth at `scale` or, if there are none, at the largest scale present."""
    scales = [(version, scale_between(gt, version)) for version in versions if version.role != "gt"]
    present = {ratio for _, ratio in scales if ratio}
    best = scale if scale in present else max(present, default=None)
    return sorted((version for version, ratio in scales if ratio == best), key=lambda version: not version.role)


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
    labelled = [version for version in versions if version.role == "gt"]
    candidates = labelled or [version for version in versions if not version.role]
    matches = [(gt, inputs) for gt in candidates if (inputs := inputs_of(gt, versions))]
    smaller = [version for _, inputs in matches for version in inputs]
    matches = [pair for pair in matches if pair[0] not in smaller]
    if len(matches) > 1 and not labelled:
        labels = " and ".join(gt.label for gt, _ in matches)
        raise UserError(f"{folder}: {labels} could each be the ground truth. Rename the right folder to GT.")
    if not matches:
        _reject_mismatched_folders(folder, versions)
        return None
    gt, inputs = matches[0]
    return replace(gt, role="gt"), inputs


def _reject_mismatched_folders(folder: Path, versions: Sequence[Version]) -> None:
    groups = [version for version in versions if version.pattern.endswith("/{clip}")]
    gt = next((version for version in groups if version.role == "gt"), None)
    low_quality = [version for version in groups if version.role == "lq"]
    inputs = (version for version in low_quality if version.label.lower() not in _NOT_INPUT_AT_FULL_SIZE)
    if gt and (lq := next(inputs, None)):
        raise UserError(
            f"{folder}: {gt.label} and {lq.label} are not a pair. They need the same clip names, and the frames in "
            f"{lq.label} must not be larger than those in {gt.label}."
        )
