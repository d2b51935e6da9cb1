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
        """Return the mark of a lead. A method that the sample has hardly reached can leave it undecided, too."""
        means = {method: mean for (name, method), mean in self._sampled.items() if name == metric}
        leader = means.pop(best[0])
        rivals = (mean for method, mean in means.items() if method not in self._failing)
        if not all(leader.is_surely_better(rival, registry.find(metric)) for rival in rivals):
            return UNDECIDED
        return super()._sign_of_lead(metric, best, others)

    def _missing_clips(self, method: str, metric: str) -> float:
        if (mean := self._sampled.get((metric, method))) is None:
            return math.inf
        return 0 if mean.is_representative else mean.total_clips - len(mean.clips)

    def _coverage(self) -> Iterator[str]:
        """Yield the size of the sample, and the time that the methods without any value need."""
        if means := list(self._sampled.values()):
            warning = "; values of fewer clips are not comparable" if _is_uneven(means) else ""
            yield f"Sample: {describe_sizes(means)}{warning}"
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
