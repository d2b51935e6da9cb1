"""The tables of all datasets, in the order of the leaderboard."""

from functools import lru_cache

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.cells import BoardTable
from oasis.benchmark.leaderboard.estimated import EstimatedDataset
from oasis.benchmark.leaderboard.rows import Rows
from oasis.benchmark.leaderboard.scored_dataset import ScoredDataset


def measured_tables(rows: Rows) -> list[BoardTable]:
    """Return a table per dataset in the order of `scored_datasets`, with the best method in the first row."""
    return [scored.table for scored in scored_datasets(rows).values()]


@lru_cache(maxsize=1)
def scored_datasets(rows: Rows) -> dict[str, ScoredDataset]:
    """Return the datasets by name: `CORE_DATASETS`, complete ones, and fragments; real and fuller tables first."""

    def sort_key(scored: ScoredDataset) -> tuple[int, bool, bool, int]:
        is_built_in, core_rank, *_ = datasets.sort_key(scored.dataset)
        return core_rank, bool(scored.parts), is_built_in, -int(scored.means["complete"].sum())

    names = sorted(rows.summary["dataset"].unique(), key=datasets.sort_key)
    built = ((EstimatedDataset if name.endswith(datasets.ESTIMATES) else ScoredDataset)(rows, name) for name in names)
    ordered = sorted(built, key=sort_key)
    seen = set()
    for scored in ordered:
        name = scored.dataset.partition("+")[0]
        leads = name not in seen and datasets.dataset_name(name) in datasets.MAIN_DATASETS
        is_built_in = datasets.sort_key(name)[0]
        is_fragment = bool(scored.parts and datasets.card_of(name)) and name + datasets.ESTIMATES not in names
        scored.is_aside = is_built_in or (is_fragment and not leads)
        seen.add(name)
    has_main = not all(scored.is_aside for scored in ordered)
    for scored in ordered:
        scored.is_aside &= has_main
    return {scored.dataset: scored for scored in sorted(ordered, key=lambda scored: scored.is_aside)}
