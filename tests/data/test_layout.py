"""Clips are found where copies of a set keep them, or it is said why not."""

import dataclasses
import os
from pathlib import Path

import pytest
from messages import assert_mentions, raises_about
from PIL import Image

from oasis.data import cards, clips, layout
from oasis.data.cards.dataset import DatasetCard, Layout

REDS4 = ("000", "011", "015", "020")
UDM10 = ("archpeople", "archwall", "auditorium", "band", "caffe", "camera", "clap", "lake", "photography", "polyflow")


def png(folder: Path) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    Image.new("RGB", (4, 4)).save(folder / "0.png")
    return folder


def empty(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    return path


@pytest.fixture
def reds4() -> DatasetCard:
    return cards.load("reds4")


@pytest.mark.parametrize(
    ("name", "role", "subfolder", "clips"),
    [
        ("reds4", "gt", "train_sharp", REDS4),
        ("reds4", "lq", "train_sharp_bicubic/X4", REDS4),
        ("reds4", "gt", "GT", REDS4),
        ("reds4", "lq", "sharp_bicubic", REDS4),
        ("reds4", "lq", "lq", REDS4),
        ("reds4", "lq", ".", REDS4),
        ("reds4", "outputs", ".", REDS4),
        ("udm10", "gt", "GT", UDM10),
        ("udm10", "lq", "BDx4", UDM10),
        ("udm10", "gt", "GT", tuple(f"{number:03d}" for number in range(10))),
        ("udm10", "outputs", ".", tuple(f"{number:03d}" for number in range(10))),
        ("youhq40", "lq", "LQ", ("any", "name")),
        ("youhq40", "gt", "YouHQ40-Test", ("any", "name")),
        ("videolq", "lq", "VideoLQ", tuple(f"{number:03d}" for number in range(50))),
        ("builtin", "gt", "gt", tuple(cards.load("builtin").clips.names or ())),
    ],
)
def test_layouts_found_in_the_wild(
    tmp_path: Path, name: str, role: layout.Role, subfolder: str, clips: tuple[str, ...]
) -> None:
    for clip in clips:
        png(tmp_path / subfolder / clip)
    result = layout.find_dataset_clips(cards.load(name), tmp_path, role)
    assert result.clips == {clip: tmp_path / subfolder / clip for clip in clips}
    assert (result.missing, result.extra) == ((), {})
    assert (result.layout is None) == (subfolder == ".")


def test_layouts_are_found_in_any_letter_case(tmp_path: Path) -> None:
    paths = {clip: png(tmp_path / clip / "Truth") for clip in UDM10}
    inputs = {clip: png(tmp_path / "bdx4" / clip) for clip in UDM10}
    assert layout.find_dataset_clips(cards.load("udm10"), tmp_path, "gt").clips == paths
    assert layout.find_dataset_clips(cards.load("udm10"), tmp_path, "lq").clips == inputs


def test_frames_may_lie_below_the_clip(tmp_path: Path) -> None:
    for clip in UDM10:
        for inner in ("truth", "blur4"):
            png(tmp_path / clip / inner)
    card = cards.load("udm10")
    assert layout.find_dataset_clips(card, tmp_path, "gt").clips["lake"] == tmp_path / "lake" / "truth"
    assert layout.find_dataset_clips(card, tmp_path, "lq").clips["lake"] == tmp_path / "lake" / "blur4"


@pytest.mark.parametrize("suffix", [".mp4", ".mkv", ".MOV"])
def test_clips_may_be_videos(tmp_path: Path, reds4: DatasetCard, suffix: str) -> None:
    paths = {clip: empty(tmp_path / f"{clip}{suffix}") for clip in REDS4}
    assert layout.find_dataset_clips(reds4, tmp_path, "outputs").clips == paths


def test_of_equal_places_the_first_is_taken(tmp_path: Path) -> None:
    paths = {clip: png(tmp_path / "LQ" / clip) for clip in ("a", "b")}
    for clip in paths:
        empty(tmp_path / "LQ-Video" / f"{clip}.mkv")
    assert layout.find_dataset_clips(cards.load("youhq40"), tmp_path, "lq").clips == paths


def test_accents_may_be_signs_of_their_own_as_macos_writes_them(tmp_path: Path) -> None:
    names = ("caf\N{LATIN SMALL LETTER E WITH ACUTE}", "two")
    paths = [empty(tmp_path / name) for name in ("cafe\N{COMBINING ACUTE ACCENT}.mkv", "two.mkv")]
    result = layout.find_dataset_clips(layout.card_of_clip_names("mine", names), tmp_path, "outputs")
    assert result.clips == dict(zip(names, paths, strict=True)) and not result.extra


def test_clips_of_other_sets_are_extra_unless_they_belong_there(tmp_path: Path, reds4: DatasetCard) -> None:
    for clip in (*REDS4[:3], "001"):
        for subfolder in ("train_sharp", "outputs"):
            png(tmp_path / subfolder / clip)
    result = layout.find_dataset_clips(reds4, tmp_path, "gt")
    assert (tuple(result.clips), result.missing, result.extra) == (REDS4[:3], ("020",), {})
    result = layout.find_dataset_clips(reds4, tmp_path / "outputs", "outputs")
    assert (tuple(result.clips), result.missing) == (REDS4[:3], ("020",))
    assert result.extra == {"001": tmp_path / "outputs" / "001"}


def test_a_clip_that_is_there_twice_is_refused(tmp_path: Path, reds4: DatasetCard) -> None:
    png(tmp_path / "000")
    empty(tmp_path / "000.mp4")
    with raises_about("000.mp4 both '000'"):
        layout.find_dataset_clips(reds4, tmp_path, "outputs")


def test_nothing_is_chosen_among_layouts(tmp_path: Path) -> None:
    for subfolder in ("GT", "BIx4", "BDx4"):
        png(tmp_path / subfolder / "walk")
    card = cards.load("vid4")
    assert layout.find_dataset_clips(card, tmp_path, "gt").clips == {"walk": tmp_path / "GT" / "walk"}
    with raises_about("vid4 BIx4/{clip} BDx4/{clip}"):
        layout.find_dataset_clips(card, tmp_path, "lq")
    assert [result.pattern for result in layout.find_in_every_layout(card, tmp_path, "lq")] == [
        "BIx4/{clip}",
        "BDx4/{clip}",
    ]
    assert layout.find_dataset_clips(card, tmp_path / "BDx4", "lq").clips == {"walk": tmp_path / "BDx4" / "walk"}


def test_what_cannot_be_found(tmp_path: Path, reds4: DatasetCard) -> None:
    with pytest.raises(FileNotFoundError, match="nowhere: no such folder"):
        layout.find_dataset_clips(reds4, tmp_path / "nowhere", "gt")
    with raises_about("videolq ground truth"):
        layout.find_dataset_clips(cards.load("videolq"), tmp_path, "gt")
    (tmp_path / "000").mkdir()
    (tmp_path / "notes.txt").touch()
    (tmp_path / ".hidden").touch()
    with pytest.raises(FileNotFoundError) as caught:
        layout.find_dataset_clips(reds4, tmp_path, "gt")
    assert_mentions(str(caught.value), f"{tmp_path} reds4 000 011 015 020 train_sharp/{{clip}} GT/{{clip}} notes.txt")


def test_a_folder_that_cannot_be_looked_into_is_no_missing_clip(
    tmp_path: Path, reds4: DatasetCard, monkeypatch: pytest.MonkeyPatch
) -> None:
    listdir = os.listdir

    def closed(path: Path) -> list[str]:
        if path.name == "000":
            raise PermissionError(13, "Permission denied", str(path))
        return listdir(path)

    png(tmp_path / "000")
    monkeypatch.setattr(os, "listdir", closed)
    assert layout.find_dataset_clips(reds4, tmp_path, "outputs").clips == {"000": tmp_path / "000"}


def test_a_card_for_any_folder(tmp_path: Path) -> None:
    png(tmp_path / "b")
    empty(tmp_path / "a.mkv")
    card = layout.card_of_clip_names("mine", clips.find_clips(tmp_path), has_gt=False)
    assert (card.name, card.task, card.has_gt, card.scale) == ("mine", "own", False, None)
    assert (card.clips.names, card.clips.count, card.clips.lengths("a")) == (("a", "b"), 2, ())
    assert layout.find_dataset_clips(card, tmp_path, "lq").clips == {"a": tmp_path / "a.mkv", "b": tmp_path / "b"}
    assert layout.find_dataset_clips(layout.card_of_clip_names("mine", ("a", "b")), tmp_path, "gt").missing == ()
    assert cards.describe_card(card).startswith("mine (mine)\n")


def test_one_clip_is_the_other_whatever_its_name(tmp_path: Path) -> None:
    path = empty(tmp_path / "upscaled.mkv")
    for root in (path, tmp_path):
        assert layout.find_dataset_clips(layout.card_of_clip_names("mine", ("film",)), root, "outputs").clips == {
            "film": path
        }
    empty(tmp_path / "other.mkv")
    with raises_about("mine (film) other.mkv upscaled.mkv", FileNotFoundError):
        layout.find_dataset_clips(layout.card_of_clip_names("mine", ("film",)), tmp_path, "outputs")
    result = layout.find_dataset_clips(
        layout.card_of_clip_names("mine", ("film", "tour")), tmp_path, "outputs", ("other=tour", "upscaled=film")
    )
    assert result.clips == {"film": path, "tour": tmp_path / "other.mkv"}


def test_a_second_set_of_names_is_its_own_layout(tmp_path: Path, reds4: DatasetCard) -> None:
    renamed = Layout(used_by="x", gt=("GT/{clip}",), lq=(), names=("a", "b", "c", "d"))
    card = dataclasses.replace(reds4, layouts=(renamed,))
    png(tmp_path / "GT" / "a")
    result = layout.find_dataset_clips(card, tmp_path, "gt")
    assert (tuple(result.clips), result.missing, result.layout) == (("a",), ("b", "c", "d"), renamed)


@pytest.mark.parametrize("above", ["train", "train_sharp/train", "a/b/c"])
def test_a_set_is_found_below_the_folders_of_its_archive(above: str, tmp_path: Path) -> None:
    """REDS unpacks into train/train_sharp, beside which the validation clips have the same names."""
    for name in ("000", "011", "015", "020", "100"):
        for subfolder in (f"{above}/train_sharp", f"{above}/train_sharp_bicubic/X4", "val/val_sharp"):
            (tmp_path / subfolder / name).mkdir(parents=True)
            (tmp_path / subfolder / name / "00000000.png").touch()
    card = cards.load("reds4")
    gt = layout.find_dataset_clips(card, tmp_path, "gt")
    assert [path.parent for path in gt.clips.values()] == [tmp_path / above / "train_sharp"] * 4
    assert gt.pattern == f"{above}/train_sharp/{{clip}}"
    result = layout.find_dataset_clips(card, tmp_path, "lq")
    assert result.clips["015"] == tmp_path / above / "train_sharp_bicubic/X4/015"
    (tmp_path / "copy/train_sharp/000").mkdir(parents=True)
    (tmp_path / "copy/train_sharp/000/00000000.png").touch()
    if above == "train":
        with raises_about("copy/train_sharp/{clip} train/train_sharp/{clip}"):
            layout.find_dataset_clips(card, tmp_path, "gt")
