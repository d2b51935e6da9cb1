"""The output folder of a benchmark: scores, method cards and frames as `oasis report` reads them, and the tables.

These files are an export of the store, and they join by name. So a name stands for one identity at a time: when it
gets another, all that was exported under it moves to replaced-N, and the user is told. So do scores of other clips.
"""

import re
import shutil
from collections.abc import Callable, Collection, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from oasis.benchmark import legacy_outputs
from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.benchmark.leaderboard.datasets import ESTIMATES
from oasis.benchmark.leaderboard.site import SLICE
from oasis.benchmark.methods.base import Method
from oasis.benchmark.planning.scores import Scored
from oasis.benchmark.progress import logger
from oasis.core import files
from oasis.core.files import tables
from oasis.core.files.redaction import clean_text
from oasis.core.runs.store import Store
from oasis.data.cards.methods import MethodCard, load_method_cards
from oasis.profiling.record import QUANTITIES, CostRecord
from oasis.score.sampled_metrics import sampled_name

LABELS = ".identities"


class _ScoreFile(NamedTuple):
    kind: type[tables.Score]
    scores: Sequence[tables.Score]
    fingerprint: dict[str, Any]
    stated: Conditions


@dataclass
class ResultsFolder:
    """The output folder `out`.

    `written` holds the score files of this run with its metrics.
    """

    out: Path
    written: dict[Path, set[str]] = field(default_factory=dict)

    def scores_path(self, method: str, dataset: str, kind: type[tables.Score] = tables.Score) -> Path:
        """Return the path of a method's scores or estimates for a dataset."""
        return self.out / "results" / (kind.KIND or "measured") / f"{method}-{dataset}.csv"

    def frames_folder(self, dataset: str, kind: type[tables.Score] = tables.Score) -> Path:
        """Return the folder of the preview images of a dataset's scores or estimates."""
        return self.out / "frames" / (dataset + ESTIMATES if kind is tables.Estimate else dataset)

    @cached_property
    def _labels(self) -> dict[str, Any]:
        """The identity of each name, the code of OASIS behind its scores, and the card that was generated for it."""
        return Store(self.out / "results").get(LABELS) or {}

    def label(self, name: str, **fields: Any) -> None:
        """Record what a name stands for."""
        if (label := self._labels.get(name, {}) | fields) != self._labels.get(name):
            self._labels[name] = label
            Store(self.out / "results").put(LABELS, self._labels)

    def note_code(self, name: str, dataset: str, keys: Collection[str]) -> None:
        """Record by which versions of the code of OASIS a name got its scores on a dataset."""
        code = self._labels.get(name, {}).get("code", {})
        self.label(name, code=code | {dataset: sorted({*code.get(dataset, ()), *keys})})

    def drop_outdated(self, name: str, is_changed: Callable[[str], object], confirmed: Collection[str]) -> None:
        """Set aside a name's scores from code that `is_changed`, except on datasets whose outputs are `confirmed`."""
        code = self._labels.get(name, {}).get("code", {})
        changed = {dataset for dataset, keys in code.items() if any(map(is_changed, keys))}
        exported = self._exported(name)
        outdated = changed.difference(confirmed)
        if stale := [path for path, file in exported.items() if file.fingerprint["dataset"] in outdated]:
            self._set_aside_scores(name, stale, "other code of OASIS")
        if changed:
            self._drop_costs(name)
            self.label(name, code={dataset: keys for dataset, keys in code.items() if dataset not in changed})

    def claim(self, method: Method, align: str) -> None:
        """Give a name to a method, and set aside what another version of it exported."""
        name = method.name
        if (identity := self._labels.get(name, {}).get("identity")) == method.identity:
            return
        exported = self._exported(name)
        # A command's identity grows with its first call, so the label of an interrupted run may lag behind its scores.
        others = {path: file for path, file in exported.items() if not file.stated.made_by.startswith(method.identity)}
        is_proved = partial(legacy_outputs.is_proved, method, align)
        stale = [path for path, file in others.items() if identity or not is_proved(file.scores, file.stated)]
        if stale:
            self._set_aside_scores(
                name, stale, "another version" if identity else "a version that cannot be identified"
            )
        if stale or not exported:
            self._drop_costs(name)
        self.label(name, identity=method.identity, **({"code": {}} if len(stale) == len(exported) else {}))

    def extend_identity(self, name: str, before: str, now: str) -> None:
        """Keep the scores of a command whose identity has grown, because its cost job read further files."""
        for path, file in self._exported(name).items():
            if before != now and file.stated.made_by.startswith(before):
                stated = replace(file.stated, made_by=file.stated.made_by.replace(before, now))
                self._write(path, file._replace(fingerprint=stated.added_to(file.fingerprint), stated=stated))

    def _exported(self, name: str) -> dict[Path, _ScoreFile]:
        found = self._files.items()
        return {path: file for path, file in found if file.fingerprint["method"] == name and file.stated.made_by}

    def _set_aside_scores(self, name: str, paths: Sequence[Path], origin: str) -> None:
        """Set aside some score files of a name. The previews of a labelled name are deleted, or they would pile up."""
        folders = {
            self.frames_folder(self._files[path].fingerprint["dataset"], self._files[path].kind) for path in paths
        }
        images = [path for folder in folders for end in ("", SLICE) for path in folder.glob(f"*/{name}{end}.png")]
        for image in images if "code" in self._labels.get(name, {}) else ():
            image.unlink()
        self._set_aside([*paths, *images], f"scores of {name} from {origin}")

    def _drop_costs(self, name: str) -> None:
        rows.costs_path(self.out / "results", name).unlink(missing_ok=True)

    @cached_property
    def _files(self) -> dict[Path, _ScoreFile]:
        found = {}
        for kind in (tables.Score, tables.Estimate):
            for path in sorted(self.scores_path("", "", kind).parent.glob("[!.]*.csv")):
                scores, fingerprint = tables.read_rows(path, kind)
                stated = legacy_outputs.current_conditions(Conditions.of_fingerprint(fingerprint, path))
                found[path] = _ScoreFile(kind, scores, fingerprint, stated)
        return found

    def _files_of(self, dataset: str, kind: type[tables.Score]) -> dict[Path, _ScoreFile]:
        return {
            path: file
            for path, file in self._files.items()
            if (file.fingerprint.get("dataset"), file.kind) == (dataset, kind)
        }

    def put_scores(self, scored: Scored, conditions: Conditions, kind: type[tables.Score] = tables.Score) -> bool:
        """Write the scores or estimates of a method on a dataset, and return whether the file changed."""
        scored = replace(scored, rows=[replace(row, reason=_shareable(row.reason)) for row in scored.rows])
        warnings, caveats = (tuple(map(_shareable, texts)) for texts in (conditions.warnings, conditions.caveats))
        conditions = replace(conditions, warnings=warnings, caveats=caveats)
        method, dataset = scored.fingerprint["method"], scored.fingerprint["dataset"]
        path = self.scores_path(method, dataset, kind)
        self._set_aside_outdated(method, dataset, conditions, kind)
        metrics = self.written[path] = {score.measure for score in scored.rows}
        new = _ScoreFile(kind, scored.rows, conditions.added_to(scored.fingerprint), conditions)
        if old := self._files.get(path):
            others = [score for score in old.scores if score.measure not in metrics]
            is_sample = kind is tables.Estimate and old.stated.made_by == conditions.made_by
            if is_sample and old.stated.part == conditions.part:
                new = new._replace(scores=[*new.scores, *others])
            elif _values(others if is_sample else old.scores) - _values(new.scores):
                self._set_aside([path], f"other scores of {method} on {dataset}")
        return self._write(path, new)

    def _set_aside_outdated(self, method: str, dataset: str, now: Conditions, kind: type[tables.Score]) -> None:
        """Set aside the rows of a table that have other clips, and the method's scores of other output files."""
        table = self._files_of(dataset, kind)
        if other_clips := [path for path, file in table.items() if file.stated.material not in ("", now.material)]:
            frames = self.frames_folder(dataset, kind).glob("*/*.png")
            self._set_aside([*other_clips, *frames], f"scores of different clips or frames of {dataset}")
        for path in (self.scores_path(method, dataset, either) for either in (tables.Score, tables.Estimate)):
            identity, *is_recorded = self._files[path].stated.made_by.split(" ") if path in self._files else [""]
            if not is_recorded or now.made_by.startswith(identity):
                continue
            if _values(self._files[path].scores):
                self._set_aside([path], f"scores of {method} on {dataset} from other outputs")
            else:  # it only says why a method has no score yet
                del self._files[path]
                path.unlink()

    def _write(self, path: Path, file: _ScoreFile) -> bool:
        before = path.read_bytes() if path.exists() else None
        path.parent.mkdir(parents=True, exist_ok=True)
        tables.write_rows(path, file.kind, file.scores, file.fingerprint)
        self._files[path] = file
        return path.read_bytes() != before

    @cached_property
    def replaced(self) -> Path:
        """The folder for what this run replaces. It gets the cards, FLOPs and times that belong to them."""
        folder = files.first_unused_path(self.out)
        for name in ("methods", "results/costs", "results/timings"):
            if (self.out / name).is_dir():
                shutil.copytree(self.out / name, folder / name)
        return folder

    def _set_aside(self, paths: Collection[Path], what: str) -> None:
        files.set_aside(self.out, paths, self.replaced)
        for path in paths:
            self._files.pop(path, None)
        logger.info(f"{self.out} contained {what}; they were moved to {self.replaced}")

    def drop_estimates(self, dataset: str, methods: Collection[str], content: str) -> None:
        """Remove the estimates of what now has exact scores. They stay in the store."""
        for method in methods:
            path = self.scores_path(method, dataset, tables.Estimate)
            self.written.pop(path, None)
            if (file := self._files.get(path)) and file.stated.material == content:
                exact = set(map(sampled_name, self.written.get(self.scores_path(method, dataset), ())))
                if others := [score for score in file.scores if score.measure not in exact]:
                    self._write(path, file._replace(scores=others))
                else:
                    del self._files[path]
                    path.unlink()
        if not self._files_of(dataset, tables.Estimate):
            shutil.rmtree(self.frames_folder(dataset, tables.Estimate), ignore_errors=True)

    @cached_property
    def _cards(self) -> dict[str, MethodCard]:
        (self.out / "methods").mkdir(parents=True, exist_ok=True)
        return load_method_cards(self.out / "methods")

    def put_card(self, card: MethodCard) -> None:
        """Write a method card. In an existing card, only the fields that the user has not edited are updated."""
        path = self.out / "methods" / f"{card.name}.yaml"
        present = self._cards.get(card.name)
        label = self._labels.get(card.name, {})
        fields = asdict(present or card)
        fields |= {key: getattr(card, key) for key, value in label.get("card", {}).items() if fields[key] == value}
        costs = rows.costs_path(self.out / "results", card.name)
        counted = rows.read_costs(costs).parameters if costs.exists() else None
        if counted is not None or card.parameters is not None:
            card = replace(card, parameters=card.parameters if counted is None else counted)
            fields["parameters"] = card.parameters
        if present is None or (fields != asdict(present) and path.exists()):
            files.write_text(path, yaml.safe_dump(fields, sort_keys=False, allow_unicode=True, width=128))
            self._cards[card.name] = MethodCard(**fields)
        if label:
            self.label(card.name, card=asdict(card))

    def put_costs(self, name: str, record: CostRecord) -> None:
        """Write the costs of a method. Those of another clip or machine are set aside."""
        path = rows.costs_path(self.out / "results", name)
        old = rows.read_costs(path) if path.exists() else CostRecord()
        if any(old[key].value is not None and old[key].basis != record[key].basis for key in QUANTITIES):
            self._set_aside([path], f"costs of {name} from another clip or machine")
        texts = {key: replace(getattr(record, key), reason=_shareable(record[key].reason)) for key in QUANTITIES}
        rows.write_costs(path, replace(record, **texts))

    def put_study(self, study: Sequence[Any], fingerprint: dict[str, Any]) -> None:
        """Write the FLOPs by component, or the times of attention."""
        folder = self.out / "results" / study[0].KIND
        folder.mkdir(parents=True, exist_ok=True)
        tables.write_rows(folder / "head-study.csv", type(study[0]), study, fingerprint)

    def put_fidelity(self, source: Path, device: str) -> None:
        """Write the table of each routing's fidelity to the dense model."""
        path = self.out / "results" / tables.Fidelity.KIND / f"bench-{device.partition(':')[0]}.csv"
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.exists() and _weights_of_fidelity(path) != _weights_of_fidelity(source):
            self._set_aside([path], "the routings of another model")
        files.write_text(path, source.read_text(encoding="utf-8"))

    def shown_metrics(self) -> dict[str, list[str]]:
        """Return the metrics of this run by score file. A dataset keeps its estimates until all have exact scores."""
        shown = {path.name: path for path in sorted(self.written, key=lambda path: path.parent.name != "measured")}
        results = self.out / "results"
        return {rows.path_in_report(path, results): sorted(self.written[path]) for path in sorted(shown.values())}


def _shareable(message: str) -> str:
    """Return a message without secrets and paths. What a script has printed could hold any, and stays in its log."""
    return clean_text(re.sub(r"\. It printed: .*?(?= \(full log: |$)", "", message))


def _values(scores: Sequence[tables.Score]) -> set[tuple[str, str, float]]:
    return {(score.clip, score.measure, score.value) for score in scores if score.value is not None}


def _weights_of_fidelity(path: Path) -> str | None:
    return tables.read_rows(path, tables.Fidelity)[1].get("weights_sha256")
