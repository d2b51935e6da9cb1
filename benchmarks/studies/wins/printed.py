"""Test the leads in published tables, which give only means, with a spread estimated from other data."""

import re
from collections.abc import Iterator, Mapping

import numpy as np
import pandas as pd
from numpy.typing import ArrayLike, NDArray
from wins.spreads import SOURCES

from oasis.data import cards
from oasis.data.cards.reported import card_of_reported_dataset
from oasis.score.equivalence import ALPHA
from oasis.score.significance import min_significant_lead

PAPERS = ("DOVE", "FLASHVSR", "OASIS", "SEEDVR", "SEEDVR2", "STAR")
"""Protocols of the complete tables of papers on generative upscaling, each named after the paper's method."""
COLUMN = ["protocol", "dataset", "metric"]
"""The fields that identify one column of a published table."""


def count_clips(dataset: str) -> float:
    """Return a dataset's number of clips, from its card or the number at the end of its name; NaN if unknown."""
    card, _ = card_of_reported_dataset(dataset)
    if card:
        return cards.load(card).clips.count
    number = re.fullmatch(r"[A-Za-z]+(\d+)", dataset)
    return float(number[1]) if number else np.nan


def with_clips(published: pd.DataFrame) -> pd.DataFrame:
    """Return reported rows with `clips`, `merit` (higher is better) and `family`, the method without its version."""
    clips = {dataset: count_clips(dataset) for dataset in published["dataset"].unique()}
    return published.assign(
        clips=published["dataset"].map(clips),
        merit=published["value"].where(published["higher_is_better"], -published["value"]),
        family=published["method"].str.replace(r"-(\dB|Full|Tiny)$", "", regex=True),
    )


def find_leads(rows: pd.DataFrame, by: str = "family") -> pd.DataFrame:
    """Return the lead of the first method over the second in every column of the papers; a copied one counts once.

    `rows` comes from `with_clips`. `by` is "family" to use only the best version of a method, or "method" for all.
    """
    leads = pd.DataFrame(_leads_of_columns(rows[rows["protocol"].isin(PAPERS)], by))
    return leads.drop_duplicates(["dataset", "metric", "first_value", "second_value"], ignore_index=True)


def _leads_of_columns(rows: pd.DataFrame, by: str) -> Iterator[dict[str, object]]:
    for _, column in rows.groupby(COLUMN):
        ranked = column.sort_values("merit", ascending=False, kind="stable").drop_duplicates(by)
        first, second = ranked.iloc[0], ranked.iloc[1]
        yield {
            **first[[*COLUMN, "clips"]].to_dict(),
            "first": first["method"],
            "second": second["method"],
            "first_value": first["value"],
            "second_value": second["value"],
            "lead": round(first["merit"] - second["merit"], 6),
            "own": first["family"].upper() == first["protocol"],
            "source": first["source"],
        }


def min_reported_lead(
    spread: ArrayLike, clips: ArrayLike, alpha: ArrayLike = ALPHA, sources: ArrayLike = SOURCES
) -> NDArray[np.float64]:
    """Return the smallest significant lead on `clips` clips, for a spread estimated from `sources` other videos.

    Student's t has the degrees of freedom of the spread, which are not those of the clips.
    """
    return np.asarray(min_significant_lead(spread, sources, alpha) * np.sqrt(np.divide(sources, clips)))


def add_significance(
    leads: pd.DataFrame, spreads: Mapping[str, float], alpha: ArrayLike = ALPHA, sources: ArrayLike = SOURCES
) -> pd.DataFrame:
    """Return the leads whose spread and clips are known, with the threshold `least` and significance `carried`."""
    threshold = min_reported_lead(leads["metric"].map(spreads), leads["clips"], alpha, sources)
    tested = leads.assign(least=threshold, carried=leads["lead"].abs() > threshold)
    return tested.dropna(subset="least")
