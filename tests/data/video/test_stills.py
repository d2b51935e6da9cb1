"""Images as phones, scanners and editors store them: the image that viewers show, or one clear refusal."""

import struct
from pathlib import Path

import numpy as np
import pytest
from heif import box, photograph
from made import plain
from PIL import Image, ImageCms

from oasis.data.video import source, stills
from oasis.data.video.source import Tags, describe_source
from oasis.data.video.target import choose_target, write_segment


def scene(height: int, width: int) -> np.ndarray:
    """Return an image that is other when turned, mirrored, cut or taken by another matrix."""
    down, right = np.mgrid[0:height, 0:width]
    colours = [40 + right * 180 // width, 40 + down * 180 // height, 220 - (right + down) * 180 // (height + width)]
    return np.stack(colours, -1).astype(np.uint8)


def shown(path: Path) -> np.ndarray:
    """Return the only frame of an image in 8 bits."""
    (frame,) = source.upright_frames(path)
    return frame if frame.dtype == np.uint8 else (frame // 257).astype(np.uint8)


def apart(result: np.ndarray, expected: np.ndarray) -> float:
    assert result.shape == expected.shape
    return float(np.abs(result.astype(int) - expected).mean())


@pytest.mark.parametrize(
    ("name", "size", "more", "turned"),
    [
        ("a.HEIC", (96, 128), {}, lambda pixels: pixels),
        ("a.avif", (96, 128), {}, lambda pixels: pixels),
        ("odd.heic", (95, 101), {}, lambda pixels: pixels),
        ("one.heic", (48, 40), {}, lambda pixels: pixels),
        ("deep.heic", (96, 128), {"pixels": "yuv420p10le"}, lambda pixels: pixels),
        ("left.heic", (96, 128), {"turned": box(b"irot", b"\1")}, np.rot90),
        ("mirror.avif", (96, 128), {"turned": box(b"imir", b"\1")}, np.fliplr),
        ("flip.heic", (96, 128), {"turned": box(b"imir", b"\0")}, np.flipud),
        ("untagged.avif", (720, 64), {"colour": b""}, lambda pixels: pixels),
    ],
)
def test_a_photograph_in_tiles_is_shown_whole(tmp_path: Path, name, size, more, turned) -> None:
    path = photograph(tmp_path / name, scene(*size), **more)
    info = describe_source(path)
    assert (info.frames, info.bits, stills.is_still_image(path)) == (1, 16 if "deep" in name else 8, True)
    assert apart(shown(path), turned(scene(*size))) < 2


def test_a_photograph_keeps_its_profile_or_codes_of_colour(tmp_path: Path) -> None:
    profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    assert describe_source(photograph(tmp_path / "a.heic", scene(64, 64), colour=b"prof" + profile)).profile == profile
    codes = struct.pack(">4sHHHB", b"nclx", 9, 16, 9, 1)
    info = describe_source(photograph(tmp_path / "a.avif", scene(64, 64), colour=codes, pixels="yuv420p10le"))
    assert info.tags == Tags(2, 9, 16, 0)
    target = choose_target(tmp_path / "o", info, scale=1)
    write_segment(tmp_path / "o", [*source.upright_frames(info.path)], target)
    assert b"cICP\x09\x10\0\1" in (tmp_path / "o/00000000.png").read_bytes()
    assert describe_source(tmp_path / "o").tags == Tags(2, 9, 16, 0)  # so it comes back


def test_a_photograph_that_is_truncated_is_refused(tmp_path: Path) -> None:
    path = photograph(tmp_path / "a.heic", scene(96, 128))
    content = path.read_bytes()
    for share in (0.02, 0.3, 0.9, 0.99):
        path.write_bytes(content[: int(share * len(content))])
        with pytest.raises(ValueError, match=r"a\.heic: .*truncated"):
            describe_source(path)


@pytest.mark.parametrize("mode", ["RGB", "L", "P", "1", "CMYK", "YCbCr"])
def test_a_scan_is_that_of_pillow(tmp_path: Path, mode: str) -> None:
    compression = "tiff_lzw" if mode in "P1" else "jpeg"
    Image.fromarray(scene(50, 67)).convert(mode).save(tmp_path / "a.TIF", compression=compression)
    with Image.open(tmp_path / "a.TIF") as image:
        assert apart(shown(tmp_path / "a.TIF"), np.asarray(image.convert("RGB"))) == 0


def tiff(path: Path, samples: np.ndarray, *, tile: int = 16, white: int = 1, layout: int = 1) -> Path:
    """Write samples in tiles, as a BigTIFF (TIFF 6.0, sections 8 and 15)."""
    height, width, channels = samples.shape
    rows, columns = -(-height // tile), -(-width // tile)
    padded = np.pad(samples, ((0, rows * tile - height), (0, columns * tile - width), (0, 0)))
    tiles = [part.tobytes() for row in np.split(padded, rows) for part in np.split(row, columns, axis=1)]
    starts = [16 + number * len(tiles[0]) for number in range(len(tiles))]
    lists = struct.pack(f"<{len(tiles)}Q", *starts), struct.pack(f"<{len(tiles)}Q", *[len(tiles[0])] * len(tiles))
    behind = 16 + sum(map(len, tiles))
    meaning = 2 if channels == 3 else white
    entries = [
        (256, 4, 1, width),
        (257, 4, 1, height),
        (258, 3, channels, sum(8 * samples.itemsize << 16 * channel for channel in range(channels))),
    ]
    entries += [
        (259, 3, 1, 1),
        (262, 3, 1, meaning),
        (277, 3, 1, channels),
        (284, 3, 1, layout),
        (322, 3, 1, tile),
        (323, 3, 1, tile),
    ]
    entries += [(324, 16, len(tiles), behind), (325, 16, len(tiles), behind + len(lists[0]))]
    directory = struct.pack("<Q", len(entries)) + b"".join(struct.pack("<HHQQ", *entry) for entry in entries) + bytes(8)
    path.write_bytes(
        struct.pack("<2sHHHQ", b"II", 43, 8, 0, behind + 2 * len(lists[0])) + b"".join([*tiles, *lists, directory])
    )
    return path


def test_a_scan_in_tiles_is_no_black_image(tmp_path: Path) -> None:
    assert np.array_equal(shown(tiff(tmp_path / "bytes.tif", scene(50, 67))), scene(50, 67))
    samples = scene(50, 67).astype(np.uint16) * 257
    path = tiff(tmp_path / "deep.tif", samples)
    assert np.array_equal(shown(path), scene(50, 67))
    assert "8 bits per sample" in describe_source(path).notes[0]
    (frame,) = source.upright_frames(tiff(tmp_path / "grey.tif", 65535 - samples[..., :1], white=0))
    assert np.array_equal(frame, np.repeat(samples[..., :1], 3, axis=2))
    with pytest.raises(ValueError, match=r"planes\.tif: .*unsupported.*PNG"):
        describe_source(tiff(tmp_path / "planes.tif", samples, layout=2))


def test_of_several_pages_the_first_is_taken_and_the_others_are_named(tmp_path: Path) -> None:
    pages = [Image.new("RGB", (20, 10), colour) for colour in ("red", "blue", "green")]
    pages[0].save(tmp_path / "a.tif", save_all=True, append_images=pages[1:])
    (note,) = describe_source(tmp_path / "a.tif").notes
    assert "3 pages" in note
    assert shown(tmp_path / "a.tif")[0, 0].tolist() == [255, 0, 0]


def test_what_is_too_large_for_ffmpeg_is_written_as_png(tmp_path: Path) -> None:
    video_file = plain(tmp_path, 4320, 7680, frames=2)  # 8K
    for name in ("o.mp4", "o.mkv"):
        with pytest.raises(ValueError, match=r"30720x17280 .*--scale 2, .*PNG"):
            choose_target(tmp_path / name, video_file, scale=4)
    assert choose_target(tmp_path / "o", video_file, scale=4).width == 30720
    assert choose_target(tmp_path / "o.mkv", video_file, scale=2).width == 15360
