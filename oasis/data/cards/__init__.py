"""Dataset cards, which describe test sets. They are loaded by name or from a user's file."""

import functools
import sysconfig
import textwrap
from dataclasses import fields, is_dataclass, replace
from pathlib import Path
from typing import Any, Literal

from oasis.data.cards.dataset import DatasetCard, FrameSize, read_card
from oasis.errors import UserError

PROTOCOLS_OF_INPUTS = {
    "dove": {"profile": "dove", "psnr": "RGB", "ssim": "full-range Y", "crop_border": "0", "frames": "all"}
}
"""Inputs that are scored with their own protocol on every dataset; `profile` names one of `oasis metrics`."""


_read_packaged_card = functools.cache(read_card)
"""A benchmark looks its cards up for each clip and table."""


def card_names() -> list[str]:
    """Return the names of the cards that come with the package, sorted."""
    stems = sorted(path.stem for path in _cards_folder().glob("*.yaml"))
    if not stems:
        raise FileNotFoundError(
            f"{_cards_folder()} contains no dataset cards (*.yaml); the installation is incomplete, so reinstall OASIS"
        )
    return stems


def load(name_or_path: str | Path) -> DatasetCard:
    """Return a card by its name or alias in any case, by the name of one of its inputs, or from a YAML file."""
    if isinstance(name_or_path, Path) or name_or_path.lower().endswith((".yaml", ".yml")):
        return read_card(Path(name_or_path))
    lowered, available = name_or_path.lower(), card_names()
    if lowered in available:
        path = _cards_folder() / f"{lowered}.yaml"
        card = _read_packaged_card(path)
        if card.name != path.stem:
            raise UserError(f"{path}: field 'name' is {card.name!r}; it must match the file name, {path.stem!r}")
        return card
    for card in map(load, available):
        if lowered in (alias.lower() for alias in card.aliases):
            return card
    if lowered in (variants := cards_of_lq_inputs()):
        return variants[lowered]
    allowed = ", ".join([*available, *variants, "or the path of a .yaml file"])
    raise UserError(f"there is no dataset {name_or_path!r}; choose one of {allowed}")


def cards_of_lq_inputs() -> dict[str, DatasetCard]:
    """Return a card for each low-quality input of each dataset, by name: "vid4-bi", "udm10-dove", ..."""
    variants = (with_input(card, name) for card in map(load, card_names()) for name in input_names(card))
    return {variant.name: variant for variant in variants}


def input_names(card: DatasetCard) -> list[str]:
    """Return the names of a dataset's low-quality inputs: those made by recipes, then those only downloaded."""
    return list(dict.fromkeys([*card.recipes, *(layout.input for layout in card.layouts if layout.input)]))


def with_input(card: DatasetCard, name: str) -> DatasetCard:
    """Return the card of a dataset with one of its `input_names`, and the protocol that papers use for that input."""
    recipes = {name: card.recipes[name]} if name in card.recipes else {}
    protocol = PROTOCOLS_OF_INPUTS.get(name, card.protocol_classic)
    shifts = {name: card.input_shifts[name]} if name in card.input_shifts else {}
    return replace(
        card, name=f"{card.name}-{name}", aliases=(), recipes=recipes, input_shifts=shifts, protocol_classic=protocol
    )


def ground_truth_name(name: str) -> str:
    """Return the name of the dataset with the ground truth: "vid4" for "vid4-bi", and other names as they are."""
    return name.rpartition("-")[0] if name in cards_of_lq_inputs() else name


def summary_rows() -> list[dict[str, str]]:
    """Return a row for each card, by column; "?" marks unconfirmed facts."""
    return [_summary_row(load(name)) for name in card_names()]


def _cards_folder() -> Path:
    """Return the folder of the cards, which is inside an installed package and beside the package in a checkout.

    A copy of a checkout's package, such as the code snapshot of an experiment, has neither. It reads the cards that the
    editable installation has put into the environment.
    """
    package = Path(__file__).parents[2]
    packed = Path("assets", "cards")
    folders = package / packed, package.parent / "datasets", Path(sysconfig.get_path("purelib"), package.name, packed)
    return next((folder for folder in folders if (folder / "reds4.yaml").is_file()), folders[0])


def _summary_row(card: DatasetCard) -> dict[str, str]:
    lengths = card.clips.frames.values() if isinstance(card.clips.frames, dict) else card.clips.frames
    side: Literal["hr_size", "lr_size"] = "hr_size" if card.has_gt else "lr_size"
    sizes = {str(card.size(side, clip) or "varies") for clip in card.clips.names or ("",)}
    cells = {
        "name": card.name,
        "task": card.task,
        "ground truth": "yes" if card.has_gt else "no",
        "scale": f"x{card.scale}" if card.scale else "unknown",
        "clips": str(card.clips.count),
        "frames": "unknown" if not lengths else "-".join(str(n) for n in sorted({min(lengths), max(lengths)})),
        "size": ", ".join(sorted(sizes)),
        "licence": card.licence,
    }
    field_of_column = {"frames": "clips", "size": side}
    for column in cells:
        if field_of_column.get(column, column) in card.uncertain:
            cells[column] += "?"
    return cells


def describe_card(card: DatasetCard) -> str:
    """Return a card as plain text of at most 110 columns; uncertain fields are marked "(unconfirmed)"."""
    wrapper = textwrap.TextWrapper(110, subsequent_indent="      ", break_on_hyphens=False, break_long_words=False)
    lines = [f"{card.title} ({card.name})"]
    for field in fields(card):
        if field.name not in ("name", "title", "uncertain"):
            for paragraph in _paragraphs_of_field(card, field.name):
                lines += wrapper.wrap(paragraph)
    return "\n".join(lines)


def _paragraphs_of_field(card: DatasetCard, name: str) -> list[str]:
    label = name.replace("_", " ")
    if name in card.uncertain:
        label += " (unconfirmed)"
    parts = _texts_of_value(getattr(card, name)) or ["none"]
    if len(parts) == 1:
        return [f"  {label}: {parts[0]}"]
    return [f"  {label}:", *(f"    - {part}" for part in parts)]


def _texts_of_value(value: Any) -> list[str]:
    """Format the items of a dataclass, mapping or tuple as strings, or a plain value as a single string."""
    if is_dataclass(value):
        value = {name.replace("_", " "): part for name, part in vars(value).items() if part not in ("", ())}
    if isinstance(value, dict):
        return [f"{name}: {', '.join(_texts_of_value(part))}" for name, part in value.items()]
    if isinstance(value, tuple) and not isinstance(value, FrameSize):
        return ["; ".join(_texts_of_value(part)) for part in value]
    if isinstance(value, bool):
        return ["yes" if value else "no"]
    return ["not stated" if value is None else str(value)]
