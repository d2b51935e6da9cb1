import dataclasses
from fractions import Fraction

import pytest
from av.video.reformatter import Colorspace
from made import encode, plain

from oasis.data.video.colour import Colour
from oasis.data.video.source import Tags, describe_source
from oasis.data.video.target import choose_target


@pytest.mark.parametrize(
    ("name", "bits", "more", "codec", "pixels"),
    [
        ("o.mp4", 8, {}, "libx264", "yuv420p"),
        ("o.mp4", 10, {}, "libx264", "yuv420p10le"),
        ("o.mp4", 9, {}, "libx264", "yuv420p10le"),
        ("o.mp4", 8, {"codec": "h265"}, "libx265", "yuv420p"),
        ("o.mp4", 12, {"codec": "h265"}, "libx265", "yuv420p12le"),
        ("o.mp4", 8, {"lossless": True}, "libx264rgb", "rgb24"),
        ("o.mp4", 10, {"lossless": True, "codec": "h265"}, "libx265", "gbrp10le"),
        ("o.mkv", 8, {}, "ffv1", "bgr0"),
        ("o.mkv", 10, {}, "ffv1", "gbrp10le"),
        ("o.mkv", 14, {"lossless": True}, "ffv1", "gbrp16le"),
        ("o.mkv", 8, {"codec": "h264"}, "libx264", "yuv420p"),
        ("o.mov", 8, {}, "prores_ks", "yuv422p10le"),
        ("o.mov", 8, {"codec": "h264"}, "libx264", "yuv420p"),
        ("o.mov", 8, {"lossless": True}, "libx264rgb", "rgb24"),
        ("o", 8, {}, "png", "rgb24"),
        ("o", 10, {}, "png", "rgb48be"),
    ],
)
def test_a_container_and_a_depth_choose_codec_and_pixel_format(tmp_path, name, bits, more, codec, pixels):
    result = choose_target(tmp_path / name, plain(tmp_path, 16, 18, bits=bits), scale=4, **more)
    assert (result.codec, result.pixels, result.height, result.width) == (codec, pixels, 64, 72)
    assert result.bits >= bits
    assert result.crf == (18 if codec in ("libx264", "libx265") and not result.lossless else None)
    assert result.lossless == (codec in ("ffv1", "png", "libx264rgb") or "lossless" in more)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("height", "width"), [(17, 18), (16, 17), (17, 17)])
def test_odd_sides_keep_their_chroma(tmp_path, height, width):
    info = plain(tmp_path, height, width)
    assert choose_target(tmp_path / "o.mp4", info, scale=1).pixels == "yuv444p"
    assert choose_target(tmp_path / "o.mov", info, scale=1).pixels == ("yuv444p10le" if width % 2 else "yuv422p10le")


@pytest.mark.parametrize(
    ("name", "bits", "more", "message"),
    [
        ("o.avi", 8, {}, r"'\.avi'.* \.mp4, \.mkv, \.mov"),
        ("o.mp4", 8, {"codec": "ffv1"}, r"'ffv1'.* h264, h265"),
        ("o.mov", 8, {"codec": "prores", "lossless": True}, r"prores .*lossless"),
        ("o.mov", 8, {"crf": 12}, r"crf 12 .* prores"),
        ("o.mkv", 8, {"crf": 12}, r"crf 12 .* lossless ffv1"),
        ("o.mp4", 8, {"crf": 12, "lossless": True}, r"crf 12 .* lossless h264"),
        ("o.mp4", 8, {"crf": 52}, r"crf is 52.* 51"),
        (
            "o.mp4",
            10,
            {"lossless": True},
            r"h264 .* 8 bits.* 10 bits.* ffv1",
        ),
        ("o.mp4", 8, {"scale": 2000}, r"libx264 .* 36000x32000 .* yuv420p"),
    ],
)
def test_what_cannot_be_written_is_refused_in_a_sentence(tmp_path, name, bits, more, message):
    with pytest.raises(ValueError, match=message) as refusal:
        choose_target(tmp_path / name, plain(tmp_path, 16, 18, bits=bits), **{"scale": 4, **more})
    assert str(refusal.value).startswith(f"{tmp_path / name}: ")
    assert "\n" not in str(refusal.value)


def test_depth_that_a_lossy_codec_lacks_is_rounded_and_that_is_reported(tmp_path):
    result = choose_target(tmp_path / "o.mp4", plain(tmp_path, 16, 18, bits=16), scale=4)
    assert result.bits == 10 and len(result.notes) == 1 and "16 bits" in result.notes[0]


def test_an_encoder_knows_its_smallest_size(tmp_path):
    assert choose_target(tmp_path / "o.mp4", plain(tmp_path, 16, 18), scale=1, codec="h265").codec == "libx265"
    with pytest.raises(ValueError, match=r"o\.mp4: libx265 .* 18x15 .* yuv444p"):
        choose_target(tmp_path / "o.mp4", plain(tmp_path, 15, 18), scale=1, codec="h265")


def test_streams_that_do_not_fit_are_converted_and_that_is_known_before_the_run(tmp_path):
    info = describe_source(encode(tmp_path / "in.mkv", audio="flac"))
    result = choose_target(tmp_path / "o.mov", info, scale=1)
    assert result.carried == ((1, "alac"),)
    audio = "stream 1: audio flac, 48000 Hz, mono, fin"
    assert len(result.notes) == 1 and result.notes[0].startswith(f"{audio}: converted to alac")
    assert choose_target(tmp_path / "o.mov", info, scale=1, streams="none").carried == ()
    assert choose_target(tmp_path / "o.mp4", info, scale=1, streams="audio").carried == ((1, "copy"),)
    with pytest.raises(ValueError, match=rf"in\.mkv: .*'2'.* {audio}"):
        choose_target(tmp_path / "o.mp4", info, scale=1, streams="audio,2")


def test_tags_are_kept_or_bt709(tmp_path):
    untagged = plain(tmp_path, 16, 18)
    assert choose_target(tmp_path / "o.mp4", untagged, scale=1).tags == Tags(1, 1, 1, 1)
    assert choose_target(tmp_path / "o.mkv", untagged, scale=1).tags == Tags(0, 2, 2, 2)
    assert choose_target(tmp_path / "o", untagged, scale=1).tags == Tags(2, 2, 2, 0)
    yuv = Colour(pixels="yuv420p10le", matrix=Colorspace.BT2020, full_range=False)
    pq = dataclasses.replace(untagged, tags=Tags(9, 9, 16, 1), colour=yuv, bits=10, fps=Fraction(50))
    for name in ("o.mp4", "o.mov"):
        assert choose_target(tmp_path / name, pq, scale=1).tags == Tags(9, 9, 16, 1)
    assert choose_target(tmp_path / "o.mkv", pq, scale=1).tags == Tags(0, 9, 16, 2)
    full = dataclasses.replace(pq, tags=Tags(5, 2, 2, 2), colour=dataclasses.replace(yuv, full_range=True))
    assert choose_target(tmp_path / "o.mp4", full, scale=1).tags == Tags(5, 2, 2, 2)
    assert choose_target(tmp_path / "o.mov", full, scale=1).tags.range == 1  # ProRes has no other
    unsaid = dataclasses.replace(pq, tags=Tags(2, 9, 2, 0))
    assert choose_target(tmp_path / "o.mp4", unsaid, scale=1).tags == Tags(1, 9, 1, 1)
