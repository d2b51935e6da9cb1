"""Discover which files are each method's outputs, the ground truth and the LQ inputs."""

import itertools
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from oasis.data import cards, clips, layout, pairs
from oasis.data.cards.dataset import DatasetCard
from oasis.data.video import folders
from oasis.data.video.entries import visible_entries
from oasis.errors import UserError
from oasis.score.output_matching import match_outputs

BUILTIN = "built-in"


@dataclass(frozen=True, kw_only=True)
class LocatedClips:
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
    outputs: Path, gt: Path | None, lq: Path | None, *, dataset: str | None, rules: Sequence[str], needs_gt: bool
) -> LocatedClips:
    """Find the clips at the paths of a `ScoreRequest`; raise UserError or FileNotFoundError if there are none.

    `rules` rename outputs and inputs. With `needs_gt` and no `gt`, the downloaded ground truth of `dataset` is used.
    """
    custom_gt = None if dataset else gt
    stills = _are_single_images(outputs, custom_gt)
    present = clips.rename_clips(clips.find_clips(outputs, photos=stills), rules)
    gt_clips: Mapping[str, Path | None] | None = None
    if custom_gt:
        beside = {} if custom_gt.resolve() == outputs.resolve() else present
        gt_clips = _gt_among_versions(clips.find_clips(custom_gt, photos=stills), beside, outputs)
    if dataset:
        card = cards.load(dataset)
        gt_clips = _dataset_gt(card, gt, present, outputs, needs_gt)
    else:
        card = layout.card_of_clip_names(clips.clip_name(gt or outputs), gt_clips or present, has_gt=gt is not None)
    inputs = _find_inputs(card, lq, rules, stills) if lq else {}
    names = _in_order_of_card(card, (card.clips.names or present) if gt_clips is None else gt_clips)
    of_one_clip = gt_clips is not None and len(names) == 1 and len(present) > 1
    generated = _without_gt_and_lq(present, gt_clips or {}, inputs, of_one_clip)
    by_method = _outputs_by_method(generated, names, of_one_clip=of_one_clip, among_others=generated != present)
    if "" in by_method and outputs.is_dir() and any((gt_clips, dataset)):
        by_method[""] = _matched(outputs, by_method[""], names, rules)
    located = {
        method: layout.find_dataset_clips(card, outputs, "outputs", clips_by_name=paths)
        for method, paths in by_method.items()
    }
    no_outputs = [name for name in present if name not in generated]
    return LocatedClips(card=card, names=names, outputs=located, truth=gt_clips, inputs=inputs, no_outputs=no_outputs)


def _matched(folder: Path, outputs: dict[str, Path], names: Sequence[str], rules: Sequence[str]) -> dict[str, Path]:
    """Return the outputs under the names of their clips. The others keep theirs, and are reported as skipped."""
    matched = match_outputs(folder, outputs.values(), names, rules)
    taken = set(matched.values())
    return {name: path for name, path in outputs.items() if path not in taken} | matched


def _are_single_images(outputs: Path, gt: Path | None) -> bool:
    """Return whether each image is a separate clip, as in Set5 or in several methods' versions of one image."""
    if gt is not None and gt.is_file():
        return folders.is_image(gt) and outputs.is_dir() and len(clips.photographs_in_folder(outputs)) > 1
    return _contains_images(outputs) and (gt is None or _contains_images(gt))


def _contains_images(path: Path) -> bool:
    """Return whether a folder, or the first one in it, holds single images, and not the frames of a clip."""
    inner = [entry for entry in visible_entries(path) if entry.is_dir()] if path.is_dir() else []
    return any(len(clips.photographs_in_folder(folder)) > 1 for folder in [path, *inner][:2] if folder.is_dir())


def _find_inputs(card: DatasetCard, lq: Path, rules: Sequence[str], stills: bool) -> Mapping[str, Path]:
    photos = clips.rename_clips(clips.find_clips(lq, photos=True), rules) if stills else None
    return layout.find_dataset_clips(card, lq, "lq", rules, photos).clips


def _in_order_of_card(card: DatasetCard, names: Iterable[str]) -> list[str]:
    order = {name: number for number, name in enumerate(card.clips.names or ())}
    return sorted(names, key=lambda name: (order.get(name, len(order)), name))


def _without_gt_and_lq(
    present: dict[str, Path], gt: Mapping[str, Path | None], inputs: Mapping[str, Path], of_one_clip: bool
) -> dict[str, Path]:
    """Remove the clips that were given as ground truth or input, unless nothing else remains.

    With `of_one_clip`, a clip with the same name as the ground truth counts as a copy if it matches `pairs.GT_NAMES`.
    """
    excluded = {path.resolve() for path in (*gt.values(), *inputs.values()) if path}
    copies = set(filter(pairs.GT_NAMES.fullmatch, gt)) if of_one_clip else set()
    generated = {name: path for name, path in present.items() if path.resolve() not in excluded and name not in copies}
    return generated or present


def _outputs_by_method(
    outputs: dict[str, Path], names: Sequence[str], *, of_one_clip: bool, among_others: bool
) -> dict[str, dict[str, Path]]:
    """Group outputs by method if they are named METHOD/CLIP, CLIP/METHOD or, with `of_one_clip`, METHOD.

    Otherwise all belong to the method "". `among_others` says that the ground truth or the input is stored next to
    them, in which case a single method is accepted too.
    """
    if not outputs.keys().isdisjoint(names):
        return {"": outputs}
    for index in (0, -1):
        by_method = _split_off_methods(outputs, set(names), index)
        share_clips = any(one.keys() & two.keys() for one, two in itertools.combinations(by_method.values(), 2))
        if share_clips or (by_method and among_others):
            return by_method
    if of_one_clip:
        return {name.replace("/", "-"): {names[0]: path} for name, path in outputs.items()}
    return {"": outputs}


def _split_off_methods(outputs: dict[str, Path], names: Collection[str], index: int) -> dict[str, dict[str, Path]]:
    """Group outputs by the name component at index `index`, where the remaining components name a clip."""
    by_method = defaultdict[str, dict[str, Path]](dict)
    for name, path in outputs.items():
        parts = name.split("/")
        method = parts.pop(index)
        if "/".join(parts) in names:
            by_method[method]["/".join(parts)] = path
    return by_method


def _gt_among_versions(versions: dict[str, Path], outputs: Collection[str], folder: Path) -> dict[str, Path]:
    """Return the ground truth by clip: that among other versions of the clips, or else all clips.

    If the other versions have `outputs` too, all clips are ground truth. A clip with no name of its own is named after
    the outputs' `folder`.
    """
    gt_names = pairs.ground_truth_among(versions)
    if not gt_names or any(name in versions and name not in gt_names for name in outputs):
        return versions
    if not gt_names.keys().isdisjoint(outputs):
        return {name: versions[name] for name in gt_names}
    return {clip or clips.clip_name(folder): versions[name] for name, clip in gt_names.items()}


def _dataset_gt(
    card: DatasetCard, gt: Path | None, outputs: Collection[str], folder: Path, needs_gt: bool
) -> Mapping[str, Path | None] | None:
    """Return the ground truth by clip, None for a missing one; None for a dataset without ground truth."""
    if card.task == BUILTIN:
        if gt:
            raise UserError("--gt does not apply to the dataset builtin, whose ground truth is built in; leave it out")
        return dict.fromkeys(card.clips.names or ())
    if not gt and not (card.has_gt and needs_gt):
        return None
    root = gt or layout.fetched_ground_truth_folder(card.name)
    try:
        located = layout.find_dataset_clips(card, root, "gt")
        return dict(located.clips) | dict.fromkeys(located.missing)
    except FileNotFoundError:
        versions = _gt_among_versions(clips.find_clips(root), outputs, folder)
        if versions.keys().isdisjoint(card.clips.names or ()):
            raise
        return {name: versions.get(name) for name in card.clips.names or ()}
