from pathlib import Path

import pytest
import yaml
from messages import raises_about

from oasis.data.cards import methods

GOOD = {
    "name": "SeedVR2-3B",
    "title": "SeedVR2 (3B)",
    "venue": "arXiv 2025",
    "link": "https://arxiv.org/abs/2506.05301",
    "parameters": 3_391_500_000,
    "kind": "published",
    "ran_by": "its authors' code",
    "note": "",
}


def write(folder: Path, file: str = "card.yaml", **more: object) -> Path:
    (folder / file).write_text(yaml.safe_dump(GOOD | more), encoding="utf-8")
    return folder / file


def test_a_card_is_read(tmp_path: Path) -> None:
    card = methods.load_method_card(write(tmp_path))
    assert (card.name, card.parameters, card.kind) == ("SeedVR2-3B", 3_391_500_000, "published")
    assert methods.load_method_card(write(tmp_path, parameters=None)).parameters is None


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"name": ""}, "field 'name' is ''"),
        ({"title": 3}, "field 'title' is 3"),
        ({"parameters": "3B"}, "field 'parameters' is '3B'"),
        ({"parameters": True}, "field 'parameters' is True"),
        ({"parameters": -1}, "field 'parameters' is -1"),
        ({"kind": "best"}, "field 'kind' is 'best'"),
        ({"link": "javascript:alert(1)"}, "field 'link' is 'javascript"),
        ({"colour": "red"}, "field .colour. is unknown"),
    ],
)
def test_what_does_not_fit_is_named(tmp_path: Path, more: dict, message: str) -> None:
    with pytest.raises(ValueError, match=message) as error:
        methods.load_method_card(write(tmp_path, "card.yaml", **more))
    assert "card.yaml" in str(error.value)


def test_one_name_is_one_card(tmp_path: Path) -> None:
    write(tmp_path, "a.yaml")
    write(tmp_path, "b.yaml")
    with raises_about("b.yaml 'SeedVR2-3B' a.yaml"):
        methods.load_method_cards(tmp_path)
