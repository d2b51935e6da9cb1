"""Choose the clean clips to train on and to score on: no low-quality (LQ) inputs, and no clip in both roles."""

import contextlib
import itertools
import re
import string
import warnings
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from oasis.core.files import records
from oasis.data import cards, clips, dataset_discovery, fingerprints, pairs
from oasis.data.cards.dataset import DatasetCard
from oasis.data.video import folders
from oasis.data.video.source import frame_arrays
from oasis.errors import UserError

_DERIVED_SUFFIX = re.compile(r"(?<=\d)[_-].*")
"""What tools append to the number of a clip that they cut up, as in BasicSR's sub-image 000_s001."""
REAL_FRAMES = 100
"""The frames at the start of a video that training reads."""
_NEARBY_FOLDERS = 4
_SAME_BITS = 38
"""Fingerprints of one picture differ in fewer of their 256 bits, the share below which `fingerprints` says "same"."""


def clean_clips(folder: Path) -> dict[str, Path]:
    """Return the clips in `folder` by name, without the LQ inputs. Raises UserError if there are no others."""
    found = clips.find_clips(folder)
    inputs = {path.absolute() for path in _low_quality_clips(folder)}
    left_out = [path for path in found.values() if path.absolute() in inputs or _is_in_input_folder(path, folder)]
    if len(left_out) == len(found):
        raise UserError(
            f"{folder} holds only low-quality inputs ({_summarise(left_out)}), but OASIS degrades clean clips itself; "
            "pass the folder of the ground truth"
        )
    _warn_left_out(folder, left_out, "they are low-quality inputs, and OASIS degrades the clean clips itself")
    return _without(found, left_out)


def training_videos(folder: Path) -> list[Path]:
    """Return the clean clips in `folder` that belong to no test set. Raises UserError if there are none."""
    found = clean_clips(folder)
    test_sets = _test_sets_of(list(found.values()), folder)
    for title in sorted(set(test_sets.values())):
        members = [path for path in test_sets if test_sets[path] == title]
        _warn_left_out(folder, members, f"they belong to the test set {title}")
    if not (remaining := _without(found, test_sets)):
        raise UserError(f"{folder}: all of its clips belong to a test set; train on other clips")
    return list(remaining.values())


def held_out_videos(folder: Path, hashes: Collection[str], first_frames: Collection[str]) -> dict[str, Path]:
    """Return the clean clips in `folder` that a model was not trained on, by name.

    Args:
        folder: The clips to score.
        hashes: The hashes of the files of the training clips.
        first_frames: Their `fingerprints_of`, which also recognise excerpts, and copies in another format or size.

    Raises:
        UserError: If no clip is left.
    """
    found = clean_clips(folder)
    trained = [
        path
        for path in found.values()
        if folders.hash_clip_files(path) in hashes or _any_among(fingerprints_of(path, REAL_FRAMES), first_frames)
    ]
    if len(trained) == len(found):
        raise UserError(f"{folder}: the model is trained on all of these clips; score it on other videos")
    _warn_left_out(folder, trained, "the model is trained on them")
    return _without(found, trained)


def fingerprints_of(clip: Path, frames: int) -> list[str]:
    """Return the fingerprints of a clip's first frames, without those that resemble the last one kept."""
    kept: list[str] = []
    with contextlib.suppress(ValueError, OSError):  # reported when the clip is read
        for fingerprint in map(fingerprints.of_frame, itertools.islice(frame_arrays(clip, threads=4), frames)):
            if not kept or (_bits(fingerprint) ^ _bits(kept[-1])).bit_count() > _SAME_BITS // 3:
                kept.append(fingerprint)
    return kept


def _bits(fingerprint: str) -> int:
    return int(fingerprint.partition(" ")[2] or "0", 16)


def _any_among(some: Collection[str], known: Collection[str]) -> bool:
    # Blank frames and gradients are all alike.
    telling = [bits for bits in map(_bits, some) if _SAME_BITS < bits.bit_count() < 256 - _SAME_BITS]
    return any((bits ^ other).bit_count() <= _SAME_BITS for other in map(_bits, known) for bits in telling)


def _without(found: Mapping[str, Path], paths: Collection[Path]) -> dict[str, Path]:
    left_out = set(paths)
    return {name: path for name, path in found.items() if path not in left_out}


def _warn_left_out(folder: Path, paths: Sequence[Path], reason: str) -> None:
    if paths:
        warnings.warn(f"{folder}: these clips are left out, because {reason}: {_summarise(paths)}", stacklevel=4)


def _summarise(paths: Sequence[Path]) -> str:
    """Return the names of some clips, and of their folders."""
    parents = list({path.absolute().parent for path in paths})
    return f"{clips.summarise_names(paths)} in {clips.summarise_names(parents)}"


def _is_in_input_folder(clip: Path, top: Path) -> bool:
    return any(pairs.role_of_name(name) == "lq" for name in clip.relative_to(top).parts[:-1])


def _low_quality_clips(top: Path) -> Iterator[Path]:
    """Yield the LQ inputs, at any scale, of the ground truth in a folder, or beside it if it is named as an input."""
    searched = list(pairs.candidate_dataset_folders(top)) if top.is_dir() else []
    named = top.absolute()
    while pairs.role_of_name(named.name) == "lq":
        named = named.parent
    if named != top.absolute():
        searched.append(named)
    for folder in searched:
        with contextlib.suppress(OSError):  # a folder beside the user's may be unreadable
            for version in _inputs_among(pairs.versions_in(folder)):
                yield from version.clips.values()


def _inputs_among(versions: Sequence[pairs.Version]) -> Iterator[pairs.Version]:
    """Yield the versions that are paired with a ground truth, or are folders named as inputs beside one."""
    named = [version for version in versions if version.role == "gt"]
    ground_truths = named or [version for version in versions if not version.role]
    for version in versions:
        is_named_input = named and version.role == "lq" and "{clip}" in version.pattern
        if is_named_input or (version.role != "gt" and any(pairs.scale_between(gt, version) for gt in ground_truths)):
            yield version


def _test_sets_of(paths: Sequence[Path], folder: Path) -> dict[Path, str]:
    """Return the title of the test set of each clip that is known by its place, by a list, or by its content."""
    titles = dict.fromkeys(_listed_test_clips(paths), "of their dataset")
    first_frames = {path: fingerprints_of(path, 1) for path in paths}
    for card in map(cards.load, cards.card_names()):
        for path in paths:
            is_known = _any_among(first_frames[path], card.fingerprints.values())
            if is_known or _is_among_training_clips(path, card) or _is_in_test_set(path, card):
                titles[path] = card.title
    with contextlib.suppress(FileNotFoundError, UserError):  # there is no dataset, or too many folders to search
        for copy in dataset_discovery.find_copies(folder):
            members = set(copy.gt.values()).union(*(lq.values() for lq in copy.inputs.values())).intersection(paths)
            if not copy.is_look_alike:
                titles |= {path: copy.card.title for path in members if not _is_called_training(path, copy.card)}
    return titles


def _is_called_training(path: Path, card: DatasetCard) -> bool:
    """Return whether a clip of a card without clip names lies in a training split, which discovery cannot tell."""
    return not card.clips.names and "train" in path.absolute().parent.name.lower()


def _is_in_test_set(path: Path, card: DatasetCard) -> bool:
    """Return whether a clip lies in a folder with the name of a test set, and may be one of its clips."""
    names = _nearby_folders(path)
    depth = next((depth for depth, name in enumerate(names) if card.name in pairs.words_of(name)), None)
    if depth is None or card.task == "built-in" or any("train" in name for name in names[: depth + 1]):
        return False
    own_names = {path.stem, _DERIVED_SUFFIX.sub("", path.stem), path.parent.name}
    return not card.clips.names or not own_names.isdisjoint(card.clips.names)


def _nearby_folders(path: Path) -> list[str]:
    """Return the lower-case names of the nearest folders above a clip, from the innermost on."""
    return [name.lower() for name in reversed(path.absolute().parts[-_NEARBY_FOLDERS - 1 : -1])]


def _is_among_training_clips(path: Path, card: DatasetCard) -> bool:
    """Return whether a clip is, or was cut from, a test clip that is stored in a training split, as those of REDS4."""
    return any(
        _DERIVED_SUFFIX.sub("", name.stem) in (layout.names or card.clips.names or ())
        and _is_in_split(name, pattern.partition("/")[0], card.name)
        for layout in card.layouts
        if layout.with_others
        for pattern in layout.gt
        for name in (path.absolute(), path.resolve())
    )


def _is_in_split(path: Path, split: str, test_set: str) -> bool:
    """Return whether a nearby folder is named after the split (train_sharp_sub) or its dataset (REDS, for REDS4)."""
    for folder in _nearby_folders(path):
        words = set(re.findall(r"[a-z0-9]+", folder))
        if split in folder or test_set in words:
            return True
        if words & {"val", "valid", "validation", "test"}:  # other splits use the same numbers for other clips
            return False
        if test_set.rstrip(string.digits) in words:
            return True
    return False


def _listed_test_clips(paths: Sequence[Path]) -> Iterator[Path]:
    """Yield the clips that a nearby test list names, such as Vimeo-90K's sep_testlist.txt, and those cut from them."""
    ends = {Path(clip).with_suffix("").parts for clip in _clips_in_test_lists(paths) if "/" in clip}
    lengths = {len(end) for end in ends}
    for path in paths:
        *parents, name = path.absolute().with_suffix("").parts
        candidates = [(*parents, name), (*parents, re.sub(r"_s\d+$", "", name))]
        if any(parts[-length:] in ends for parts in candidates for length in lengths):
            yield path


def _clips_in_test_lists(paths: Sequence[Path]) -> Iterator[str]:
    """Yield the first word of each line of the test lists next to the clips, or up to three folders above."""
    parents = {path.absolute().parent for path in paths}
    for folder in {folder for parent in parents for folder in (parent, *parent.parents[:3])}:
        for file in (*folder.glob("*testlist*.txt"), *folder.glob("meta_info*test*.txt")):
            yield from (line.split()[0] for line in records.read_text(file).splitlines() if line.strip())
