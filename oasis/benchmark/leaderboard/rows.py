"""Read, validate and sort all result rows of a report folder, independently of the order of files and rows.

Invalid rows raise an error that names the file, line, field and value (see `checks`). Some rows are shown but not
ranked or compared: those whose metric version, ground truth, input, frame count or region differs from the majority
(`apart`), and methods with missing or failed clips, which have no mean. Rows with an `--align` policy are ranked and
marked. Infinite values (identical frames) are ranked without a confidence interval.
"""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, fields, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import pandas as pd

from oasis.benchmark.leaderboard import checks, datasets, legacy, statistics
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.benchmark.leaderboard.estimates import (
    SampledMean,
    add_to_comparisons,
    add_to_summary,
    sampled_means,
    without_biased_estimates,
)
from oasis.core import files
from oasis.core.files import records, tables
from oasis.core.files.tables import Estimate, Score
from oasis.data.cards import methods, reported
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.profiling.record import CostRecord

KINDS = {"measured": "measured here", "others": "measured by others"}
"""The folders of score files, and the origin (`kind`) of their values."""
EFFICIENCY = Path("reported", "efficiency.csv")
COSTS_FORMAT = 1
TEXT_COLUMNS = tuple(field.name for field in fields(Score) if field.name not in ("version", "value", "frames"))
ADDED_COLUMNS = ("kind", "file", "lq_sha256", "region")


@dataclass(frozen=True, kw_only=True, eq=False)
class Rows:
    """All data of a report. It is hashed by identity, so that functions of it can be cached.

    Attributes:
        scores: The columns of `tables.Score` (text as categories; `value` is NaN if missing), and `kind` (see `KINDS`),
            `file` (relative to the report), `line`, `lq_sha256`, `region` (the scored pixels and frames) and `apart`
            (why a row is not compared). Unknown text is "". Rows are sorted by dataset, metric, kind, method and clip.
        reported: The columns of `reported.Reported` and `reported.Comparable`, and `card`, `card_note`, `file` and
            `line`.
        efficiency: Reported model sizes and runtimes.
        timings: The times of studies, with their `processor`; `busy` marks those taken on a loaded machine.
        costs: The FLOPs of OASIS models by component.
        routings: The cost and quality of routing rules.
        fidelity: The fidelity of routings to the dense output.
        cards: The method cards by name.
        problems: Sentences about the rows that are not compared.
        conditions: The benchmark conditions by score file.
        records: The costs of the method of each score file.
    """

    scores: pd.DataFrame
    reported: pd.DataFrame
    efficiency: pd.DataFrame
    timings: pd.DataFrame
    costs: pd.DataFrame
    routings: pd.DataFrame
    fidelity: pd.DataFrame
    cards: dict[str, MethodCard]
    problems: tuple[str, ...]
    conditions: dict[str, Conditions]
    records: dict[str, CostRecord]

    def of_methods(self, names: Collection[str]) -> "Rows":
        """Return the rows with only the scores of these methods."""
        return self._of_scores(self.scores["method"].isin(names))

    def of_run(self, metrics: Mapping[str, Collection[str]], *, is_timed: bool) -> "Rows":
        """Return the rows with only some `metrics` of each score file, and with or without their runtimes."""
        pairs = zip(self.scores["file"], self.scores["measure"], strict=True)
        rows = self._of_scores(pd.Series([metric in metrics.get(file, ()) for file, metric in pairs], dtype=bool))
        if is_timed:
            return rows
        return replace(rows, records={file: record.without_time() for file, record in rows.records.items()})

    def _of_scores(self, chosen: "pd.Series[bool]") -> "Rows":
        if chosen.all():
            return self  # with all that is cached
        scores = self.scores[chosen].reset_index(drop=True)
        for name in (*TEXT_COLUMNS, *ADDED_COLUMNS):
            scores[name] = scores[name].cat.remove_unused_categories()
        return replace(self, scores=checks.mark_incomparable_rows(scores))

    @cached_property
    def summary(self) -> pd.DataFrame:
        """Return `statistics.summary` of the scores, computed once."""
        return add_to_summary(statistics.summary(self.scores), self.estimates)

    @cached_property
    def estimates(self) -> dict[tuple[str, str, str], SampledMean]:
        """The samples by dataset, metric and method."""
        return sampled_means(self.scores)

    @cached_property
    def comparisons(self) -> pd.DataFrame:
        """Return `statistics.comparisons` of the scores, computed once."""
        pairs = statistics.comparisons(self.scores)
        return add_to_comparisons(pairs, self.estimates) if self.estimates else pairs


def load(results: Path, methods_folder: Path, card: MethodCard | None = None, others: Sequence[Path] = ()) -> Rows:
    """Read and validate the results and method cards of a report.

    Args:
        results: The folder of results, such as reports/results.
        methods_folder: The folder of method cards, such as reports/methods.
        card: An additional method card.
        others: Additional score files, treated as if they were in results/others.

    Returns:
        All rows.

    Raises:
        UserError: For the first invalid row or card.
        FileNotFoundError: If a folder does not exist.
    """
    for folder in (results, methods_folder):
        if not folder.is_dir():
            advice = "Pass a --folder that has results/ and methods/."
            raise FileNotFoundError(f"{folder}: there is no such folder. {advice}")
    cards = methods.load_method_cards(methods_folder) | ({card.name: card} if card else {})
    kind_by_path = {path.resolve(): (path, KINDS["others"]) for path in others}
    for name, kind in KINDS.items():
        kind_by_path |= {path.resolve(): (path, kind) for path in _csv_files(results / name)}
    score_files = [(path, kind, Score) for path, kind in kind_by_path.values()]
    estimate_files = [(path, KINDS["measured"], Estimate) for path in _csv_files(results / "estimates")]
    efficiency_files = [results / EFFICIENCY] if (results / EFFICIENCY).exists() else []
    scores, conditions, earlier = _read_all_scores(results, [*score_files, *estimate_files], cards)
    timings, costs = _read_timings(results), _read_tables(results, _csv_files(results / "costs"), tables.Cost)
    by_file = dict.fromkeys(conditions, CostRecord()) | legacy.cost_records(earlier, costs, timings)
    for file, method, kind in scores[["file", "method", "kind"]].drop_duplicates().to_numpy():
        if (path := costs_path(results, method)).exists():
            by_file[file] = read_costs(path)
        if kind != KINDS["measured"]:  # our time would not be that of their run
            by_file[file] = by_file[file].without_time()
    return Rows(
        scores=scores,
        reported=_read_published_values(results),
        efficiency=_read_tables(results, efficiency_files, reported.Efficiency),
        timings=timings,
        costs=costs,
        routings=_read_tables(results, _csv_files(results / "routings"), tables.Routing),
        fidelity=_read_tables(results, _csv_files(results / "fidelity"), tables.Fidelity),
        cards=cards,
        problems=tuple(checks.describe_incomparable_rows(scores)),
        conditions=conditions,
        records=by_file,
    )


def costs_path(results: Path, method: str) -> Path:
    """Return the file of a method's costs."""
    return results / "costs" / f"{method}.json"


def read_costs(path: Path) -> CostRecord:
    """Read the costs of a method. Raises UserError if the file is invalid."""
    try:
        stored = json.loads(records.read_text(path))
        if stored.pop("format") != COSTS_FORMAT:
            raise UserError(f"{path} was written by a later version of OASIS; update OASIS")
        return CostRecord.of_json(stored)
    except (AttributeError, KeyError, TypeError, json.JSONDecodeError) as error:
        raise UserError(f"{path} is no record of costs ({error}); delete it, and run its method again") from error


def write_costs(path: Path, record: CostRecord) -> None:
    """Write the costs of a method."""
    path.parent.mkdir(parents=True, exist_ok=True)
    files.write_text(path, json.dumps({"format": COSTS_FORMAT, **asdict(record)}, indent=2) + "\n")


def _read_all_scores(
    results: Path, score_files: Iterable[tuple[Path, str, type[Score]]], cards: dict[str, MethodCard]
) -> tuple[pd.DataFrame, dict[str, Conditions], dict[str, legacy.ScoreFile]]:
    parts = []
    conditions, earlier = {}, {}
    for path, kind, row_type in score_files:
        name = path_in_report(path, results)
        part, fingerprint = read_scores(path, row_type)
        part = part.assign(kind=kind, file=name)
        checks.check_score_file(name, part, fingerprint, cards)
        if row_type is Estimate:
            part = without_biased_estimates(part).assign(dataset=fingerprint["dataset"] + datasets.ESTIMATES)
        conditions[name] = Conditions.of_fingerprint(fingerprint, name)
        if file := legacy.ScoreFile.of(fingerprint, is_estimate=row_type is Estimate):
            conditions[name], earlier[name] = legacy.upgraded(conditions[name], file), file
        hashes = fingerprint.get("lq_sha256") or {}
        inputs = [str(hashes.get(clip, "")) for clip in part["clip"]]
        regions = [str((fingerprint.get("compared") or {}).get(clip, "")) for clip in part["clip"]]
        parts.append(part.assign(lq_sha256=inputs, region=regions).astype(dict.fromkeys(ADDED_COLUMNS, "category")))
    if not parts:
        parts.append(pd.DataFrame(columns=[*(field.name for field in fields(Score)), "line", *ADDED_COLUMNS]))
    frame = pd.concat(parts)
    frame = frame.astype(dict.fromkeys((*TEXT_COLUMNS, *ADDED_COLUMNS), "category"))
    frame = frame.sort_values(["dataset", "measure", "kind", "method", "clip"], kind="stable", ignore_index=True)
    checks.check_rows(frame)
    return checks.mark_incomparable_rows(frame), conditions, earlier


def read_scores(path: Path, row_type: type[Score] = Score) -> tuple[pd.DataFrame, dict[str, Any]]:
    """Return the rows of a score file with their `line` numbers, and its fingerprint.

    Text columns are categorical, which keeps a million rows small. A missing `value` is NaN. Errors are those of
    `tables.read_rows`.
    """
    fingerprint, table = tables.read_texts(path, row_type)
    scores = tables.parse_rows(path, row_type, table)
    frame = pd.DataFrame(map(vars, scores), columns=[field.name for field in fields(row_type)])
    frame = frame.astype({"value": float, **dict.fromkeys(TEXT_COLUMNS, "category")})
    return frame.assign(line=table.lines), fingerprint


def _read_tables(results: Path, paths: Iterable[Path], record: type[Any]) -> pd.DataFrame:
    rows = []
    for path in paths:
        rows += [{**asdict(row), "file": path_in_report(path, results)} for row in tables.read_rows(path, record)[0]]
    return pd.DataFrame(rows, columns=[*(field.name for field in fields(record)), "file"])


def _read_timings(results: Path) -> pd.DataFrame:
    """Return all timings; `busy` where the fingerprint lists the subject as timed on a busy machine."""
    rows = []
    for path in _csv_files(results / "timings"):
        timings, fingerprint = tables.read_rows(path, tables.Timing)
        origin = {"file": path_in_report(path, results), "processor": str(fingerprint.get("processor") or "")}
        rows += [{**asdict(row), **origin, "busy": row.subject in (fingerprint.get("busy") or ())} for row in timings]
    return pd.DataFrame(rows, columns=[*(field.name for field in fields(tables.Timing)), "file", "processor", "busy"])


def _read_published_values(results: Path) -> pd.DataFrame:
    rows = []
    for path in _csv_files(results / "reported"):
        if path == results / EFFICIENCY:
            continue
        file = path_in_report(path, results)
        for line, row in enumerate(tables.read_rows(path, reported.Reported)[0], start=2):
            card, card_note = reported.card_of_reported_dataset(row.dataset)
            meaning = asdict(reported.metric_of_reported_column(row.metric, row.protocol))
            rows.append({**asdict(row), **meaning, "card": card, "card_note": card_note, "file": file, "line": line})
    columns = [field.name for record in (reported.Reported, reported.Comparable) for field in fields(record)]
    frame = pd.DataFrame(rows, columns=[*columns, "card", "card_note", "file", "line"])
    key = ["dataset", "protocol", "source", "metric", "method"]
    frame = frame.sort_values([*key, "file", "line"], kind="stable", ignore_index=True)
    duplicates = frame.duplicated(key)
    if duplicates.any():
        row = frame[duplicates].iloc[0]
        raise UserError(
            f"{checks.file_and_line(row)}: {row['method']!r} has a second {row['metric']} on {row['dataset']!r} "
            "from the same source. Remove one of them."
        )
    return frame


def _csv_files(folder: Path) -> list[Path]:
    return sorted(folder.glob("*.[cC][sS][vV]"))


def path_in_report(path: Path, results: Path) -> str:
    """Return the path relative to the folder of the report, with / on every system; a file outside keeps its path."""
    absolute, root = path.resolve(), results.resolve().parent
    return absolute.relative_to(root).as_posix() if absolute.is_relative_to(root) else str(path)
