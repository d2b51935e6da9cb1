"""The table of a dataset whose scores are estimated from a sample."""

import math
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property, reduce

from oasis.report.board import columns
from oasis.report.board.cells import NOT_SIGNIFICANT, UNDECIDED, Cell, Column, fixed_decimals
from oasis.report.board.estimates import NOT_SAMPLED, SampledMean, describe_sizes
from oasis.report.board.rows import KINDS
from oasis.report.board.scored_dataset import Entry, ScoredDataset, marked
from oasis.score import registry, significance
from oasis.score.registry import Metric


class EstimatedDataset(ScoredDataset):
    """A `ScoredDataset` whose cells have sampling errors."""

    @cached_property
    def _sampled(self) -> dict[tuple[str, str], SampledMean]:
        """The samples by metric and method."""
        return {key[1:]: mean for key, mean in self.rows.estimates.items() if key[0] == self.dataset}

    def _metric_cells(self, name: str) -> dict[Entry, Cell]:
        metric = registry.find(name)
        cells = super()._metric_cells(name)
        means = {(key[1], KINDS["measured"]): mean for key, mean in self._sampled.items() if key[0] == name}
        cells |= {entry: _with_error(cells[entry], mean, metric) for entry, mean in means.items()}
        ranked = {entry: cells[entry] for entry, mean in means.items() if mean.is_representative}
        if len(ranked) > 1:
            best = means.pop(min(ranked, key=lambda entry: metric.badness(ranked[entry].value)))
            cells |= marked(ranked, metric, _sign_of_lead(best, list(means.values()), metric))
        return cells

    def _missing_clips(self, method: str, metric: str) -> float:
        if (mean := self._sampled.get((metric, method))) is None:
            return math.inf
        return 0 if mean.is_representative else mean.total_clips - len(mean.clips)

    def _remarks(self, shown: list[Column]) -> Iterator[str]:
        return (remark for remark in super()._remarks(shown) if NOT_SAMPLED not in remark)

    def _coverage(self) -> Iterator[str]:
        return iter(())

    def _caveats(self) -> Iterator[str]:
        yield "These are estimates from random frames, so do not compare them with published results"
        yield "± is the 95 % bound of the distance from the score of all frames, not the spread between clips"
        if self._sampled:
            yield f"Sample: {self._describe_samples()}"
        yield from self._missing_bound_caveats()
        if not all(mean.is_representative for mean in self._sampled.values()):
            yield "A value with a number of clips is comparable only with values of the same number"
            yield from self._shared_frame_caveats()
        yield from self._waiting_caveats()
        yield from super()._caveats()
        if self.seconds_with_io:
            yield "Time is estimated from the frames that were computed"

    def _missing_bound_caveats(self) -> Iterator[str]:
        """Yield each reason for a value without an error bound, with the columns in which it applies."""
        names = {column.key: column.name for column in self.metric_columns}
        names_by_reason = defaultdict[str, set[str]](set)
        for (metric, _), mean in self._sampled.items():
            if mean.bound.error is None:
                names_by_reason[mean.bound.reason].add(names[metric])
        for reason, affected in names_by_reason.items():
            yield f"{', '.join(sorted(affected))}: ≈ marks a value without ±, because {reason}"

    def _shared_frame_caveats(self) -> Iterator[str]:
        """Yield the sorting metric on the frames that all methods have, so that small samples can be compared."""
        if (column := self.sort_column) is None:
            return
        means = {method: mean for (metric, method), mean in self._sampled.items() if metric == column.key}
        if len({len(mean.clips) for mean in means.values()}) < 2:
            return
        shared = reduce(SampledMean.shared_with, means.values())
        if not shared.clips:
            return
        metric = registry.find(column.key)
        decimals = columns.reported_decimals(metric)
        values = {method: mean.shared_with(shared).value for method, mean in means.items()}
        scores = "; ".join(
            f"{self.rows.cards[method].title} ≈ {fixed_decimals(values[method], decimals)}"
            for method in sorted(values, key=lambda method: metric.badness(values[method]))
        )
        yield f"{column.name} on the sample that all methods share ({describe_sizes([shared])}): {scores}"

    def _waiting_caveats(self) -> Iterator[str]:
        """Yield the time that each method needs for its empty cells. table.csv also has that of the others."""
        needs = {}
        for (method, _, metric), reason in self._reasons.items():
            if (need := reason.partition(f"{NOT_SAMPLED}; ")[2]) and (metric, method) not in self._sampled:
                needs[self.rows.cards[method].title] = need
        if needs:
            yield "Empty cells have had no time yet: " + "; ".join(f"{title} ({need})" for title, need in needs.items())

    def _describe_samples(self) -> str:
        """Return the most common sample size, followed by the methods that have another."""
        titles = defaultdict[str, list[str]](list)
        for method in dict.fromkeys(method for _, method in self._sampled):
            means = [mean for key, mean in self._sampled.items() if key[1] == method]
            titles[describe_sizes(means)].append(self.rows.cards[method].title)
        usual, *others = sorted(titles, key=lambda size: -len(titles[size]))
        exceptions = ", and ".join(f"{size} for {'; '.join(sorted(titles[size]))}" for size in others)
        return f"{usual}, but {exceptions}" if others else usual


def _with_error(cell: Cell, mean: SampledMean, metric: Metric) -> Cell:
    details = f"{cell.exact}, {describe_sizes([mean])}"
    if (error := mean.bound.error) is None:
        return cell._replace(text=mean.marked(cell.text), exact=details)
    decimals = columns.reported_decimals(metric)
    rounded_up = fixed_decimals(math.ceil(error * 10**decimals) / 10**decimals, decimals)
    return cell._replace(text=f"{cell.text} ± {rounded_up}", exact=details, error=error)


def _sign_of_lead(best: SampledMean, others: list[SampledMean], metric: Metric) -> str:
    if not all(best.is_surely_better(other, metric) for other in others):
        return UNDECIDED
    for other in others:
        paired = {"best": best.shared_with(other).clip_means, "other": other.shared_with(best).clip_means}
        if best.total_clips > 1 and not significance.lead_significance(metric.name, paired).carried:
            return NOT_SIGNIFICANT
    return ""
