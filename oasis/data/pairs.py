"""Recognise ground-truth (GT) and low-quality (LQ) folders by their names, frame sizes and content.

Scoring and the benchmark both use this module, so they know the same names and layouts.
"""

import re
import warnings
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal
from unicodedata import normalize

from oasis.data import clips, fingerprints, prepare
from oasis.data.cards.dataset import FrameSize
from oasis.data.video.entries import visible_entries
from oasis.data.video.source import clip_info
from oasis.errors import UserError

Role = Literal["gt", "lq", ""]
DEPTH = 3
"""Maximum depth below the given folder at which datasets are searched for."""
ONLY_GT_WORDS = frozenset({"gt", "groundtruth", "truth"})
"""The words for ground truth that never describe a method's output, as "hr" and "sharp" may."""
_GT_WORD = re.compile(r"gt(mod\d+)?|hr|hq|(ground)?truth|originals?|targets?|sharp|clean|reference|highres")
GT_NAMES = re.compile(rf"(.*[ _-])?({_GT_WORD.pattern})(mod\d+)?", re.IGNORECASE)
"""Matches the names that end in a word for ground truth: GT, val_sharp, ground-truth."""
_LQ_WORD = re.compile(r"(lq|lr|lrbic)(x\d)?|\w+lrx\d|b[id]x\d|bicubic|blur\d*|inputs?\d?|lowres|degraded|downsampled")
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

    def seen_from(self, top: Path, folder: Path) -> "Version":
        """Return this version of `folder` with a pattern that is relative to `top`, a folder above it."""
        return replace(self, pattern=(folder.relative_to(top) / self.pattern).as_posix())


def words_of(name: str) -> list[str]:
    """Split a file name into lower-case words."""
    return re.findall(r"[^\W_]+", normalize("NFC", name).lower())


def role_of_name(name: str) -> Role:
    """Return "gt" for names such as GT, HR or val_sharp, "lq" for LQ, BIx4 or sharp_bicubic, and "" for others."""
    words = words_of(re.sub(r"(?i)(high|low)[\W_]?res(olution)?", r"\1res", name))
    if any(map(_LQ_WORD.fullmatch, words)):
        return "lq"
    if any(map(_GT_WORD.fullmatch, words)):
        return "gt"
    return "lq" if _SCALE_FOLDER.fullmatch(name) else ""


def ground_truth_among(paths: Collection[str]) -> dict[str, str]:
    """Pick the ground truth from the relative paths of several versions of clips.

    Examples are CLIP/original next to CLIP/bicubic, and val_sharp/val/val_sharp/CLIP next to blur4/CLIP. A name that
    ends in a word for ground truth wins over one that only contains it: GT over GT-Video.

    Returns:
        The name of the clip at each path of ground truth, or "" for a single clip that is itself called GT. The result
        is empty if all paths are named as ground truth, or if a clip would have two.
    """
    for is_gt in (GT_NAMES.fullmatch, _is_named_gt):
        for found in _ground_truth_candidates(paths, is_gt):
            others = [path for path in paths if path not in found]
            is_certain = is_gt is not _is_named_gt or _has_other_versions(found.values(), others)
            if found and others and is_certain and len(set(found.values())) == len(found):
                return found
    return {}


def _is_named_gt(name: str) -> bool:
    return role_of_name(name) == "gt"


def _ground_truth_candidates(paths: Collection[str], is_gt: Callable[[str], object]) -> list[dict[str, str]]:
    """Return the clip names of the paths CLIP/GT, of the paths GT/CLIP, and of the paths .../GT/CLIP."""
    last, first, innermost = {}, {}, {}
    for path in paths:
        parts = path.split("/")
        if is_gt(parts[-1]):
            last[path] = "/".join(parts[:-1])
        if below := [index + 1 for index, folder in enumerate(parts[:-1]) if is_gt(folder)]:
            innermost[path] = "/".join(parts[below[-1] :])
        if is_gt(parts[0]):
            is_unpacked_twice = parts[0] in parts[1:-1]
            first[path] = innermost[path] if is_unpacked_twice else "/".join(parts[1:])
    return [last, first, innermost]


def _has_other_versions(names: Iterable[str], others: Collection[str]) -> bool:
    """Return whether one of the `others` paths has a clip of these names, as LQ/CLIP and CLIP/LQ do."""
    return any(name and f"/{name}/" in f"/{other}/" for name in names for other in others)


def candidate_dataset_folders(top: Path) -> Iterator[Path]:
    """Yield a folder and those up to `DEPTH` below it that are not clips, the nearest first.

    The only subfolder of a folder does not count as a level, because unpacking an archive adds such folders.
    """
    queue = [(top, 0)]
    for folder, depth in queue:  # breadth-first: the list grows in the loop
        yield folder
        inner = [entry for entry in _entries_if_readable(folder) if entry.is_dir()]
        level = depth + (len(inner) > 1)
        if level <= DEPTH:
            queue += [(entry, level) for entry in inner if not clips.is_clip(entry) and not _is_loop(entry)]


def _is_loop(folder: Path) -> bool:
    """Return whether a folder is a link to one of the folders above it."""
    return folder.is_symlink() and folder.parent.resolve().is_relative_to(folder.resolve())


def spelled_as_on_disk(root: Path, pattern: str) -> str:
    """Return a path pattern such as "GT/{clip}" in the letter case that the folders below `root` use."""
    parts, parents = [], [root]
    for part in pattern.removesuffix("{clip}").strip("/").split("/"):
        entries = [entry for parent in parents if part for entry in _entries_if_readable(parent)]
        if part != "{clip}":
            spellings = [entry.name for entry in entries if entry.name.lower() == part.lower()]
            part = part if part in spellings else next(iter(spellings), part)
        parents = [entry for entry in entries if part in ("{clip}", entry.name)]
        parts.append(part)
    return "/".join(filter(None, (*parts, "{clip}" if pattern.endswith("{clip}") else "")))


def _entries_if_readable(folder: Path) -> list[Path]:
    try:
        return visible_entries(folder)
    except OSError:
        return []


def clips_at(folder: Path, pattern: str) -> dict[str, Path]:
    """Return `clips.find_clips_at`, or nothing if the files there are unusable."""
    try:
        return clips.find_clips_at(folder, pattern)
    except (ValueError, OSError):
        return {}


def versions_in(folder: Path) -> list[Version]:
    """List the versions of clips in a folder: one for each subfolder, and one for each GT or LQ name within clips."""
    entries = visible_entries(folder)
    single = [entry for entry in entries if clips.is_clip(entry)]
    groups = [entry for entry in entries if entry.is_dir() and entry not in single]
    versions = [version for group in groups for version in _versions_of_group(group)]
    versions += list(_unnamed_ground_truth(groups, versions))
    inner = {entry.name for group in groups for entry in visible_entries(group) if role_of_name(entry.name)}
    roles = {f"{{clip}}/{name}": role_of_name(name) for name in sorted(inner)}
    versions += [Version(pattern, role, clips_at(folder, pattern)) for pattern, role in roles.items()]
    single_roles = {entry: role for entry in single if (role := role_of_name(entry.name))}
    versions += [Version(entry.name, role, {clips.clip_name(folder): entry}) for entry, role in single_roles.items()]
    return [version for version in versions if version.clips]


def _versions_of_group(group: Path) -> Iterator[Version]:
    role = role_of_name(group.name)
    scales = [entry for entry in visible_entries(group) if role == "lq" and _SCALE_FOLDER.fullmatch(entry.name)]
    for folder in scales or [group]:
        pattern = f"{folder.relative_to(group.parent).as_posix()}/{{clip}}"
        yield Version(pattern, role, clips_at(folder, "{clip}") or (_nested(folder) if role else {}))


def _unnamed_ground_truth(groups: Sequence[Path], versions: Sequence[Version]) -> Iterator[Version]:
    """Yield the folders without a role whose subfolders have the clips of an LQ input, as in Vimeo-90K."""
    roles = {version.role for version in versions if version.clips}
    inputs = {name for version in versions if version.role == "lq" for name in version.clips}
    for group in groups if "lq" in roles and "gt" not in roles else ():
        if not (role_of_name(group.name) or clips_at(group, "{clip}")) and inputs <= (nested := _nested(group)).keys():
            yield Version(f"{group.name}/{{clip}}", "", nested)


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
        info = clip_info(clip, frames=1)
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


def is_distant_input(gt: Version, lq: Version, scale: int = clips.SCALE) -> bool:
    """Return whether a version that is not next to a ground truth is its LQ input.

    Many datasets have a clip 000, so the input must have all clips and show the same scene. One that OASIS prepared
    does not count, because the benchmark generates those itself.
    """
    if lq.role == "gt" or not gt.clips.keys() <= lq.clips.keys() or scale_between(gt, lq) != scale:
        return False
    name = next(iter(gt.clips))
    is_prepared = (lq.clips[name].parent.parent / prepare.RECORD_FILE).exists()
    return not is_prepared and fingerprints.show_same_scene(gt.clips[name], lq.clips[name])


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
