"""Look up the clips, titles and order of datasets on their cards.

Rows name a dataset with its input, such as reds4-bi. A suffix after "+" distinguishes several tables that share a card,
as in reds4-bi+estimates.
"""

import itertools
from functools import lru_cache

from oasis.core.pages.html import file_name
from oasis.data import cards
from oasis.data.cards.dataset import DatasetCard

CORE_DATASETS = ("reds4", "videolq", "udm10")
"""The datasets that the leaderboard mentions even if nothing was measured on them."""
MAIN_DATASETS = ("vid4", *CORE_DATASETS)
"""The datasets that the first page starts with, even if only a part of them was measured."""
ESTIMATES = "+estimates"
"""What a report adds to the dataset of sampled scores, which never share a table with exact or published ones."""
_INPUTS = {
    "bi": "BI",
    "bd": "BD",
    "real": "RealBasicVSR degradation",
    "dove": "DOVE's input",
    "pfnl": "PFNL's input",
    "spmc": "SPMC's input",
}


@lru_cache
def _cards_by_dataset() -> dict[str, DatasetCard]:
    return {**{name: cards.load(name) for name in cards.card_names()}, **cards.cards_of_lq_inputs()}


def card_of(dataset: str) -> DatasetCard | None:
    """Return the card of a dataset, None if there is none."""
    return _cards_by_dataset().get(dataset.partition("+")[0])


@lru_cache
def dataset_name(dataset: str) -> str:
    """Return a dataset's name without its input and suffix: reds4 for reds4-bi+estimates."""
    card = card_of(dataset)
    return cards.ground_truth_name(card.name) if card else dataset.removesuffix(ESTIMATES)


def input_name(dataset: str) -> str:
    """Return the name of a dataset's LQ input, "" if it has only one: bi for reds4-bi+estimates."""
    card = card_of(dataset)
    return card.name.removeprefix(dataset_name(dataset)).lstrip("-") if card else ""


def clip_names(dataset: str) -> tuple[str, ...] | None:
    """Return the clips that the card lists, None if there is no card or list."""
    card = card_of(dataset)
    return card.clips.names if card else None


def clip_count(dataset: str) -> int:
    """Return the number of clips in the published dataset, 0 if there is no card."""
    card = card_of(dataset)
    return card.clips.count if card else 0


def accepted_clip_names(dataset: str) -> set[str] | None:
    """Return the clip names of all downloads of a dataset, None if there is no card or list."""
    card = card_of(dataset)
    if card is None or card.clips.names is None:
        return None
    return set(card.clips.names).union(*(layout.names for layout in card.layouts))


def sort_key(dataset: str) -> tuple[bool, int, int, str, bool]:
    """Return the sort key of a dataset: `MAIN_DATASETS` first, then in the order of the cards, and built-in ones last.

    A table of estimates, which has every method, precedes the table that will replace it.
    """
    known = [*_cards_by_dataset()]
    card = card_of(dataset)
    name = dataset_name(dataset)
    return (
        card is not None and card.task == "built-in",
        MAIN_DATASETS.index(name) if name in MAIN_DATASETS else len(MAIN_DATASETS),
        known.index(card.name) if card else len(known),
        dataset.removesuffix(ESTIMATES),
        dataset == dataset.removesuffix(ESTIMATES),
    )


def canonical_name(dataset: str) -> str:
    """Return the name on the card for any spelling or alias of a dataset, other names as they are."""
    spellings = {text.casefold(): name for name, card in _cards_by_dataset().items() for text in (name, *card.aliases)}
    return spellings.get(dataset.casefold(), dataset)


def is_named(dataset: str, text: str) -> bool:
    """Return whether a text names a dataset: by its name, an alias, or its title as a table prints it."""
    card = card_of(dataset)
    names = (dataset.removesuffix(ESTIMATES), dataset_name(dataset), title(dataset), card.title if card else "")
    plain = text.strip().removesuffix("*")  # the user's own dataset has the `file_name` of its folder
    return not {canonical_name(plain).casefold(), file_name(plain).casefold()}.isdisjoint(map(str.casefold, names))


def title(dataset: str) -> str:
    """Return the title of a dataset with its input: "Vid4 (BI)". Without a card, see `ScoredDataset.title`."""
    card = card_of(dataset)
    if card is None:
        name = dataset.removesuffix(ESTIMATES)
        words = name.split("-")[:-1]  # my-clips-4b1d5feb ends in the hash of its title, which confirms a guess
        gaps = itertools.islice(itertools.product(" -", repeat=len(words)), 256)
        guesses = ("".join(map(str.__add__, words, between))[:-1] for between in gaps)
        return next((guess for guess in guesses if file_name(guess) == name), name)
    name, kind = card.title.partition(" (")[0], input_name(dataset)
    return f"{name} ({_INPUTS.get(kind, kind)})" if kind else name
