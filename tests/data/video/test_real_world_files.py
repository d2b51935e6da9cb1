"""People's own files by the command: recordings, phones, videos with all that they carry; made here by ffmpeg."""

import itertools
import os
import shutil
import struct
from fractions import Fraction
from pathlib import Path

import av
import pytest
from made import AUDIO_INPUT, VIDEO_INPUT, beside, boxed, packets, repacked, seconds, upscaled, write_with_ffmpeg
from PIL import Image

from oasis.cli import main
from oasis.data.video import source
from oasis.data.video.reading import read_clip
from oasis.data.video.source import clip_info, count_frames, describe_source, frame_arrays

pytestmark = pytest.mark.slow
DISPLAY = "G(13250,34500)B(7500,3000)R(34000,16000)WP(15635,16450)L(10000000,1)"


def tags(path: Path) -> dict[str, str]:
    with av.open(str(path)) as container:
        return {key.lower(): value for key, value in container.metadata.items()}


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("name", "options"), [("o.mp4", ["--codec", "h265"]), ("o.mp4", []), ("o.mkv", []), ("o.mov", [])]
)
def test_light_levels_of_hdr10_are_carried(tmp_path: Path, name: str, options: list[str]) -> None:
    pq = ["-vf", "setparams=colorspace=9:color_primaries=9:color_trc=16:range=tv,format=yuv420p10le", "-c:v", "libx265"]
    video_file = write_with_ffmpeg(
        tmp_path / "hdr.mp4", "-mastering_display", DISPLAY, "-content_light", "1000,400", *VIDEO_INPUT, *pq
    )
    for path in (video_file, upscaled(video_file, tmp_path / name, *options)):
        result = describe_source(path)
        assert (result.display, result.light, result.tags.transfer) == (DISPLAY, "1000,400", 16)


@pytest.mark.parametrize("name", ["o.mp4", "o.mov", "o.mkv"])
def test_place_date_and_words_of_a_phone_are_carried(tmp_path: Path, name: str, capsys: pytest.CaptureFixture) -> None:
    output = {
        "location": "+48.0000+011.0000/",
        "artist": "Someone",
        "comment": "first steps",
        "title": "Löwe\nand = more",
    }
    output["creation_time"] = "2019-07-14T10:11:12.000000Z"
    options = [word for key, value in output.items() for word in ("-metadata", f"{key}={value}")]
    phone = write_with_ffmpeg(tmp_path / "phone.mp4", *VIDEO_INPUT, *AUDIO_INPUT, *options)
    result = tags(upscaled(phone, tmp_path / name))
    assert {key: result.get(key) for key in output} == output
    assert "lost" not in capsys.readouterr().err


def test_what_a_container_cannot_say_is_named_at_the_end(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    phone = write_with_ffmpeg(
        tmp_path / "a.mkv", *VIDEO_INPUT, "-metadata", "SHUTTER=1/50", "-metadata:s:v", "stereo_mode=left_right"
    )
    upscaled(phone, tmp_path / "o.mp4")
    output = capsys.readouterr().err
    assert "o.mp4: SHUTTER: lost" in output
    assert "stereoscopic video: lost" in output


def test_fonts_covers_and_text_are_carried_or_named(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    (tmp_path / "font.ttf").write_bytes(b"a font" * 99)
    (tmp_path / "s.srt").write_text("1\n00:00:00,100 --> 00:00:09,000\nHello\n", encoding="utf-8")
    Image.new("RGB", (64, 64), "red").save(tmp_path / "cover.jpg")
    files = ["-attach", str(tmp_path / "font.ttf"), "-metadata:s:t:0", "mimetype=application/x-truetype-font"]
    files += ["-attach", str(tmp_path / "cover.jpg"), "-metadata:s:t:1", "mimetype=image/jpeg"]
    video_file = write_with_ffmpeg(
        tmp_path / "a.mkv", *VIDEO_INPUT, *AUDIO_INPUT, "-i", str(tmp_path / "s.srt"), *files
    )
    upscaled(video_file, tmp_path / "o.mkv")
    assert beside(tmp_path / "o.mkv") == beside(video_file)
    for path in (video_file, tmp_path / "o.mkv"):
        with av.open(str(path)) as container:
            assert container.streams.attachments[0].data == b"a font" * 99
            assert [len(bytes(next(container.demux(cover)))) > 99 for cover in container.streams.video[1:]] == [True]
    assert "lost" not in capsys.readouterr().err
    upscaled(video_file, tmp_path / "o.mp4")
    assert [kind for kind, _ in beside(tmp_path / "o.mp4")] == ["audio", "subtitle"]
    output = capsys.readouterr().err
    assert "attachment font.ttf: lost" in output
    assert "subtitle ass: converted to mov_text" in output
    upscaled(tmp_path / "o.mp4", tmp_path / "p.mkv", "--streams", "subtitle")
    assert beside(tmp_path / "p.mkv") == [("subtitle", "ass")]


def test_a_timecode_is_carried(tmp_path: Path) -> None:
    before = write_with_ffmpeg(tmp_path / "a.mov", *VIDEO_INPUT, "-timecode", "01:02:03:04")
    with av.open(str(upscaled(before, tmp_path / "o.mov"))) as container:
        assert container.streams.video[0].metadata["timecode"] == "01:02:03:04"
    assert tags(upscaled(before, tmp_path / "o.mkv"))["timecode"] == "01:02:03:04"


def test_a_recording_begins_with_its_first_whole_frame(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    groups = ["-c:v", "libx264", "-x264-params", "keyint=5:bframes=2:scenecut=0:repeat-headers=1"]
    whole = write_with_ffmpeg(tmp_path / "whole.ts", *VIDEO_INPUT, *AUDIO_INPUT, *groups, "-c:a", "mp2")
    content = whole.read_bytes()
    with av.open(str(whole)) as container:
        second = [packet.pos for packet in container.demux(video=0) if packet.size][1]
    (tmp_path / "cut.ts").write_bytes(content[second // 188 * 188 :])
    upscaled(tmp_path / "cut.ts", tmp_path / "o.mkv")
    assert "first keyframe" in capsys.readouterr().err
    frames = [*source.upright_frames(whole)]
    result = [*source.upright_frames(tmp_path / "cut.ts")]
    assert len(result) == 5 and all((a == b).all() for a, b in zip(result, frames[5:], strict=True))
    # Audio and image lie as they did.
    apart = [
        packets(path, "video")[-1][0] - packets(path, "audio")[-1][0]
        for path in (tmp_path / "cut.ts", tmp_path / "o.mkv")
    ]
    assert abs(apart[0] - apart[1]) < Fraction(1, 25)


def test_a_clock_that_starts_anew_is_joined(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    part = write_with_ffmpeg(tmp_path / "a.ts", *VIDEO_INPUT, *AUDIO_INPUT, "-c:a", "aac").read_bytes()
    (tmp_path / "b.ts").write_bytes(part * 3)
    out = upscaled(tmp_path / "b.ts", tmp_path / "o.mp4")
    assert "timestamps restart" in capsys.readouterr().err
    times = seconds(out)
    assert [after - before for before, after in itertools.pairwise(times)] == [Fraction(1, 25)] * 29
    audio = packets(out, "audio")
    assert abs(audio[-1][0] - times[-1]) < Fraction(1, 10)


def test_a_frame_before_empty_ones_stays(tmp_path: Path) -> None:
    gap = ["-vf", "select=not(between(n\\,3\\,4))", "-fps_mode", "vfr", "-c:v", "mpeg4"]
    write_with_ffmpeg(tmp_path / "a.avi", *VIDEO_INPUT, *gap)
    assert [25 * time for time in seconds(upscaled(tmp_path / "a.avi", tmp_path / "o.mp4"))] == [0, 1, 2, 5, 6, 7, 8, 9]


def test_all_streams_end_with_the_last_frame(tmp_path: Path) -> None:
    (tmp_path / "s.srt").write_text("1\n00:00:00,040 --> 00:00:09,000\nHello\n", encoding="utf-8")
    chapters = (
        ";FFMETADATA1\n[CHAPTER]\nTIMEBASE=1/1000\nSTART=0\nEND=100\n[CHAPTER]\nTIMEBASE=1/1000\nSTART=300\nEND=400\n"
    )
    (tmp_path / "c.txt").write_text(chapters, encoding="utf-8")
    video_file = write_with_ffmpeg(
        tmp_path / "a.mkv", *VIDEO_INPUT, *AUDIO_INPUT, "-i", str(tmp_path / "s.srt"), "-i", str(tmp_path / "c.txt")
    )
    for name in ("o.mkv", "o.mp4"):
        with av.open(str(upscaled(video_file, tmp_path / name, "--frames", "5"))) as container:
            assert len(container.chapters()) == 1
            for stream in (container.streams.audio[0], container.streams.subtitles[0]):
                container.seek(0)
                ends = [
                    (packet.pts + packet.duration) * packet.time_base
                    for packet in container.demux(stream)
                    if packet.size
                ]
                assert Fraction(1, 5) <= max(ends) < Fraction(1, 5) + Fraction(1, 25)
    assert len(packets(upscaled(video_file, tmp_path / "p.mkv"), "audio")) == len(packets(video_file, "audio"))


def test_dolby_vision_without_known_colours_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, "-c:v", "libx265", "-tag:v", "hvc1")
    boxed(
        video_file, b"dvcC", struct.pack(">BBHB19x", 1, 0, 5 << 9 | 1 << 3 | 1, 0)
    )  # profile 5, level 1, a base layer for nothing else
    assert main(["upscale", str(video_file), str(tmp_path / "o.mp4"), "--model", "bicubic"]) == 2
    assert "Dolby Vision profile 5" in capsys.readouterr().err


def test_images_with_exif_are_read(tmp_path: Path) -> None:
    (tmp_path / "png").mkdir()
    exif = Image.Exif()
    exif[0x131] = "An editor"
    for number in range(3):
        image = Image.new("RGB", (64, 48), (60 * number, 0, 0))
        image.save(tmp_path / f"png/{number}.png", exif=exif)
        image.save(tmp_path / f"{number}.jpg", exif=exif)
    assert len(seconds(upscaled(tmp_path / "png", tmp_path / "o.mkv"))) == 3
    lapse = write_with_ffmpeg(tmp_path / "lapse.mov", "-i", str(tmp_path / "%d.jpg"), "-c", "copy")
    assert len(seconds(upscaled(lapse, tmp_path / "o.mp4"))) == 3 == count_frames(lapse)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("suffix", ["png", "jpg", "tif", "webp"])
def test_the_colours_of_images_are_carried_or_named(tmp_path: Path, suffix: str, capsys: pytest.CaptureFixture) -> None:
    profile = bytes(16) + b"RGB " + bytes(108)
    for number in range(2):
        Image.new("RGB", (64, 48), (60 * number, 9, 0)).save(tmp_path / f"{number}.{suffix}", icc_profile=profile)
    images = [upscaled(tmp_path / f"0.{suffix}", tmp_path / "one.png")]
    images += sorted(upscaled(tmp_path, tmp_path / "all").glob("*.png"))
    assert len(images) == 3
    for path in images:
        with Image.open(path) as image:
            image.load()  # which checks the checksums
            assert (image.size, image.info["icc_profile"]) == ((256, 192), profile)
    assert "lost" not in capsys.readouterr().err
    upscaled(tmp_path / f"0.{suffix}", tmp_path / "film.mp4")
    assert "film.mp4: the colour profile (ICC): lost" in capsys.readouterr().err


def test_a_moving_png_with_a_profile_is_read(tmp_path: Path) -> None:
    first, *others = (Image.new("RGB", (64, 48), (60 * number, 9, 0)) for number in range(3))
    first.save(tmp_path / "a.png", save_all=True, append_images=others, icc_profile=bytes(16) + b"GRAY" + bytes(108))
    assert count_frames(tmp_path / "a.png") == 3
    assert main(["upscale", str(tmp_path / "a.png"), "--model", "bicubic"]) == 0
    assert len(seconds(tmp_path / "a-x4.mp4")) == 3


def test_an_image_becomes_an_image_and_raw_samples_are_told_what_they_lack(
    tmp_path: Path, capsys: pytest.CaptureFixture
) -> None:
    Image.new("1", (64, 48), 1).save(tmp_path / "a.png")
    assert main(["upscale", str(tmp_path / "a.png"), "--model", "bicubic"]) == 0
    with Image.open(tmp_path / "a-x4.png") as image:
        assert image.size == (256, 192) and image.getpixel((9, 9)) == (255, 255, 255)
    (tmp_path / "a.yuv").write_bytes(bytes(64 * 48 * 3))
    assert main(["upscale", str(tmp_path / "a.yuv"), str(tmp_path / "o.mp4"), "--model", "bicubic"]) == 2
    assert "a.yuv: raw YUV" in capsys.readouterr().err


def test_turned_images_are_upscaled_upright_and_not_scored(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    exif = Image.Exif()
    exif[0x112] = 6  # a phone held upright
    for name in ("turned", "upright"):
        (tmp_path / name).mkdir()
        for number in range(2):
            image = Image.effect_mandelbrot((64, 48), (-2, -1, 1 + number, 1), 50).convert("RGB")
            if name == "turned":
                image.save(tmp_path / name / f"{number}.png", exif=exif)
            else:
                image.transpose(Image.Transpose.ROTATE_270).save(tmp_path / name / f"{number}.png")
        upscaled(tmp_path / name, tmp_path / f"{name}-x4")
    for number in range(2):
        turned, upright = (tmp_path / f"{name}-x4/{number:08}.png" for name in ("turned", "upright"))
        assert turned.read_bytes() == upright.read_bytes()
    with pytest.raises(ValueError, match=r"turned: .*rotation"):
        read_clip(tmp_path / "turned")


@pytest.mark.parametrize(("name", "codec"), [("a.264", "libx264"), ("a.hevc", "libx265")])
def test_a_raw_stream_has_the_rate_that_it_says(tmp_path: Path, name: str, codec: str) -> None:
    video_file = write_with_ffmpeg(
        tmp_path / name, "-f", "lavfi", "-i", "testsrc=size=64x64:rate=30:duration=0.4", "-c:v", codec
    )
    assert clip_info(video_file, fps=Fraction(50)).fps == 30
    if codec == "libx265":
        silent = write_with_ffmpeg(
            tmp_path / "b.hevc", "-i", str(video_file), "-c:v", codec, "-x265-params", "vui-timing-info=0"
        )
        assert clip_info(silent, fps=Fraction(50)).fps == 50


def test_names_are_taken_as_they_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_with_ffmpeg(tmp_path / "x.mp4", *VIDEO_INPUT, *AUDIO_INPUT)
    for name in ("-x", "two\nlines", "a:b", 'it\'s "said"', "100%03d"):
        shutil.copy("x.mp4", f"{name}.mp4")
        assert main(["upscale", "--model", "bicubic", "--", f"{name}.mp4", f"{name} large.MP4"]) == 0
        with av.open(f"file:{name} large.MP4") as container:
            assert container.format.name.startswith("mov")
    upscaled(Path("x.mp4"), Path("%03d"))
    assert len(list(Path("%03d").glob("*.png"))) == 10
    Path("there").mkdir()
    Path("link.mkv").symlink_to("there/real.mkv")
    upscaled(Path("x.mp4"), Path("link.mkv"))
    assert Path("link.mkv").is_symlink() and len(seconds(Path("there/real.mkv"))) == 10


def test_what_cannot_end_well_is_refused_before_the_first_frame(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture
) -> None:
    video_file = write_with_ffmpeg(tmp_path / "x.mp4", *VIDEO_INPUT)
    monkeypatch.setattr("oasis.upscaling.job.FinishedSegments.add", None)
    long = "x" * (os.pathconf(tmp_path, "PC_NAME_MAX") - 4) + ".mkv"
    assert main(["upscale", str(video_file), str(tmp_path / long), "--model", "bicubic"]) == 2
    assert "255 bytes" in capsys.readouterr().err
    monkeypatch.setattr(shutil, "disk_usage", lambda path: shutil._ntuple_diskusage(10**6, 10**6, 1000))
    for name in ("o.mkv", "o.mp4", "o"):
        assert main(["upscale", str(video_file), str(tmp_path / name), "--model", "bicubic"]) == 2
        assert f"{name}: the output needs" in capsys.readouterr().err
    assert sorted(path.name for path in tmp_path.iterdir()) == ["x.mp4"]


def test_a_recording_that_a_crash_ended_is_upscaled_as_far_as_it_goes(
    tmp_path: Path, capsys: pytest.CaptureFixture
) -> None:
    content = write_with_ffmpeg(tmp_path / "whole.mkv", *VIDEO_INPUT, "-c:v", "mjpeg").read_bytes()
    (tmp_path / "a.mkv").write_bytes(content[: content.index(b"Lavc", len(content) // 2)])
    upscaled(tmp_path / "a.mkv", tmp_path / "o.mp4")
    result = len(seconds(tmp_path / "o.mp4"))
    assert 4 <= result < 10 and "a.mkv: truncated" in capsys.readouterr().err


def test_audio_that_begins_later_than_the_image_stays_there(tmp_path: Path) -> None:
    late = write_with_ffmpeg(tmp_path / "a.mkv", *VIDEO_INPUT, "-itsoffset", "0.3", *AUDIO_INPUT, "-c:a", "mp2")
    for name in ("o.mp4", "o.mkv"):
        assert abs(packets(upscaled(late, tmp_path / name), "audio")[0][0] - packets(late, "audio")[0][0]) <= Fraction(
            1, 1000
        )


def test_old_videos_with_two_frames_in_a_packet_are_whole(tmp_path: Path) -> None:
    def close_gap(number: int, packet: av.Packet) -> None:  # that the encoder left at the start
        packet.pts = packet.dts = number

    video_file = write_with_ffmpeg(tmp_path / "a.avi", *VIDEO_INPUT, "-c:v", "libxvid", "-bf", "2")
    out = upscaled(repacked(video_file, tmp_path / "b.avi", close_gap), tmp_path / "o.mp4")
    assert [25 * time for time in seconds(out)] == list(range(8))


def test_a_second_video_is_carried(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    camera = write_with_ffmpeg(
        tmp_path / "a.mp4", *VIDEO_INPUT, *VIDEO_INPUT, *AUDIO_INPUT, "-map", "0", "-map", "1", "-map", "2"
    )
    for name in ("o.mp4", "o.mkv"):
        with av.open(str(upscaled(camera, tmp_path / name))) as container:
            assert [video.width for video in container.streams.video] == [256, 64]
        assert describe_source(tmp_path / name).width == 256
        assert "stream 1: video h264: a second" in capsys.readouterr().err


def test_a_tiff_may_say_more_than_its_pixels(tmp_path: Path) -> None:
    for number in range(2):
        Image.new("RGB", (64, 48), (60 * number, 0, 0)).save(tmp_path / f"{number}.tif", dpi=(300, 300))
    assert [int(frame.max()) for frame in frame_arrays(tmp_path)] == [0, 60]


def test_damage_in_a_recording_costs_no_more_than_its_frame(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    groups = ["-c:v", "libx264", "-x264-params", "keyint=5:bframes=0:scenecut=0:repeat-headers=1"]
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, *groups)
    with av.open(str(video_file)) as container:
        hit = [packet for packet in container.demux(video=0) if packet.size][2]
    content = bytearray(video_file.read_bytes())
    content[hit.pos + 4 : hit.pos + hit.size] = bytes(hit.size - 4)
    video_file.write_bytes(content)
    assert [25 * time for time in seconds(upscaled(video_file, tmp_path / "o.mp4"))] == [0, 1, 3, 4, 5, 6, 7, 8, 9]
    assert "a.mp4: damaged or truncated at frame 2 (" in capsys.readouterr().err


def captioned(path: Path) -> Path:
    """Write 2.6 s of video in which the word "Hello" is shown from 0.48 to 2.4 s, as television says it (CEA-608)."""
    output = {7: (0x14, 0x70), 9: b"He", 10: b"ll", 11: b"o\0", 5: (0x14, 0x20), 12: (0x14, 0x2F), 60: (0x14, 0x2C)}
    write_with_ffmpeg(
        path.with_suffix(".264"), *VIDEO_INPUT[:-1], "color=duration=2.6:size=64x64", "-c:v", "libx264", "-bf", "0"
    )
    start, *units = path.with_suffix(".264").read_bytes().split(b"\0\0\1")
    frame = 0
    for number, unit in enumerate(units):
        if unit[0] & 31 in (1, 5) and unit[1] & 128:  # the first slice of an image
            pair = bytes(byte | 128 * (byte.bit_count() % 2 == 0) for byte in output.get(frame, b"\0\0"))
            text = b"\xb5\0\x31GA94\3\x41\xff\xfc" + pair + b"\xff"
            units[number] = bytes([6, 4, len(text)]) + text + b"\x80\0\0\1" + unit
            frame += 1
    path.with_suffix(".264").write_bytes(b"\0\0\1".join([start, *units]))
    return write_with_ffmpeg(
        path, "-r", "25", "-i", str(path.with_suffix(".264")), *AUDIO_INPUT, "-c:v", "copy", "-output_ts_offset", "100"
    )


@pytest.mark.parametrize(("name", "after"), [("a.mp4", "o.mkv"), ("a.ts", "o.mp4")])
def test_captions_of_television_become_subtitles(
    tmp_path: Path, name: str, after: str, capsys: pytest.CaptureFixture
) -> None:
    video_file = captioned(tmp_path / name)
    out = upscaled(video_file, tmp_path / after)
    assert "closed captions: converted" in capsys.readouterr().err
    with av.open(str(out)) as container:
        lines = [packet for packet in container.demux(subtitles=0) if b"Hello" in bytes(packet)]
        assert len(lines) == 1 and lines[0].pts is not None
        start = lines[0].pts * lines[0].time_base - seconds(out)[0]
        assert abs(start - Fraction(12, 25)) < Fraction(1, 25)
    assert len(beside(upscaled(video_file, tmp_path / f"none-{after}", "--streams", "audio", "--frames", "5"))) == 1
