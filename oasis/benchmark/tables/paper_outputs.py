"""Outputs for a paper: the table's row order and reported results, and PDF figures."""

import warnings
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.leaderboard.datasets import dataset_name
from oasis.benchmark.leaderboard.reported_rows import read_reported
from oasis.benchmark.leaderboard.stored_run import FIGURES, write_quality_plots
from oasis.benchmark.methods.base import Method
from oasis.benchmark.progress import logger
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.result import BenchResult
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.benchmark.tables.qualitative_regions import FigureClip, FigureRegion, complete_region
from oasis.core import files, runs
from oasis.core.pages.html import file_name
from oasis.core.runs.store import Store
from oasis.errors import UserError, errors_as_warnings

_STYLE = 3
"""The version of the qualitative figure's layout. Figures of another version are drawn again."""


class Paper:
    """Checks `--reported` and `--figure` before any work, collects the outputs, and draws the figures at the end."""

    def __init__(self, request: BenchRequest, datasets: Sequence[PreparedDataset]) -> None:
        self.datasets = datasets
        self._is_sampled = request.asks_for_estimates
        self.reported = tuple(read_reported(Path(request.reported))) if request.reported else ()
        self.regions = {prepared.dataset: list[FigureRegion]() for prepared in datasets}
        self.outputs = defaultdict[tuple[str, str], dict[Method, Path]](dict)  # by dataset and clip
        self.matrices: dict[Path, int | None] = {}
        for text in request.figure:
            self._add_region(FigureRegion.parse(text))
        self._check_reported(request.reported)

    def _add_region(self, region: FigureRegion) -> None:
        matches = [
            (prepared, clip)
            for prepared in self.datasets
            for clip in prepared.sizes
            if region.clip in _names(prepared, clip)
        ]
        if not matches:
            clips = ", ".join([clip for prepared in self.datasets for clip in prepared.sizes][:8])
            raise UserError(f"--figure {region}: expected CLIP[:FRAME[:X,Y,WxH]] with a clip such as {clips}")
        for prepared, clip in matches:
            region.check(prepared.sizes[clip])
            self.regions[prepared.dataset].append(region._replace(clip=clip))

    def _check_reported(self, path: Path | None) -> None:
        if len(self.regions) > 1 and not all(row.dataset for row in self.reported):
            raise UserError(f"{path}: every row needs a dataset, because the benchmark has {', '.join(self.regions)}")
        unused = {row.dataset for row in self.reported if not any(map(row.belongs_to, self.regions))}
        if unused:
            message = f"{path}: the rows for {', '.join(sorted(unused))} are not shown"
            warnings.warn(f"{message}; this run has {', '.join(self.regions)}", stacklevel=2)

    def shown_clips(self) -> set[tuple[str, str]]:
        """Return the datasets and clips that figures show if outputs are deleted: the chosen ones, or the first."""
        return {
            (prepared.dataset, region.clip)
            for prepared in self.datasets
            for region in self.regions[prepared.dataset] or [FigureRegion(next(iter(prepared.sizes)))]
        }

    def with_figures(self, result: BenchResult, work: Path) -> BenchResult:
        """Write the qualitative figures and the quality-against-runtime plot into OUT/figures.

        Args:
            result: The finished run.
            work: The work folder, which records what each figure shows, so that it is drawn only once.

        Returns:
            The result with the paths of the figures. A figure that cannot be drawn becomes a warning.
        """
        paths = []
        titles = _distinct_titles(result)
        for prepared in self.datasets:
            name = file_name(prepared.dataset)
            regions: Sequence[FigureRegion | None] = self.regions[prepared.dataset] or (None,)
            for number, region in enumerate(regions, start=1):
                path = result.out / FIGURES / f"qualitative-{name}{f'-{number}' if number > 1 else ''}.pdf"
                with errors_as_warnings(path.name):
                    paths += self._write_comparison(prepared, region, titles, path, Store(work / "pictures"))
        return replace(result, figures=(*paths, *write_quality_plots(result.rows, result.out)))

    def _write_comparison(
        self,
        prepared: PreparedDataset,
        region: FigureRegion | None,
        titles: Mapping[str, str],
        path: Path,
        store: Store,
    ) -> list[Path]:
        comparisons, identities = {}, []
        for clip in prepared.clips:
            outputs = self.outputs[prepared.dataset, clip.name]
            methods = sorted(outputs, key=lambda method: list(titles).index(method.name))
            is_complete = bool(outputs) and all(map(Path.exists, outputs.values()))
            if is_complete and (region is None or region.clip == clip.name):
                titled = {titles[method.name]: outputs[method] for method in methods}
                comparisons[clip.name] = FigureClip(
                    name=clip.name, size=clip.size, lq=clip.lq, gt=clip.gt, outputs=titled, matrices=self.matrices
                )
                identities.append([[title, hash_if_readable(output)] for title, output in titled.items()])
        if not comparisons:
            if region or path.exists() or not self._is_sampled:
                logger.info(f"{path.name} is not drawn in this run, because it needs the whole outputs of a clip")
            return []
        key = runs.hash_of_values(methods=identities, material=prepared.content, place=str(region), style=_STYLE)

        def draw() -> dict[str, str]:
            chosen = complete_region(list(comparisons.values()), region)
            path.parent.mkdir(parents=True, exist_ok=True)
            files.write_bytes(path, comparisons[chosen.clip].as_pdf(chosen))
            return {"place": str(chosen)}

        is_missing = not path.exists()
        record = store.refresh(path.name, draw, lambda _: {"of": key, "sha256": files.sha256(path)}, force=is_missing)
        logger.info(f"{path.name} shows --figure {record['place']}")
        return [path]


def _names(prepared: PreparedDataset, clip: str) -> tuple[str, ...]:
    return clip, f"{prepared.dataset}/{clip}", f"{dataset_name(prepared.dataset)}/{clip}"


def _distinct_titles(result: BenchResult) -> dict[str, str]:
    """Return the methods of a run in its order with their titles, or with their names where two share a title."""
    titles = {name: result.rows.cards[name].title for name in result.order if name in result.rows.cards}
    counts = Counter(titles.values())
    return {name: title if counts[title] == 1 else name for name, title in titles.items()}
