import re
from pathlib import Path

import numpy as np
import pytest
from messages import raises_about
from PIL import Image

from oasis.data import cards, clips, layout, unusable_files

POINTER = "version https://git-lfs.github.com/spec/v1\noid sha256:{:064x}\nsize 12345\n"


def save_clip(folder: Path, frames: int = 3) -> Path:
    folder.mkdir(parents=True)
    for number in range(frames):
        Image.fromarray(np.full((8, 8, 3), 20 * number, np.uint8)).save(folder / f"{number:08d}.png")
    return folder


@pytest.mark.parametrize("missing", ["city.mp4", "city/00000001.png", "a/b/city/00000002.png"])
def test_what_git_lfs_never_fetched_is_called_that(missing: str, tmp_path: Path) -> None:
    """A video, or some frames of a clip."""
    path = tmp_path / missing
    if path.suffix == ".png":
        save_clip(path.parent)
    path.write_text(POINTER.format(7))
    save_clip(tmp_path / "whole")
    with pytest.raises(ValueError, match=rf"{re.escape(str(path))} .*`git lfs pull`"):
        clips.find_clips(tmp_path)
    assert unusable_files.is_pointer(path) and not unusable_files.is_pointer(tmp_path / "whole/00000000.png")


def test_a_test_set_that_git_lfs_never_fetched_is_called_that(tmp_path: Path) -> None:
    for name in ("calendar", "city", "foliage", "walk"):
        (save_clip(tmp_path / "GT" / name) / "00000000.png").write_text(POINTER.format(8))
    with pytest.raises(ValueError, match="Git LFS"):
        layout.find_dataset_clips(cards.load("vid4"), tmp_path, "gt")


@pytest.mark.parametrize("folder", ["", "val"])
def test_backslashes_that_should_be_folders_are_named(folder: str, tmp_path: Path) -> None:
    (tmp_path / folder).mkdir(exist_ok=True)
    for path in save_clip(tmp_path / "car").iterdir():
        path.rename(tmp_path / folder / f"car\\{path.name}")
    (tmp_path / "car").rmdir()
    with raises_about("backslashes 00000000.png"):
        clips.find_clips(tmp_path)


def test_a_video_may_be_called_anything_but_is_explained_where_its_name_fits_none(tmp_path: Path) -> None:
    (tmp_path / "videos\\city.mp4").write_bytes(b"0" * 2000)
    assert [*clips.find_clips(tmp_path)] == ["videos\\city"]
    card = layout.card_of_clip_names("gt", ["city", "walk"])
    with raises_about("backslashes city.mp4", FileNotFoundError):
        layout.find_dataset_clips(card, tmp_path, "outputs")


@pytest.mark.parametrize("inside", [True, False])
def test_databases_and_archives_are_called_what_they_are(inside: bool, tmp_path: Path) -> None:
    database = tmp_path / "train_sharp.lmdb"
    database.mkdir()
    for name in ("data.mdb", "lock.mdb", "meta_info.txt"):
        (database / name).write_bytes(b"0")
    requested = database if inside else tmp_path
    with pytest.raises(ValueError, match=r"train_sharp.lmdb is an LMDB database"):
        clips.find_clips(requested)
    with pytest.raises(FileNotFoundError, match=r"train_sharp.lmdb is an LMDB database"):
        layout.find_dataset_clips(cards.load("reds4"), requested, "gt")
    (tmp_path / "other").mkdir()
    (tmp_path / "other/val_sharp.zip").write_bytes(b"PK")
    with raises_about("val_sharp.zip archive"):
        clips.find_clips(tmp_path / "other")
