"""A copy of a set is compared with its card: every fault is found, and named by clip and frame."""

import dataclasses
import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import assert_mentions
from PIL import Image

from oasis.data import cards, clips, layout
from oasis.data.cards.dataset import Clips, DatasetCard, FrameSize, Layout
from oasis.data.check import ClipFiles, Flaw, check_dataset_copy, inspect_clip
from oasis.data.video.reading import frame_tensors
from oasis.data.video.target import write_clip

CARD = dataclasses.replace(
    cards.load("builtin"),
    name="little",
    clips=Clips(names=("a", "b"), count=2, frames=(3,), total_frames=6),
    hr_size=FrameSize(16, 8),
    lr_size=FrameSize(4, 2),
    layouts=(
        Layout(used_by="x", gt=("GT/{clip}",), lq=("BIx4/{clip}",)),
        Layout(used_by="y", gt=("GT/{clip}",), lq=("BDx4/{clip}",)),
    ),
)


def frame(path: Path, size: FrameSize | None) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    Image.new("RGB", size or (5, 5)).save(path)


def copy(root: Path, card: DatasetCard = CARD, lq: str = "BIx4") -> Path:
    for clip in card.clips.names or ():
        for number in range(card.clips.lengths(clip)[0]):
            frame(root / "GT" / clip / f"{number:04d}.png", card.size("hr_size", clip))
            frame(root / lq / clip / f"{number:04d}.png", card.size("lr_size", clip))
    return root


def short(findings: list[Flaw]) -> list[tuple[str, str, str]]:
    return [(finding.role, finding.clip, finding.kind) for finding in findings]


def assert_findings(findings: list[Flaw], *facts: str) -> None:
    for finding, mentioned in zip(findings, facts, strict=True):
        assert_mentions(finding.message, mentioned)


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return copy(tmp_path)


def test_nothing_is_wrong_with_a_whole_copy(root: Path) -> None:
    assert check_dataset_copy(CARD, root) == []
    copy(root, lq="BDx4")
    assert check_dataset_copy(CARD, root) == []
    assert (
        check_dataset_copy(CARD, root / "GT")
        == check_dataset_copy(CARD, root / "BIx4", "lq")
        == check_dataset_copy(CARD, root / "GT", "outputs")
        == []
    )


def test_nothing_is_wrong_with_a_copy_of_vid4(tmp_path: Path) -> None:
    card = dataclasses.replace(cards.load("vid4"), hr_size=FrameSize(8, 4), lr_size=FrameSize(2, 1), sha256={})
    assert check_dataset_copy(card, copy(tmp_path, card)) == []


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_pixels_of_vid4_are_known_in_any_lossless_container(shared: Callable[[str], Path], tmp_path: Path) -> None:
    vid4 = cards.load("vid4")
    clips = dataclasses.replace(vid4.clips, names=("city",), count=1, frames={"city": 34}, total_frames=34)
    card = dataclasses.replace(vid4, clips=clips, sha256={"city": vid4.sha256["city"]})
    original = shared("data/testsets/vid4/city.mkv")
    (tmp_path / "video").mkdir()
    (tmp_path / "video/city.mkv").symlink_to(original)
    assert check_dataset_copy(card, tmp_path / "video") == []
    (tmp_path / "png").mkdir()
    write_clip(tmp_path / "png/city", frame_tensors(original), 25)
    changed = tmp_path / "png/city/00000007.png"
    with Image.open(changed) as image:
        image.putpixel((3, 5), tuple(255 - level for level in image.getpixel((3, 5))))
        image.save(changed)
    (finding,) = check_dataset_copy(card, tmp_path / "png")
    assert (finding.clip, finding.kind) == ("city", "pixels")
    assert_mentions(finding.message, f"{tmp_path}/png/city pixels sha256")
    changed.write_bytes(changed.read_bytes()[:300] + bytes(100) + changed.read_bytes()[400:])
    assert short(check_dataset_copy(card, tmp_path / "png")) == [("gt", "city", "damaged")]


def test_every_fault_is_named(root: Path) -> None:
    (root / "GT/a/0001.png").unlink()
    (root / "GT/b/0002.png").unlink()
    (root / "BIx4/a/0000.png").write_bytes((root / "BIx4/a/0000.png").read_bytes()[:-12])
    frame(root / "BIx4/b/0001.png", FrameSize(3, 2))
    frame(root / "BIx4/c/0000.png", FrameSize(4, 2))
    (root / "BIx4/b/notes.txt").touch()
    findings = check_dataset_copy(CARD, root)
    assert short(findings) == [
        ("gt", "a", "frames"),
        ("gt", "b", "frames"),
        ("lq", "c", "extra"),
        ("lq", "a", "damaged"),
        ("lq", "b", "extra"),
        ("lq", "b", "size"),
    ]
    assert_findings(
        findings,
        f"{root}/GT/a missing 1",
        f"{root}/GT/b 2 card 3",
        f"{root}/BIx4/c little",
        f"{root}/BIx4/a/0000.png truncated",
        f"{root}/BIx4/b/notes.txt",
        f"{root}/BIx4/b/0001.png 3x2 4x2",
    )


def test_missing_clips(root: Path) -> None:
    shutil.rmtree(root / "GT/a")
    for path in (root / "BIx4/b").iterdir():
        path.unlink()
    findings = check_dataset_copy(CARD, root)
    assert short(findings) == [("gt", "a", "missing"), ("lq", "b", "missing")]
    assert_mentions(findings[0].message, f"{root}/GT/a folder video")
    assert_mentions(findings[1].message, f"{root}/BIx4/b PNG")


def test_a_clip_of_another_size_is_one_finding_and_doubt_is_reported(root: Path) -> None:
    for number in range(3):
        frame(root / f"BIx4/a/{number:04d}.png", FrameSize(4, 3))
    (finding,) = check_dataset_copy(CARD, root)
    assert_mentions(finding.message, f"{root}/BIx4/a 4x3 card 4x2")
    (finding,) = check_dataset_copy(dataclasses.replace(CARD, uncertain=("lr_size",)), root)
    assert finding.message.endswith("the card says 4x2 (unconfirmed)")


def test_pairs_must_fit_where_the_card_knows_nothing(root: Path) -> None:
    clips = dataclasses.replace(CARD.clips, frames=(), total_frames=None)
    card = dataclasses.replace(CARD, clips=clips, hr_size=None, lr_size=None)
    assert check_dataset_copy(card, root) == []
    (root / "BIx4/a/0002.png").unlink()
    for number in range(3):
        frame(root / f"GT/b/{number:04d}.png", FrameSize(16, 12))
    findings = check_dataset_copy(card, root)
    assert_findings(findings, f"{root}/BIx4/a 2 truth 3", f"{root}/BIx4/b 4x2 x4 16x12")


def test_names_from_the_folder(root: Path) -> None:
    card = dataclasses.replace(CARD, clips=dataclasses.replace(CARD.clips, names=None))
    assert check_dataset_copy(card, root) == []
    shutil.rmtree(root / "GT/a")
    (finding,) = check_dataset_copy(card, root)
    assert short([finding]) == [("gt", "", "missing")]
    assert_mentions(finding.message, f"{root} 1 GT/{{clip}} card 2")


def test_the_total_tells_what_lengths_do_not(root: Path) -> None:
    clips = dataclasses.replace(CARD.clips, frames=(2, 3), total_frames=6)
    card = dataclasses.replace(CARD, clips=clips)
    assert check_dataset_copy(card, root) == []
    (root / "GT/b/0002.png").unlink()
    findings = check_dataset_copy(card, root)
    assert_findings(findings, f"{root} 5 GT/{{clip}} card 6", f"{root}/BIx4/b 3 truth 2")


def test_what_is_not_there_at_all(root: Path) -> None:
    with pytest.raises(FileNotFoundError, match="nowhere: no such folder"):
        check_dataset_copy(CARD, root / "nowhere")
    (root / "empty").mkdir()
    findings = check_dataset_copy(CARD, root / "empty")
    assert short(findings) == [("gt", "", "missing"), ("lq", "", "missing")]
    assert_mentions(findings[0].message, "none 2 little (a,")
    shutil.rmtree(root / "BIx4")
    assert short(check_dataset_copy(CARD, root)) == [("lq", "", "missing")]
    assert check_dataset_copy(CARD, root, "gt") == []


def test_a_set_without_ground_truth_is_lq_only(root: Path) -> None:
    card = dataclasses.replace(CARD, task="real-no-gt", has_gt=False, hr_size=None)
    assert check_dataset_copy(card, root / "BIx4") == []
    (root / "BIx4/a/0002.png").unlink()
    assert short(check_dataset_copy(card, root)) == [("lq", "a", "frames")]


def test_videos_are_counted(tmp_path: Path) -> None:
    for clip, count in (("a", 3), ("b", 2)):
        write_clip(tmp_path / f"{clip}.mkv", torch.zeros((count, 3, 8, 16), dtype=torch.uint8), 25)
    (finding,) = check_dataset_copy(CARD, tmp_path, "outputs")
    assert short([finding]) == [("outputs", "b", "frames")]
    assert_mentions(finding.message, f"{tmp_path}/b.mkv 2 card 3")


def test_any_folder_fits_the_card_made_from_it(root: Path) -> None:
    assert check_dataset_copy(layout.card_of_clip_names("mine", clips.find_clips(root / "GT")), root / "GT") == []


def frames(folder: Path, numbers: list[int], name: str = "{:04d}.png", size: tuple[int, int] = (8, 6)) -> Path:
    folder.mkdir(exist_ok=True)
    image = Image.effect_noise(size, 50).convert("RGB")
    for number in numbers:
        image.save(folder / name.format(number))
    return folder


def kinds(clip: ClipFiles) -> list[str]:
    return [kind for kind, _ in clip.flaws]


@pytest.mark.parametrize("name", ["{:08d}.png", "frame_{}.png", "im{:03d}.png"])
@pytest.mark.parametrize("first", [0, 1, 95])
def test_a_whole_clip_has_nothing_wrong(tmp_path: Path, name: str, first: int) -> None:
    path = frames(tmp_path / "clip", list(range(first, first + 12)), name)
    for ignored in (".DS_Store", "Thumbs.db", "._0001.png"):
        (path / ignored).touch()
    assert inspect_clip(path) == ClipFiles(path, 12, 0, (FrameSize(8, 6),), ())


@settings(max_examples=25)
@given(remaining=st.sets(st.integers(0, 30), min_size=1))
def test_gaps_are_counted_and_named(tmp_path_factory: pytest.TempPathFactory, remaining: set[int]) -> None:
    clip = inspect_clip(frames(tmp_path_factory.mktemp("clip"), sorted(remaining), size=(1, 1)))
    absent = set(range(min(remaining), max(remaining))) - remaining
    assert (clip.frames, clip.gaps, kinds(clip)) == (len(remaining), len(absent), ["frames"] * bool(absent))
    if absent:
        runs = clip.flaws[0][1].rpartition("missing: ")[2].split(", ")
        spans = [[int(number) for number in run.split(" to ")] for run in runs]
        assert {number for span in spans for number in range(span[0], span[-1] + 1)} == absent


def test_numbers_far_apart_take_no_memory(tmp_path: Path) -> None:
    clip = inspect_clip(frames(tmp_path, [0, 10**15], "{}.png"))
    assert clip.gaps == 10**15 - 1
    assert "missing: 1 to 999999999999999" in clip.flaws[0][1]


def test_what_is_no_frame_is_named(tmp_path: Path) -> None:
    frames(tmp_path, [0, 1, 2])
    (tmp_path / "cover.png").touch()
    (tmp_path / "notes.txt").touch()
    (tmp_path / "more").mkdir()
    clip = inspect_clip(tmp_path)
    assert (clip.frames, clip.sizes) == (3, (FrameSize(8, 6),))
    assert clip.flaws == tuple(
        ("extra", f"{tmp_path / name}: not a frame") for name in ("cover.png", "more", "notes.txt")
    )
    frames(tmp_path, [1, 2], "frame_{}.png")
    assert (
        kinds(inspect_clip(tmp_path)) == ["extra"] and "numbered as one sequence" in inspect_clip(tmp_path).flaws[0][1]
    )


@pytest.mark.parametrize("remaining", [0, 5, 30, 60, 0.5, 0.99, -1, -12])
def test_a_frame_that_is_truncated(tmp_path: Path, remaining: float) -> None:
    frames(tmp_path, [0, 1])
    whole = (tmp_path / "0001.png").read_bytes()
    (tmp_path / "0001.png").write_bytes(whole[: int(remaining * len(whole)) if 0 < remaining < 1 else int(remaining)])
    clip = inspect_clip(tmp_path)
    assert kinds(clip) == ["damaged"]
    assert str(tmp_path / "0001.png") in clip.flaws[0][1]


def test_bytes_after_the_end_do_no_harm(tmp_path: Path) -> None:
    frames(tmp_path, [0])
    with open(tmp_path / "0000.png", "ab") as file:
        file.write(b"more")
    assert inspect_clip(tmp_path).flaws == ()


def test_other_images_under_the_name_of_a_png(tmp_path: Path) -> None:
    frames(tmp_path, [0])
    Image.new("RGB", (8, 6)).save(tmp_path / "0001.png", format="JPEG")
    Image.new("I;16", (8, 6)).save(tmp_path / "0002.png")
    clip = inspect_clip(tmp_path)
    assert kinds(clip) == ["damaged", "damaged"]
    assert_mentions(clip.flaws[0][1], "0001.png 8-bit")
    assert "mode 'I;16'" in clip.flaws[1][1]


def test_any_damage_is_reported_and_never_raised(tmp_path: Path) -> None:
    whole = (frames(tmp_path, [0]) / "0000.png").read_bytes()
    chance = random.Random(0)
    for _ in range(200):
        changed = bytearray(whole)
        for _ in range(chance.randint(1, 8)):
            changed[chance.randrange(min(60, len(changed)))] = chance.randrange(256)
        (tmp_path / "0000.png").write_bytes(changed[: chance.randint(0, len(changed))])
        clip = inspect_clip(tmp_path)
        assert clip.frames == 1 and (clip.sizes or kinds(clip) == ["damaged"])


def test_videos_are_decoded(tmp_path: Path) -> None:
    path = tmp_path / "clip.mkv"
    write_clip(path, torch.zeros((5, 3, 16, 24), dtype=torch.uint8), 25)
    assert inspect_clip(path) == ClipFiles(path, 5, 0, (FrameSize(24, 16),), ())
    path.write_bytes(path.read_bytes()[:-100])
    assert kinds(inspect_clip(path)) == ["damaged"]
    path.write_bytes(b"")
    assert kinds(inspect_clip(path)) == ["damaged"]


def test_a_folder_that_cannot_be_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def closed(path: Path) -> None:
        raise PermissionError(13, "Permission denied", str(path))

    monkeypatch.setattr(os, "listdir", closed)
    assert inspect_clip(tmp_path).flaws == (("damaged", f"{tmp_path}: cannot be read (Permission denied)"),)
