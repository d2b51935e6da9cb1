"""Method cards: the title, publication, size and provenance of each row of the leaderboard."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

from oasis.core.files import records
from oasis.errors import UserError

Text = Annotated[str, lambda field: field.text("(?s).*", "a string, which may be empty")]
Link = Annotated[str, lambda field: field.text("(https?://.*)?", "a URL that starts with https://, or an empty string")]


@dataclass(frozen=True, kw_only=True)
class MethodCard:
    """One method.

    `name` is used in score files and `title` in tables. `venue` and `link` describe its publication, or are "".
    `parameters` is None if unknown. `ran_by` says who or what produced the scored outputs.
    """

    name: str
    title: str
    venue: Text = ""
    link: Link = ""
    parameters: Annotated[int | None, lambda field: None if field.value is None else field.integer(minimum=0)]
    kind: Literal["ours", "classic", "published", "own"]
    ran_by: str
    note: Text


def load_method_card(path: Path) -> MethodCard:
    """Read a card. The ValueError names the file, the field, its value and what is allowed."""
    return records.parse_file(path, lambda file: file.as_dataclass(MethodCard))


def load_method_cards(folder: Path) -> dict[str, MethodCard]:
    """Read every .yaml or .yml of a folder, by the method's name. Raises ValueError if two cards have one name."""
    cards: dict[str, tuple[Path, MethodCard]] = {}
    for path in sorted(file for file in Path(folder).glob("*.*") if file.suffix.lower() in (".yaml", ".yml")):
        card = load_method_card(path)
        if card.name in cards:
            raise UserError(
                f"{path}: field 'name' is {card.name!r}, which {cards[card.name][0].name} already uses; choose a "
                "unique name"
            )
        cards[card.name] = path, card
    return {name: card for name, (_, card) in sorted(cards.items())}
