"""What images and videos carry beside their pixels reaches the larger one, or is named as lost."""

import json
import struct
from pathlib import Path

import numpy as np
import pytest
from heif import box, photograph
from made import AUDIO_INPUT, VIDEO_INPUT, boxed, upscaled, write_with_ffmpeg
from PIL import ExifTags, Image
from PIL.PngImagePlugin import PngInfo

from oasis.data.video.source import describe_source

pytestmark = pytest.mark.slow
DATE, LOCATION = "2019:07:14 15:16:17", (46.0, 30.0, 0.0)


def exif() -> Image.Exif:
    """Return what a phone writes that is held upright, notes of its maker included."""
    result = Image.Exif()
    result[ExifTags.Base.Model], result[ExifTags.Base.Orientation] = "Phone 1", 6
    shot = {ExifTags.Base.DateTimeOriginal: DATE, ExifTags.Base.ExifImageWidth: 64, ExifTags.Base.MakerNote: b"notes"}
    result.get_ifd(ExifTags.IFD.Exif).update(shot)
    result.get_ifd(ExifTags.IFD.GPSInfo).update({ExifTags.GPS.GPSLatitudeRef: "N", ExifTags.GPS.GPSLatitude: LOCATION})
    stored = Image.Exif()
    stored.load(result.tobytes())  # as Pillow needs it for TIFF
    return stored


@pytest.mark.parametrize("suffix", ["jpg", "png", "webp", "avif", "heic", "tif"])
def test_a_photograph_keeps_its_date_and_place(tmp_path: Path, suffix: str) -> None:
    image = Image.effect_mandelbrot((64, 48), (-2, -1, 1, 1), 50).convert("RGB")
    if suffix in ("heic", "avif"):
        photograph(tmp_path / f"a.{suffix}", np.asarray(image), turned=box(b"irot", b"\3"), exif=exif().tobytes())
    else:
        image.save(tmp_path / f"a.{suffix}", exif=exif())
    with Image.open(upscaled(tmp_path / f"a.{suffix}", tmp_path / "o.png")) as larger:
        larger.load()
        result = larger.getexif()
        assert larger.size == (192, 256)
    assert result[ExifTags.Base.Model] == "Phone 1"
    assert result.get(ExifTags.Base.Orientation, 1) == 1  # its pixels are upright now
    assert result.get_ifd(ExifTags.IFD.GPSInfo)[ExifTags.GPS.GPSLatitude] == LOCATION
    shot = result.get_ifd(ExifTags.IFD.Exif)
    assert (shot[ExifTags.Base.DateTimeOriginal], shot[ExifTags.Base.MakerNote]) == (DATE, b"notes")
    assert shot[ExifTags.Base.ExifImageWidth] == 192


def test_prompts_stay_with_their_images_and_are_named_where_they_cannot(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    graph = json.dumps({"3": {"class_type": "KSampler", "inputs": {"text": "Leuchtturm, 灯台"}}}, ensure_ascii=False)
    (tmp_path / "drawn").mkdir()
    for number in range(2):
        text = PngInfo()
        text.add_text("parameters", f"a lighthouse\nSeed: {number}")
        text.add_itxt("workflow", graph)
        text.add_itxt("XML:com.adobe.xmp", '<x tiff:Orientation="6" dc:title="Dusk"/>')
        Image.new("RGB", (64, 48), (60 * number, 9, 0)).save(tmp_path / f"drawn/{number}.png", pnginfo=text)
    for number, path in enumerate(sorted(upscaled(tmp_path / "drawn", tmp_path / "all").glob("*.png"))):
        with Image.open(path) as larger:
            assert larger.text["parameters"] == f"a lighthouse\nSeed: {number}"
            assert larger.text["workflow"] == graph
            assert larger.info["xmp"] == b'<x tiff:Orientation="1" dc:title="Dusk"/>'
    assert "lost" not in capsys.readouterr().err
    upscaled(tmp_path / "drawn", tmp_path / "film.mp4")
    assert "XML:com.adobe.xmp, parameters, workflow of its frames: lost" in capsys.readouterr().err


@pytest.mark.parametrize("suffix", ["png", "jpg"])
def test_frames_of_a_dvd_stay_as_wide_as_they_were(tmp_path: Path, suffix: str) -> None:
    dvd = write_with_ffmpeg(tmp_path / "dvd.mpg", *VIDEO_INPUT, "-vf", "setdar=16/9", "-c:v", "mpeg2video")
    (tmp_path / "frames").mkdir()
    write_with_ffmpeg(tmp_path / f"frames/%d.{suffix}", "-i", str(dvd))
    for name in ("o.mkv", "o"):
        for source in (dvd, tmp_path / "frames"):
            larger = upscaled(source, tmp_path / f"{source.stem}-{name}")
            assert abs(describe_source(larger).pixel_aspect - 16 / 9) < 0.001


def spherical(path: Path, *encoder: str) -> Path:
    """Write a video whose image is a part of a sphere."""
    angles, bounds = bytes(12), struct.pack(">4I", 0, 0, 1 << 30, 1 << 30)
    parts = [
        box(b"svhd", b"\0", version=0),
        box(b"proj", box(b"prhd", angles, version=0), box(b"equi", bounds, version=0)),
    ]
    return boxed(write_with_ffmpeg(path, *VIDEO_INPUT, *encoder), b"sv3d", b"".join(parts))


@pytest.mark.parametrize("name", ["o.mp4", "o.mkv"])
def test_one_can_still_look_around_in_a_spherical_video(tmp_path: Path, name: str) -> None:
    video_file = spherical(tmp_path / "a.mp4", "-c:v", "libx265", "-tag:v", "hvc1", "-x265-params", "log-level=none")
    before = describe_source(video_file).projection
    assert struct.pack(">5I", 0, 0, 0, 1 << 30, 1 << 30) in before
    assert describe_source(upscaled(video_file, tmp_path / name)).projection == before


def test_what_mov_cannot_say_of_a_part_of_a_sphere_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    upscaled(spherical(tmp_path / "a.mp4"), tmp_path / "o.mov")
    assert "spherical video: lost" in capsys.readouterr().err


def test_what_a_folder_of_images_loses_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, *AUDIO_INPUT, "-metadata", "title=Our lake")
    assert len([*upscaled(video_file, tmp_path / "o").glob("*.png")]) == 10
    assert "audio aac, 48000 Hz, mono; title: lost, because" in capsys.readouterr().err
    upscaled(video_file, tmp_path / "silent", "--streams", "none")
    assert "lost" not in capsys.readouterr().err
