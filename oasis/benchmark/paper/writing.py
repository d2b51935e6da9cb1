"""Read a paper from the folder of a run, and write its files."""

import warnings
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from oasis.benchmark.experiment import legacy, storing
from oasis.benchmark.experiment.file import NAME, experiment_text, read_experiment
from oasis.benchmark.experiment.record import RunRecord, key_of_settings
from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.reported_rows import ReportedRow, check_datasets, read_reported
from oasis.benchmark.paper import ablation, tables
from oasis.benchmark.paper.contents import Paper, Selection
from oasis.benchmark.paper.regions import parse_regions
from oasis.benchmark.paper.styling import warn_of_missing_columns
from oasis.benchmark.request import BenchRequest
from oasis.core import files
from oasis.data.cards.methods import load_method_cards
from oasis.errors import UserError, prefixed


def checked_selection(request: BenchRequest, record: RunRecord, folder: Path, reported: Path | None) -> Selection:
    """Return what an experiment shows of the run in a folder, with the results in the file `reported`.

    Raises:
        UserError: If it names a method, a dataset or a region that the run lacks, or if that file is invalid.
    """
    rows = read_reported(files.existing_path(reported)) if reported else []
    rows = [replace(row, dataset=record.dataset_titled(row.dataset)) for row in rows]
    check_datasets(rows, list(record.planned), reported)
    figures = request.figures
    if record.sizes:
        parse_regions([*figures.comparison, *figures.temporal], record.sizes)
    _check_dataset("the teaser", record.dataset_titled(figures.teaser.dataset), record)
    titles = {entry.title.casefold() for entry in request.data}
    for name, style in request.tables.by_name.items():
        for dataset in (text for text in style.datasets if text.casefold() not in titles):
            _check_dataset(f"tables.{name}", dataset, record)
    selection = Selection(request, record, rows)
    selection.check({name: card.title for name, card in load_method_cards(folder / "methods").items()})
    return selection


def _check_dataset(where: str, dataset: str, record: RunRecord) -> None:
    """Raise UserError for an unknown dataset. A published one may be missing, because one file serves several runs."""
    if dataset and not any(datasets.is_named(name, dataset) for name in record.planned):
        problem = f"{where} has the dataset {dataset!r}, but this run has {', '.join(record.planned)}"
        if datasets.card_of(datasets.canonical_name(dataset)) is None:
            raise UserError(f"{problem}; name one of these")
        warnings.warn(f"{problem}, so it is left out", stacklevel=2)


def stored_selection(folder: Path, reported: Path | None = None) -> Selection | None:
    """Return what the experiment in a folder shows of its last run; None if it is not the folder of a benchmark.

    Args:
        folder: The folder, from any version of OASIS.
        reported: Replaces the experiment's file of reported results.
    """
    if (record := legacy.any_record(folder)) is None:
        return None
    path = folder / NAME
    request = read_experiment(path) if path.exists() else BenchRequest()
    if not request.name:
        request = replace(request, name=storing.default_name(folder, repr([row.name for row in record.rows])))
    if path.exists() and record.settings and record.settings != key_of_settings(request):
        message = f"{path} has other settings than its last run, whose results are shown"
        warnings.warn(f"{message}; `oasis bench --config {path}` applies them", stacklevel=2)
    if reported:
        request = _showing_new_methods(request, read_reported(files.existing_path(reported)), folder)
    with prefixed(path if path.exists() else folder):
        return checked_selection(request, record, folder, reported or (request.reported and folder / request.reported))


def _showing_new_methods(request: BenchRequest, rows: Sequence[ReportedRow], folder: Path) -> BenchRequest:
    """Return a request whose main table, if it has a choice of methods, has the reported ones that are new."""
    kept = folder / storing.REPORTED
    earlier = {row.method for row in read_reported(kept)} if kept.is_file() else set()
    return replace(request, tables=request.tables.showing(row.method for row in rows if row.method not in earlier))


def keep_reported(selection: Selection, folder: Path, reported: Path) -> None:
    """Make a file of reported results part of the experiment in a folder."""
    storing.write_if_changed(folder / storing.REPORTED, reported.read_bytes())
    request = replace(selection.request, reported=Path(storing.REPORTED))
    if not (folder / NAME).exists() or read_experiment(folder / NAME) != request:  # otherwise its comments stay
        files.write_text(folder / NAME, experiment_text(request))


def write_tables(paper: Paper, out: Path) -> tuple[list[Path], Sequence[ablation.Ablation]]:
    """Write the tables, and delete those that the paper no longer has. Return their paths, and the ablations."""
    ablations = ablation.ablations(paper)
    texts = tables.table_files(paper) | ablation.ablation_files(paper, ablations)
    for name, text in texts.items():
        storing.write_if_changed(out / name, text.encode())
    optional = {*out.glob("tables/*.tex"), *(out / f"ablation{suffix}" for suffix in tables.WRITERS)}
    for path in optional.difference(out / name for name in texts):
        path.unlink(missing_ok=True)
    return [out / name for name in texts], ablations


def write_paper(paper: Paper, folder: Path, out: Path, *, keeps_crops: bool = True) -> list[Path]:
    """Write the tables and figures of the run in `folder` into `out`, and return their paths.

    Without `keeps_crops`, the stored pixels that no figure shows now are deleted.
    """
    from oasis.benchmark.paper import crops, figures  # Matplotlib is slow to import

    written, ablations = write_tables(paper, out)
    for name, style in paper.request.tables.by_name.items():
        scored = paper.boards(*paper.chosen(style.methods, f"tables.{name}")) if style.columns else []
        warn_of_missing_columns(name, style, ablation.boards_of(ablations) if name == "ablation" else scored)
    titles = {board.name: board.dataset_title for board in paper.main_boards}
    cutter = crops.Cutter(folder, out, paper.selection.record.clips, titles)
    written += figures.write_figures(paper, ablations, cutter)
    if not keeps_crops:
        cutter.delete_unused()
    return written
