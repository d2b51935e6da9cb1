"""Test sets in the layouts in which people unpack them: found by their names, with the inputs that they hold."""

from pathlib import Path

import mini_models
import numpy as np
import pytest
from PIL import Image

from oasis.data import dataset_discovery
from oasis.data.degrade import recipes

FRAMES = [frame.permute(1, 2, 0).numpy() for frame in mini_models.moving(2, 64, 96)]


def write(folder: Path, name: str = "{:08d}.png", recipe: str | None = None) -> None:
    folder.mkdir(parents=True)
    for number, frame in enumerate(FRAMES):
        pixels = np.ascontiguousarray(frame)
        Image.fromarray(recipes.FIXED[recipe](pixels) if recipe else pixels).save(folder / name.format(number))


@pytest.mark.parametrize(
    ("gt", "inputs", "expected"),
    [
        ("REDS/train/train_sharp/{}", "REDS/train/train_sharp_bicubic/X4/{}", ("reds4", "015", "bi")),
        ("REDS4/GT/{}", "REDS4/sharp_bicubic/{}", ("reds4", "015", "bi")),
        ("downloads/UDM10/GT/{}", "downloads/UDM10/BDx4/{}", ("udm10", "lake", "bd")),
        ("udm10/{}/truth", "udm10/{}/blur4", ("udm10", "lake", "pfnl")),
        ("Vid4/GT/{}", "Vid4/BIx4/{}", ("vid4", "walk", "bi")),
        (None, "VideoLQ/{}", ("videolq", "000", "")),
    ],
)
def test_sets_are_found_as_their_makers_pack_them(
    tmp_path: Path, gt: str | None, inputs: str, expected: tuple[str, str, str]
) -> None:
    card, clip, recipe = expected
    others = {"walk": "city", "lake": "band"}  # a name alone may be anybody's
    for name in filter(None, (clip, others.get(clip))):
        if gt:
            write(tmp_path / gt.format(name))
        kind = {"bi": "bi", "bd": "bd-mmagic", "pfnl": "bd-pfnl", "": "bi"}[recipe]
        write(tmp_path / inputs.format(name), recipe=kind)
    (copy,) = dataset_discovery.find_copies(tmp_path)
    assert (copy.card.name, list(copy.inputs)) == (card, [recipe])
    assert copy.inputs[recipe][clip] == tmp_path / inputs.format(clip)
    assert gt is None or copy.gt[clip] == tmp_path / gt.format(clip)


def test_numbers_alone_are_no_set(tmp_path: Path) -> None:
    write(tmp_path / "mine" / "GT" / "000")
    with pytest.raises(FileNotFoundError, match=r"REDS4.*VideoLQ") as caught:
        dataset_discovery.find_copies(tmp_path)
    assert "\n" not in str(caught.value)


def test_an_input_that_no_recipe_gives_is_one_of_its_own(tmp_path: Path) -> None:
    for name in ("walk", "city"):
        write(tmp_path / "Vid4" / "GT" / name)
        write(tmp_path / "Vid4" / "LQ" / name, recipe="bi")
    for path in (tmp_path / "Vid4" / "LQ").rglob("*.png"):
        Image.fromarray(255 - np.asarray(Image.open(path))).save(path)
    (copy,) = dataset_discovery.find_copies(tmp_path)
    assert set(copy.inputs) <= {""}  # whichever layout has such a folder
