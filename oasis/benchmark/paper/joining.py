"""Join the results of several folders in one. A method that two have gets one row if its scores reproduced."""

import os
import shutil
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

import yaml

from oasis.benchmark.experiment import paths, storing
from oasis.benchmark.experiment.file import NAME, experiment_text
from oasis.benchmark.experiment.record import ClipFile, RecordedClip, RecordedRow, RunRecord
from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.reported_rows import reported_text
from oasis.benchmark.leaderboard.site import GT_NAME, SLICE
from oasis.benchmark.paper.contents import Selection
from oasis.benchmark.paper.reproduction import MethodRun, ScoreFile, compare
from oasis.benchmark.paper.writing import stored_selection
from oasis.benchmark.presentation import Tables
from oasis.benchmark.request import BenchRequest
from oasis.core import files
from oasis.core.files import tables
from oasis.core.pages.escaping import escape_markdown
from oasis.core.pages.html import file_name
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.profiling.record import CostRecord

VERDICTS = "reproduced.md"


@dataclass
class _Source:
    """The last run of a folder; or all that a folder has, if it is not that of a benchmark."""

    folder: Path
    label: str
    selection: Selection
    cards: Mapping[str, MethodCard]
    files: Mapping[str, list[tuple[str, ScoreFile]]]
    """Each method's files, with their folders in results/."""
    costs: Mapping[str, CostRecord]

    @classmethod
    def read(cls, folder: Path, label: str) -> "_Source":
        stored = rows.load(folder / "results", folder / "methods")
        if (selection := stored_selection(folder)) is None:
            metrics = stored.scores.groupby("file", observed=True)["measure"].unique().map(list).to_dict()
            every = [RecordedRow(name=name, title=card.title) for name, card in stored.cards.items()]
            record = RunRecord(rows=every, metrics=metrics)
            selection = Selection(BenchRequest(), record)
        by_method = defaultdict[str, list[tuple[str, ScoreFile]]](list)
        for name, metrics in selection.record.metrics.items():
            kind = tables.Estimate if Path(name).parent.name == tables.Estimate.KIND else tables.Score
            scores, fingerprint = tables.read_rows(folder / name, kind)
            shown = [score for score in scores if score.measure in metrics]
            by_method[fingerprint["method"]].append((Path(name).parent.name, ScoreFile(kind, shown, fingerprint)))
        shown_rows = stored.of_run(selection.record.metrics, is_timed=selection.record.is_timed)
        costs = {name: shown_rows.records[file] for name, file in shown_rows.scores[["method", "file"]].to_numpy()}
        return cls(folder, label, selection, selection.with_titles(stored).cards, by_method, costs)

    def run_of(self, row: RecordedRow) -> MethodRun:
        return MethodRun([file for _, file in self.files[row.name]], row.origins)


@dataclass
class _Joined:
    """Collects the results of folders in `staging`, to become those of `out`.

    With `is_submission`, `out` is the first of the folders. It keeps its files, and the others' scores are added to it
    as measured by others.
    """

    out: Path
    staging: Path
    is_submission: bool
    rows: dict[str, RecordedRow] = field(default_factory=dict)
    runs: dict[str, tuple[_Source, MethodRun]] = field(default_factory=dict)
    metrics: dict[str, list[str]] = field(default_factory=dict)
    verdicts: list[str] = field(default_factory=list)

    def add(self, source: _Source, *, is_present: bool) -> dict[str, str]:
        """Add a folder's methods, and return the names of those that got a row of their own, by their names there."""
        main = source.selection.chosen(source.selection.request.tables.main.methods, "tables.main")[0]
        ordered = [*main, *(row for row in source.selection.rows if row not in main)]
        names, added = {}, {}
        for row in (row for row in ordered if source.files.get(row.name)):
            card = source.cards[row.name]
            if (name := self._row_that_it_reproduces(source, row, card.title)) is None:
                card = self._distinct(card, source.label)
                name = added[row.name] = card.name
                self.rows[name] = replace(row, name=name, title=card.title, entry=None, is_shown=row in main)
                self.runs[name] = source, MethodRun([], row.origins)
                text = yaml.safe_dump(asdict(card), sort_keys=False, allow_unicode=True, width=128)
                self._write(f"methods/{name}.yaml", text.encode(), is_present=is_present)
            names[row.name] = name
            self._add_scores(source, row, name, is_present=is_present)
        for name in added.values():
            row = self.rows[name]
            self.rows[name] = replace(row, group=names.get(row.group, ""), control_of=names.get(row.control_of, ""))
        return added

    def _row_that_it_reproduces(self, source: _Source, row: RecordedRow, title: str) -> str | None:
        """Compare a method with those of earlier folders that have its name, its title or its identity."""
        run = source.run_of(row)
        for name, (other, known) in self.runs.items():
            is_namesake = name.casefold() == row.name.casefold() or self.rows[name].title == title
            if other is not source and (is_namesake or known.identities & run.identities):
                verdict = compare(known, run)
                self.verdicts.append(
                    f"{self.rows[name].title} of {other.label} and {title} of {source.label}: {verdict.text}"
                )
                if verdict.is_same:
                    return name
        return None

    def _distinct(self, card: MethodCard, label: str) -> MethodCard:
        names, titles = set(map(str.casefold, self.rows)), {row.title for row in self.rows.values()}
        while card.name.casefold() in names or card.title in titles:
            card = replace(card, name=file_name(f"{card.name}-{label}"), title=f"{card.title} ({label})")
        return card

    def _add_scores(self, source: _Source, row: RecordedRow, name: str, *, is_present: bool) -> None:
        """Add the metrics and datasets that a row lacks."""
        first, run = self.runs[name]
        known = {(file.kind, score.dataset, score.measure) for file in run.files for score in file.rows}
        for folder, file in source.files[row.name]:
            new = [replace(one, method=name) for one in file.rows if (file.kind, one.dataset, one.measure) not in known]
            if not new or (self.is_submission and not is_present and file.kind is tables.Estimate):
                continue
            file = ScoreFile(file.kind, new, file.fingerprint | {"method": name})
            run = run._replace(files=[*run.files, file])
            if not is_present:
                path = self._free_path("others" if self.is_submission else folder, f"{name}-{new[0].dataset}")
                tables.write_rows(self.staging / path, file.kind, file.rows, file.fingerprint)
                self.metrics[path] = sorted({score.measure for score in new})
        self.runs[name] = first, run

    def _free_path(self, folder: str, stem: str) -> str:
        (self.staging / "results" / folder).mkdir(parents=True, exist_ok=True)
        roots = (self.staging, self.out) if self.is_submission else (self.staging,)
        path, number = f"results/{folder}/{stem}.csv", 1
        while any((root / path).exists() for root in roots):
            number += 1
            path = f"results/{folder}/{stem}-{number}.csv"
        return path

    def _write(self, path: str, content: bytes, *, is_present: bool) -> None:
        if not is_present:
            storing.write_if_changed(self.staging / path, content)

    def add_costs(self, source: _Source, added: Mapping[str, str]) -> None:
        """Add the costs of the new rows."""
        for name in added.keys() & source.costs.keys():
            rows.write_costs(rows.costs_path(self.staging / "results", added[name]), source.costs[name])

    def add_images(self, source: _Source, added: Mapping[str, str]) -> None:
        """Add the example frames of the new rows, and the pixels of the figures."""
        for path in sorted(source.folder.glob("frames/*/*/*.png")):
            method = path.stem.removesuffix(SLICE)
            if method in added or method == GT_NAME:
                name = added.get(method, method) + path.name.removeprefix(method)
                if not (target := self.staging / path.relative_to(source.folder).with_name(name)).exists():
                    storing.write_if_changed(target, path.read_bytes())
        if (source.folder / "crops").is_dir():
            shutil.copytree(source.folder / "crops", self.staging / "crops", dirs_exist_ok=True)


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
    sources = [_Source.read(folder, label) for folder, label in zip(folders, _labels(folders), strict=True)]
    is_submission = out.exists() and out.samefile(folders[0]) and stored_selection(out) is None
    earlier = RunRecord.load(out)
    if not is_submission:
        files.check_overwrite([out], folders, may_replace=lambda _: bool(earlier and earlier.is_joined))
    with files.replacing_folder(out) as staging:
        joined = _Joined(out, staging, is_submission)
        added = [joined.add(source, is_present=is_submission and source is sources[0]) for source in sources]
        if is_submission:
            _move_into_leaderboard(staging, out)
            return joined.verdicts
        for source, names in zip(sources, added, strict=True):
            joined.add_costs(source, names)
            joined.add_images(source, names)
        rows.load(staging / "results", staging / "methods")  # it rejects what cannot share a table
        _record_of(joined, sources, added).save(staging)
        _write_experiment(sources, staging, out)
        lines = [f"- {escape_markdown(verdict)}." for verdict in joined.verdicts] or ["No method is in two folders."]
        files.write_text(staging / VERDICTS, "\n".join(["# Methods that several folders have", "", *lines, ""]))
    return joined.verdicts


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


def _move_into_leaderboard(staging: Path, out: Path) -> None:
    """Check a submission beside the leaderboard's own results, and add its files to them."""
    new = sorted(path for path in staging.rglob("*") if path.is_file())
    if taken := [path for path in new if (out / path.relative_to(staging)).exists()]:
        raise UserError(f"{out / taken[0].relative_to(staging)} already exists; give the method another title")
    shutil.copytree(out / "methods", staging / "methods", dirs_exist_ok=True)
    rows.load(out / "results", staging / "methods", others=[path for path in new if path.suffix == ".csv"])
    for path in new:
        storing.write_if_changed(out / path.relative_to(staging), path.read_bytes())
    for entry in list(staging.iterdir()):
        shutil.rmtree(entry)


def _record_of(joined: _Joined, sources: Sequence[_Source], added: Sequence[Mapping[str, str]]) -> RunRecord:
    errors = defaultdict[str, dict[str, float]](dict)
    clips = defaultdict[str, dict[str, RecordedClip]](dict)
    for source, names in zip(sources, added, strict=True):
        for dataset, values in source.selection.record.errors.items():
            errors[dataset] |= {names[name]: value for name, value in values.items() if name in names}
        for dataset, name, clip in _moved_clips(source, names, joined.out):
            known = clips[dataset].setdefault(name, clip)
            if (known.size, (known.gt or known.lq).sha256) == (clip.size, (clip.gt or clip.lq).sha256):
                clips[dataset][name] = known._replace(outputs={**known.outputs, **clip.outputs})
    records = [source.selection.record for source in reversed(sources)]
    return RunRecord(
        rows=list(joined.rows.values()),
        planned={dataset: plan for record in records for dataset, plan in record.planned.items()},
        sizes={dataset: sizes for record in records for dataset, sizes in record.sizes.items()},
        is_joined=True,
        metrics=joined.metrics,
        errors=dict(errors),
        clips=dict(clips),
    )


def _moved_clips(source: _Source, names: Mapping[str, str], out: Path) -> Iterator[tuple[str, str, RecordedClip]]:
    move = paths.into(out)

    def moved(file: ClipFile) -> ClipFile:
        return file if file.path.startswith("${") else file._replace(path=move(str(file.located(source.folder))))

    for dataset, clips in source.selection.record.clips.items():
        for name, clip in clips.items():
            outputs = {names[method]: moved(file) for method, file in clip.outputs.items() if method in names}
            yield dataset, name, RecordedClip(clip.size, moved(clip.lq), moved(clip.gt) if clip.gt else None, outputs)


def _write_experiment(sources: Sequence[_Source], staging: Path, out: Path) -> None:
    """Write all reported results, and how the first folder is presented, unless an earlier join has its own file."""
    reported = []
    for selection in (source.selection for source in sources):
        only = next(iter(selection.record.planned), "")  # a row may omit the dataset if its run has only one
        rows_of_source = (replace(row, dataset=row.dataset or only) for row in selection.reported)
        reported += [row for row in rows_of_source if row not in reported]
    if reported:
        files.write_text(staging / storing.REPORTED, reported_text(reported))
    first = sources[0].selection.request
    captions = {name: replace(style, methods=(), label="") for name, style in vars(first.tables).items()}
    request = BenchRequest(
        name=storing.default_name(out, " ".join(source.selection.request.name for source in sources)),
        reported=Path(storing.REPORTED) if reported else None,
        tables=Tables(**captions),
        figures=replace(first.figures, methods=()),
    )
    if not (out / NAME).exists():
        files.write_text(staging / NAME, experiment_text(request))
