"""Discover which files are each method's outputs, the ground truth and the LQ inputs."""

import itertools
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from oasis.data import cards, clips, layout
from oasis.data.cards import DatasetCard
from oasis.errors import UserError
from oasis.video import folders

BUILTIN = "built-in"
TRUTH_NAMES = re.compile(
    r"(.*[ _-])?(gt|hr|hq|(ground)?truth|original|target|sharp|clean|reference)(mod\d+)?", re.IGNORECASE
)
"""Matches ground-truth names next to other versions of the same clips: GT, val_sharp, ground-truth."""


@dataclass(frozen=True, kw_only=True)
class FoundClips:
    """The clips found for a dataset, with `names` in the dataset's order.

    `outputs` is keyed by method, with the key "" if there is only one. `truth` is None without ground truth, and has
    None for a missing clip. `no_outputs` names the clips among the outputs that are really the ground truth or the
    input.
    """

    card: DatasetCard
    names: list[str]
    outputs: dict[str, layout.DatasetClips]
    truth: Mapping[str, Path | None] | None
    inputs: Mapping[str, Path]
    no_outputs: list[str]


def find_clips_to_score(
    outputs: Path, gt: Path | None, lq: Path | None, *, dataset: str | None, rules: Sequence[str], needs_truth: bool
) -> FoundClips:
    """Find the clips at the paths of a `ScoreRequest`; raise UserError or FileNotFoundError if there are none.

    `rules` rename outputs and inputs. With `needs_truth` and no `gt`, the downloaded ground truth of `dataset` is used.
    """
    own_truth = None if dataset else gt
    pictures = _are_single_pictures(outputs, own_truth)
    present = clips.rename_clips(clips.find_clips(outputs, photos=pictures), rules)
    truth: Mapping[str, Path | None] | None = None
    if own_truth:
        beside = {} if own_truth.resolve() == outputs.resolve() else present
        truth = _truth_among_versions(clips.find_clips(own_truth, photos=pictures), beside, outputs)
    if dataset:
        card = cards.load(dataset)
        truth = _truth_of_dataset(card, gt, present, outputs, needs_truth)
    else:
        card = layout.card_of_clip_names(clips.clip_name(gt or outputs), truth or present, has_gt=gt is not None)
    inputs = _find_inputs(card, lq, rules, pictures) if lq else {}
    names = _in_order_of_card(card, (card.clips.names or present) if truth is None else truth)
    of_one_clip = truth is not None and len(names) == 1 and len(present) > 1
    made = _without_given_clips(present, truth or {}, inputs, of_one_clip)
    by_method = _outputs_by_method(made, names, of_one_clip=of_one_clip, among_others=made != present)
    located = {
        method: layout.find_dataset_clips(card, outputs, "outputs", clips_by_name=paths)
        for method, paths in by_method.items()
    }
    no_outputs = [name for name in present if name not in made]
    return FoundClips(card=card, names=names, outputs=located, truth=truth, inputs=inputs, no_outputs=no_outputs)


def _are_single_pictures(outputs: Path, truth: Path | None) -> bool:
    """Return whether each image is a separate clip, as in Set5 or in several methods' versions of one image."""
    if truth is not None and truth.is_file():
        return folders.is_picture(truth) and outputs.is_dir() and len(clips.photographs_in_folder(outputs)) > 1
    return _holds_pictures(outputs) and (truth is None or _holds_pictures(truth))


def _holds_pictures(place: Path) -> bool:
    """Return whether a folder, or the first one in it, holds single images, and not the frames of a clip."""
    inner = [each for each in folders.visible_entries(place) if each.is_dir()] if place.is_dir() else []
    return any(len(clips.photographs_in_folder(each)) > 1 for each in [place, *inner][:2] if each.is_dir())


def _find_inputs(card: DatasetCard, lq: Path, rules: Sequence[str], pictures: bool) -> Mapping[str, Path]:
    photos = clips.rename_clips(clips.find_clips(lq, photos=True), rules) if pictures else None
    return layout.find_dataset_clips(card, lq, "lq", rules, photos).clips


def _in_order_of_card(card: DatasetCard, names: Iterable[str]) -> list[str]:
    order = {name: number for number, name in enumerate(card.clips.names or ())}
    return sorted(names, key=lambda name: (order.get(name, len(order)), name))


def _without_given_clips(
    present: dict[str, Path], truth: Mapping[str, Path | None], inputs: Mapping[str, Path], of_one_clip: bool
) -> dict[str, Path]:
    """Remove the clips that were given as ground truth or input, unless nothing else remains.

    With `of_one_clip`, a clip with the same name as the ground truth counts as a copy if it matches `TRUTH_NAMES`.
    """
    places = {path.resolve() for path in (*truth.values(), *inputs.values()) if path}
    copies = set(filter(TRUTH_NAMES.fullmatch, truth)) if of_one_clip else set()
    made = {name: path for name, path in present.items() if path.resolve() not in places and name not in copies}
    return made or present


def _outputs_by_method(
    outputs: dict[str, Path], names: Sequence[str], *, of_one_clip: bool, among_others: bool
) -> dict[str, dict[str, Path]]:
    """Group outputs by method if they are named METHOD/CLIP, CLIP/METHOD or, with `of_one_clip`, METHOD.

    Otherwise all belong to the method "". `among_others` says that the ground truth or the input is stored next to
    them, in which case a single method is accepted too.
    """
    if not outputs.keys().isdisjoint(names):
        return {"": outputs}
    for place in (0, -1):
        by_method = _split_off_methods(outputs, set(names), place)
        share_clips = any(one.keys() & two.keys() for one, two in itertools.combinations(by_method.values(), 2))
        if share_clips or (by_method and among_others):
            return by_method
    if of_one_clip:
        return {name.replace("/", "-"): {names[0]: path} for name, path in outputs.items()}
    return {"": outputs}


def _split_off_methods(outputs: dict[str, Path], names: Collection[str], place: int) -> dict[str, dict[str, Path]]:
    """Group outputs by the name component at index `place`, where the remaining components name a clip."""
    by_method = defaultdict[str, dict[str, Path]](dict)
    for name, path in outputs.items():
        parts = name.split("/")
        method = parts.pop(place)
        if "/".join(parts) in names:
            by_method[method]["/".join(parts)] = path
    return by_method


def _truth_among_versions(versions: dict[str, Path], outputs: Collection[str], folder: Path) -> dict[str, Path]:
    """Return the ground truth by clip: those matching `TRUTH_NAMES` among other versions, or else all clips.

    Examples: CLIP/original next to CLIP/bicubic, or truth/CLIP next to blur4/CLIP. If the other versions have `outputs`
    too, all clips are ground truth. A clip with no name of its own is named after the outputs' `folder`.
    """
    truths = _named_as_truth(versions, -1) or _named_as_truth(versions, 0)
    if not truths or any(name in versions and name not in truths for name in outputs):
        return versions
    if not truths.keys().isdisjoint(outputs):
        return {name: versions[name] for name in truths}
    return {clip or clips.clip_name(folder): versions[name] for name, clip in truths.items()}


def _named_as_truth(names: Collection[str], place: int) -> dict[str, str]:
    """Map each name whose component at index `place` matches `TRUTH_NAMES` to its remainder, the clip name.

    The result is empty if all names match, or if a clip would have two ground truths.
    """
    truths = {}
    for name in names:
        parts = name.split("/")
        if TRUTH_NAMES.fullmatch(parts.pop(place)):
            truths[name] = "/".join(parts)
    if len(truths) == len(names) or len(set(truths.values())) < len(truths):
        return {}
    return truths


def _truth_of_dataset(
    card: DatasetCard, gt: Path | None, outputs: Collection[str], folder: Path, needs_truth: bool
) -> Mapping[str, Path | None] | None:
    """Return the ground truth by clip, None for a missing one; None for a dataset without ground truth."""
    if card.task == BUILTIN:
        if gt:
            raise UserError("--gt does not apply to the dataset builtin, whose ground truth is built in; leave it out")
        return dict.fromkeys(card.clips.names or ())
    if not gt and not (card.has_gt and needs_truth):
        return None
    root = gt or layout.fetched_ground_truth_folder(card.name)
    try:
        located = layout.find_dataset_clips(card, root, "gt")
        return dict(located.clips) | dict.fromkeys(located.missing)
    except FileNotFoundError:
        versions = _truth_among_versions(clips.find_clips(root), outputs, folder)
        if versions.keys().isdisjoint(card.clips.names or ()):
            raise
        return {name: versions.get(name) for name in card.clips.names or ()}
