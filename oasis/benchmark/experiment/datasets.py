"""The datasets of a request. A folder of several becomes a list with an item for each, which the experiment stores."""

import os
import warnings
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from oasis.benchmark.datasets import discovery
from oasis.benchmark.datasets.discovery import OWN_RECIPES, Dataset, plain_name
from oasis.benchmark.entries import DatasetEntry
from oasis.benchmark.leaderboard.datasets import input_name
from oasis.benchmark.request import BenchRequest
from oasis.core import files
from oasis.errors import UserError


class _Item(NamedTuple):
    """An item of the list, and its dataset with each of its inputs."""

    entry: DatasetEntry
    datasets: list[Dataset]


def listed_datasets(request: BenchRequest, ignored: Sequence[Path]) -> tuple[tuple[DatasetEntry, ...], list[Dataset]]:
    """Return the items that name each dataset of a request, and those datasets.

    Args:
        request: Its `data` may be folders of several.
        ignored: Folders that hold results, not datasets.

    Raises:
        FileNotFoundError: If a path does not exist.
        UserError: If a dataset or an input is not found, or if two datasets have one name.
    """
    search = _Search(request, ignored)
    if request.data:
        found = [_Item(entry, search.datasets_of(entry)) for entry in request.data]
        every = [dataset for item in found for dataset in item.datasets]
        items = _told_apart([one for item in found for one in search.items_of(item)])
        datasets = [dataset for item in items for dataset in item.datasets]
    else:
        every = discovery.find_datasets(None, names=request.sets, inputs=request.inputs, ignored=ignored)
        items, datasets = [], _named(every, request.sets)
    paths = ", ".join(str(entry.path) for entry in request.data)
    _check_names(request.sets, every, f"in {paths}" if paths else "without --data")
    return tuple(item.entry for item in items), [discovery.first_clips(one, request.clips) for one in datasets]


def _named(datasets: Sequence[Dataset], names: Sequence[str]) -> list[Dataset]:
    return [one for one in datasets if not names or not one.spellings.isdisjoint(map(plain_name, names))]


def _check_names(names: Sequence[str], datasets: Sequence[Dataset], where: str) -> None:
    for name in names:
        if not _named(datasets, [name]):
            available = ", ".join(dataset.name for dataset in datasets)
            raise UserError(f"--sets names {name!r}, which was not found. Available {where}: {available}")


@dataclass(frozen=True)
class _Search:
    request: BenchRequest
    ignored: Sequence[Path]

    def datasets_of(self, entry: DatasetEntry) -> list[Dataset]:
        """Return the datasets of an item, with its options."""
        path, inputs = files.existing_path(entry.path), entry.inputs or self.request.inputs
        names = entry.sets or self.request.sets
        is_titled = bool(entry.title or entry.name)
        is_one = is_titled and not entry.sets
        found = discovery.find_datasets(path, names=names, inputs=inputs, ignored=self.ignored, is_one=is_one)
        _check_names(entry.sets, found, f"in {path}")
        found = _named(found, entry.sets)
        if is_titled and len({(one.folder, one.clips) for one in found}) > 1:
            problem = f"{entry.title or entry.name!r} is for one dataset"
            raise UserError(f"{problem}, but {path} has {', '.join(one.name for one in found)}; list each of them")
        found = [one for dataset in found for one in _with_inputs(_with_name(dataset, entry.name), entry, inputs)]
        return [replace(one, metrics=entry.metrics, title=_title(one, entry, len(found))) for one in found]

    def items_of(self, item: _Item) -> Iterator[_Item]:
        """Yield an item for each folder that has datasets which the request wants."""
        by_folder = defaultdict[Path, list[Dataset]](list)
        for dataset in _named(item.datasets, self.request.sets):
            by_folder[dataset.folder or item.entry.path].append(dataset)
        is_one = len({dataset.folder for dataset in item.datasets}) == 1
        for folder, datasets in by_folder.items():
            is_as_typed = is_one and (folder == item.entry.path or datasets[0].card.task == "own")
            yield _Item(item.entry if is_as_typed else self._entry_for(datasets, folder, item.entry), datasets)

    def _entry_for(self, datasets: Sequence[Dataset], folder: Path, entry: DatasetEntry) -> DatasetEntry:
        """Return the shortest item that gives these datasets. Their name or input may come from outside `folder`."""
        narrow = replace(entry, path=folder)
        names = dict.fromkeys([entry.name, datasets[0].title]) if folder != entry.path else ()
        for candidate in (replace(narrow, name=name) for name in names):
            if self._gives(candidate, datasets):
                return candidate
        return replace(entry, sets=tuple(dataset.name for dataset in datasets))

    def _gives(self, entry: DatasetEntry, datasets: Sequence[Dataset]) -> bool:
        try:
            with warnings.catch_warnings(action="ignore"):  # the search of the whole folder has warned
                found = _named(self.datasets_of(entry), self.request.sets)
        except UserError:
            return False
        return list(map(_meaning, found)) == list(map(_meaning, datasets))


def _meaning(dataset: Dataset) -> tuple[object, ...]:
    return dataset.name, dataset.title, dataset.gt_paths, dataset.inputs, dataset.recipe


def _with_name(dataset: Dataset, name: str) -> Dataset:
    return discovery.with_name(dataset, name) if name and dataset.card.task == "own" else dataset


def _title(dataset: Dataset, entry: DatasetEntry, inputs: int) -> str:
    """Return the title of a dataset whose item has so many `inputs`."""
    suffix = f" ({input_name(dataset.name) or dataset.lq_label or dataset.recipe})" * (inputs > 1)
    return entry.title + suffix if entry.title else dataset.title


def _with_inputs(dataset: Dataset, entry: DatasetEntry, inputs: str | None) -> Iterator[Dataset]:
    """Yield the user's own dataset with each input that is asked for. A published one already has its input."""
    is_own = dataset.card.task == "own" and not dataset.remark
    names = _own_inputs(dataset, inputs.lower().split(","), is_shared=not entry.inputs) if inputs and is_own else []
    for name in names or [dataset.lq_label.lower()]:
        if name == dataset.lq_label.lower():
            yield dataset
        else:
            suffix = "" if name == "bi" and not dataset.inputs else f"-{name}"
            yield discovery.with_name(discovery.with_generated_input(dataset, name), dataset.title + suffix)


def _own_inputs(dataset: Dataset, asked: Sequence[str], *, is_shared: bool) -> list[str]:
    """Return the inputs that it has or can get. Those asked of all datasets may be unknown, and replace no files."""
    can_generate = dataset.gt_paths and not (is_shared and dataset.inputs)
    known = [dataset.lq_label.lower(), *(OWN_RECIPES if can_generate else ())]
    if not is_shared and (unknown := [name for name in asked if name not in ("all", *known)]):
        choices = f"{', '.join(OWN_RECIPES)}, or the name of one LQ folder"
        raise UserError(f"{dataset.folder} has no input {unknown[0]!r}; choose {choices}")
    return [name for name in asked if name in known]


def _told_apart(items: Sequence[_Item]) -> list[_Item]:
    """Return items whose datasets have different names. Folders of one name get those of their parents too."""
    counts = Counter(dataset.name.casefold() for item in items for dataset in item.datasets)
    alike = {
        index: os.path.abspath(entry.path)
        for index, (entry, (first, *others)) in enumerate(items)
        if counts[first.name.casefold()] > 1 and first.card.task == "own" and not (entry.name or others)
    }
    distinct = list(items)
    for index, path in alike.items() if len(set(alike.values())) > 1 else ():
        label = "-".join(Path(path).relative_to(os.path.commonpath(list(alike.values()))).parts) or Path(path).name
        entry, (dataset,) = items[index]
        renamed = discovery.with_name(dataset, label)
        distinct[index] = _Item(replace(entry, name=label), [replace(renamed, title=entry.title or renamed.title)])
    paths: dict[str, Path] = {}
    for entry, dataset in ((item.entry, dataset) for item in distinct for dataset in item.datasets):
        if (name := dataset.name.casefold()) in paths:
            remedy = "list it once" + ", or give each a `name`" * (dataset.card.task == "own")
            raise UserError(f"both {paths[name]} and {entry.path} are the dataset {dataset.name}; {remedy}")
        paths[name] = entry.path
    return distinct
