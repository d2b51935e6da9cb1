"""Facts about data sets from their cards: clips, so that missing ones are noticed, sizes, names and order.

Rows name a set with its input, such as reds4-bi. What follows a "+" tells apart several tables of one set, as in
reds4-bi+provisional; they share its card.
"""

from functools import lru_cache

from oasis.data import cards
from oasis.data.cards import DatasetCard

MISSION = ("reds4", "videolq", "udm10")
"""The sets that the leaderboard opens with, also where nothing was measured on them."""
PROVISIONAL = "+provisional"
_INPUTS = {"bi": "bicubic", "bd": "blurred", "real": "real-world"}


@lru_cache
def _cards_by_dataset() -> dict[str, DatasetCard]:
    return {**{name: cards.load(name) for name in cards.card_names()}, **cards.cards_of_lq_inputs()}


def card_of(dataset: str) -> DatasetCard | None:
    """Return the card of a data set, None if there is none."""
    return _cards_by_dataset().get(dataset.partition("+")[0])


@lru_cache
def set_name(dataset: str) -> str:
    """Return the name of a set without its input and table: reds4 for reds4-bi+provisional."""
    card = card_of(dataset)
    return cards.ground_truth_name(card.name) if card else dataset.removesuffix(PROVISIONAL)


def clip_names(dataset: str) -> tuple[str, ...] | None:
    """Return the clips that the card lists, None if there is no card or list."""
    card = card_of(dataset)
    return card.clips.names if card else None


def sort_key(dataset: str) -> tuple[bool, int, int, str, bool]:
    """Return a key that sorts data sets: those of `MISSION`, others in the order of their cards, built-in ones last.

    A provisional table, which has every method, stands before the one that will replace it.
    """
    known = [*_cards_by_dataset()]
    card = card_of(dataset)
    whole = set_name(dataset)
    return (
        card is not None and card.task == "built-in",
        MISSION.index(whole) if whole in MISSION else len(MISSION),
        known.index(card.name) if card else len(known),
        dataset.removesuffix(PROVISIONAL),
        not dataset.endswith(PROVISIONAL),
    )


def canonical_name(dataset: str) -> str:
    """Return the name on the card for any spelling or alias of a data set, other names as they are."""
    spellings = {text.casefold(): name for name, card in _cards_by_dataset().items() for text in (name, *card.aliases)}
    return spellings.get(dataset.casefold(), dataset)


def title(dataset: str) -> str:
    """Return the title of a data set with its input: "Vid4, bicubic"; the name itself without a card."""
    card = card_of(dataset)
    if card is None:
        return dataset.removesuffix(PROVISIONAL)
    if card.name == set_name(dataset):
        return card.title
    (kind,) = card.recipes
    return f"{card.title}, {_INPUTS.get(kind, kind)}"
