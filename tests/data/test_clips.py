"""What is taken of clips: the middle, the ground truth with it, and one clip as all of them."""

import functools
from fractions import Fraction
from pathlib import Path

import av
import pytest
import torch
from messages import raises_about
from PIL import Image

from oasis.data import builtin, clips
from oasis.data.clips import ClipSelection
from oasis.data.video import decoding, upright
from oasis.data.video.reading import read_clip
from oasis.data.video.source import count_frames
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS


@pytest.fixture
def frames():
    return torch.randint(0, 256, (2, 3, 8, 8), generator=torch.Generator().manual_seed(0), dtype=torch.uint8)


@pytest.fixture
def small(monkeypatch):
    """Render built-in clips small."""
    monkeypatch.setattr(builtin, "render_clip", functools.partial(builtin.render_clip, frames=5, height=48, width=64))


def test_builtin_clips_come_in_order_with_their_originals(small):
    loaded = clips.load_clips("builtin")
    clip = next(loaded)
    expected = builtin.render_clip(builtin.builtin_clip_names()[0])
    assert clip.name == expected.name
    assert (clip.lq.shape, clip.hr.shape) == ((5, 3, 12, 16), (5, 3, 48, 64))
    assert torch.equal(clip.hr[3, 1], torch.from_numpy(expected.hr[3, :, :, 1]))
    assert next(loaded).name == builtin.builtin_clip_names()[1]


def test_a_folder_may_be_called_like_the_built_in_clips(tmp_path, frames, small, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_clip(tmp_path / "builtin", frames, 25)
    with pytest.warns(UserWarning, match=r"built-in.*\./builtin"):
        assert next(clips.load_clips("builtin")).hr is not None
    assert [clip.name for clip in clips.load_clips("./builtin")] == ["builtin"]


def test_a_folder_of_clips_is_sorted(tmp_path, frames):
    for name in ("b.mkv", "a.mp4", "c"):
        write_clip(tmp_path / name, frames, 30)
    (tmp_path / "notes.md").write_text("not a clip")
    with pytest.warns(UserWarning, match=r"skipped.*notes\.md"):
        loaded = list(clips.load_clips(tmp_path))
    assert [clip.name for clip in loaded] == ["a", "b", "c"]
    assert [clip.fps for clip in loaded] == [Fraction(30), Fraction(30), FPS]
    assert all(clip.hr is None for clip in loaded)
    assert torch.equal(loaded[1].lq, frames)


@pytest.mark.parametrize("name", ["one.mkv", "pngs"])
def test_one_clip(tmp_path, frames, name):
    write_clip(tmp_path / name, frames, 30)
    (clip,) = clips.load_clips(str(tmp_path / name))
    assert clip.name == name.removesuffix(".mkv")
    assert torch.equal(clip.lq, frames)


@pytest.mark.parametrize("name", ["long.mkv", "long.mp4"])
def test_of_a_long_video_only_the_first_frames_are_read(tmp_path, monkeypatch, name):
    video_file = torch.arange(200, dtype=torch.uint8)[:, None, None, None].expand(-1, 3, 16, 16).contiguous()
    write_clip(tmp_path / name, video_file, 30)
    whole = next(clips.load_clips(tmp_path / name))
    decoded = []
    pixels_of = upright.frame_to_rgb
    monkeypatch.setattr(upright, "frame_to_rgb", lambda frame, top: decoded.append(frame) or pixels_of(frame, top))
    read_packets = decoding.read_packets
    packets = []
    monkeypatch.setattr(
        decoding,
        "read_packets",
        lambda *video_file: (packets.append(item) or item for item in read_packets(*video_file)),
    )
    clip = next(clips.load_clips(tmp_path / name, frames=3))
    assert torch.equal(clip.lq, whole.lq[:3]) and clip.fps == whole.fps == 30
    assert len(decoded) == 3 and len(packets) < 100  # the encoder may look 60 frames ahead, and the first is read twice


def test_of_very_many_images_some_tell_whether_they_are_one_clip(tmp_path, monkeypatch):
    for number in range(2500):
        (tmp_path / f"{number}.png").touch()
    opened = []
    monkeypatch.setattr(clips, "_size_and_is_photograph", lambda path: opened.append(path) or ((8, 8), False))
    assert clips.photographs_in_folder(tmp_path) == [] and len(opened) < 1000
    monkeypatch.setattr(clips, "_size_and_is_photograph", lambda path: ((8, 8 + int(path.stem) % 2 * 8), False))
    assert len(clips.photographs_in_folder(tmp_path)) == 2500


def test_what_is_not_there_is_named_at_once(tmp_path):
    with raises_about("nowhere builtin-train builtin-test", FileNotFoundError):
        clips.load_clips(tmp_path / "nowhere")
    (tmp_path / "notes.md").write_text("not a clip")
    with raises_about("clips videos notes.md"):
        clips.load_clips(tmp_path)


def held(root: Path, *names: str) -> Path:
    """Make videos and animations by their suffixes, and images, text and folders by theirs."""
    noise = [Image.effect_noise((32, 24), 50 + number).convert("RGB") for number in range(3)]
    for name in names:
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.suffix in (".png", ".jpg"):
            noise[0].save(path)
        elif path.suffix in (".gif", ".apng", ".webp"):
            noise[0].save(path, format=path.suffix[1:].replace("apng", "png"), save_all=True, append_images=noise[1:])
        elif path.suffix in (".txt", ".json", ".db", "") or path.name.startswith("."):
            path.write_text("words")
        else:
            kind = {".MTS": "mpegts", ".TS": "mpegts", ".mpg": "mpeg", ".wmv": "asf", ".film": "matroska"}
            with av.open(str(path), "w", format=kind.get(path.suffix, "mp4")) as container:
                stream = container.add_stream("mpeg2video" if path.suffix == ".mpg" else "mpeg4", rate=25)
                stream.width, stream.height, stream.pix_fmt = 32, 24, "yuv420p"
                for image in noise:
                    container.mux(stream.encode(av.VideoFrame.from_image(image)))
                container.mux(stream.encode(None))
    return root


@pytest.mark.parametrize(
    ("names", "expected", "left_out"),
    [
        (("holiday thumb 1.png", "holiday.mp4", "party.mp4"), ("holiday", "party"), "holiday thumb 1.png"),
        (("thumb 1.png", "thumb 2.png", "film.mp4"), ("film",), "thumb 1.png, thumb 2.png"),
        (("00001.MTS", "old.wmv", "disc.mpg", "a.TS", "odd.film"), ("00001", "a", "disc", "odd", "old"), ""),
        (("a.mp4", "a.MTS", "b/0.png", "b.mp4", "c.mp4"), ("a.MTS", "a.mp4", "b", "b.mp4", "c"), ""),
        (("tour.day.1.mp4", "v1.0/0.png", "v1.1/0.png"), ("tour.day.1", "v1.0", "v1.1"), ""),
        ((".DS_Store", "._a.mp4", "Thumbs.db", "@eaDir/a.mp4", ".trash/b.mp4", "a.mp4"), ("a",), ""),
        (("a.mp4", "a.mp4.json", "sub.txt", "empty/none.txt"), ("a",), "empty, sub.txt"),
        (("cat.gif", "cow.webp", "dog.apng", "film.mp4"), ("cat", "cow", "dog", "film"), ""),
        (("a/0.jpg", "a/1.jpg", "b/0.png", "teaser.png"), ("a", "b"), "teaser.png"),
        (("0.png", "1.png", "2.png", "masks/0.png", "masks/1.png"), (".",), "masks"),
        (("a/original/0.png", "b/original/0.png"), ("a", "b"), ""),
        (("a/out.mp4", "b/out.mp4"), ("a", "b"), ""),
        (("method/a/0.png", "method/b.mp4", "method/log.txt", "read me.txt"), ("a", "b"), "read me.txt, log.txt"),
        (("method/a/0.png", "method/b/0.png", "method/sheet.png", "teaser.png"), ("a", "b"), "teaser.png, sheet.png"),
        (("method/a/original/0.png", "method/b/original/0.png"), ("a", "b"), ""),
        (("one/a.mp4", "two/a.mp4", "two/b.mp4"), ("one/a", "two/a", "two/b"), ""),
        (
            ("special.mp4", "poster.jpg", "one/a.mp4", "two/disc/a.mp4"),
            ("one/a", "special", "two/disc/a"),
            "poster.jpg",
        ),
        (("poster.jpg", "one/a.mp4", "two/disc/b.mp4"), ("one/a", "two/disc/b"), "poster.jpg"),
        (("AVCHD/BDMV/STREAM/0.MTS", "AVCHD/BDMV/STREAM/1.MTS", "AVCHD/BDMV/CLIPINF/0.txt"), ("0", "1"), "CLIPINF"),
        (("M4/CLIP/C1.mp4", "M4/CLIP/C2.mp4", "M4/SUB/C1S03.mp4", "M4/THMBNL/C1T01.jpg"), ("C1", "C2"), "C1S03.mp4"),
        (("a.mov", "b.mov", "Proxy/a.mov", "Proxy/c.mov"), ("Proxy/c", "a", "b"), "a.mov"),
        (("0.png", "1.png", "masks/0.png", "masks/preview/a.mp4"), (".",), "masks"),
    ],
)
def test_clips_of_a_folder(tmp_path, recwarn, names, expected, left_out):
    clips_found = clips.find_clips(held(tmp_path, *names))
    assert tuple(clips_found) == tuple(tmp_path.name if name == "." else name for name in expected)
    assert all(count_frames(path) for path in clips_found.values())
    assert ", ".join(str(item.message).split(": ")[-1] for item in recwarn) == left_out


def test_links_are_followed_but_not_in_a_circle_and_those_to_nothing_fail_by_name(tmp_path):
    held(tmp_path, "all/one/0.png", "all/two/0.png", "elsewhere/three.mp4")
    (tmp_path / "all/back").symlink_to(tmp_path)
    (tmp_path / "all/self").symlink_to("self")
    (tmp_path / "all/more").symlink_to(tmp_path / "elsewhere")
    (tmp_path / "all/unmounted").symlink_to("/nowhere/city")
    result = clips.find_clips(tmp_path / "all")
    assert {name for name in result if "back" not in name} == {"more/three", "one", "self", "two", "unmounted"}
    assert {name for name in result if "back" in name} == {"back/elsewhere/three"}
    with raises_about("unmounted file", FileNotFoundError):
        read_clip(result["unmounted"])


def test_missing_frames_are_reported(tmp_path, recwarn):
    held(tmp_path, *(f"a/{number}_x4.png" for number in (1, 2, 4, 8)), "a/cover.png", "b/3.png")
    assert list(clips.find_clips(tmp_path)) == ["a", "b"]
    assert [str(item.message) for item in recwarn] == [
        f"{tmp_path}/a: frames are missing: 3, 5 to 7",
        f"{tmp_path}/a: skipped files that are not frames of the clip: cover.png",
    ]


def test_a_damaged_video_is_found_so_that_it_fails_by_its_name(tmp_path):
    held(tmp_path, "a.mp4", "b.MTS")
    (tmp_path / "a.mp4").write_bytes(b"")
    (tmp_path / "b.MTS").write_bytes(b"x" * 1000)
    assert list(clips.find_clips(tmp_path)) == ["a", "b"]


def test_a_large_folder_is_found_without_opening_its_images(tmp_path, monkeypatch):
    held(tmp_path, "clip/0.png")
    for number in range(1, 3000):
        (tmp_path / "clip" / f"{number}.png").hardlink_to(tmp_path / "clip" / "0.png")
    (tmp_path / "film.mp4").symlink_to("gone.mp4")

    def deny(path, *_, **__):
        raise AssertionError(f"{path} is opened")

    monkeypatch.setattr(av, "open", deny)
    assert list(clips.find_clips(tmp_path)) == ["clip", "film"]
    assert list(clips.find_clips(tmp_path / "clip")) == ["clip"]


def test_clips_in_folders_of_their_own_are_looked_at_once(tmp_path, monkeypatch):
    held(tmp_path, *(f"{number:02d}/ours/{frame}.png" for number in range(20) for frame in "012"))
    held(tmp_path, "07/notes.txt")
    recorded, find = [], clips.without_camera_previews
    monkeypatch.setattr(clips, "without_camera_previews", lambda paths: recorded.extend(paths) or find(paths))
    with pytest.warns(UserWarning, match="skipped.*notes.txt"):
        assert len(clips.find_clips(tmp_path)) == 20
    assert len(recorded) == 20 + 21  # to choose among them, and to say what is left out


def test_clips_are_called_as_rules_say():
    result = {name: Path(name) for name in ("a_x4", "b_x4", "tour")}
    assert list(clips.rename_clips(result, ["tour=calendar", "{clip}_x4"])) == ["a", "b", "calendar"]
    assert list(clips.rename_clips(result, ["{clip}_x4=00{clip}"])) == ["00a", "00b", "tour"]
    settings = {name: Path(name) for name in ("a_cfg=7", "b_cfg=7", "tour")}  # outputs often bear theirs
    assert list(clips.rename_clips(settings, ["{clip}_cfg=7"])) == ["a", "b", "tour"]
    assert list(clips.rename_clips(settings, ["a_cfg=7=calendar", "tour==1"])) == ["calendar", "b_cfg=7", "=1"]
    assert list(clips.rename_clips({"a/a": Path("a"), "b/a": Path("b")}, ["{clip}/{clip}"])) == ["a", "b/a"]
    with raises_about("a_x4 b_x4 'c'"):
        clips.rename_clips(result, ["{clip}_x4=c"])


@pytest.mark.slow
def test_the_ground_truth_is_cut_with_the_clip():
    (clip,) = clips.load_selected_clips("builtin-test", ClipSelection(frames=5, crop=(32, 48), clips=1))
    assert clip.hr is not None and clip.hr.shape == (5, 3, 128, 192) and clip.lq.shape == (5, 3, 32, 48)
    small = torch.nn.functional.avg_pool2d(clip.hr.float(), 4)
    apart = (small - clip.lq.float()).abs().mean()
    assert apart < 0.5 * (small - clip.lq.float().roll(8, dims=-1)).abs().mean()  # the same place, not another


def test_a_clip_is_cut_in_the_middle() -> None:
    frames = torch.arange(9 * 3 * 6 * 7).remainder(256).to(torch.uint8).view(9, 3, 6, 7)
    clip = clips.LoadedClip(name="a", lq=frames, hr=None, fps=Fraction(25))
    assert torch.equal(clips.crop_clip(clip, ClipSelection(frames=4, crop=(2, 3)), False).lq, frames[:4, :, 2:4, 2:5])
    assert torch.equal(clips.crop_clip(clip, ClipSelection(), False).lq, frames)


def test_one_clip_is_as_in_all_and_the_splits_share_none(small):
    selection = ClipSelection(frames=2, crop=(8, 8))
    every = clips.load_selected_clips("builtin-train", ClipSelection(frames=2, crop=(8, 8), clips=2))
    again = clips.load_selected_clip("builtin-train", selection, 1)
    assert again.name == every[1].name and torch.equal(again.lq, every[1].lq)
    assert not {clip.name for clip in every} & {
        clip.name for clip in clips.load_selected_clips("builtin-test", selection)
    }


def test_a_folder_of_clean_clips_is_the_ground_truth(tmp_path: Path) -> None:
    clean = torch.arange(4 * 3 * 64 * 96).reshape(4, 3, 64, 96).remainder(251).to(torch.uint8)
    (tmp_path / "lq").mkdir()
    (tmp_path / "gt").mkdir()
    for name in ("a", "b"):
        write_clip(tmp_path / "lq" / name, clean[:, :, ::4, ::4], 25)
    write_clip(tmp_path / "gt" / "a", clean, 25)
    selection = ClipSelection(frames=3, crop=(8, 8), truth=str(tmp_path / "gt"))
    clip = clips.load_selected_clip(str(tmp_path / "lq"), selection, 0)
    assert clip.hr is not None and torch.equal(clip.hr[:, :, ::4, ::4], clip.lq)
    with raises_about("gt clip 'b'"):
        clips.load_selected_clips(str(tmp_path / "lq"), selection)
    write_clip(tmp_path / "gt" / "b", clean[:, :, :60], 25)
    with pytest.raises(ValueError, match=r"3 frames of 96x60.* 96x64"):
        clips.load_selected_clips(str(tmp_path / "lq"), selection)
