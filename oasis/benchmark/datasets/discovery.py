"""The datasets of a benchmark: copies of published datasets, the user's own clips, or the built-in clips."""

import os
import re
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from oasis.benchmark.datasets import pair_checks
from oasis.benchmark.leaderboard.datasets import canonical_name, card_of
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.core import runs
from oasis.core.files.manifest import is_owned
from oasis.core.pages.html import file_name
from oasis.core.runs.formatting import list_names
from oasis.data import builtin, cards, clips, dataset_discovery, fingerprints, layout, pairs
from oasis.data.cards.dataset import DatasetCard
from oasis.data.dataset_discovery import DatasetCopy
from oasis.data.degrade.recipes import SCALE
from oasis.data.pairs import Version
from oasis.data.video.entries import visible_entries
from oasis.data.video.source import Info, clip_info
from oasis.errors import UserError
from oasis.score.output_matching import has_lost_detail

BUILTIN = "builtin-test"
DEFAULT_RECIPE = "bi"
"""The recipe for the LQ input of plain clips: MATLAB's bicubic, as in REDS."""
OWN_RECIPES = {"bi": DEFAULT_RECIPE, "bd": "bd", "real": "realbasicvsr"}
"""The inputs that can be generated for the user's own ground truth."""
MAX_SUBSETS = 16
"""A folder with more subfolders of plain clips is one dataset, as Vimeo-90K is."""
MAX_NEIGHBOUR_CLIPS = 100
"""A folder with more clips that lies next to a recognised dataset is taken for training data."""


class InputSize(NamedTuple):
    """The length of a clip, the size of its LQ input, and the upscaling factor."""

    frames: int
    height: int
    width: int
    scale: int = SCALE


@dataclass(frozen=True, kw_only=True)
class Dataset:
    """A dataset with one low-quality (LQ) input.

    Attributes:
        card: The card of the dataset with this input, such as vid4-bi.
        title: The title that the user chose. For their own clips, it is otherwise the name of their folder.
        clips: The names of the clips to benchmark.
        gt_paths: Ground-truth files by clip. The built-in clips have no files.
        inputs: LQ files by clip; empty if `recipe` generates them.
        recipe: The degradation that generates missing inputs.
        folder: Where the dataset was found.
        lq_label: For the user's own clips, the name of the folder of `inputs`.
        metrics: The metrics that were asked for on this dataset alone.
        description: A phrase for the log: where the dataset is, and how it will be used.
        remark: A sentence for the caption of its table.
        different: Clips that do not match their fingerprint on the card.
    """

    card: DatasetCard
    title: str = ""
    clips: tuple[str, ...]
    gt_paths: Mapping[str, Path]
    inputs: Mapping[str, Path]
    recipe: str = ""
    folder: Path | None = None
    lq_label: str = ""
    metrics: tuple[str, ...] = ()
    description: str = ""
    remark: str = ""
    different: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        """The dataset's name in score files."""
        return self.card.name

    @property
    def spellings(self) -> set[str]:
        """All names of the dataset, normalised by `plain_name`."""
        gt_card = cards.load(cards.ground_truth_name(self.name)) if card_of(self.name) else self.card
        names = [self.name, self.title or self.name, gt_card.name, gt_card.title, *gt_card.aliases]
        return set(map(plain_name, [*names, "builtin"] if self.name == BUILTIN else names))

    @property
    def paths(self) -> list[Path]:
        """The files of its ground truth and of its LQ input."""
        return [*self.gt_paths.values(), *self.inputs.values()]

    @cached_property
    def infos(self) -> dict[Path, Info]:
        """What each file states about itself."""
        return {path: clip_info(path) for path in self.paths}

    @cached_property
    def sizes(self) -> dict[str, InputSize]:
        """The sizes of its clips, as their files state them."""
        return {clip: self._size(clip) for clip in self.clips}

    def _size(self, clip: str) -> InputSize:
        if self.name == BUILTIN:
            sides = self.card.size("lr_size", clip)
            assert sides is not None
            return InputSize(self.card.clips.lengths(clip)[0], sides.height, sides.width)
        if not self.inputs:
            gt = self.infos[self.gt_paths[clip]]
            return InputSize(gt.frames, gt.height // SCALE, gt.width // SCALE)
        lq = self.infos[self.inputs[clip]]
        scale = max(1, round(self.infos[self.gt_paths[clip]].width / lq.width)) if self.gt_paths else SCALE
        return InputSize(lq.frames, lq.height, lq.width, scale)

    @cached_property
    def hashes(self) -> dict[Path, str]:
        """The SHA-256 of each file. Hashing is faster than decoding."""
        return {path: hash_if_readable(path) for path in self.paths}

    @property
    def content(self) -> str:
        """A hash of everything that determines the clips."""
        by_role = [{clip: self.hashes[path] for clip, path in paths.items()} for paths in (self.gt_paths, self.inputs)]
        return runs.hash_of_values(clips=self.clips, files=by_role, recipe=self.recipe)

    def lossy_clips(self) -> list[str]:
        """Return the clips whose ground truth, or without one whose input, is compressed lossily."""
        paths = (self.gt_paths or self.inputs).items()
        return [clip for clip, path in paths if has_lost_detail(path, self.infos[path].decoder)]

    def altered_clips(self) -> list[str]:
        """Return the clips whose content or frame size is known to differ from the published dataset."""
        paths = (self.gt_paths or self.inputs).items()
        sizes = {clip: f"{self.infos[path].width}x{self.infos[path].height}" for clip, path in paths}
        return [clip for clip in sizes if clip in self.different or self._published_size(clip) not in ("", sizes[clip])]

    def _published_size(self, clip: str) -> str:
        confirmed = None if "hr_size" in self.card.uncertain else self.card.size("hr_size", clip)
        return str(confirmed or self.card.fingerprints.get(clip, "").partition(" ")[0])


def plain_name(name: str) -> str:
    """Return a name in lower case and without punctuation."""
    return re.sub(r"[\W_]", "", name.lower())


def find_datasets(
    data: Path | None,
    *,
    names: Sequence[str] = (),
    inputs: str | None = None,
    ignored: Sequence[Path] = (),
    is_one: bool = False,
) -> list[Dataset]:
    """Find the datasets in a folder. A warning names the clips that belong to none.

    Args:
        data: A folder with published datasets, with GT/LQ pairs or with plain clips; None for the built-in clips, or
            for `names` that `oasis fetch` has downloaded.
        names: The datasets that are wanted, such as vid4-bd. Others may be left out.
        inputs: Comma-separated names of LQ inputs, "all", or None for one input of each dataset.
        ignored: Folders that hold results, not datasets.
        is_one: Whether plain clips in several subfolders are one dataset.

    Returns:
        The published datasets, and then the user's own.

    Raises:
        FileNotFoundError: If `data` does not exist.
        UserError: If it holds no clips, or not the requested input.
    """
    if data is None and any((layout.fetched_folder() / name.lower().partition("-")[0]).is_dir() for name in names):
        data = layout.fetched_folder()
    if data is None:
        return [_builtin_dataset()]
    copies = _published_copies(data, ignored)
    if not copies:
        return _own_datasets(data, inputs, ignored, is_one=is_one)
    published = _published_datasets(data, copies, inputs, names)
    if names and all(any(plain_name(name) in one.spellings for one in published) for name in names):
        return published
    versions = [version for copy in copies for version in (copy.gt, *copy.inputs.values())]
    folders = [folder for copy in copies for folder in _folders_of(copy)]
    return published + _Neighbours(data, inputs, ignored, folders, versions).datasets()


def _folders_of(copy: DatasetCopy) -> list[Path]:
    """Return the folders that belong to a copy. Layouts such as VideoLQ/{clip} and GT/Vid4/{clip} start above them."""
    paths = [path for version in (copy.gt, *copy.inputs.values()) for path in version.values()]
    tops = {parent for path in paths for parent in path.parents if parent.parent == copy.folder != parent}
    below = (path.parent.relative_to(copy.folder) for path in paths if not tops.isdisjoint(path.parents))
    is_named = tops and all(plain_name(copy.card.name) in plain_name(str(folders)) for folders in below)
    return sorted(tops) if is_named else [copy.folder]


def with_name(dataset: Dataset, title: str) -> Dataset:
    """Return the user's own dataset with the name and title of a text, unless a published one has that name."""
    name = file_name(title).replace("+", "-")
    if card_of(canonical_name(name)):
        name = title = f"own-{name}"
    aliases = (*dataset.card.aliases, *[dataset.name] * (not card_of(canonical_name(dataset.name))))
    return replace(dataset, title=title, card=replace(dataset.card, name=name, title=title, aliases=aliases))


def with_generated_input(dataset: Dataset, name: str) -> Dataset:
    """Return the user's own ground truth with one of `OWN_RECIPES` as its input."""
    description = f"in {dataset.folder}, used as ground truth; the input {name} is generated if needed"
    return replace(dataset, inputs={}, lq_label="", recipe=OWN_RECIPES[name], description=description)


def _builtin_dataset() -> Dataset:
    return Dataset(card=cards.load(BUILTIN), clips=tuple(builtin.builtin_clip_names("test")), gt_paths={}, inputs={})


def first_clips(dataset: Dataset, count: int | None) -> Dataset:
    """Return a dataset with at most `count` clips."""
    names = dataset.clips[:count]
    gt_paths, inputs = (
        {clip: paths[clip] for clip in names if clip in paths} for paths in (dataset.gt_paths, dataset.inputs)
    )
    return replace(dataset, clips=names, gt_paths=gt_paths, inputs=inputs)


def _published_copies(data: Path, ignored: Sequence[Path]) -> list[DatasetCopy]:
    try:
        return dataset_discovery.find_copies(data, ignored)
    except FileNotFoundError:
        return []


def _published_datasets(
    data: Path, copies: Sequence[DatasetCopy], inputs: str | None, names: Sequence[str]
) -> list[Dataset]:
    choices = [_published_dataset(copy, name) for copy in copies for name in _selected_inputs(copy, inputs, names)]
    by_name: dict[str, Dataset] = {}
    for dataset in choices:  # a downloaded input takes precedence over one that would be made
        if dataset.name not in by_name or (dataset.inputs and not by_name[dataset.name].inputs):
            by_name[dataset.name] = dataset
    if not by_name:
        raise UserError(
            f"--inputs is {inputs!r}, but no dataset in {data} has such an input. `oasis datasets show NAME` lists the "
            "inputs of a dataset."
        )
    if not names and (lacking := [_folders_of(one)[0] for one in copies if not _selected_inputs(one, inputs, names)]):
        _warn_skipped(lacking, f"they have no input {inputs!r}")
    return list(by_name.values())


def _warn_skipped(paths: Sequence[Path], reason: str) -> None:
    listed = list_names(list(map(str, paths)), 6)
    warnings.warn(
        f"skipped the clips in {listed}, because {reason}; to use them, pass their folder as another --data",
        stacklevel=2,
    )


@dataclass
class _Neighbours:
    """The rest of a folder that has recognised datasets, whose `folders` hold the clips of these `versions`."""

    data: Path
    inputs: str | None
    ignored: Sequence[Path]
    folders: Sequence[Path]
    versions: Sequence[Mapping[str, Path]]

    def datasets(self) -> list[Dataset]:
        """Return the datasets there. What cannot be one gets a warning, because it may be anything."""
        used = {path for version in self.versions for path in version.values()}
        spare = list(self._spare(self.data, used, {parent for path in used for parent in path.parents}))
        outside = [entry for entry in spare if not dataset_discovery.is_inside(entry, self.folders)]
        if inside := [entry for entry in spare if entry not in outside and not pairs.role_of_name(entry.name)]:
            _warn_skipped(inside, "they lie within a dataset and are no part of it")
        loose = [entry for entry in outside if clips.is_clip(entry)]
        found = [dataset for entry in outside if entry not in loose for dataset in self._datasets_in(entry)]
        for folder in dict.fromkeys(entry.parent for entry in loose):
            paths = {clips.clip_name(entry): entry for entry in loose if entry.parent == folder}
            found.append(_custom_dataset(self.data, folder, paths, {}))
        return list(filter(self._is_test_set, found))

    def _spare(self, folder: Path, used: set[Path], above: set[Path]) -> Iterator[Path]:
        """Yield the outermost entries that hold clips, but none that is `used`."""
        for entry in visible_entries(folder):
            if entry in above:
                yield from self._spare(entry, used, above)
            elif entry not in used and not dataset_discovery.is_inside(entry, self.ignored) and _has_clips(entry):
                yield entry

    def _datasets_in(self, folder: Path) -> list[Dataset]:
        try:
            found = _own_datasets(folder, self.inputs, self.ignored)
        except (ValueError, OSError) as error:
            _warn_skipped([folder], f"they cannot be used ({error})")
            return []
        return [with_name(one, _label(self.data, folder if len(found) == 1 else one.folder or folder)) for one in found]

    def _is_test_set(self, dataset: Dataset) -> bool:
        name, first = next(iter((dataset.gt_paths or dataset.inputs).items()))
        namesakes = (version[name] for version in self.versions if name in version)
        if len(dataset.clips) > MAX_NEIGHBOUR_CLIPS:
            reason = f"{len(dataset.clips)} clips suggest training data"
        elif any(fingerprints.show_same_scene(first, other) for other in namesakes):
            reason = "they are another version of a dataset's clips"
        elif not dataset.inputs and pairs.role_of_name(first.parent.name) == "lq":
            reason = "they are named as inputs, and their ground truth was not found"
        elif clips.holds_unrelated_images(first):
            reason = "their images are no frames of a video"
        else:
            return True
        _warn_skipped([dataset.folder or self.data], reason)
        return False


def _has_clips(entry: Path) -> bool:
    """Return whether an entry is a clip or holds one. The folder of a run holds only outputs and figures."""
    below = (Path(root, name) for root, folders, names in os.walk(entry) for name in (*names, *folders))
    return clips.is_clip(entry) or (not is_owned(entry, "bench") and any(map(clips.is_clip, below)))


def _own_datasets(data: Path, inputs: str | None, ignored: Sequence[Path], *, is_one: bool = False) -> list[Dataset]:
    """Return the datasets of a folder without published ones."""
    custom = list(_custom_datasets(data, inputs, ignored))
    is_certain = any(one.inputs or one.folder == data or _is_labelled(one) for one in custom)
    if not is_certain and len(custom) < 2:
        return _plain_datasets(data, data, ignored, is_one=is_one)
    versions = [version for one in custom for version in (one.gt_paths, one.inputs)]
    found = custom + _Neighbours(data, inputs, ignored, [one.folder or data for one in custom], versions).datasets()
    return [with_name(found[0], _label(data, data))] if len(found) == 1 and not found[0].inputs else found


def _is_labelled(dataset: Dataset) -> bool:
    return any(path.parent.name.lower() in ("gt", "hr") for path in dataset.paths)


def _plain_datasets(data: Path, folder: Path, ignored: Sequence[Path], *, is_one: bool = False) -> list[Dataset]:
    """Return a dataset for each folder that holds clips, which are its ground truth."""
    paths = _nested_clips(folder, ignored)
    subsets = dict.fromkeys(name.partition("/")[0] for name in paths if "/" in name)
    if len(subsets) > MAX_SUBSETS and not is_one:
        warnings.warn(
            f"the {len(subsets)} subfolders of {folder} get one mean; to keep them apart, pass each as --data",
            stacklevel=2,
        )
    if is_one or not 0 < len(subsets) <= MAX_SUBSETS:
        return [_custom_dataset(data, folder, _flat(folder, paths), {})]
    top = Path(os.path.commonpath(list(paths.values())))
    loose = {name: path for name, path in paths.items() if "/" not in name}
    found = [dataset for name in subsets for dataset in _plain_datasets(data, top / name, ignored)]
    return [*found, _custom_dataset(data, top, loose, {})] if loose else found


def _selected_inputs(copy: DatasetCopy, inputs: str | None, names: Sequence[str]) -> list[str]:
    """Return the names of the inputs to use; "" is an input that the card does not name, or a missing one."""
    recipes = copy.card.recipes if copy.gt else {}
    possible = list(dict.fromkeys([*recipes, *copy.inputs])) or [""]
    if requested := [name for name in possible if f"{copy.card.name}-{name}" in map(str.lower, names)]:
        return requested
    if inputs == "all" or not recipes:
        return possible
    if inputs is not None:
        return [name for name in inputs.split(",") if name in possible] or [name for name in copy.inputs if not name]
    centred = [name for name in possible if not _shift_of(copy, name)]
    return [name for name in centred if name in copy.inputs][:1] or centred[:1]


def _shift_of(copy: DatasetCopy, name: str) -> float:
    """Return how far an input is off centre: as the card states, or measured if the card does not know the input."""
    if not name and name in copy.inputs and copy.card.task == "synthetic":
        return pair_checks.input_shift(copy.gt, copy.inputs[name])
    return copy.card.input_shifts.get(name, 0.0)


def _describe_generated_input(copy: DatasetCopy) -> str:
    for name in copy.inputs:
        if shift := _shift_of(copy, name):
            option = f"--inputs {name or 'all'}"
            return f"LQ input is generated if needed (its own is {shift} pixels off centre; {option} uses it anyway)"
    return "LQ input is generated if needed"


def _published_dataset(copy: DatasetCopy, name: str) -> Dataset:
    card = cards.with_input(copy.card, name) if name else copy.card
    lq = copy.inputs.get(name, {})
    present = [clip for clip in copy.gt or lq if not lq or clip in lq]
    folder = Path(os.path.commonpath(_folders_of(copy)))
    description = f"in {folder}, {'with its LQ input' if lq else _describe_generated_input(copy)}"
    dataset = Dataset(
        card=card,
        clips=tuple(present),
        gt_paths=copy.gt,
        inputs=lq,
        recipe="" if lq else card.recipes.get(name, DEFAULT_RECIPE),
        folder=folder,
        description=description,
        different=copy.different,
    )
    if copy.is_look_alike:
        reason = f"These are not the videos of {card.title}: the content of {', '.join(copy.different)} differs"
        return _renamed(dataset, f"not-{card.name}", reason)
    if card.has_gt and not copy.gt:
        return _renamed(dataset, f"{card.name}-lq-only", f"The ground truth of {card.title} was not found")
    if not lq and not name:
        return _renamed(dataset, f"{card.name}-gt-only", f"The captured LQ input of {card.title} was not found")
    return replace(dataset, remark=_remark_on_input(card, name) if lq else "")


def _remark_on_input(card: DatasetCard, name: str) -> str:
    if card.task != "synthetic":
        return ""
    if name == "dove":
        return "The LQ input is assumed to be DOVE's because of its folder layout"
    if not name:
        return "The LQ input matches none of the standard degradations, so published results are not comparable"
    return ""


def _renamed(dataset: Dataset, name: str, reason: str) -> Dataset:
    """Turn an incomplete or different copy of a published dataset into a custom one, which --sets still selects."""
    card = layout.card_of_clip_names(name, dataset.clips, has_gt=bool(dataset.gt_paths))
    card = replace(card, aliases=tuple(sorted(dataset.spellings)), protocol_classic=dataset.card.protocol_classic)
    return replace(dataset, card=card, remark=reason, description=f"{dataset.description}. {reason}", different=())


class _Found(NamedTuple):
    """The versions of a folder that make a dataset: a GT/LQ pair, or one of the two."""

    folder: Path
    gt: Version | None
    lq: Version | None


def _custom_datasets(data: Path, inputs: str | None, ignored: Sequence[Path]) -> Iterator[Dataset]:
    """Yield a dataset for each GT/LQ pair, and for each folder that holds nothing but a GT or LQ folder."""
    searched = dict(dataset_discovery.searched_folders(data, ignored)) if data.is_dir() else {}
    found: list[_Found] = []
    for folder, versions in searched.items():
        is_taken = dataset_discovery.is_inside(folder, [one.folder for one in found])
        if not is_taken and (roles := _roles_in(folder, versions, inputs, is_top=folder == data)):
            found.append(_Found(folder, *roles))
    paired = [one.folder for one in found if one.gt and one.lq]
    spare = {
        folder: versions for folder, versions in searched.items() if not dataset_discovery.is_inside(folder, paired)
    }
    used: list[Mapping[str, Path]] = []
    for one in found:
        if all(version.clips not in used for version in (one.gt, one.lq) if version):
            completed = one if one.gt and one.lq else _with_distant_partner(one, spare)
            used += [version.clips for version in (completed.gt, completed.lq) if version]
            yield _dataset_of_versions(data, completed)


def _with_distant_partner(lone: _Found, searched: Mapping[Path, Sequence[Version]]) -> _Found:
    """Pair a lone GT or LQ folder with one that has the same clips elsewhere, such as in another archive."""
    version = lone.gt or lone.lq
    assert version is not None
    for folder, versions in searched.items():
        top = Path(os.path.commonpath([folder, lone.folder]))
        here = version.seen_from(top, lone.folder)
        for other in (other.seen_from(top, folder) for other in versions if other.clips.keys() == version.clips.keys()):
            gt, lq = (here, other) if lone.gt else (other, here)
            if gt.role != "lq" and lq.role == "lq" and pairs.is_distant_input(gt, lq):
                return _Found(top, gt, lq)
    return lone


def _dataset_of_versions(data: Path, found: _Found) -> Dataset:
    folder, roles = found.folder, (found.gt, found.lq)
    gt_paths, lq = (_clips_of(folder, version) if version else {} for version in roles)
    if gt_paths and lq and (unpaired := sorted(gt_paths.keys() ^ lq.keys())):
        labels = " and ".join(version.label for version in roles if version)
        raise UserError(f"{folder}: the clip {unpaired[0]} is in only one of {labels}. Add it to the other.")
    dataset = _custom_dataset(data, folder, gt_paths, lq)
    used = (f"{role} in {version.label}" for role, version in zip(("GT", "LQ"), roles, strict=True) if version)
    description = f"{dataset.description} ({', '.join(used)})"
    return replace(dataset, description=description, lq_label=found.lq.label if found.lq else "")


def _roles_in(
    folder: Path, versions: Sequence[Version], inputs: str | None, *, is_top: bool
) -> tuple[Version | None, Version | None] | None:
    """Return a folder's ground truth and LQ input (which `inputs` may name), or one alone; None if it is no dataset."""
    considered = [version for version in versions if is_top or "{clip}" in version.pattern]
    if pair := pairs.find_pair(folder, considered):
        gt, candidates = pair
        return gt, next((lq for lq in candidates if lq.label.lower() == (inputs or "").lower()), candidates[0])
    groups = [version for version in considered if version.pattern.endswith("/{clip}")]
    is_alone = all(group.role for group in groups) and not pairs.clips_at(folder, "{clip}")
    labelled = [
        group for group in groups if group.role and (is_alone or (is_top and group.label.lower() in ("gt", "lq")))
    ]
    has_one_role = len({group.role for group in labelled}) == 1
    if has_one_role and any(group.clips.keys() != labelled[0].clips.keys() for group in labelled):
        return None  # two collections of clips, not two versions of one
    lone = min(labelled, key=lambda group: group.role, default=None)
    if lone is None:
        return None
    return (lone, None) if lone.role == "gt" else (None, lone)


def _clips_of(folder: Path, version: Version) -> dict[str, Path]:
    group = folder / version.label
    return _flat(group, _nested_clips(group, ())) if version.pattern.endswith("/{clip}") else version.clips


def _label(data: Path, folder: Path) -> str:
    return "-".join(folder.relative_to(data).parts) or clips.clip_name(data)


def _custom_dataset(data: Path, folder: Path, gt_paths: Mapping[str, Path], inputs: Mapping[str, Path]) -> Dataset:
    names = tuple(gt_paths or inputs)
    how = "with their LQ input" if inputs else "used as ground truth; bicubic LQ input is generated if needed"
    dataset = Dataset(
        card=layout.card_of_clip_names(clips.clip_name(folder), names, has_gt=bool(gt_paths)),
        clips=names,
        gt_paths=gt_paths,
        inputs=inputs,
        recipe="" if inputs else DEFAULT_RECIPE,
        folder=folder,
        description=f"in {folder}, {how}",
    )
    return with_name(dataset, _label(data, folder))


def _nested_clips(folder: Path, ignored: Sequence[Path]) -> dict[str, Path]:
    return clips.find_clips(folder, is_oasis_output=lambda path: dataset_discovery.is_inside(path, ignored))


def _flat(folder: Path, paths: Mapping[str, Path]) -> dict[str, Path]:
    """Return the clips below a folder under names that are valid file names."""
    flat = {name.replace("/", "-"): path for name, path in paths.items()}
    if len(flat) < len(paths):
        raise UserError(f"{folder}: the names of two clips differ only in '/' and '-'. Rename one of them.")
    return flat
