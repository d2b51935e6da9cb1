"""The experiment of a join: all datasets and methods of its folders, shown as the first of them shows its own."""

import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from oasis.benchmark.entries import DatasetEntry, MethodEntry
from oasis.benchmark.experiment import paths, storing
from oasis.benchmark.experiment.file import NAME, as_yaml, experiment_text, read_experiment
from oasis.benchmark.experiment.record import RunRecord, key_of_entry, key_of_settings
from oasis.benchmark.joining.scores import Union
from oasis.benchmark.joining.sources import Source
from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.reported_rows import ReportedRow, reported_text
from oasis.benchmark.options import DEFAULT_METRICS, given_options
from oasis.benchmark.presentation import Tables
from oasis.benchmark.request import BenchRequest
from oasis.core import files, runs
from oasis.core.runs.store import Store

Item = TypeVar("Item")
_WRITTEN = "joined"
"""What the store knows of the last join: its methods, and a hash that shows whether its tables were edited."""
_SHARED = ("dtype", "tile", "routing", "names")


def write_experiment(union: Union, sources: Sequence[Source], record: RunRecord, staging: Path, out: Path) -> None:
    """Write the experiment that runs a join again, its reported results and its record, to become those of `out`."""
    requests = {source: paths.moved(source.selection.request, partial(source.moved, out=out)) for source in sources}
    workdirs = {
        source: Path(source.moved(str(request.workdir), out))
        for source, request in requests.items()
        if paths.needs_workdir(request)
    }
    methods, entry_of_row = _methods(union, requests, workdirs)
    if reported := _reported(sources):
        files.write_text(staging / storing.REPORTED, reported_text(reported))
    request = replace(
        _with_datasets(_settings(list(requests.values())), requests),
        workdir=next(iter(workdirs.values()), Path()),
        methods=tuple(methods),
        reported=Path(storing.REPORTED) if reported else None,
        **_presentation(union, sources),
    )
    titles = [*(row.method for row in reported), *(row.title for row in record.rows if row.is_shown)]
    Store(staging / "results").put(_WRITTEN, {"presentation": _key_of_presentation(request), "titles": titles})
    request = _with_edits_of(out, request, titles)
    files.write_text(staging / NAME, experiment_text(request))
    replace(
        record,
        rows=[replace(row, entry=entry_of_row.get(row.name)) for row in record.rows],
        entries=[[key_of_entry(entry), entry.title] for entry in methods],
        settings=key_of_settings(request),
    ).save(staging)


def _all(lists: Iterable[Iterable[Item]]) -> tuple[Item, ...]:
    return tuple(dict.fromkeys(itertools.chain(*lists)))


def _settings(requests: Sequence[BenchRequest]) -> BenchRequest:
    """Return the options of the first experiment, widened to cover the others."""
    requests = [request for request in requests if request.methods] or requests  # a leaderboard has no experiment
    limits = {name: [getattr(one, name) for one in requests] for name in ("clips", "limit", "sample", "budget")}
    widest: dict[str, Any] = {name: None if None in values else max(values) for name, values in limits.items()}
    names = _all(request.vary for request in requests)
    return replace(
        requests[0],
        **widest,
        **{name: getattr(BenchRequest(), name) for name in _unequal(requests, (*_SHARED, "inputs"))},
        timing=any(request.timing for request in requests),
        controls=max(request.controls for request in requests),
        vary={name: _all(request.vary.get(name, ()) for request in requests) for name in names},
        metrics=_metrics(request.metrics for request in requests),
        sets=() if any(request.data for request in requests) else _all(request.sets for request in requests),
    )


def _unequal(requests: Iterable[BenchRequest], names: Sequence[str]) -> list[str]:
    return [name for name in names if len({getattr(request, name) for request in requests if request.methods}) > 1]


def _metrics(lists: Iterable[Sequence[str]]) -> tuple[str, ...]:
    names = _all(own or [DEFAULT_METRICS] for own in lists)
    return () if names == (DEFAULT_METRICS,) else names


def _with_datasets(joined: BenchRequest, requests: Mapping[Source, BenchRequest]) -> BenchRequest:
    """Add each dataset once, from the folder with most of its clips, and with the metrics and inputs of all."""
    copies = defaultdict[str, list[tuple[int, DatasetEntry]]](list)
    inputs = defaultdict[str, list[str]](list)
    for source, request in requests.items():
        for entry, names in _listed(source, request):
            entry = replace(entry, metrics=entry.metrics or request.metrics)
            clips = sum(len(source.selection.record.sizes.get(name, ())) for name in names)
            copies[datasets.dataset_name(names[0])].append((clips, entry))
            inputs[datasets.dataset_name(names[0])] += filter(None, map(datasets.input_name, names))
    entries = []
    for name, found in copies.items():
        _, entry = max(found, key=lambda copy: copy[0])
        metrics = _metrics(other.metrics for _, other in found)
        if inputs[name] and (_unequal(requests.values(), ["inputs"]) or any(other.inputs for _, other in found)):
            entry = replace(entry, inputs=",".join(dict.fromkeys(inputs[name])))
        entries.append(replace(entry, metrics=() if metrics == joined.metrics else metrics or (DEFAULT_METRICS,)))
    return replace(joined, data=tuple(entries))


def _listed(source: Source, request: BenchRequest) -> Iterator[tuple[DatasetEntry, list[str]]]:
    """Yield each item of an experiment's datasets with the names that it has in the scores."""
    planned = (name for name in source.selection.record.planned if "+" not in name)
    groups = [list(names) for _, names in itertools.groupby(planned, datasets.dataset_name)]
    if len(groups) == len(request.data):
        yield from zip(request.data, groups, strict=True)
    elif len(request.data) == 1:
        yield from ((replace(request.data[0], sets=tuple(names)), names) for names in groups)
    else:
        yield from ((entry, [str(entry.path)]) for entry in request.data)


def _methods(
    union: Union, requests: Mapping[Source, BenchRequest], workdirs: Mapping[Source, Path]
) -> tuple[list[MethodEntry], dict[str, int]]:
    """Return the methods that give the rows of a join, and for each row the index of its method."""
    methods: list[MethodEntry] = []
    entry_of_row, first_workdir = {}, next(iter(workdirs.values()), None)
    for name, joined in union.rows.items():
        source, request = joined.source, requests[joined.source]
        own = next(row for row in source.selection.rows if source.names.get(row.name) == name)
        if (index := source.selection.entry_of(own)) is None:
            continue
        entry = request.methods[index]
        shared = {key: getattr(entry, key) or getattr(request, key) for key in _unequal(requests.values(), _SHARED)}
        entry = replace(entry, **shared)
        if entry.is_command and workdirs[source] != first_workdir:
            entry = replace(entry, kind="command", setup={"clone": workdirs[source], **entry.setup})
        if name != own.name:
            entry = replace(entry, title=f"{entry.title or own.base_title or own.title} ({source.label})")
        entry_of_row[name] = _added(entry, methods)
    return methods, entry_of_row


def _added(entry: MethodEntry, methods: list[MethodEntry]) -> int:
    """Add a method, or only its routings if the list has it, and return its index."""
    for index, known in enumerate(methods):
        if replace(known, routing=()) == replace(entry, routing=()):
            by_label = {Path(str(routing)).parts[-2:]: routing for routing in (*known.routing, *entry.routing)}
            methods[index] = replace(known, routing=tuple(by_label.values()))
            return index
    methods.append(entry)
    return len(methods) - 1


def _reported(sources: Sequence[Source]) -> list[ReportedRow]:
    reported: list[ReportedRow] = []
    for selection in (source.selection for source in sources):
        only = next(iter(selection.record.planned), "")  # a row may omit the dataset if its run has only one
        rows = (replace(row, dataset=row.dataset or only) for row in selection.reported)
        reported += [row for row in rows if row not in reported]
    return reported


def _presentation(union: Union, sources: Sequence[Source]) -> dict[str, Any]:
    """Return the name, the tables and the figures. Each setting is that of the first folder that has it."""
    requests = [source.selection.request for source in sources]
    styles = {}
    for name in _all(request.tables.by_name for request in requests):
        own = {source: style for source in sources if (style := source.selection.request.tables.by_name.get(name))}
        lists = {source: style.methods for source, style in own.items()}
        titles = _titles(union, lists, shows_all=name == "main")
        styles[name] = replace(_first_given(list(own.values())), methods=titles)
    figures = _first_given([request.figures for request in requests])
    titles = _titles(union, {source: source.selection.request.figures.methods for source in sources}, shows_all=False)
    name = next(filter(None, (request.name for request in requests)), "")
    return {"name": name, "tables": Tables.of(styles), "figures": replace(figures, methods=titles)}


def _first_given(records: Sequence[Any]) -> Any:
    given = {name: value for record in reversed(records) for name, value in given_options(record).items()}
    return replace(records[0], **given)


def _titles(union: Union, lists: Mapping[Source, Sequence[str]], *, shows_all: bool) -> tuple[str, ...]:
    """Return the titles in the join of the methods that folders chose. With `shows_all`, no choice stands for all."""
    titles = []
    for source, chosen in lists.items() if any(lists.values()) else ():
        for some in [[title] for title in chosen] or [[]] * shows_all:
            rows, reported = source.selection.chosen(some, "the join", {k: x.title for k, x in source.cards.items()})
            titles += [row.method for row in reported]
            titles += [union.rows[source.names[row.name]].card.title for row in rows if row.name in source.names]
    return tuple(dict.fromkeys(titles))


def _key_of_presentation(request: BenchRequest) -> str:
    return runs.hash_of_values(name=request.name, tables=as_yaml(request.tables), figures=as_yaml(request.figures))


def _with_edits_of(out: Path, request: BenchRequest, titles: Sequence[str]) -> BenchRequest:
    """Keep the tables and figures of an earlier join if they were edited. Its main table gets the new `titles`."""
    if not (out / NAME).exists():
        return request
    earlier, written = read_experiment(out / NAME), Store(out / "results").get(_WRITTEN) or {}
    if written.get("presentation") == _key_of_presentation(earlier):
        return request
    tables = earlier.tables.showing(title for title in titles if title not in written.get("titles", titles))
    return replace(request, name=earlier.name, tables=tables, figures=earlier.figures)
