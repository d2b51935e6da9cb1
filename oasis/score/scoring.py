"""High-level scoring: from a request to the score rows of each method.

`score_method` scores one method, and is used by the studies, the benchmark and `oasis verify`. `score_outputs` adds
what `oasis score` and `oasis.evaluate` need: default folders, protection of existing files, and exports.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from oasis.core import files
from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.core.progress import logger
from oasis.core.runs import dist
from oasis.core.runs.default_folders import default_folder
from oasis.errors import UserError
from oasis.score import execution, fetch, hub_export
from oasis.score.request import Plan, ScoreRequest, plan_all_methods, side_by_side
from oasis.score.request import plan as plan_one_method


@dataclass(frozen=True, kw_only=True)
class ScoredMethod:
    """The result of scoring one method: its rows and means in `outcome`, and the exported files in `shared`."""

    plan: Plan
    folder: Path
    outcome: execution.ScoreOutcome
    shared: tuple[Path, ...]


def score_method(
    request: ScoreRequest | Plan,
    folder: Path,
    *,
    workers: int = 1,
    engine: dist.Engine = "local",
    per_frame: bool = False,
) -> execution.ScoreOutcome:
    """Score one method into a folder, reusing the values cached there, and return its rows.

    The folder's tables are replaced silently. Raises the errors of `score_outputs`, and UserError for the outputs of
    several methods.
    """
    plan = request if isinstance(request, Plan) else plan_one_method(request)
    return execution.run(plan, folder, workers=workers, engine=engine, per_frame=per_frame)


def score_outputs(
    *requests: ScoreRequest,
    out: Path | None = None,
    workers: int = 1,
    engine: dist.Engine = "local",
    per_frame: bool = False,
    fetch_weights: bool = False,
    on_planned: Callable[[Sequence[Plan]], object] = lambda plans: None,
    on_scored: Callable[[ScoredMethod], object] = lambda scored: None,
) -> list[ScoredMethod]:
    """Score all methods of the requests together. An interrupted run resumes.

    Args:
        *requests: What to score.
        out: A folder (with a subfolder per method if there are several), or FILE.csv for a copy of one method's
            scores.csv. Defaults to a folder in runs/.
        workers: The number of clips scored in parallel.
        engine: Whether to run locally or on Ray.
        per_frame: Also write frames.csv.
        fetch_weights: Download missing metric weights first.
        on_planned: Called with the plans before scoring starts.
        on_scored: Called with the result of each method.

    Returns:
        The result of each method. A clip that cannot be scored gets a row with the reason.

    Raises:
        UserError: If nothing can be scored.
        FileNotFoundError: If a path does not exist.
    """
    planned = plan_with_folders(requests, out, claim=True)
    table = table_path(out)
    for plan, folder in planned:
        files.check_file_or_folder(folder, folder=True)
        execution.check_overwrite(plan, folder, table)
    if fetch_weights:
        for line in fetch.download(planned[0][0].measures):
            logger.info(line)
    on_planned([plan for plan, _ in planned])
    with contextlib.ExitStack() as backups:
        for _, folder in planned:
            backups.enter_context(backing_up_scores(folder, table, per_frame=per_frame))
            hub_export.remove_results(folder)
        outcomes = execution.run_together(planned, workers=workers, engine=engine, per_frame=per_frame)
        if table:
            table.parent.mkdir(parents=True, exist_ok=True)
            files.write_text(table, outcomes[0].paths[0].read_text(encoding="utf-8"))
    results = []
    for (plan, folder), outcome in zip(planned, outcomes, strict=True):
        shared = hub_export.write_results(plan, outcome, folder)
        results.append(ScoredMethod(plan=plan, folder=folder, outcome=outcome, shared=shared))
        on_scored(results[-1])
    return results


def table_path(out: Path | None) -> Path | None:
    """Return `out` if it names a table, and not a folder."""
    return out if out and out.suffix.lower() == ".csv" and not out.is_dir() else None


def plan_with_folders(requests: Sequence[ScoreRequest], out: Path | None, *, claim: bool) -> list[tuple[Plan, Path]]:
    """Return the plan of every method with its folder; `out` as in `score_outputs`, `claim` as in `default_folder`."""
    planned = _plan_requests(requests)
    plans = side_by_side([plan for plan, _ in planned])
    if table_path(out) and len(plans) > 1:
        methods = ", ".join(plan.method for plan in plans)
        raise UserError(
            f"--out is {out}, but several methods ({methods}) need a folder, which gets a subfolder for each"
        )
    if out and not table_path(out):
        return [(plan, out / plan.method if len(plans) > 1 else out) for plan in plans]
    folders = []
    for plan, request in planned:
        sources = [request.outputs, request.gt or request.dataset or ""]
        folders.append(default_folder(f"score-{plan.method}-{plan.card.name}", sources, claim=claim))
    return list(zip(plans, folders, strict=True))


def _plan_requests(requests: Sequence[ScoreRequest]) -> list[tuple[Plan, ScoreRequest]]:
    """Return the plan and request of every method, with unique names, skipping the ground truth itself."""
    planned = [(plan, request) for request in requests for plan in plan_all_methods(request)]
    gt_paths = [request.outputs for plan, request in planned if _is_gt(plan)]
    planned = [(plan, request) for plan, request in planned if request.outputs not in gt_paths]
    if not planned:
        raise UserError(
            f"{gt_paths[0]}: the outputs are the ground truth itself; pass the outputs of a method first, then the "
            "ground truth (which may be in the same folder)"
        )
    notes = tuple(f"{path}: skipped because it is the ground truth" for path in gt_paths)
    names = _distinct_names(planned)
    return [
        (replace(plan, method=name, notes=plan.notes + notes, left_out=plan.left_out + notes), request)
        for name, (plan, request) in zip(names, planned, strict=True)
    ]


def _is_gt(plan: Plan) -> bool:
    """Return whether every output of a method is the very file of its ground truth."""
    pairs = [(job.output, job.reference) for job in plan.jobs if job.output]
    return bool(pairs) and all(gt and output.resolve() == gt.resolve() for output, gt in pairs)


def _distinct_names(planned: Sequence[tuple[Plan, ScoreRequest]]) -> list[str]:
    """Return unique method names; duplicates, as of a/out and b/out, are prefixed with their parent folders."""
    names = [plan.method for plan, _ in planned]
    parents = [list(request.outputs.resolve().parent.parts[1:]) for _, request in planned]
    while duplicates := [number for number, name in enumerate(names) if names.count(name) > 1]:
        for number in duplicates:
            if not parents[number]:
                outputs = planned[number][1].outputs
                raise UserError(f"{outputs}: two methods would have the same name; pass each method only once")
            names[number] = f"{parents[number].pop()}-{names[number]}"
    return names


@contextlib.contextmanager
def backing_up_scores(folder: Path, table: Path | None = None, *, per_frame: bool = False) -> Iterator[None]:
    """Back up a folder's tables to replaced-N, with a message, if the enclosed run replaces any of their values.

    A run that only adds values needs no backup. `table` is a copy of scores.csv elsewhere. Without `per_frame`, an
    existing frames.csv is kept only if the scores are unchanged.
    """
    scores, means, _, frames = (folder / name for name in execution.FILES)
    copies = [table] if table else []
    before = {
        path: path.read_bytes() for path in (*copies, *(folder / name for name in execution.FILES)) if path.is_file()
    }
    values_before = {path: _values(path) for path in (scores, *copies)}
    try:
        yield
    finally:
        replaced = any(values - _values(path) for path, values in values_before.items())
        same_values = values_before[scores] == _values(scores)
        other_means = same_values and means in before and _means(before[means]) != _means(means.read_bytes())
        stale_frames = frames in before and not per_frame and not same_values
        if replaced or stale_frames or (other_means and values_before[scores]):
            _back_up(folder, before)
        if stale_frames:
            frames.unlink()


def _values(path: Path) -> set[tuple[object, ...]]:
    """Return (clip, metric, output hash, value) for each value of a score file, or nothing if it is unreadable."""
    try:
        rows, _ = tables.read_rows(path, Score)
    except (OSError, ValueError):
        return set()
    return {(row.clip, row.measure, row.output_sha256, row.value) for row in rows if row.value is not None}


def _means(summary: bytes) -> set[tuple[bytes, ...]]:
    """Return the (metric, mean) pairs of a summary.csv, without empty means."""
    starts = {tuple(line.split(b",")[:2]) for line in summary.splitlines()[1:]}
    return {start for start in starts if start[-1]}


def _back_up(folder: Path, contents: dict[Path, bytes]) -> None:
    backup = files.first_unused_path(folder)
    with files.replacing_folder(backup) as new:
        for path, content in contents.items():
            (new / (path.name if path.parent == folder else f"copy-{path.name}")).write_bytes(content)
    logger.info(f"{folder}: the scores of a previous run were moved to {backup}")
