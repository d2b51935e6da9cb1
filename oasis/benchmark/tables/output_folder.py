"""The output folder of a benchmark: scores, method cards and frames as `oasis report` reads them, and the tables.

Methods from several runs accumulate as long as they were scored on the same clips. Scores that a run would replace, or
that belong to other clips, are moved to replaced-N, and the user is told.
"""

import itertools
import shutil
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import yaml

from oasis import files
from oasis.benchmark.planning.scores import Scored
from oasis.benchmark.request import Log
from oasis.benchmark.result import BenchResult
from oasis.data.cards.methods import MethodCard, load_method_cards
from oasis.files import tables
from oasis.report.board import rows
from oasis.report.board.conditions import Conditions
from oasis.report.board.datasets import ESTIMATES, PROVISIONAL
from oasis.report.leaderboard import write_leaderboard
from oasis.report.reported_rows import ReportedRow

TABLES = ("table.tex", "table.md", "table.csv")
"""The files with the paper-style table of the latest run."""


@dataclass
class ResultsFolder:
    """The output folder `out`.

    `written` holds the score files of this run; `order` and `reported` are as in `BenchResult`.
    """

    out: Path
    log: Log
    written: set[Path] = field(default_factory=set)
    order: tuple[str, ...] = ()
    reported: tuple[ReportedRow, ...] = ()

    def scores_path(self, method: str, dataset: str, kind: type[tables.Score] = tables.Score) -> Path:
        """Return the path of a method's scores or estimates for a dataset."""
        return self.out / "results" / (kind.KIND or "measured") / f"{method}-{dataset}.csv"

    def frames_folder(self, dataset: str, kind: type[tables.Score] = tables.Score) -> Path:
        """Return the folder of the preview images of a dataset's scores or estimates."""
        return self.out / "frames" / (dataset + ESTIMATES if kind is tables.Estimate else dataset)

    def has(self, method: str, dataset: str, content: str, made_by: str) -> bool:
        """Return whether the folder has scores of this version of the method on exactly these clips."""
        stated = self._conditions(dataset).get(self.scores_path(method, dataset))
        return stated is not None and (stated.material, stated.made_by) == (content, made_by)

    def _conditions(self, dataset: str, kind: type[tables.Score] = tables.Score) -> dict[Path, Conditions]:
        conditions = {}
        pattern = self.scores_path("*", dataset, kind)
        for path in sorted(pattern.parent.glob(pattern.name)):
            fingerprint = tables.read_texts(path, kind)[0]
            if fingerprint.get("dataset") == dataset:
                conditions[path] = Conditions.of_fingerprint(fingerprint, path)
        return conditions

    def put_scores(self, scored: Scored, conditions: Conditions, kind: type[tables.Score] = tables.Score) -> bool:
        """Write the scores or estimates of a method on a dataset, and return whether the file changed."""
        method, dataset = scored.fingerprint["method"], scored.fingerprint["dataset"]
        path = self.scores_path(method, dataset, kind)
        stated = self._conditions(dataset, kind)
        other_clips = [file for file, stored in stated.items() if stored.material not in ("", conditions.material)]
        if other_clips:
            frames = self.frames_folder(dataset, kind)
            self._set_aside([*other_clips, frames], f"scores of different clips or frames of {dataset}")
        elif path in stated and stated[path].made_by != conditions.made_by:
            what = f"scores of {method} on {dataset} from a different version or with different metrics"
            self._set_aside([path], what)
        elif path in stated and _has_other_protocol(path, stated[path], scored, conditions):
            self._set_aside([path], f"scores of {method} on {dataset} by another protocol than {conditions.protocol}")
        before = path.read_bytes() if path.exists() else None
        path.parent.mkdir(parents=True, exist_ok=True)
        tables.write_rows(path, kind, scored.rows, conditions.added_to(scored.fingerprint))
        self.written.add(path)
        return path.read_bytes() != before

    @cached_property
    def _replaced(self) -> Path:
        return files.first_unused_path(self.out)

    def _set_aside(self, paths: Collection[Path], what: str) -> None:
        files.set_aside(self.out, paths, self._replaced)
        self.log(f"{self.out} contained {what}; they were moved to {self._replaced}")

    def drop_estimates(self, dataset: str, methods: Collection[str], content: str) -> None:
        """Remove the estimates of what now has exact scores. They stay cached in the work folder."""
        stated = self._conditions(dataset, tables.Estimate)
        for method in methods:
            path = self.scores_path(method, dataset, tables.Estimate)
            if path in stated and stated[path].material.startswith(content):
                del stated[path]
                path.unlink()
                self.written.discard(path)
        if not stated:
            shutil.rmtree(self.frames_folder(dataset, tables.Estimate), ignore_errors=True)
        self.drop_provisional(dataset)

    def drop_provisional(self, dataset: str) -> None:
        """Remove the table of the first frames that an interrupted run of an earlier version has left."""
        for path in self._conditions(dataset + PROVISIONAL):
            path.unlink()
            self.written.discard(path)
        shutil.rmtree(self.frames_folder(dataset + PROVISIONAL), ignore_errors=True)

    def put_card(self, card: MethodCard) -> None:
        """Write a method card. In an existing card, which the user may have edited, only `parameters` is updated."""
        path = self.out / "methods" / f"{card.name}.yaml"
        path.parent.mkdir(parents=True, exist_ok=True)
        present = load_method_cards(path.parent).get(card.name)
        if present is not None:
            if card.parameters in (None, present.parameters) or not path.exists():
                return
            card = replace(present, parameters=card.parameters)
        files.write_text(path, yaml.safe_dump(asdict(card), sort_keys=False, allow_unicode=True, width=128))

    def put_rows(
        self, new: Sequence[Any], metadata: dict[str, Any], row_type: type[Any], device: str, subjects: Collection[str]
    ) -> None:
        """Merge timings or FLOPs with those of earlier runs.

        Earlier rows are dropped if they belong to `subjects`, or were measured on another machine or clip.
        """
        path = self._path_of_kind(row_type, device)
        old_rows, before = tables.read_rows(path, row_type) if path.exists() else ([], {})
        fingerprint = dict(metadata if new else before)
        measured = {*subjects, *(row.subject for row in new)}
        if any(before.get(name) != fingerprint.get(name) for name in ("processor", "threads", "size")):
            measured |= {row.subject for row in old_rows}
        remaining = [row for row in old_rows if row.subject not in measured]
        if "busy" in fingerprint:
            fingerprint["busy"] = sorted({*metadata.get("busy", ()), *set(before.get("busy", ())) - measured})
        if remaining and "measured_with" in fingerprint:
            timers = (record.get("measured_with", "").split(", ") for record in (before, fingerprint))
            fingerprint["measured_with"] = ", ".join(sorted(set(itertools.chain(*timers)) - {""}))
        if new or remaining:
            tables.write_rows(path, row_type, [*new, *remaining], fingerprint)
        else:
            path.unlink(missing_ok=True)

    def put_fidelity(self, source: Path, device: str) -> None:
        """Write the table of each routing's fidelity to the dense model."""
        path = self._path_of_kind(tables.Fidelity, device)
        if path.exists() and _weights_of_fidelity(path) != _weights_of_fidelity(source):
            self._set_aside([path], "the routings of another model")
        files.write_text(path, source.read_text(encoding="utf-8"))

    def _path_of_kind(self, row_type: type[Any], device: str) -> Path:
        folder = self.out / "results" / row_type.KIND
        folder.mkdir(parents=True, exist_ok=True)
        return folder / f"bench-{'cpu' if device == 'cpu' else 'cuda'}.csv"

    def publish(self, problems: Collection[str], *, all_metrics: bool) -> BenchResult:
        """Write the leaderboard of all rows and the tables of this run, and return the latter."""
        results = self.out / "results"
        every_row = rows.load(results, self.out / "methods")
        write_leaderboard(every_row, self.out, self.out / "frames")
        # The tables keep a dataset's estimates until all its methods have exact scores.
        shown = {path.name: path for path in sorted(self.written, key=lambda path: path.parent.name != "measured")}
        run_rows = every_row.of_files([rows.path_in_report(path, results) for path in shown.values()])
        result = BenchResult(run_rows, self.out, tuple(problems), all_metrics, self.order, self.reported)
        for name in TABLES:
            result.save(self.out / name)
        return result


def _has_other_protocol(path: Path, stored: Conditions, scored: Scored, conditions: Conditions) -> bool:
    """Compare protocols or, for a file of a version that recorded none, the pixels that were scored."""
    if stored.protocol or not conditions.protocol:
        return stored.protocol != conditions.protocol
    before = {row.output_sha256 for row in tables.read_rows(path, tables.Score)[0] if row.status == "ok"}
    return not before <= {row.output_sha256 for row in scored.rows}


def _weights_of_fidelity(path: Path) -> str | None:
    return tables.read_rows(path, tables.Fidelity)[1].get("weights_sha256")
