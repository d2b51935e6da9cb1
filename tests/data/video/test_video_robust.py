import multiprocessing
import os
import struct
import weakref
import zlib
from fractions import Fraction
from pathlib import Path

import av
import numpy as np
import pytest
import torch
from av.stream import Disposition
from made import GREY, encode, noise
from odd import ALPHA
from PIL import Image

from oasis.data.video.colour import Colour
from oasis.data.video.reading import read_clip
from oasis.data.video.source import clip_info, count_frames, frame_arrays
from oasis.data.video.stills import encode_png_chunk as chunk
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import from_network


def png(path, samples, *, bits=8, kind=2, extra=b""):
    """Write rows of bytes or 16-bit samples as a PNG of any kind: 0 grey, 2 RGB, 3 palette, 4 grey + alpha, 6 RGBA."""
    height, width = samples.shape[:2]
    rows = samples.astype(">u2" if bits == 16 else np.uint8).reshape(height, -1)
    data = zlib.compress(b"".join(b"\0" + row.tobytes() for row in rows))
    width = width * 8 // bits if bits < 8 else width
    header = chunk(b"IHDR", struct.pack(">IIBBBBB", width, height, bits, kind, 0, 0, 0))
    path.write_bytes(b"\x89PNG\r\n\x1a\n" + header + extra + chunk(b"IDAT", data) + chunk(b"IEND", b""))


def only(path):
    (result,) = frame_arrays(path)
    return result


@pytest.mark.parametrize("name", ["a.mp4", "a.mkv", "a"])
def test_frames_that_were_passed_are_not_kept(tmp_path, name):
    write_clip(tmp_path / name, torch.zeros(30, 3, 16, 16, dtype=torch.uint8), 25)
    recorded = []
    for frame in frame_arrays(tmp_path / name):
        recorded.append(weakref.ref(frame))
        del frame
        assert sum(reference() is not None for reference in recorded) <= 2
    assert len(recorded) == 30


@pytest.mark.parametrize("suffix", [".mp4", ".mkv"])
def test_a_changing_rate_is_reported_and_frames_are_taken_by_number(tmp_path, suffix):
    path = encode(tmp_path / f"clip{suffix}", times=[0, 1, 5, 6])
    assert not clip_info(path).constant_rate
    assert [round(float(frame.mean()) / 40) for frame in frame_arrays(path)] == [0, 1, 2, 3]
    # 23.976 per second in whole milliseconds, as Matroska stores it, is constant.
    write_clip(tmp_path / "film.mkv", torch.zeros(9, 3, 16, 16, dtype=torch.uint8), Fraction(24000, 1001))
    assert clip_info(tmp_path / "film.mkv").constant_rate


def test_a_size_that_changes_inside_a_stream_is_refused(tmp_path):
    encode(tmp_path / "a.264", kind="h264")
    encode(tmp_path / "b.264", GREY[:, :32], kind="h264")
    (tmp_path / "both.264").write_bytes((tmp_path / "a.264").read_bytes() + (tmp_path / "b.264").read_bytes())
    with pytest.raises(ValueError, match=r"both\.264: .*64x48 yuv420p to 64x32 yuv420p at frame 4"):
        list(frame_arrays(tmp_path / "both.264"))


def test_of_several_videos_the_one_that_players_show_is_read(tmp_path):
    with av.open(str(tmp_path / "two.mkv"), "w") as container:
        for number in range(2):
            stream = container.add_stream("ffv1", rate=25)
            stream.height, stream.width, stream.pix_fmt = 16, 16 + number, "bgr0"
            stream.disposition = Disposition.default if number else 0
        container.start_encoding()
        for stream in container.streams.video:
            frame = av.VideoFrame(stream.width, 16, "bgr0")
            frame.pts, frame.time_base = 0, Fraction(1, 25)
            container.mux([*stream.encode(frame), *stream.encode(None)])
    assert [frame.shape for frame in frame_arrays(tmp_path / "two.mkv")] == [(16, 17, 3)]


def test_content_decides_not_the_name(tmp_path, monkeypatch):
    encode(tmp_path / "a.mp4")
    (tmp_path / "a.mp4").rename(tmp_path / "odd:name.mkv")
    monkeypatch.chdir(tmp_path)
    assert count_frames("odd:name.mkv") == 4
    Image.fromarray(GREY[1]).save(tmp_path / "picture.png")
    (tmp_path / "picture.png").rename(tmp_path / "100%03d*.mp4")
    assert [int(frame.max()) for frame in frame_arrays(tmp_path / "100%03d*.mp4")] == [40]
    # A playlist would make FFmpeg read other files.
    (tmp_path / "list.mp4").write_text(f"ffconcat version 1.0\nfile '{tmp_path}/odd:name.mkv'\n", encoding="utf-8")
    with pytest.raises(ValueError, match=r"list\.mp4: .*playlist"):
        count_frames(tmp_path / "list.mp4")


@pytest.mark.parametrize("ask", [clip_info, count_frames, read_clip, lambda path: next(frame_arrays(path))])
def test_what_cannot_be_read_is_reported(tmp_path, monkeypatch, ask):
    (tmp_path / "nothing.mkv").write_bytes(b"")
    with pytest.raises(ValueError, match=r"nothing\.mkv: .*empty"):
        ask(tmp_path / "nothing.mkv")
    with pytest.raises(FileNotFoundError, match=r"none\.mp4: no such file"):
        ask(tmp_path / "none.mp4")
    os.mkfifo(tmp_path / "pipe.mp4")
    with pytest.raises(ValueError, match=r"pipe\.mp4: neither"):
        ask(tmp_path / "pipe.mp4")
    encode(tmp_path / "locked.mp4")
    (tmp_path / "closed").mkdir()

    def deny(*_args, **_kwargs):
        raise PermissionError(13, "Permission denied")

    # For the superuser, who runs many tests, permissions do not count.
    monkeypatch.setattr(Path, "open", deny)
    monkeypatch.setattr(os, "listdir", deny)
    with pytest.raises(ValueError, match=r"locked\.mp4: .*Permission denied"):
        ask(tmp_path / "locked.mp4")
    with pytest.raises(ValueError, match=r"closed: .*Permission denied"):
        ask(tmp_path / "closed")


def test_a_folder_takes_any_images_of_one_kind(tmp_path):
    for name in ("Thumbs.db", ".DS_Store", "._0.png", "notes.txt"):
        (tmp_path / name).write_bytes(b"?")
    with pytest.raises(ValueError, match="no images"):
        count_frames(tmp_path)
    Image.fromarray(GREY[0]).save(tmp_path / "0.JPG")
    assert count_frames(tmp_path) == 1
    assert clip_info(tmp_path).decoder.startswith("mjpeg (PyAV")
    Image.fromarray(GREY[1]).save(tmp_path / "1.png")
    with pytest.raises(ValueError, match=r"0\.JPG and 1\.png .* numbered"):
        count_frames(tmp_path)
    (tmp_path / "0.JPG").rename(tmp_path / "0.png")
    assert [int(frame.max()) for frame in frame_arrays(tmp_path)] == [0, 40]  # a JPEG, whatever it is called
    (tmp_path / "0.png").unlink()
    (tmp_path / "0.PNG").symlink_to(tmp_path / "1.png")
    assert [int(frame.max()) for frame in frame_arrays(tmp_path)] == [40, 40]
    (tmp_path / "2.png").symlink_to(tmp_path / "gone.png")
    with pytest.raises(ValueError, match=r"2\.png: .*No such file"):
        count_frames(tmp_path)


@pytest.mark.parametrize("suffix", ["avif", "bmp", "jp2", "jpg", "png", "ppm", "tif", "webp"])
@pytest.mark.parametrize("share", [0.3, 0.9, 0.999])
def test_an_image_that_is_truncated_is_refused(tmp_path, suffix, share):
    noise = np.random.default_rng(0).integers(0, 256, (64, 64, 3), dtype=np.uint8)
    for number in range(2):
        Image.fromarray(noise).save(tmp_path / f"{number}.{suffix}")
    assert count_frames(tmp_path) == 2
    content = (tmp_path / f"1.{suffix}").read_bytes()
    (tmp_path / f"1.{suffix}").write_bytes(content[: int(share * len(content))])
    with pytest.raises(ValueError, match=rf"1\.{suffix}: .*truncated"):
        count_frames(tmp_path)


def test_a_webp_that_ends_inside_its_header_is_refused(tmp_path):
    (tmp_path / "0.webp").write_bytes(b"RIFF\0\0\0\0WEBPVP8X")
    with pytest.raises(ValueError, match=r"0\.webp: .*truncated"):
        count_frames(tmp_path)


@pytest.mark.parametrize(
    ("kind", "channels", "name"), [(0, 1, "gray16be"), (2, 3, "rgb48be"), (4, 2, "ya16be"), (6, 4, "rgba64be")]
)
def test_16_bits_are_rounded_to_8(tmp_path, kind, channels, name):
    samples = np.arange(65536).reshape(256, 256, 1) ^ (np.arange(channels) * 257)
    if kind >= 4:
        samples[..., -1] = 65535
    png(tmp_path / "0.png", samples, bits=16, kind=kind)
    assert clip_info(tmp_path).colour == Colour(pixels=name, matrix=None, full_range=True)
    expected = np.rint(samples[..., : 3 if channels > 2 else 1] / 257)
    assert np.array_equal(only(tmp_path), np.broadcast_to(expected, (256, 256, 3)))


@pytest.mark.parametrize("kind", ["1", "L", "P", "RGB", "RGBA", "LA"])
def test_images_of_8_bits_and_less_are_those_of_pillow(tmp_path, kind):
    noise = np.random.default_rng(0).integers(0, 256, (17, 33, 3), dtype=np.uint8)
    Image.fromarray(noise).convert(kind).save(tmp_path / "0.png")
    with Image.open(tmp_path / "0.png") as image:
        assert image.mode == kind
        assert np.array_equal(only(tmp_path), np.array(image.convert("RGB")))


CLEAR = np.full((4, 4, 4), 255) - np.eye(4)[3] * np.eye(4)[3][:, None, None]


@pytest.mark.parametrize(
    ("samples", "more"),
    [
        (CLEAR, {"kind": 6}),
        (CLEAR * 257, {"kind": 6, "bits": 16}),
        # A palette and one colour of RGB may be transparent too.
        (np.zeros((4, 4, 1)), {"kind": 3, "extra": chunk(b"PLTE", bytes(range(6))) + chunk(b"tRNS", b"\x07")}),
        (np.full((4, 4, 3), 9), {"extra": chunk(b"tRNS", b"\0\x09" * 3)}),
    ],
    ids=["one pixel", "16 bits", "palette", "colour"],
)
def test_transparent_pixels_are_refused(tmp_path, samples, more):
    png(tmp_path / "0.png", samples, **more)
    with pytest.raises(ValueError, match=r"frame 0: .*transparent"):
        only(tmp_path)


@pytest.mark.parametrize("pixels", ["bgra", "yuva420p", "gbrap10le"])
def test_alpha_in_a_video_is_dropped_if_opaque_and_refused_if_not(tmp_path, pixels):
    frames = ALPHA.copy()
    path = encode(tmp_path / "clip.mkv", frames, codec="ffv1", pixels=pixels)
    assert np.abs(np.stack(list(frame_arrays(path))).astype(int) - GREY).max() <= 1
    frames[2, 20:30, 20:30, 3] = 100
    encode(path, frames, codec="ffv1", pixels=pixels)
    with pytest.raises(ValueError, match=r"frame 2: .*transparent"):
        list(frame_arrays(path))


@pytest.mark.parametrize(
    ("name", "more", "offset", "message"),
    [
        # In the frames of a Matroska file, which has checksums whatever its codec.
        (
            "clip.mkv",
            {},
            lambda content: content.index(b"\x1f\x43\xb6\x75") + 200,
            r"bytes \d+ and \d+: .*checksum",
        ),
        # In the last frame of FFV1, which has them whatever its container.
        (
            "clip.avi",
            {"codec": "ffv1", "pixels": "bgr0"},
            lambda content: content.rindex(b"00dc", 0, content.rindex(b"idx1")) + 30,
            r"frame 3 .* checksum",
        ),
        # The second sample is shown last; after version, flags and a number come pairs: samples, how much later each is
        # shown.
        (
            "clip.mp4",
            {},
            lambda content: content.index(b"ctts") + 12 + 8 + 4,
            r"truncated: .* 0\.12 s",
        ),
    ],
)
def test_damage_that_ffmpeg_does_not_see_is_found(tmp_path, name, more, offset, message):
    path = encode(tmp_path / name, **more)
    assert count_frames(path) == 4
    content = bytearray(path.read_bytes())
    struct.pack_into(">I", content, offset(content), 9999)
    path.write_bytes(content)
    with pytest.raises(ValueError, match=rf"{name}: .*{message}"):
        count_frames(path)


@pytest.mark.parametrize("name", ["clip.mp4", "clip.mkv", "clip"])
def test_a_full_disk_is_named_and_leaves_nothing(tmp_path, name, file_size_limit):
    noise = torch.randint(0, 256, (6, 3, 128, 128), dtype=torch.uint8)
    with file_size_limit(20_000), pytest.raises(OSError, match=rf"File too large: .*{name}'"):
        write_clip(tmp_path / name, noise, 25)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("value", [float("nan"), float("inf")])
def test_a_network_that_overflows_makes_no_pixels(value):
    frames = torch.zeros(2, 3, 4, 4)
    frames[1, 2, 3, 3] = value
    with pytest.raises(ValueError, match="NaN or infinity"):
        from_network(frames)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_reads_rgb_video_after_its_parent(tmp_path):
    write_clip(path := tmp_path / "a.mkv", torch.zeros(2, 3, 256, 256, dtype=torch.uint8), 25)
    read_clip(path)
    child = multiprocessing.get_context("fork").Process(target=lambda: list(frame_arrays(path)))
    child.start()
    child.join(10)
    child.kill()
    assert child.exitcode == 0


def test_damage_in_av1_is_reported_at_its_frame(tmp_path):
    options = {"preset": "12", "svtav1-params": "pred-struct=1"}  # each packet is one frame
    whole = encode(tmp_path / "a.mp4", noise(12, 64, 64), codec="libsvtav1", options=options)
    with av.open(whole) as container:
        packet = list(container.demux(video=0))[6]
    content = bytearray(whole.read_bytes())
    content[packet.pos : packet.pos + packet.size] = b"\xff" * packet.size
    (tmp_path / "b.mp4").write_bytes(content)
    with pytest.raises(ValueError, match="at frame 6"):
        count_frames(tmp_path / "b.mp4")
