"""Read the folders of a join, and tell apart their datasets of one name that have other numbers of frames."""

import os
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from oasis.benchmark.experiment import paths
from oasis.benchmark.experiment.record import RecordedRow, RunRecord
from oasis.benchmark.experiment.storing import ROUTINGS
from oasis.benchmark.joining.reproduction import MethodRun, ScoreFile
from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.conditions import FIRST_FRAMES
from oasis.benchmark.paper.contents import Selection
from oasis.benchmark.paper.writing import stored_selection
from oasis.benchmark.request import BenchRequest
from oasis.core.files import tables
from oasis.core.pages.html import file_name
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.profiling.record import CostRecord


@dataclass(eq=False)
class Source:
    """The last run of a folder; or all that a folder has, if it is not that of a benchmark.

    Attributes:
        folder: The folder.
        label: What tells it from the other folders.
        selection: Its experiment and its record.
        cards: The cards of its rows.
        files: The score files of each row.
        costs: The costs of each row.
        renamed: The names that some of its datasets have in the join.
        names: The name of each of its rows in the join.
    """

    folder: Path
    label: str
    selection: Selection
    cards: Mapping[str, MethodCard]
    files: Mapping[str, list[ScoreFile]]
    costs: Mapping[str, CostRecord]
    renamed: dict[str, str] = field(default_factory=dict)
    names: dict[str, str] = field(default_factory=dict)

    def dataset(self, name: str) -> str:
        """Return the name that one of its datasets has in the join."""
        return self.renamed.get(name, name)

    @property
    def routings(self) -> Path:
        """Where the join has the copies of its routings."""
        return Path(ROUTINGS, file_name(self.label))

    def moved(self, path: str, out: Path) -> str:
        """Return a path of its experiment or record as the join in `out` has it."""
        if Path(path).parts[:1] == (ROUTINGS,):
            return str(self.routings / Path(path).relative_to(ROUTINGS))
        return path if path.startswith(("${", "~")) else paths.into(out)(os.path.normpath(self.folder / path))

    def run_of(self, row: RecordedRow) -> MethodRun:
        """Return the scores of a row, under the names of the datasets in the join."""
        methods = self.selection.request.methods
        entry = self.selection.entry_of(row)
        is_supplied = entry is not None and methods[entry].kind == "outputs"
        return MethodRun(list(map(self._with_joined_dataset, self.files[row.name])), row.origins, is_supplied)

    def _with_joined_dataset(self, file: ScoreFile) -> ScoreFile:
        if (own := file.fingerprint["dataset"]) not in self.renamed:
            return file
        stated = file.conditions
        part = stated.part or f"{sum(_frames(self, own).values())} frames"
        fingerprint = replace(stated, part=part).added_to(file.fingerprint) | {"dataset": self.renamed[own]}
        return file._replace(
            rows=[replace(row, dataset=self.renamed[own]) for row in file.rows], fingerprint=fingerprint
        )


def read_sources(folders: Sequence[Path]) -> list[Source]:
    """Read some folders. Raises UserError if one is invalid or named twice."""
    sources = [_read(folder, label) for folder, label in zip(folders, _labels(folders), strict=True)]
    versions = defaultdict[str, list[tuple[Source, str]]](list)
    for source in sources:
        for dataset in source.selection.record.sizes:
            versions[dataset.partition("+")[0]].append((source, dataset))
    for name, found in versions.items():
        for (source, dataset), joined in _names_by_length(name, found):
            source.renamed |= {dataset: joined} if joined != dataset else {}
    return sources


def _read(folder: Path, label: str) -> Source:
    stored = rows.load(folder / "results", folder / "methods")
    if (selection := stored_selection(folder)) is None:
        metrics = stored.scores.groupby("file", observed=True)["measure"].unique().map(list).to_dict()
        every = [RecordedRow(name=name, title=card.title) for name, card in stored.cards.items()]
        selection = Selection(BenchRequest(), RunRecord(rows=every, metrics=metrics))
    by_method = defaultdict[str, list[ScoreFile]](list)
    for name, metrics in selection.record.metrics.items():
        kind = tables.Estimate if Path(name).parent.name == tables.Estimate.KIND else tables.Score
        scores, fingerprint = tables.read_rows(folder / name, kind)
        shown = [score for score in scores if score.measure in metrics]
        by_method[fingerprint["method"]].append(ScoreFile(Path(name).parent.name, kind, shown, fingerprint))
    shown_rows = stored.of_run(selection.record.metrics, is_timed=selection.record.is_timed)
    costs = {name: shown_rows.records[file] for name, file in shown_rows.scores[["method", "file"]].to_numpy()}
    return Source(folder, label, selection, selection.with_titles(stored).cards, by_method, costs)


def _labels(folders: Sequence[Path]) -> list[str]:
    """Return the first name in which each path differs from the others."""
    paths = [Path(os.path.abspath(folder)) for folder in folders]
    if len(set(paths)) < len(paths):
        raise UserError("--folder names one folder twice; pass the folders of different runs")
    if len({path.name for path in paths}) == len(paths):
        return [path.name for path in paths]
    below = [path.relative_to(os.path.commonpath(paths)) for path in paths]
    is_distinct = len({path.parts[:1] for path in below}) == len(paths)
    return [path.parts[0] if is_distinct and path.parts else str(path) for path in below]


def _frames(source: Source, dataset: str) -> dict[str, int]:
    return {clip: size[0] for clip, size in source.selection.record.sizes[dataset].items()}


def _cut_at(source: Source, dataset: str) -> int | None:
    """Return the --limit that shortened some clips of a dataset, or None if all are whole."""
    files = (file for own in source.files.values() for file in own if file.fingerprint["dataset"] == dataset)
    parts = (re.match(FIRST_FRAMES.format(r"(\d+)"), file.conditions.part) for file in files)
    return next((int(match[1]) for match in parts if match), None)


def _names_by_length(name: str, found: Sequence[tuple[Source, str]]) -> Iterator[tuple[tuple[Source, str], str]]:
    """Yield a name for each copy of a dataset. Copies that are cut alike share one, and the longest have `name`."""
    cuts = {copy: _cut_at(*copy) for copy in found}
    limits = {copy: cut or copy[0].selection.request.limit for copy, cut in cuts.items()}
    limits = {copy: limit if limit in cuts.values() else None for copy, limit in limits.items()}
    groups: dict[str, tuple[int | None, dict[str, int]]] = {}

    def longest_first(copy: tuple[Source, str]) -> tuple[bool, int, int]:
        return limits[copy] is not None, -(limits[copy] or 0), -sum(_frames(*copy).values())

    for copy in sorted(found, key=longest_first):
        limit, frames = limits[copy], _frames(*copy)
        alike = (key for key, (other, known) in groups.items() if other == limit and known | frames == frames | known)
        joined = next(alike, f"{name}+{len(groups) + 1}" if groups else name)
        groups.setdefault(joined, (limit, {}))[1].update(frames)
        yield copy, joined
