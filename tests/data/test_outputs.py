"""Where what is made of clips goes: what people mean by several paths, and that no file of theirs is lost."""

import json
import os
import re
from pathlib import Path

import pytest
from messages import assert_mentions, raises_about
from PIL import ExifTags, Image

from oasis.cli import main
from oasis.core import files
from oasis.data import builtin, clips
from oasis.data.outputs import OutputNaming, assign_output_paths


def beside(path: Path) -> Path:
    ending = "" if path.is_dir() else ".png" if path.suffix in (".png", ".jpg") else ".mp4"
    return path.absolute().with_name(f"{path.stem}-x4{ending}")


MAKING = OutputNaming(record="made.json", output="output_sha256", beside=beside, photos=True)


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def held(*names: str, camera: bool = False) -> None:
    """Make videos and images that are told by their names; what a name has behind a "|" is the image's size."""
    for text in names:
        name, _, size = text.partition("|")
        path = Path(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix in (".png", ".jpg"):
            exif = Image.Exif()
            if camera:
                exif[ExifTags.Base.Model] = "DMC-FZ7"
            Image.new("RGB", (9, 6) if size == "lying" else (6, 9)).save(path, exif=exif)
        else:
            path.write_text(name)


def make(pairs: dict[Path, Path]) -> None:
    """Write outputs, each with its record, as a command does."""
    for source, to in pairs.items():
        to.write_text(f"larger {source}")
        names = {"source_path": os.path.relpath(source, to.parent), "source_sha256": files.sha256(source)}
        Path(f"{to}.json").write_text(json.dumps(names | {"output_sha256": files.sha256(to)}))


def found(*paths: str, **options: bool) -> dict[str, str]:
    pairs = assign_output_paths(paths, MAKING, **options)
    return {os.path.relpath(path): os.path.relpath(to) for path, to in pairs.items()}


@pytest.mark.parametrize(
    ("existing", "typed", "expected"),
    [
        ("a.mp4 b.mp4", "a.mp4 b.mp4", {"a.mp4": "a-x4.mp4", "b.mp4": "b-x4.mp4"}),
        ("a.mp4 b.mp4", "a.mp4 b.mp4 new", {"a.mp4": "new/a.mkv", "b.mp4": "new/b.mkv"}),
        ("a.mp4 a.mov", "a.mp4 a.mov", {"a.mp4": "a.mp4-x4.mp4", "a.mov": "a.mov-x4.mp4"}),
        ("x/a.mp4 y/a.mp4", "x/a.mp4 y/a.mp4 new", {"x/a.mp4": "new/x/a.mkv", "y/a.mp4": "new/y/a.mkv"}),
        ("x/a.mp4 y/a.mp4", "x y new", {"x/a.mp4": "new/x/a.mkv", "y/a.mp4": "new/y/a.mkv"}),
        ("c/a.mp4 c/b.mkv", "c c", {"c/a.mp4": "c/a.mkv", "c/b.mkv": "c/b-x4.mkv"}),
        ("a.mp4 films/b.mp4", "a.mp4 films", {"a.mp4": "films/a.mkv"}),
        ("1/0.png 1/1.png 2/0.png 2/1.png", "1 2", {"1": "1-x4", "2": "2-x4"}),
        ("a.png", "a.png new", {"a.png": "new/a.png"}),
        ("a.mp4", "a.mp4 new", {"a.mp4": "new"}),
    ],
)
def test_the_last_path_is_an_output_where_it_can_be_one(existing: str, typed: str, expected: dict[str, str]) -> None:
    held(*existing.split())
    assert found(*typed.split()) == expected


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("a.mp4 b.mp4", "a-x4.mp4 a.mp4 b-x4.mp4 b.mp4"),  # *.mp4
        ("a.mp4 b.mp4", "a-x4.mp4 a-x4.mp4.json a.mp4 b-x4.mp4 b-x4.mp4.json b.mp4"),  # *
        ("a.mp4 b.mp4", "a.mp4 a-x4.mp4 b.mp4 b-x4.mp4"),  # in another order of letters
        ("c c", "c/ c"),
        ("c c", "c"),
    ],
)
def test_what_an_earlier_run_made_is_no_clip_of_the_next(first: str, second: str) -> None:
    held("a.mp4", "b.mp4", "c/a.mp4", "c/b.mp4")
    outputs = assign_output_paths([Path(path) for path in first.split()], MAKING)
    make(outputs)
    assert assign_output_paths([Path(path) for path in second.split()], MAKING).keys() == outputs.keys()


def test_an_empty_folder_holds_the_video_if_its_name_ends_like_that_of_a_folder() -> None:
    held("a.mp4")
    for name in ("new", "larger"):
        Path(name).mkdir()
    assert found("a.mp4", "larger/") == {"a.mp4": "larger/a.mkv"}
    Path("larger/.DS_Store").touch()
    assert found("a.mp4", "larger") == {"a.mp4": "larger"}
    Path("larger v1.0").mkdir()  # no clip has a folder with a suffix
    assert found("a.mp4", "larger v1.0") == {"a.mp4": "larger v1.0/a.mkv"}


def test_frames_that_a_shell_lists_are_one_clip() -> None:
    held("shots/0.png", "shots/1.png", "shots/2.png", "a.mp4")
    assert found("shots/0.png", "shots/1.png", "shots/2.png", "film.mp4") == {"shots": "film.mp4"}
    with raises_about("film.mp4 2 frames folder"):
        found("shots/0.png", "shots/1.png", "film.mp4")
    with raises_about("shots/%04d.png frames folder", FileNotFoundError):
        found("shots/%04d.png", "film.mp4")
    with raises_about("pipe"):
        found("a.mp4", "-")


def test_what_an_earlier_run_made_is_meant_where_there_is_nothing_else() -> None:
    held("a.mp4")
    make(assign_output_paths([Path("a.mp4")], MAKING))
    assert found("a-x4.mp4") == {"a-x4.mp4": "a-x4-x4.mp4"}


def test_nobody_loses_a_file() -> None:
    held("a.mp4", "b.mp4", "mine.png", "notes", "frames/0.png", "frames/1.png", "a/film.mp4", "b/film.mp4")
    Path("link.mp4").symlink_to("a.mp4")
    Path("hard.mp4").hardlink_to("a.mp4")
    before = sorted(Path().rglob("*"))
    for typed, message in (
        ("a.mp4 link.mp4", "link.mp4 .*input.*lost"),
        ("a.mp4 hard.mp4", "hard.mp4 .*input.*lost"),
        ("frames frames", "frames .*input.*lost"),
        ("frames frames/larger", "frames/larger .*inside"),
        ("a.mp4 frames", "frames already exists"),
        ("a.mp4 notes", "notes .*existing file"),
        ("a.mp4 none/b.mp4", "none/b.mp4 .*folder none"),
        ("a.mp4 b.mp4 none.mp4", "none.mp4 .*folder.*2 clips"),
        ("a.mp4 none.mp4 b.mp4", "none.mp4: no such"),
    ):
        with pytest.raises((ValueError, OSError), match=message):
            assign_output_paths([Path(name) for name in typed.split()], MAKING)
    with raises_about("input lost"):
        found("a.mp4", "a.mp4", overwrite=True)
    assert sorted(Path().rglob("*")) == before
    assert found("a.mp4", "b.mp4", overwrite=True) == {"a.mp4": "b.mp4"}


def test_a_video_beside_its_larger_one_is_never_the_output() -> None:
    held("a.mp4", "a-x4.mp4", "b.mp4", "b-x4.mp4")
    make({Path("a.mp4"): Path("a-x4.mp4")})
    for name in "ab":  # one that this program made, and one that another did
        assert found(f"{name}-x4.mp4", f"{name}.mp4", overwrite=True) == {f"{name}.mp4": f"{name}-x4.mp4"}
    everything = ("a-x4.mp4", "a.mp4", "b-x4.mp4", "b.mp4")
    assert found(*everything, overwrite=True) == {"a.mp4": "a-x4.mp4", "b.mp4": "b-x4.mp4"}
    with pytest.raises(ValueError, match=r"b-x4\.mp4 already exists(?!.*--overwrite)"):
        found(*everything)


def test_only_what_was_made_of_this_clip_is_replaced() -> None:
    held("a/film.mp4", "b/film.mp4", "c.mp4")
    make(assign_output_paths([Path("a/film.mp4"), Path("out.mp4")], MAKING))
    assert found("a/film.mp4", "out.mp4") == {"a/film.mp4": "out.mp4"}
    Path("a/film.mp4").write_text("cut anew")  # the same video, by its place
    assert found("a/film.mp4", "out.mp4") == {"a/film.mp4": "out.mp4"}
    with raises_about("out.mp4 already --overwrite"):
        found("b/film.mp4", "out.mp4")
    Path("out.mp4").write_text("edited by its owner")
    with raises_about("out.mp4 already"):
        found("a/film.mp4", "out.mp4")
    Path("c-x4.mp4.json").write_text("{}")  # somebody else's
    with raises_about("c-x4.mp4.json already"):
        found("c.mp4")


@pytest.mark.parametrize(
    ("existing", "camera", "apart"),
    [
        ("IMG_1.jpg IMG_2.jpg|lying", False, True),
        ("IMG_1.jpg IMG_2.jpg", True, True),
        ("beach.jpg dog.jpg", False, True),
        ("beach.jpg", False, True),
        ("1.png 2.png", False, False),
        ("1.png 2.png 3.png 4.png 5.png 6.png 7.png 8.png 9.png cover.png", False, False),
        ("1.png 2.png cover.png", False, True),
    ],
)
def test_photographs_are_told_from_frames(existing: str, camera: bool, apart: bool) -> None:
    held(*(f"album/{name}" for name in existing.split()), camera=camera)
    assert bool(clips.photographs_in_folder(Path("album"))) == apart
    names = [name.partition("|")[0] for name in existing.split()]
    assert found("album", "new") == (
        {f"album/{name}": f"new/{Path(name).stem}.png" for name in names} if apart else {"album": "new"}
    )
    assert found("album", "film.mp4") == {"album": "film.mp4"}


def test_images_by_name_are_no_clip_for_the_next_run() -> None:
    held("album/IMG_1.jpg", "album/IMG_2.jpg", camera=True)
    outputs = assign_output_paths([Path("album"), Path("new")], MAKING)
    for to in outputs.values():
        Image.new("RGB", (24, 36)).save(to)
        Path(f"{to}.json").write_text(json.dumps({"output_sha256": None, "source_path": f"../album/{to.stem}.jpg"}))
    assert assign_output_paths([Path("album"), Path("new")], MAKING) == outputs


def test_a_camera_has_videos_and_photographs() -> None:
    held("dcim/IMG_1.mov", "dcim/IMG_1.jpg", "dcim/IMG_2.jpg", camera=True)
    held("dcim/poster.jpg")
    assert found("dcim", "new") == {
        "dcim/IMG_1.mov": "new/IMG_1.mkv",
        "dcim/IMG_1.jpg": "new/IMG_1.jpg.png",
        "dcim/IMG_2.jpg": "new/IMG_2.png",
    }


def test_small_copies_of_a_camera_are_left_out(recwarn: pytest.WarningsRecorder) -> None:
    held("dcim/GX010001.MP4", "dcim/GL010001.LRV", "dcim/A001.mov", "dcim/A001_Proxy.mov")
    assert set(found("dcim", "new")) == {"dcim/GX010001.MP4", "dcim/A001.mov"}
    assert_mentions(str(recwarn[0].message), "dcim skipped proxy A001_Proxy.mov GL010001.LRV")
    assert set(found("dcim/GL010001.LRV")) == {"dcim/GL010001.LRV"}


def test_degraded_and_prepared_clips_replace_nothing_either(capsys: pytest.CaptureFixture[str]) -> None:
    held("a.mp4", "b.mp4", "out/lq/leaves/0.png", "frames/0.png")
    clip = builtin.builtin_clip_names()[0]
    Path("out/lq/leaves").rename(f"out/lq/{clip}")
    Path("lq.mp4").write_text("degraded")
    Path("lq.mp4.json").write_text('{"clip": "a", "lq_sha256": ""}')
    for command, name in (
        ("degrade a.mp4 b.mp4", "b.mp4"),
        ("degrade lq.mp4 a.mp4", "a.mp4"),
        ("datasets prepare builtin out", f"out/lq/{clip}"),
        ("degrade frames new --sheet frames/0.png", "frames/0.png"),
    ):
        assert main(command.split()) == 2
        assert re.search(f"error: {name} .*(already|inside)", capsys.readouterr().err)
