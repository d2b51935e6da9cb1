"""Locate the clips of a dataset in a folder, by the layouts on its card."""

import itertools
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal
from unicodedata import normalize

from oasis.core.files import weights_folder
from oasis.data import clips, dataset_discovery, pairs, unusable_files
from oasis.data.cards import ground_truth_name
from oasis.data.cards.dataset import Clips, DatasetCard, Layout
from oasis.data.video.entries import visible_entries
from oasis.errors import UserError

Role = Literal["gt", "lq", "outputs"]


@dataclass(frozen=True, kw_only=True)
class DatasetClips:
    """Clips in a folder, by name: videos or folders of frames.

    `pattern`: the pattern of their paths. `layout`: the card's layout that fits, None for the plain one. `missing`:
    names on the card without a clip. `extra`: clips that are not on the card.
    """

    clips: dict[str, Path]
    missing: tuple[str, ...]
    extra: dict[str, Path]
    pattern: str
    layout: Layout | None


def find_dataset_clips(
    card: DatasetCard, root: Path, role: Role, names: Sequence[str] = (), clips_by_name: dict[str, Path] | None = None
) -> DatasetClips:
    """Return the clips of a card below `root`, in one of its layouts.

    Outputs, and datasets without layouts, are found with `clips.find_clips`. `names` are rules for
    `clips.rename_clips`, and `clips_by_name` are the candidate clips, if already known. If the card and `root` have one
    clip each, they match regardless of the name. Raises FileNotFoundError if `root` is missing or has none of the
    clips, and UserError if a clip occurs twice or several layouts match different files.
    """
    matches = find_in_every_layout(card, root, role, names, clips_by_name)
    if len(matches) > 1:
        patterns = " and at ".join(match.pattern for match in matches)
        raise UserError(f"{root}: clips of {card.name} were found at {patterns}; pass the folder that you mean")
    return matches[0]


def find_in_every_layout(
    card: DatasetCard, root: Path, role: Role, names: Sequence[str] = (), clips_by_name: dict[str, Path] | None = None
) -> list[DatasetClips]:
    """Return the clips in every layout that fits, at least one; errors as in `find_dataset_clips`."""
    if role == "gt" and not card.has_gt:
        raise UserError(f"{root}: {card.name} has no ground truth")
    if role == "outputs" or not card.layouts:
        clips_by_name = clips_by_name or clips.rename_clips(clips.find_clips(root), names)
        fitting = _first_of_equal(_layouts_below(root, root, card, role, clips_by_name))
    elif root.is_dir():
        clips_by_name = None
        fitting = _nearest_layouts(card, root, role) or list(_regrouped(card, root, role))
    else:
        raise FileNotFoundError(f"{root}: no such folder")
    if not fitting:
        raise FileNotFoundError(_describe_absence(card, root, role, clips_by_name))
    return fitting


def _nearest_layouts(card: DatasetCard, root: Path, role: Role) -> list[DatasetClips]:
    """Return the layouts that begin nearest to `root`. Archives often unpack into a folder or two above them."""
    for _, level in itertools.groupby(pairs.candidate_dataset_folders(root), key=lambda folder: len(folder.parts)):
        matches = (match for folder in level for match in _layouts_below(root, folder, card, role, None))
        if fitting := _first_of_equal(matches):
            return fitting
    return []


def _regrouped(card: DatasetCard, root: Path, role: Role) -> Iterator[DatasetClips]:
    """Yield the clips that `oasis bench` finds for a dataset that is in none of the layouts on its card."""
    try:
        copy, *_ = dataset_discovery.copies_of([card], root)
    except (ValueError, OSError):  # there is no copy, or its files are unreadable
        return
    for found in filter(None, [copy.gt] if role == "gt" else copy.inputs.values()):
        name, path = next(iter(found.items()))
        pattern = "{clip}".join(path.relative_to(root).as_posix().rsplit(name, 1))
        if role == "gt" and pairs.role_of_name(pattern) != "gt" and not copy.inputs:
            return  # these clips may be a method's outputs
        matches = (_match_names(pattern, dict(found), names, None) for names in _candidate_clip_names(card, None))
        yield from itertools.islice(filter(None, matches), 1)


def _layouts_below(
    root: Path, folder: Path, card: DatasetCard, role: Role, clips_by_name: dict[str, Path] | None
) -> Iterator[DatasetClips]:
    """Yield the layouts rooted at `folder`, with paths relative to `root`; the plain layout only for `root`."""
    for layout, patterns in _layout_patterns(card, role):
        for names in _candidate_clip_names(card, layout):
            matches = (
                _match_names(pattern, clips_by_name or clips.find_clips_at(folder, pattern), names, layout)
                for pattern in (pairs.spelled_as_on_disk(folder, listed) for listed in patterns)
            )
            match = next(filter(None, matches), None)
            if match and (layout or folder == root):
                yield replace(match, pattern=(folder.relative_to(root) / match.pattern).as_posix())


def _first_of_equal(matches: Iterable[DatasetClips]) -> list[DatasetClips]:
    """Drop each match that has the same clips as an earlier one."""
    distinct: list[DatasetClips] = []
    for match in matches:
        if all(match.clips != other.clips for other in distinct):
            distinct.append(match)
    return distinct


def _describe_absence(card: DatasetCard, root: Path, role: Role, clips_by_name: dict[str, Path] | None) -> str:
    """Describe which clips were searched for in a folder, where, and what it contains instead."""
    expected = ", ".join((card.clips.names or ())[:6]) + (", ..." if card.clips.count > 6 else "")
    searched = ", ".join(dict.fromkeys(pattern for _, patterns in _layout_patterns(card, role) for pattern in patterns))
    present = clips.summarise_names(clips_by_name.values() if clips_by_name else visible_entries(root))
    detail = unusable_files.describe(root) or f"the folder contains {present}"
    advice = " (if they have other names, rename them or map them with --names)" if clips_by_name else ""
    return (
        f"{root}: none of the {card.clips.count} clips of {card.name} ({expected}) was found; looked for folders of "
        f"frames and videos at {searched}; {detail}{advice}"
    )


def _layout_patterns(card: DatasetCard, role: Role) -> list[tuple[Layout | None, tuple[str, ...]]]:
    """Return the possible layouts with their path patterns; the plain layout, None, comes last."""
    layouts = () if role == "outputs" else card.layouts
    return [*((layout, layout.gt if role == "gt" else layout.lq) for layout in layouts), (None, ("{clip}",))]


def fetched_folder() -> Path:
    """Return the folder into which `oasis fetch` downloads test sets."""
    return weights_folder() / "testsets"


def fetched_ground_truth_folder(name: str) -> Path:
    """Return the folder of ground truth that `oasis fetch` downloaded for a test set.

    Raises FileNotFoundError if there is none. Sets that differ only in their low-quality input, such as vid4-bi and
    vid4-bd, share one ground truth.
    """
    gt_name = ground_truth_name(name)
    folder = fetched_folder() / gt_name
    if not folder.is_dir():
        raise FileNotFoundError(
            f"{folder}: {name} has not been downloaded; pass the folder of your copy or, if `oasis fetch --list` has "
            f"it, run: oasis fetch {gt_name}"
        )
    return folder


def card_of_clip_names(name: str, names: Collection[str], *, has_gt: bool = True) -> DatasetCard:
    """Return a card for clips of these names, without sizes and numbers of frames."""
    card_clips = Clips(names=tuple(names), count=len(names), frames=(), total_frames=None)
    return DatasetCard(name=name, title=name, task="own", has_gt=has_gt, clips=card_clips, source="a folder of clips")


def _candidate_clip_names(card: DatasetCard, layout: Layout | None) -> list[tuple[str, ...] | None]:
    """Return the lists of names to try: that of the layout, else of the card; without a layout those of all."""
    if layout is not None:
        return [layout.names or card.clips.names]
    return [card.clips.names, *(layout.names for layout in card.layouts if layout.names)]


def _match_names(
    pattern: str, clips_by_name: dict[str, Path], names: tuple[str, ...] | None, layout: Layout | None
) -> DatasetClips | None:
    """Split clips into found, missing and extra by `names`; None if none is found. Without names, all match."""
    names = names or ()
    renamed = _named_as_on_card(clips_by_name, names)
    _check_unique_names(renamed, names)
    clips_of_card = {name: renamed[name] for name in names or renamed if name in renamed}
    if not clips_of_card:
        return None
    missing = tuple(name for name in names if name not in renamed)
    others = {name: path for name, path in renamed.items() if name not in clips_of_card}
    extra = {} if layout and layout.with_others else others
    return DatasetClips(clips=clips_of_card, missing=missing, extra=extra, pattern=pattern, layout=layout)


def _named_as_on_card(clips_by_name: dict[str, Path], names: Sequence[str]) -> dict[str, Path]:
    """Respell clip names as on the card; a single clip is matched to a single name."""
    spelling = {normalize("NFC", name): name for name in names}  # macOS decomposes accented characters
    spelled = {spelling.get(normalize("NFC", name), name): path for name, path in clips_by_name.items()}
    if len(names) == len(spelled) == 1:
        return dict(zip(names, spelled.values(), strict=True))
    return spelled


def _check_unique_names(clips_by_name: dict[str, Path], names: Sequence[str]) -> None:
    paths_by_name = defaultdict(list)
    for key, path in clips_by_name.items():
        paths_by_name[key].append(path)
        if key == path.name != path.stem:  # it kept its suffix because another clip has the same stem
            paths_by_name[path.stem].append(path)
    for name in names:
        if len(paths := paths_by_name[name]) > 1:
            both = " and ".join(path.name for path in paths)
            raise UserError(f"{paths[0].parent}: {both} would both be the clip {name!r}; remove or rename one of them")
