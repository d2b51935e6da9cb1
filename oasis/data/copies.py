"""Find the published datasets in a folder of downloads, with their low-quality (LQ) inputs.

A folder is taken for a dataset by its name, its layout, its clip names and, where the card has fingerprints, its
content. Clip names that are consecutive numbers prove nothing, because many datasets use them.
"""

import fnmatch
import functools
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import numpy as np

from oasis import video
from oasis.data import cards, fingerprints, layout, pairs
from oasis.data.cards import DatasetCard, Layout
from oasis.data.degrade import named
from oasis.data.pairs import Version
from oasis.data.prepare import recipe_of_prepared_folder
from oasis.errors import UserError

MOST_FOLDERS = 5000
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
        truth: The ground-truth clips by name; empty if the copy has none.
        inputs: LQ clips by the name of the input on the card ("bi", "dove"), or "" for any other input.
        different: Clips that do not match their fingerprint on the card.
        is_look_alike: Whether most fingerprints differ, so that the copy must not be reported under the card's name.
    """

    card: DatasetCard
    folder: Path
    truth: Mapping[str, Path]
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
        UserError: If the folder holds more than `MOST_FOLDERS` folders.
    """
    if not folder.is_dir():
        raise FileNotFoundError(f"{folder}: no such folder")
    known = [card for card in map(cards.load, cards.card_names()) if card.task != "built-in"]
    found: dict[str, list[DatasetCopy]] = {card.name: [] for card in known}
    for place, versions in searched_folders(folder, ignored):
        path = (*_names_of_top(folder), *place.relative_to(folder).parts)
        versions = [*versions, Version("{clip}", pairs.role_of_name(path[-1]), pairs.clips_at(place, "{clip}"))]
        for card in known:
            if copy := _Search(card, known, place, path).copy_among(versions):
                found[card.name].append(copy)
    if not any(found.values()):
        names = ", ".join(card.title for card in known)
        raise FileNotFoundError(
            f"{folder}: no known dataset is in this folder or up to {layout.DEPTH} levels below it; looked for "
            f"{names}. `oasis datasets show NAME` lists the layouts of a dataset."
        )
    return [copy for copies in found.values() for copy in _without_duplicates(copies)]


def searched_folders(top: Path, ignored: Sequence[Path] = ()) -> Iterator[tuple[Path, list[Version]]]:
    """Yield the folders that may hold datasets, nearest first, each with the versions of clips in it."""
    for number, place in enumerate(layout.folders_that_may_hold_sets(top)):
        if number == MOST_FOLDERS:
            raise UserError(f"{top} holds more than {MOST_FOLDERS} folders. Pass a folder closer to the datasets.")
        if place == top or not lies_in(place, ignored):
            found = pairs.versions_in(place)
            yield place, [each for each in found if not lies_in(next(iter(each.clips.values())), ignored)]


def lies_in(path: Path, folders: Sequence[Path]) -> bool:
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
    kept: list[DatasetCopy] = []
    for copy in sorted(copies, key=lambda copy: (not copy.truth, copy.is_look_alike)):
        new = set(copy.inputs).difference(*(each.inputs for each in kept))
        if not kept or (new and copy.truth and not copy.is_look_alike):
            kept.append(copy)
    return kept


@dataclass(frozen=True)
class _Search:
    """The search for one dataset in one folder; `path` holds the names of that folder and of those above it."""

    card: DatasetCard
    known: Sequence[DatasetCard]
    folder: Path
    path: tuple[str, ...]

    def copy_among(self, versions: Sequence[Version]) -> DatasetCopy | None:
        listed = list(self._listed_versions(versions))
        listed_paths = [version.place for version in listed]
        versions = listed + [version for version in versions if version.place not in listed_paths]
        truth = self._best(versions, "gt") if self.card.has_gt else None
        if truth is None:
            lq = self._best(versions, "lq")
            return self._copy({}, {"": lq.clips}, lq) if lq else None
        own = [each for each in versions if self._naming(each) in ("this", "none", self._naming(truth))]
        inputs = pairs.inputs_of(truth, own, self.card.scale or named.SCALE)
        by_name = {self._name_of_input(truth, each): each.clips for each in reversed(inputs)}  # the first one wins
        return self._copy(truth.clips, by_name, truth)

    def _copy(self, truth: Mapping[str, Path], inputs: Mapping[str, Mapping[str, Path]], main: Version) -> DatasetCopy:
        same, different = self._compare_content(main.clips)
        copy = DatasetCopy(card=self.card, folder=self.folder, truth=truth, inputs=inputs)
        return replace(copy, different=different, is_look_alike=len(different) > len(same))

    def _listed_versions(self, versions: Sequence[Version]) -> Iterator[Version]:
        """Yield the versions at the paths of the card's layouts, ignoring letter case."""
        seen = {each.place: each.clips for each in versions}
        roles: dict[str, pairs.Role] = {place: "gt" for each in self.card.layouts for place in each.gt}
        roles |= {place: "lq" for each in self.card.layouts for place in each.lq}
        for listed, role in roles.items():
            place = layout.spelled_as_on_disk(self.folder, listed)
            if found := seen.get(place) or pairs.clips_at(self.folder, place):
                yield Version(place, role, found)

    def _layouts_of(self, version: Version) -> list[Layout]:
        return [each for each in self.card.layouts if version.place.lower() in map(str.lower, (*each.gt, *each.lq))]

    def _best(self, versions: Sequence[Version], role: pairs.Role) -> Version | None:
        """Return the version in this role that has most of the card's clips, without the clips of other datasets."""
        matches = (self._match(each) for each in versions if each.role or each.place == "{clip}")
        fitting = [each for each in matches if each and self._role_of(each) == role]
        return max(fitting, key=lambda each: (bool(each.role), len(each.clips)), default=None)

    def _role_of(self, version: Version) -> pairs.Role:
        if version.role and (self.card.has_gt or version.place != "{clip}"):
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
            return version if fits else None
        lists = (self.card.clips.names, *(each.names for each in self.card.layouts))
        names = max(lists, key=lambda each: len(version.clips.keys() & set(each)))
        found = {name: version.clips[name] for name in names if name in version.clips}
        if not found:
            return None
        has_room = any(each.with_others for each in self._layouts_of(version)) or len(version.clips) <= 2 * len(found)
        if has_room and (naming == "this" or (naming == "none" and self._are_telling(names, len(found)))):
            return replace(version, clips=found)
        may_hold_others = has_room or self._is_named_in_short()
        same, different = self._compare_content(found) if may_hold_others and naming != "other" else ((), ())
        return replace(version, clips=found) if same and not different else None

    def _are_telling(self, names: Sequence[str], present: int) -> bool:
        """Return whether finding `present` of these clip names identifies the dataset without a folder name."""
        if 2 * present <= len(names):
            return False
        if not all(map(str.isdecimal, names)):
            return True
        is_consecutive = int(max(names)) - int(min(names)) < len(names)
        return not is_consecutive and (present >= 10 or self._is_named_in_short())

    def _is_named_in_short(self) -> bool:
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

    def _compare_content(self, clips: Mapping[str, Path]) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the clips that match their fingerprints, and those that do not."""
        verdicts = {name: _verdict(clips[name], each) for name, each in self.card.fingerprints.items() if name in clips}
        same = tuple(name for name, verdict in verdicts.items() if verdict == "same")
        return same, tuple(name for name, verdict in verdicts.items() if verdict == "different")

    def _name_of_input(self, truth: Version, lq: Version) -> str:
        if name := recipe_of_input(self.card, truth.clips, lq.clips):
            return name
        if recipe := recipe_of_prepared_folder(self.folder) if lq.place == "lq/{clip}" else None:
            return next((name for name, each in self.card.recipes.items() if each == recipe), "")
        return next((each.input for each in self._layouts_of(lq) if each.input), "")


def _verdict(clip: Path, expected: str) -> fingerprints.Verdict:
    try:
        return fingerprints.compare(clip, expected)
    except (ValueError, OSError):  # reported when the clip is used
        return "unknown"


def _names_dataset(folder: str, card: DatasetCard) -> bool:
    """Return whether a folder is named after a dataset, or after a folder that only its layouts have."""
    places = tuple(place for each in card.layouts for place in (*each.gt, *each.lq))
    pattern, inner = _spellings((card.name, *card.aliases), places)
    words = pairs.words_of(folder)
    return "".join(words) in inner or any(pattern.match("".join(words[start:])) for start in range(len(words)))


@functools.cache
def _spellings(names: tuple[str, ...], places: tuple[str, ...]) -> tuple[re.Pattern[str], set[str]]:
    inner = {"".join(pairs.words_of(part)) for place in places for part in place.split("/")} - GENERIC
    return re.compile("|".join("".join(pairs.words_of(name)) for name in names)), inner


def recipe_of_input(card: DatasetCard, truth: Mapping[str, Path], inputs: Mapping[str, Path]) -> str:
    """Return the name of the card's recipe that reproduces the first frame of an input, or "" if none does."""
    clip = next(name for name in inputs if name in truth)
    clean, given = (next(video.frame_arrays(clips[clip])) for clips in (truth, inputs))
    height, width = (side - side % named.SCALE for side in clean.shape[:2])
    for name, recipe in card.recipes.items():
        made = named.FIXED[recipe](np.ascontiguousarray(clean[:height, :width])) if recipe in named.FIXED else None
        if made is not None and made.shape == given.shape and np.abs(made.astype(float) - given).mean() < SAME:
            return name
    return ""
