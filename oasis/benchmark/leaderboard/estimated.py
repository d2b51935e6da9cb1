"""The table of a dataset whose scores are estimated from a sample."""

import math
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property

from oasis.benchmark.leaderboard import columns
from oasis.benchmark.leaderboard.cells import UNDECIDED, TableCell, fixed_decimals, grouped
from oasis.benchmark.leaderboard.estimates import NOT_SAMPLED, SampledMean, describe_sizes
from oasis.benchmark.leaderboard.rows import KINDS
from oasis.benchmark.leaderboard.scored_dataset import Entry, ScoredDataset
from oasis.score import registry
from oasis.score.registry import Metric


class EstimatedDataset(ScoredDataset):
    """A `ScoredDataset` whose cells have sampling errors."""

    @cached_property
    def _sampled(self) -> dict[tuple[str, str], SampledMean]:
        """The samples by metric and method."""
        return {key[1:]: mean for key, mean in self.rows.estimates.items() if key[0] == self.dataset}

    def _metric_cells(self, name: str) -> dict[Entry, TableCell]:
        metric = registry.find(name)
        cells = super()._metric_cells(name)
        for (other, method), mean in self._sampled.items():
            if other == name:
                entry = method, KINDS["measured"]
                is_ranked = mean.is_representative and method not in self._failing
                cell = _with_error(cells[entry], mean, metric)
                cells[entry] = cell._replace(is_ranked=is_ranked, is_apart=not mean.is_representative)
        return cells

    def _sign_of_lead(self, metric: str, best: Entry, others: list[Entry]) -> str:
        """Return the mark of a lead over the other ranked methods, as their comparisons have it."""
        if not all(self._is_surely_better(metric, best[0], other) for other, _ in others):
            return UNDECIDED
        return super()._sign_of_lead(metric, best, others)

    def _is_surely_better(self, metric: str, one: str, other: str) -> bool:
        return self._sampled[metric, one].is_surely_better(self._sampled[metric, other], registry.find(metric))

    def _possible_leaders(self) -> Iterator[str]:
        """Yield the methods with too few clips for a rank, of which the sample does not show that they trail."""
        metrics = defaultdict[str, list[str]](list)
        for (metric, method), mean in self._sampled.items():
            if mean.is_representative or method in self._failing:
                continue
            leaders = [entry[0] for entry, cell in self._marked_cells(metric).items() if cell.best]
            if leaders and not self._is_surely_better(metric, leaders[0], method):
                metrics[self._titles[method]].append(self.metric_titles[metric])
        yield from grouped(
            (title, f"Not ranked, but may lead in {', '.join(names)}") for title, names in metrics.items()
        )

    def _missing_clips(self, method: str, metric: str) -> float:
        if (mean := self._sampled.get((metric, method))) is None:
            return math.inf
        return 0 if mean.is_representative else mean.total_clips - len(mean.clips)

    def _coverage(self) -> Iterator[str]:
        """Yield the size of the sample, and the time that the methods without any value need."""
        if means := list(self._sampled.values()):
            warning = "; values of fewer clips are not comparable" if _is_uneven(means) else ""
            yield ". ".join([f"Sample: {describe_sizes(means)}{warning}", *self._possible_leaders()])
        reached = {method for _, method in self._sampled}
        needs: dict[str, str] = {}
        for (method, _, _), reason in self._reasons.items():
            if method not in reached and (need := reason.partition(f"{NOT_SAMPLED}; ")[2]):
                needs.setdefault(self._titles[method], need)
        if needs:
            yield "Not reached: " + "; ".join(f"{title} ({need})" for title, need in needs.items())

    def _remarks(self) -> Iterator[str]:
        yield "Scores are estimates from random frames, so do not compare them with published results"
        reasons = defaultdict[str, dict[str, None]](dict)
        for (metric, _), mean in self._sampled.items():
            if mean.bound.error is None:
                reasons[self.metric_titles[metric]][mean.bound.reason] = None
        yield from grouped(
            (name, f"Marked ≈, because {', or because '.join(texts)}") for name, texts in reasons.items()
        )
        yield from super()._remarks()


def _is_uneven(means: list[SampledMean]) -> bool:
    """Return whether a mean of too few clips shares its column with a mean of other clips."""
    return any(
        other.metric == mean.metric and other.clips.keys() != mean.clips.keys()
        for mean in means
        if not mean.is_representative
        for other in means
    )


def _with_error(cell: TableCell, mean: SampledMean, metric: Metric) -> TableCell:
    details = f"{cell.exact}, {describe_sizes([mean])}"
    if (error := mean.bound.error) is None:
        return cell._replace(text=mean.marked(cell.text), exact=details)
    decimals = columns.reported_decimals(metric)
    rounded_up = fixed_decimals(math.ceil(error * 10**decimals) / 10**decimals, decimals)
    return cell._replace(text=f"{cell.text} ± {rounded_up}", exact=details, error=error)
