"""What frames show is believed over what the head of a file, or a first look at it, says."""

import itertools
import struct
import zlib
from fractions import Fraction
from pathlib import Path

import av
import numpy as np
import pytest
from heif import photograph
from made import GREY, VIDEO_INPUT, encode, packets, upscaled, write_with_ffmpeg
from odd import ALPHA
from PIL import Image, ImageCms

from oasis.data.video.source import clip_info, count_frames, describe_source


def test_a_recording_of_a_browser_is_transparent_only_where_its_frames_are(tmp_path: Path) -> None:
    marked = ["-c:v", "libvpx", "-pix_fmt", "yuv420p", "-metadata:s:v", "alpha_mode=1"]
    assert count_frames(write_with_ffmpeg(tmp_path / "page.webm", *VIDEO_INPUT, *marked)) == 10
    blank = np.concatenate([ALPHA[:1] * 0, ALPHA[1:]])  # nothing is drawn yet
    canvas = encode(tmp_path / "canvas.webm", blank, codec="libvpx-vp9", pixels="yuva420p")
    assert len(describe_source(canvas).times) == 4
    blank[2, 20:, :, 3] = 0
    encode(canvas, blank, codec="libvpx-vp9", pixels="yuva420p")
    with pytest.raises(ValueError, match=r"canvas\.webm: frame 2: .*transparent"):
        describe_source(canvas)


@pytest.mark.slow
def test_an_image_may_lie_far_behind_the_first_audio(tmp_path: Path) -> None:
    slides = ["-f", "lavfi", "-i", "testsrc=size=64x48:rate=1/2:duration=60", "-f", "lavfi", "-i", "sine=duration=60"]
    path = write_with_ffmpeg(tmp_path / "lecture.mkv", *slides, "-c:v", "libx264", "-c:a", "aac")
    with av.open(str(path)) as container:
        assert container.streams.video[0].codec_context.format is None  # that is what the first look does not tell
    for info in (clip_info(path), describe_source(path)):
        assert (info.frames, info.fps, info.width, info.height) == (30, Fraction(1, 2), 64, 48)


@pytest.mark.parametrize(
    ("name", "fps", "options"),
    [
        ("pal.dv", Fraction(25), ["-s", "720x576", "-pix_fmt", "yuv420p"]),
        ("ntsc.dv", Fraction(30000, 1001), ["-s", "720x480", "-pix_fmt", "yuv411p", "-r", "30000/1001"]),
        ("moving.apng", Fraction(10), ["-r", "10"]),
        ("unstated.webm", Fraction(25), ["-c:v", "libvpx", "-default_mode", "passthrough"]),
    ],
)
def test_the_rate_is_that_of_the_frames(tmp_path: Path, name: str, fps: Fraction, options: list[str]) -> None:
    path = write_with_ffmpeg(tmp_path / name, *VIDEO_INPUT, *options)
    assert clip_info(path).fps == describe_source(path).fps == fps


def test_frames_of_a_moving_png_last_as_long_as_it_says(tmp_path: Path) -> None:
    images = [Image.fromarray(image) for image in GREY]
    images[0].save(tmp_path / "a.png", save_all=True, append_images=images[1:], duration=[30, 1000, 70, 500])
    info = describe_source(tmp_path / "a.png")
    assert [round(1000 * duration * info.time_base) for _, duration in info.times[:3]] == [30, 1000, 70]
    assert not info.constant_rate


def test_of_a_raw_photograph_no_small_copy_is_taken(tmp_path: Path) -> None:
    small = Image.new("RGB", (4, 3))
    small.save(tmp_path / "raw.nef", "TIFF", tiffinfo={254: 1})  # NewSubfileType: a smaller version of another image
    small.save(tmp_path / "canon.tif")
    content = (tmp_path / "canon.tif").read_bytes()
    offset = int.from_bytes(content[4:8], "little") + 4
    (tmp_path / "canon.cr2").write_bytes(content[:4] + offset.to_bytes(4, "little") + b"CR\2\0" + content[8:])
    small.save(tmp_path / "small.jpg")
    (tmp_path / "sigma.x3f").write_bytes(b"FOVb\0\0\3\0" + (tmp_path / "small.jpg").read_bytes())
    for name in ("raw.nef", "canon.cr2", "sigma.x3f"):
        with pytest.raises(ValueError, match=rf"{name}: .*camera raw"):
            describe_source(tmp_path / name)


def test_of_a_scan_that_begins_with_a_small_copy_the_large_image_is_taken(tmp_path: Path) -> None:
    small, large, copy = Image.new("RGB", (4, 3)), Image.new("RGB", (40, 30)), struct.pack("<HHII", 254, 4, 1, 1)
    small.save(tmp_path / "a.tif", save_all=True, append_images=[large], tiffinfo={254: 1})
    before, _, after = (tmp_path / "a.tif").read_bytes().rpartition(copy)  # the mark of the second page
    (tmp_path / "a.tif").write_bytes(before + struct.pack("<HHII", 254, 4, 1, 0) + after)
    info = describe_source(tmp_path / "a.tif")
    assert (info.width, info.height, info.notes) == (40, 30, ())


def test_a_photograph_may_have_a_video_behind_it(tmp_path: Path) -> None:
    image = np.random.default_rng(0).integers(0, 256, (64, 64, 3), dtype=np.uint8)
    Image.fromarray(image).save(tmp_path / "a.jpg", progressive=True, exif=b"Exif\0\0\xff\xd8 a thumbnail \xff\xd9")
    photo, video_file = (
        (tmp_path / "a.jpg").read_bytes(),
        encode(tmp_path / "a.mp4").read_bytes() + b"\xff\xd9 \xff\xda",
    )
    (tmp_path / "a.jpg").write_bytes(photo + video_file)
    assert count_frames(tmp_path / "a.jpg") == 1
    (tmp_path / "a.jpg").write_bytes(photo[:-100])
    with pytest.raises(ValueError, match=r"a\.jpg: .*MJPEG.*damaged"):
        count_frames(tmp_path / "a.jpg")


def test_a_checksum_of_all_that_follows_is_no_damage(tmp_path: Path) -> None:
    path = write_with_ffmpeg(tmp_path / "a.mkv", *VIDEO_INPUT, "-live", "1")
    head, segment, content = path.read_bytes().partition(b"\x18\x53\x80\x67\x01" + b"\xff" * 7)  # its length is unknown
    path.write_bytes(head + segment + b"\xbf\x84" + zlib.crc32(content).to_bytes(4, "little") + content)
    assert segment and count_frames(path) == 10


def test_a_profile_may_be_called_restricted(tmp_path: Path) -> None:
    profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    path = photograph(tmp_path / "a.heic", np.zeros((64, 64, 3), np.uint8), colour=b"rICC" + profile)
    assert describe_source(path).profile == profile


@pytest.mark.slow
def test_audio_that_pauses_while_the_image_goes_on_stays_beside_it(tmp_path: Path) -> None:
    video_file = ["-f", "lavfi", "-i", "testsrc=size=32x32:rate=2:duration=14", "-f", "lavfi", "-i", "sine=duration=14"]
    path = write_with_ffmpeg(tmp_path / "a.ts", *video_file, "-af", "aselect=not(between(t\\,1\\,13))", "-c:a", "aac")
    times = [time for time, _ in packets(upscaled(path, tmp_path / "o.mkv"), "audio")]
    assert max(after - before for before, after in itertools.pairwise(times)) > 11


@pytest.mark.slow
@pytest.mark.parametrize("audio", [True, False])
def test_an_image_that_pauses_is_no_new_clock(tmp_path: Path, audio: bool) -> None:
    pause = ["-vf", "select=not(between(t\\,1\\,19.9))", "-fps_mode", "vfr"]
    video_file = [
        "-f",
        "lavfi",
        "-i",
        "testsrc=size=64x64:rate=10:duration=21",
        "-f",
        "lavfi",
        "-i",
        "sine=duration=21",
    ]
    path = write_with_ffmpeg(tmp_path / "a.ts", *video_file, *pause, *(["-c:a", "aac"] if audio else ["-an"]))
    info = describe_source(path)
    longest = max(after - before for (before, _), (after, _) in itertools.pairwise(info.times)) * info.time_base
    assert longest > 18 and not info.notes
