"""Write the figures of a paper. A figure is drawn again only if what it shows has changed."""

import hashlib
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from matplotlib.figure import Figure

from oasis.benchmark.experiment.record import RunRecord
from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.cells import BoardTable
from oasis.benchmark.leaderboard.reported_rows import ReportedRow
from oasis.benchmark.paper import plots, qualitative, styling
from oasis.benchmark.paper.ablation import Ablation
from oasis.benchmark.paper.contents import Paper
from oasis.benchmark.paper.crops import Cutter
from oasis.benchmark.paper.regions import CropBox, Region, parse_regions
from oasis.benchmark.progress import logger
from oasis.core import files
from oasis.core.pages import plotting
from oasis.core.pages.html import file_name
from oasis.core.pages.unchanged import drawn_once
from oasis.errors import UserError, errors_as_warnings

FOLDER = "figures"
_PLOTS = ("teaser.pdf", "quality-time-*.pdf", "ablation.pdf")
_PICTURES = ("comparison*.pdf", "temporal*.pdf", "qualitative-*.pdf")


class _Drawing(NamedTuple):
    """The name of a figure, a hash of what it shows, and what draws it."""

    name: str
    key: str
    draw: Callable[[], Figure]


def write_figures(paper: Paper, ablations: Sequence[Ablation], cutter: Cutter) -> list[Path]:
    """Write all figures into `cutter.out`/figures, and delete those of earlier runs. Return their paths."""
    folder, record = cutter.out / FOLDER, paper.selection.record
    drawings = list(_plots(paper, ablations))
    with errors_as_warnings("the qualitative figures"):
        drawings = [*_pictures(paper, cutter), *drawings]
    written: list[Path] = []
    paths_by_key: dict[str, Path] = {}
    for name, key, draw in drawings:
        with errors_as_warnings(f"{name}.pdf"):
            twin = paths_by_key.get(key)  # as the comparison of a single region
            written += drawn_once(cutter.out, name, key, partial(_save, draw, folder / f"{name}.pdf", twin))
            paths_by_key[key] = written[-1]
    patterns = (*_PLOTS, *_PICTURES) if record.entries else _PLOTS  # without entries, it has no clips to draw from
    for path in {path for pattern in patterns for path in folder.glob(pattern)}.difference(written):
        if plotting.is_oasis_figure(path):
            path.unlink()
    return written


def _save(draw: Callable[[], Figure], path: Path, twin: Path | None) -> list[Path]:
    if twin:
        files.write_bytes(path, twin.read_bytes())
        return [path]
    figure = draw()
    plotting.fix_layout(figure)
    return [plotting.save_figure(figure, path)]


def _plots(paper: Paper, ablations: Sequence[Ablation]) -> Iterator[_Drawing]:
    rows, reported = paper.chosen(paper.request.figures.methods, "figures")
    boards, teaser = paper.boards(rows, reported), paper.request.figures.teaser
    timed = [board for board in boards if any(column.key == "time" for column in board.columns)]
    wanted = [(f"quality-time-{_stem(board)}", board, "", "time") for board in timed]
    if board := next((one for one in boards if not teaser.dataset or styling.is_named(one, teaser.dataset)), None):
        wanted.append(("teaser", board, teaser.metric, "time" if teaser.cost == "runtime" and timed else "flops"))
    for name, board, metric, cost in wanted:
        yield from _plot_of_costs(name, board, metric, cost, reported, is_asked=teaser != type(teaser)())
    if len(points := plots.fidelities(ablations)):
        yield _Drawing("ablation", files.sha256_of_text(points.to_csv()), partial(plots.draw_fidelities, points))


def _plot_of_costs(
    name: str, board: BoardTable, metric: str, cost: str, reported: Sequence[ReportedRow], *, is_asked: bool
) -> Iterator[_Drawing]:
    """Yield a plot of quality against a cost, and name the methods that it lacks."""
    try:
        column = plots.metric_column(board, metric)
    except UserError as error:  # its weights may be missing
        warnings.warn(f"{name}.pdf is not drawn: {error}", stacklevel=2)
        return
    if column is None:
        return
    points, absent = plots.bubbles(board, column, cost, reported), plots.absent_methods(board, column, cost, reported)
    if len(points) > 1:
        yield _Drawing(name, files.sha256_of_text(points.to_csv()), partial(plots.draw_bubbles, points))
        if absent:
            logger.info(f"{name}.pdf lacks {absent}")
    elif name == "teaser" and (is_asked or (len(points) and absent)):
        lacking = f", and would lack {absent}" if absent else ""
        say = warnings.warn if is_asked else logger.info
        say(f"teaser.pdf is not drawn: it needs two methods with a score and a cost{lacking}")


def _stem(board: BoardTable) -> str:
    return file_name(board.name.removesuffix(datasets.ESTIMATES))


def _pictures(paper: Paper, cutter: Cutter) -> Iterator[_Drawing]:
    figures, record = paper.request.figures, paper.selection.record
    titles = {row.name: paper.titles.get(row.name, row.title) for row in paper.chosen(figures.methods, "figures")[0]}
    in_order = [board.name for board in paper.main_boards if board.name in record.clips]
    if figures.comparison:
        regions = _placed(figures.comparison, record, cutter)
    else:
        regions = list(filter(None, (cutter.placed(Region(dataset)) for dataset in in_order)))
    scenes = [(region, scene) for region in regions if (scene := cutter.scene(region, titles, over_time=False))]
    counts = Counter[str]()
    for region, scene in scenes:
        counts[region.dataset] += 1
        name = f"qualitative-{file_name(region.dataset)}{_number(counts[region.dataset])}"
        logger.info(f"{name}.pdf shows --figure {region}")
        yield from _pages(name, [scene], qualitative.comparison)
    yield from _pages("comparison", [scene for _, scene in scenes], qualitative.comparison)
    lines = (
        _placed(figures.temporal, record, cutter) if figures.temporal else [_widened(one, record) for one in regions]
    )
    moving = (region for region in lines if record.clips[region.dataset][region.clip].size[0] > 1)
    profiles = filter(None, (cutter.scene(region, titles, over_time=True) for region in moving))
    yield from _pages("temporal", list(profiles), qualitative.temporal_profile)


def _placed(texts: Sequence[str], record: RunRecord, cutter: Cutter) -> list[Region]:
    regions = parse_regions(texts, record.sizes) if record.clips else []
    placed = {region: cutter.placed(region) for region in regions}
    if missing := [str(region) for region in regions if placed[region] is None]:
        warnings.warn(f"the figures lack {', '.join(missing)}, which need the whole outputs of a clip", stacklevel=2)
    return list(filter(None, placed.values()))


def _widened(region: Region, record: RunRecord) -> Region:
    """Return a region three times as wide, as far as the frame allows."""
    assert region.box is not None
    x, y, width, height = region.box
    _, _, columns, scale = record.clips[region.dataset][region.clip].size
    wide = min(3 * width, columns * scale)
    return region._replace(box=CropBox(min(max(0, x - width), columns * scale - wide), y, wide, height))


def _number(count: int) -> str:
    return f"-{count}" if count > 1 else ""


def _pages(
    name: str, scenes: Sequence[qualitative.Scene], lay_out: Callable[[qualitative.Scene], qualitative.Block]
) -> Iterator[_Drawing]:
    blocks = list(map(lay_out, scenes))
    for number, page in enumerate(qualitative.pages(blocks), start=1):
        digest = hashlib.sha256(lay_out.__name__.encode())
        for scene in scenes[page]:
            for title, pixels in ((f"{scene.title} {scene.box}", scene.overview), *scene.panels):
                digest.update(title.encode() + pixels.tobytes())
        yield _Drawing(name + _number(number), digest.hexdigest(), partial(qualitative.stacked, blocks[page]))
