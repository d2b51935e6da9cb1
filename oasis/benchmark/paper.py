"""Outputs for a paper: the table's row order and reported results, and PDF figures."""

import warnings
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path

from oasis import files, runs
from oasis.benchmark.figures import Comparison, Place, complete_place
from oasis.benchmark.inputs import Material
from oasis.benchmark.method_types import Entrant, Output
from oasis.benchmark.request import BenchRequest, Say
from oasis.benchmark.result import BenchResult
from oasis.errors import UserError
from oasis.report import charts, qualitative
from oasis.report.board.clips import set_name
from oasis.report.board.rows import Rows
from oasis.report.html import file_names
from oasis.report.reported_rows import read_reported

FOLDER = "figures"
PLOT_SIZE = (3.3, 2.7)
"""Inches: one column of a CVPR page."""


class Paper:
    """Checks `--reported` and `--figure` before any work, collects the outputs, and draws the figures at the end."""

    def __init__(self, request: BenchRequest, materials: Sequence[Material], say: Say) -> None:
        self.materials, self.say = materials, say
        self.reported = tuple(read_reported(Path(request.reported))) if request.reported else ()
        self.places = {material.dataset: list[Place]() for material in materials}
        self._outputs: dict[tuple[str, str], dict[Entrant, Path]] = {}
        for text in request.figure:
            self._add_place(Place.parse(text))
        self._check_reported(request.reported)

    def _add_place(self, place: Place) -> None:
        found = [(each, clip) for each in self.materials for clip in each.sizes if place.clip in _names(each, clip)]
        if not found:
            clips = ", ".join([clip for each in self.materials for clip in each.sizes][:8])
            raise UserError(f"--figure {place}: expected CLIP[:FRAME[:X,Y,WxH]] with a clip such as {clips}")
        for material, clip in found:
            place.check(material.sizes[clip])
            self.places[material.dataset].append(place._replace(clip=clip))

    def _check_reported(self, path: Path | None) -> None:
        if len(self.places) > 1 and not all(row.dataset for row in self.reported):
            raise UserError(f"{path}: every row needs a dataset, because the benchmark has {', '.join(self.places)}")
        unused = {row.dataset for row in self.reported if not any(map(row.belongs_to, self.places))}
        if unused:
            message = f"{path}: the rows for {', '.join(sorted(unused))} are not shown"
            warnings.warn(f"{message}; this run has {', '.join(self.places)}", stacklevel=2)

    def add(self, material: Material, entrant: Entrant, outputs: Sequence[Output], scored: Collection[str]) -> None:
        """Note a method's outputs for the clips that could be scored."""
        for clip, output in zip(material.clips, outputs, strict=True):
            if output.path is not None and clip.name in scored and not material.provisional:
                self._outputs.setdefault((material.dataset, clip.name), {})[entrant] = output.path

    def with_figures(self, result: BenchResult, work: Path) -> BenchResult:
        """Write the qualitative figures and the quality-against-runtime plot into OUT/figures.

        Args:
            result: The finished run.
            work: The work folder, which records what each figure shows, so that it is drawn only once.

        Returns:
            The result with the paths of the figures. A figure that cannot be drawn becomes a warning.
        """
        paths = []
        for material in self.materials:
            name = file_names([material.dataset])[material.dataset]
            places: Sequence[Place | None] = self.places[material.dataset] or [None]
            for number, place in enumerate(places, start=1):
                path = result.out / FOLDER / f"qualitative-{name}{f'-{number}' if number > 1 else ''}.pdf"
                with charts.errors_as_warnings(path.name):
                    paths += self._write_comparison(material, place, result.order, path, runs.Store(work / "pictures"))
            path = result.out / FOLDER / f"quality-time-{name}.pdf"
            with charts.errors_as_warnings(path.name):
                paths += _write_plot(result.rows, material.dataset, path)
        return replace(result, figures=tuple(paths))

    def _write_comparison(
        self, material: Material, place: Place | None, order: Sequence[str], path: Path, drawn: runs.Store
    ) -> list[Path]:
        comparisons, identities = {}, []
        for clip in material.clips:
            outputs = self._outputs.get((material.dataset, clip.name), {})
            entrants = sorted(outputs, key=lambda each: order.index(each.name))
            if entrants and (place is None or place.clip == clip.name):
                titled = {_title(each, entrants): outputs[each] for each in entrants}
                comparisons[clip.name] = Comparison(
                    name=clip.name, size=clip.size, lq=clip.lq, truth=clip.truth, outputs=titled
                )
                identities.append([[each.title, each.identity_on(material.benched)] for each in entrants])
        if not comparisons:
            return []
        key = runs.hash_of_values(methods=identities, material=material.content, place=str(place))

        def draw() -> dict[str, str]:
            chosen = complete_place(list(comparisons.values()), place)
            _write(path, comparisons[chosen.clip].as_pdf(chosen))
            return {"place": str(chosen)}

        is_missing = not path.exists()
        record = drawn.refresh(path.name, draw, lambda _: {"of": key, "sha256": files.sha256(path)}, force=is_missing)
        self.say(f"{path.name} shows --figure {record['place']}")
        return [path]


def _write_plot(rows: Rows, dataset: str, path: Path) -> list[Path]:
    """Plot quality against runtime if at least two methods have both."""
    from oasis.report.board import figures

    points = figures.quality_and_time(rows.of_files(set(rows.scores["file"][rows.scores["dataset"] == dataset])))
    return [] if points.empty else [_write(path, qualitative.as_pdf(figures.draw_quality(points, PLOT_SIZE)))]


def _names(material: Material, clip: str) -> tuple[str, ...]:
    return clip, f"{material.dataset}/{clip}", f"{set_name(material.dataset)}/{clip}"


def _title(entrant: Entrant, entrants: Sequence[Entrant]) -> str:
    """Return a method's title, or its unique name where two methods have the same title."""
    return entrant.title if sum(each.title == entrant.title for each in entrants) == 1 else entrant.name


def _write(path: Path, content: bytes) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    with files.replacing_file(path) as temporary:
        temporary.write_bytes(content)
    return path
