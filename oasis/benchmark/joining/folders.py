"""Write the folder of a join, or submit runs to a leaderboard."""

import itertools
import shutil
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from pathlib import Path
from statistics import fmean
from typing import Any

import yaml

from oasis.benchmark.experiment import storing
from oasis.benchmark.experiment.record import ClipFile, RecordedClip, RunRecord
from oasis.benchmark.joining.experiments import write_experiment
from oasis.benchmark.joining.reproduction import ScoreFile
from oasis.benchmark.joining.scores import Union, merged, without_repeats
from oasis.benchmark.joining.sources import Source, read_sources
from oasis.benchmark.leaderboard import datasets, rows
from oasis.benchmark.leaderboard.site import GT_NAME, SLICE
from oasis.benchmark.paper.writing import stored_selection
from oasis.core import files
from oasis.core.files import tables
from oasis.core.pages.escaping import escape_markdown
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.profiling.record import QUANTITIES

VERDICTS = "reproduced.md"


def join(folders: Sequence[Path], out: Path) -> list[str]:
    """Write the results of some folders into `out`, from which `oasis report` then draws.

    Args:
        folders: Those of benchmarks or of leaderboards. Where they agree, the first one's titles and files count.
        out: A new folder, or that of an earlier join. If it is the first folder and a leaderboard, the others are
            submitted to it.

    Returns:
        A sentence on each method that two folders have.

    Raises:
        UserError: If a folder is invalid, or if `out` holds anything else.
    """
    sources, union = read_sources(folders), Union()
    for source in sources:
        union.add(source)
    if out.exists() and out.samefile(folders[0]) and stored_selection(out) is None:
        _submit(union, sources[0], out)
        return union.verdicts
    earlier = RunRecord.load(out)
    files.check_overwrite([out], folders, may_replace=lambda _: bool(earlier and earlier.is_joined))
    with files.replacing_folder(out) as staging:
        metrics = {}
        for name, joined in union.rows.items():
            _write_card(joined.card, staging)
            for file in merged(without_repeats(joined.run.files), name):
                metrics[_write_scores(file, staging)] = sorted({score.measure for score in file.rows})
        _write_costs(sources, staging)
        for source in reversed(sources):
            _copy_files(source, staging)
        rows.load(staging / "results", staging / "methods")  # it rejects what cannot share a table
        write_experiment(union, sources, _record_of(union, sources, metrics, out), staging, out)
        lines = [f"- {escape_markdown(verdict)}." for verdict in union.verdicts] or ["No method is in two folders."]
        files.write_text(staging / VERDICTS, "\n".join(["# Methods that several folders have", "", *lines, ""]))
    return union.verdicts


def _write_card(card: MethodCard, folder: Path) -> None:
    text = yaml.safe_dump(asdict(card), sort_keys=False, allow_unicode=True, width=128)
    storing.write_if_changed(folder / "methods" / f"{card.name}.yaml", text.encode())


def _write_scores(file: ScoreFile, folder: Path, *others: Path) -> str:
    """Write a file under a name that is free in a folder and in some `others`. Return its path there."""
    stem = f"results/{file.folder}/{file.fingerprint['method']}-{file.fingerprint['dataset']}"
    paths = (f"{stem}-{number}.csv" if number > 1 else f"{stem}.csv" for number in itertools.count(1))
    path = next(path for path in paths if not any((root / path).exists() for root in (folder, *others)))
    (folder / path).parent.mkdir(parents=True, exist_ok=True)
    tables.write_rows(folder / path, file.kind, file.rows, file.fingerprint)
    return path


def _write_costs(sources: Sequence[Source], staging: Path) -> None:
    """Write for each row the first of its records that have the most values."""
    records = [(source.names[name], source.costs[name]) for source in sources for name in source.names]
    for name in dict(records):
        own = (record for other, record in records if other == name)
        fullest = max(own, key=lambda record: sum(record[key].value is not None for key in QUANTITIES))
        rows.write_costs(rows.costs_path(staging / "results", name), fullest)


def _copy_files(source: Source, staging: Path) -> None:
    """Copy the example frames of a folder's rows, the pixels of its figures, and its routings."""
    for path in sorted(source.folder.glob("frames/*/*/*.png")):
        method, (dataset, clip, _) = path.stem.removesuffix(SLICE), path.parts[-3:]
        if method in source.names or method == GT_NAME:
            exact = dataset.removesuffix(datasets.ESTIMATES)
            name = source.names.get(method, method) + path.name.removeprefix(method)
            folder = staging / "frames" / (source.dataset(exact) + dataset.removeprefix(exact))
            storing.write_if_changed(folder / clip / name, path.read_bytes())
    for name, target in (("crops", Path("crops")), (storing.ROUTINGS, source.routings)):
        if (source.folder / name).is_dir():
            shutil.copytree(source.folder / name, staging / target, dirs_exist_ok=True)


def _submit(union: Union, board: Source, out: Path) -> None:
    """Check the exact scores that a leaderboard lacks beside its own, and add them as measured by others."""
    with files.replacing_folder(out) as staging:
        for name, joined in union.rows.items():
            present = len(board.files[name]) if joined.source is board else 0
            if not present:
                _write_card(joined.card, staging)
            added = (file for file in without_repeats(joined.run.files)[present:] if file.kind is tables.Score)
            for file in merged((file._replace(folder="others") for file in added), name):
                _write_scores(file, staging, out)
        new = sorted(path for path in staging.rglob("*") if path.is_file())
        if taken := [path for path in new if (out / path.relative_to(staging)).exists()]:
            raise UserError(f"{out / taken[0].relative_to(staging)} already exists; give the method another title")
        shutil.copytree(out / "methods", staging / "methods", dirs_exist_ok=True)
        rows.load(out / "results", staging / "methods", others=[path for path in new if path.suffix == ".csv"])
        for path in new:
            storing.write_if_changed(out / path.relative_to(staging), path.read_bytes())
        for entry in list(staging.iterdir()):
            shutil.rmtree(entry)


def _record_of(union: Union, sources: Sequence[Source], metrics: dict[str, list[str]], out: Path) -> RunRecord:
    planned: dict[str, Sequence[Any]] = {}
    sizes = defaultdict[str, dict[str, Sequence[int]]](dict)
    clips = defaultdict[str, dict[str, RecordedClip]](dict)
    for source in sources:
        for dataset, (content, names) in source.selection.record.planned.items():
            first, known = planned.get(source.dataset(dataset), (content, ()))
            planned[source.dataset(dataset)] = [content if content == first else "", [*dict.fromkeys([*known, *names])]]
        for dataset, of_clips in source.selection.record.sizes.items():
            sizes[source.dataset(dataset)] |= of_clips
        for dataset, name, clip in _moved_clips(source, out):
            own = clips[dataset].setdefault(name, clip)
            if (own.size, (own.gt or own.lq).sha256) == (clip.size, (clip.gt or clip.lq).sha256):
                clips[dataset][name] = own._replace(outputs={**clip.outputs, **own.outputs})
    return RunRecord(
        rows=[joined.row for joined in union.rows.values()],
        planned=planned,
        titles={name: title for source in sources for name, title in source.selection.record.titles.items()},
        sizes=dict(sizes),
        is_joined=True,
        metrics=metrics,
        errors=_errors(sources),
        clips=dict(clips),
    )


def _errors(sources: Sequence[Source]) -> dict[str, dict[str, float]]:
    """Return `RunRecord.errors`. They are means over clips, so a row needs runs that have each of its clips once."""
    parts = defaultdict[tuple[str, str], list[tuple[set[str], float]]](list)
    for source in sources:
        record = source.selection.record
        for dataset, errors in record.errors.items():
            for name in errors.keys() & source.names.keys():
                parts[source.dataset(dataset), source.names[name]].append((set(record.sizes[dataset]), errors[name]))
    means = defaultdict[str, dict[str, float]](dict)
    for (dataset, name), found in parts.items():
        by_clip: dict[str, float] = {}
        for clips, error in sorted(found, key=lambda part: -len(part[0])):
            by_clip |= dict.fromkeys(clips if clips.isdisjoint(by_clip) else (), error)
        if all(clips <= by_clip.keys() for clips, _ in found):
            means[dataset][name] = fmean(by_clip.values())
    return dict(means)


def _moved_clips(source: Source, out: Path) -> Iterator[tuple[str, str, RecordedClip]]:
    def moved(file: ClipFile) -> ClipFile:
        return file._replace(path=source.moved(file.path, out))

    for dataset, clips in source.selection.record.clips.items():
        for name, clip in clips.items():
            outputs = {source.names[row]: moved(file) for row, file in clip.outputs.items() if row in source.names}
            gt = moved(clip.gt) if clip.gt else None
            yield source.dataset(dataset), name, RecordedClip(clip.size, moved(clip.lq), gt, outputs)
