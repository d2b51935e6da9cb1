"""Find the published datasets in a folder of downloads, with their low-quality (LQ) inputs.

A folder is taken for a dataset by its content, where the card has fingerprints, and otherwise by its name, its layout
and its clip names. Clip names that are consecutive numbers prove nothing, because many datasets use them.
"""

import fnmatch
import functools
import itertools
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import numpy as np

from oasis.data import cards, fingerprints, pairs
from oasis.data.cards.dataset import DatasetCard, Layout
from oasis.data.degrade import recipes
from oasis.data.pairs import Version
from oasis.data.prepare import recipe_of_prepared_folder
from oasis.data.video.source import frame_arrays
from oasis.errors import UserError

MAX_FOLDERS = 5000
"""The search stops after this many folders, which suggests that a whole disk was named."""
GENERIC = {"gt", "lq", "lr", "truth", "x4", "bix4", "bdx4", "blur4", "input4", "gtvideo", "lqvideo", "clip", "test"}
"""Folder names in layouts that do not identify a dataset, in lower case and without punctuation."""
SAME = 0.75
"""Mean difference in grey levels up to which an input counts as made by a recipe; implementations round differently."""


@dataclass(frozen=True, kw_only=True)
class DatasetCopy:
    """A copy of a dataset.

    Attributes:
        card: The dataset's card.
        folder: The folder in which its layout starts.
        gt: The ground-truth clips by name; empty if the copy has none.
        inputs: LQ clips by the name of the input on the card ("bi", "dove"), or "" for any other input.
        different: Clips that do not match their fingerprint on the card.
        is_look_alike: Whether most fingerprints differ, so that the copy must not be reported under the card's name.
    """

    card: DatasetCard
    folder: Path
    gt: Mapping[str, Path]
    inputs: Mapping[str, Mapping[str, Path]]
    different: tuple[str, ...] = ()
    is_look_alike: bool = False


def find_copies(folder: Path, ignored: Sequence[Path] = ()) -> list[DatasetCopy]:
    """Find the datasets that have a card, in a folder and up to three levels below it.

    Args:
        folder: The folder of downloads.
        ignored: Folders that hold results, not datasets.

    Returns:
        The copies in the order of their cards. Of several copies of a dataset, the nearest is returned, and others only
        if they add an LQ input.

    Raises:
        FileNotFoundError: If there is no such folder, or no dataset in it.
        UserError: If the folder holds more than `MAX_FOLDERS` folders.
    """
    if not folder.is_dir():
        raise FileNotFoundError(f"{folder}: no such folder")
    if copies := copies_of(_published_cards(), folder, ignored):
        return copies
    names = ", ".join(card.title for card in _published_cards())
    raise FileNotFoundError(
        f"{folder}: no known dataset is in this folder or up to {pairs.DEPTH} levels below it; looked for "
        f"{names}. `oasis datasets show NAME` lists the layouts of a dataset."
    )


def copies_of(wanted: Sequence[DatasetCard], top: Path, ignored: Sequence[Path] = ()) -> list[DatasetCopy]:
    """Return the copies of some datasets in a folder, possibly none; see `find_copies`."""
    searched = dict(searched_folders(top, ignored))
    known, verdict = _published_cards(), functools.cache(_verdict)
    by_card: dict[str, list[DatasetCopy]] = {card.name: [] for card in wanted}
    for folder, versions in searched.items():
        path = (*_names_of_top(top), *folder.relative_to(top).parts)
        versions = [*versions, Version("{clip}", pairs.role_of_name(path[-1]), pairs.clips_at(folder, "{clip}"))]
        for card in wanted:
            if copy := _Search(card, known, folder, path, verdict).copy_among(versions):
                by_card[card.name].append(copy)
    copies = [copy for found in by_card.values() for copy in _without_duplicates(found)]
    everywhere = sorted(itertools.chain(*searched.values()), key=lambda version: not version.role)
    return [_with_distant_inputs(copy, copies, everywhere) for copy in copies]


def _with_distant_inputs(copy: DatasetCopy, copies: Sequence[DatasetCopy], versions: Sequence[Version]) -> DatasetCopy:
    """Add the inputs that were unpacked into other folders to a copy, unless its dataset was found with an input."""
    if any(other.inputs for other in copies if other.card == copy.card):
        return copy
    foreign = [path for other in copies for lq in other.inputs.values() for path in lq.values()]
    foreign += [other.folder for other in copies if not copy.folder.is_relative_to(other.folder)]
    gt = Version("{clip}", "gt", dict(copy.gt))
    inputs: dict[str, Mapping[str, Path]] = {}
    for lq in versions:
        is_input = pairs.is_distant_input(gt, lq, copy.card.scale or recipes.SCALE)
        if is_input and not is_inside(next(iter(lq.clips.values())), foreign):
            inputs.setdefault(recipe_of_input(copy.card, gt.clips, lq.clips), lq.clips)
    return replace(copy, inputs=inputs)


def _published_cards() -> list[DatasetCard]:
    return [card for card in map(cards.load, cards.card_names()) if card.task != "built-in"]


def searched_folders(top: Path, ignored: Sequence[Path] = ()) -> Iterator[tuple[Path, list[Version]]]:
    """Yield the folders that may hold datasets, nearest first, each with the versions of clips in it."""
    for number, folder in enumerate(pairs.candidate_dataset_folders(top)):
        if number == MAX_FOLDERS:
            raise UserError(f"{top} holds more than {MAX_FOLDERS} folders. Pass a folder closer to the datasets.")
        if folder == top or not is_inside(folder, ignored):
            versions = pairs.versions_in(folder)
            yield folder, [v for v in versions if not is_inside(next(iter(v.clips.values())), ignored)]


def is_inside(path: Path, folders: Sequence[Path]) -> bool:
    """Return whether a path is one of the folders or inside one."""
    return any(path.resolve().is_relative_to(folder.resolve()) for folder in folders)


def _names_of_top(top: Path) -> tuple[str, ...]:
    """Return the name of the searched folder, preceded by its parents while it is only a part such as GT or X4."""
    parts = Path(os.path.abspath(top)).parts
    start = len(parts) - 1
    while start and pairs.role_of_name(parts[start]):
        start -= 1
    return (top.resolve().name, *parts[start:])


def _without_duplicates(copies: list[DatasetCopy]) -> list[DatasetCopy]:
    """Keep the best copy of a dataset, and the other genuine ones that add an input."""
    distinct: list[DatasetCopy] = []
    for copy in sorted(copies, key=lambda copy: (not copy.gt, copy.is_look_alike)):
        new = set(copy.inputs).difference(*(other.inputs for other in distinct))
        if not distinct or (new and copy.gt and not copy.is_look_alike):
            distinct.append(copy)
    return distinct


@dataclass(frozen=True)
class _Search:
    """The search for one dataset in one folder; `path` holds the names of that folder and of those above it.

    `verdict` compares a clip with a fingerprint, and remembers the result.
    """

    card: DatasetCard
    known: Sequence[DatasetCard]
    folder: Path
    path: tuple[str, ...]
    verdict: Callable[[Path, str], fingerprints.Verdict]

    def copy_among(self, versions: Sequence[Version]) -> DatasetCopy | None:
        listed = list(self._listed_versions(versions))
        listed_paths = [version.pattern for version in listed]
        versions = listed + [version for version in versions if version.pattern not in listed_paths]
        gt = self._best(versions, "gt") if self.card.has_gt else None
        if gt is None:
            lq = self._best(versions, "lq")
            return self._copy({}, {"": lq.clips}, lq) if lq else None
        related = [other for other in versions if self._naming(other) in ("this", "none", self._naming(gt))]
        inputs = pairs.inputs_of(gt, related, self.card.scale or recipes.SCALE)
        by_name = {self._name_of_input(gt, lq): lq.clips for lq in reversed(inputs)}  # the first one wins
        return self._copy(gt.clips, by_name, gt)

    def _copy(self, gt: Mapping[str, Path], inputs: Mapping[str, Mapping[str, Path]], main: Version) -> DatasetCopy:
        same, different = self._compare_content(self.card, main.clips)
        copy = DatasetCopy(card=self.card, folder=self.folder, gt=gt, inputs=inputs)
        return replace(copy, different=different, is_look_alike=len(different) > len(same))

    def _listed_versions(self, versions: Sequence[Version]) -> Iterator[Version]:
        """Yield the versions at the paths of the card's layouts, ignoring letter case."""
        by_pattern = {version.pattern: version.clips for version in versions}
        roles: dict[str, pairs.Role] = {pattern: "gt" for option in self.card.layouts for pattern in option.gt}
        roles |= {pattern: "lq" for option in self.card.layouts for pattern in option.lq}
        for listed, role in roles.items():
            pattern = pairs.spelled_as_on_disk(self.folder, listed)
            if clips := by_pattern.get(pattern) or pairs.clips_at(self.folder, pattern):
                yield Version(pattern, role, clips)

    def _layouts_of(self, version: Version) -> list[Layout]:
        pattern = version.pattern.lower()
        return [option for option in self.card.layouts if pattern in map(str.lower, (*option.gt, *option.lq))]

    def _best(self, versions: Sequence[Version], role: pairs.Role) -> Version | None:
        """Return the version in this role that has most of the card's clips, without the clips of other datasets."""
        matches = (self._match(version) for version in versions if version.role or version.pattern == "{clip}")
        fitting = [match for match in matches if match and self._role_of(match) == role]
        return max(fitting, key=lambda match: (bool(match.role), len(match.clips)), default=None)

    def _role_of(self, version: Version) -> pairs.Role:
        if version.role and (self.card.has_gt or version.pattern != "{clip}"):
            return version.role
        name, clip = next(iter(version.clips.items()))
        is_small = self.card.scale != 1 and pairs.frame_size(clip) == (self.card.size("lr_size", name) or ())
        return "lq" if is_small or not self.card.has_gt else "gt"

    def _match(self, version: Version) -> Version | None:
        """Return the card's clips in a version, or None unless there is evidence that they are of this dataset."""
        naming = self._naming(version)
        if self.card.clips.names is None:
            is_flat = not any("/" in name for name in version.clips)
            fits = naming == "this" and is_flat and 0 < len(version.clips) <= self.card.clips.count
            return version if fits and not self._is_other_dataset(version.clips) else None
        lists = (self.card.clips.names, *(option.names for option in self.card.layouts))
        names = max(lists, key=lambda option: len(version.clips.keys() & set(option)))
        matched = {name: version.clips[name] for name in names if name in version.clips}
        if not matched:
            return None
        is_shared = any(option.with_others for option in self._layouts_of(version))
        may_match = is_shared or len(version.clips) <= 2 * len(matched)
        if (may_match or self._path_has_short_name()) and self._has_content_of(self.card, matched):
            return replace(version, clips=matched)
        is_named = naming == "this" or (naming == "none" and self._names_identify_dataset(names, len(matched)))
        if may_match and is_named and not self._is_other_dataset(matched):
            return replace(version, clips=matched)
        return None

    def _has_content_of(self, card: DatasetCard, clips: Mapping[str, Path]) -> bool:
        same, different = self._compare_content(card, clips)
        return bool(same) and not different

    def _is_other_dataset(self, clips: Mapping[str, Path]) -> bool:
        """Return whether the clips have the content of another dataset, and none has that of this one."""
        same, _ = self._compare_content(self.card, clips)
        return not same and any(self._has_content_of(card, clips) for card in self.known)

    def _names_identify_dataset(self, names: Sequence[str], present: int) -> bool:
        """Return whether finding `present` of these clip names identifies the dataset without a folder name."""
        if 2 * present <= len(names):
            return False
        if not all(map(str.isdecimal, names)):
            return True
        is_consecutive = int(max(names)) - int(min(names)) < len(names)
        return not is_consecutive and (present >= 10 or self._path_has_short_name())

    def _path_has_short_name(self) -> bool:
        short = self.card.name.rstrip("0123456789")  # REDS4 is part of REDS
        return any(short in pairs.words_of(part) for part in self.path)

    def _naming(self, version: Version) -> Literal["this", "other", "look-alike", "none"]:
        """Return what the innermost folder that names a dataset says about a version."""
        for part in reversed((*self.path, *version.label.split("/"))):
            if any(fnmatch.fnmatchcase(part.lower(), pattern.lower()) for pattern in self.card.look_alikes):
                return "look-alike"
            if _names_dataset(part, self.card):
                return "this"
            if any(_names_dataset(part, other) for other in self.known):
                return "other"
        return "none"

    def _compare_content(self, card: DatasetCard, clips: Mapping[str, Path]) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the clips that match their fingerprints on a card, and those that do not."""
        verdicts = {
            name: self.verdict(clips[name], known) for name, known in card.fingerprints.items() if name in clips
        }
        same = tuple(name for name, verdict in verdicts.items() if verdict == "same")
        return same, tuple(name for name, verdict in verdicts.items() if verdict == "different")

    def _name_of_input(self, gt: Version, lq: Version) -> str:
        if name := recipe_of_input(self.card, gt.clips, lq.clips):
            return name
        if recipe := recipe_of_prepared_folder(self.folder) if lq.pattern == "lq/{clip}" else None:
            return next((name for name, listed in self.card.recipes.items() if listed == recipe), "")
        return next((option.input for option in self._layouts_of(lq) if option.input), "")


def _verdict(clip: Path, expected: str) -> fingerprints.Verdict:
    try:
        return fingerprints.compare(clip, expected)
    except (ValueError, OSError):  # reported when the clip is used
        return "unknown"


def _names_dataset(folder: str, card: DatasetCard) -> bool:
    """Return whether a folder is named after a dataset, or after a folder that only its layouts have."""
    patterns = tuple(pattern for option in card.layouts for pattern in (*option.gt, *option.lq))
    pattern, inner = _spellings((card.name, *card.aliases), patterns)
    words = pairs.words_of(folder)
    return "".join(words) in inner or any(pattern.match("".join(words[start:])) for start in range(len(words)))


@functools.cache
def _spellings(names: tuple[str, ...], patterns: tuple[str, ...]) -> tuple[re.Pattern[str], set[str]]:
    inner = {"".join(pairs.words_of(part)) for pattern in patterns for part in pattern.split("/")} - GENERIC
    return re.compile("|".join("".join(pairs.words_of(name)) for name in names)), inner


def recipe_of_input(card: DatasetCard, gt: Mapping[str, Path], inputs: Mapping[str, Path]) -> str:
    """Return the name of the card's recipe that reproduces the first frame of an input, or "" if none does."""
    clip = next(name for name in inputs if name in gt)
    clean, lq = (next(frame_arrays(clips[clip])) for clips in (gt, inputs))
    height, width = (side - side % recipes.SCALE for side in clean.shape[:2])
    for name, recipe in card.recipes.items():
        degrade = recipes.FIXED.get(recipe)
        degraded = degrade(np.ascontiguousarray(clean[:height, :width])) if degrade else None
        if degraded is not None and degraded.shape == lq.shape and np.abs(degraded.astype(float) - lq).mean() < SAME:
            return name
    return ""
