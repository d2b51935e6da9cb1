"""All images of a folder have a say: in its depth and colours, in what they are, and in their order."""

import datetime
import itertools
from pathlib import Path

import numpy as np
import pytest
from made import upscaled, write_with_ffmpeg
from PIL import Image

from oasis.cli import main
from oasis.data.video import folders, source

# What ffmpeg is to write, whatever the file is called.
KINDS = {
    "one bit": ("png", "monob"),
    "grey": ("png", "gray"),
    "palette": ("png", "pal8"),
    "colour": ("png", "rgb24"),
    "deep grey": ("png", "gray16be"),
    "deep colour": ("png", "rgb48be"),
    "JPEG": ("mjpeg", "yuvj444p"),
    "TIFF": ("tiff", "rgb48le"),
    "BMP": ("bmp", "bgr24"),
}
QUICK = [("one bit", "deep colour"), ("grey", "JPEG")]
PAIRS = [
    pair if pair in QUICK else pytest.param(*pair, marks=pytest.mark.slow)
    for pair in itertools.permutations(KINDS, 2)
    if {"one bit", "grey", "deep colour"} & {*pair}
]


@pytest.fixture(scope="module")
def images_by_kind(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[Path, np.ndarray]]:
    """An image of each kind, and what ffmpeg shows of it, from 0 to 255."""
    folder, images = tmp_path_factory.mktemp("pictures"), {}
    ramp = ["-f", "lavfi", "-i", "color=size=32x24,format=gbrp16le,geq=r=9000+999*X+7*Y:g=50000-900*Y-X:b=20000"]
    for name, (codec, pixels) in KINDS.items():
        path = write_with_ffmpeg(
            folder / name, *ramp, "-frames:v", "1", "-c:v", codec, "-pix_fmt", pixels, "-f", "image2"
        )
        is_deep = "deep" in name or name == "TIFF"
        decoded = write_with_ffmpeg(
            folder / "shown", "-i", str(path), "-pix_fmt", "rgb48le" if is_deep else "rgb24", "-f", "rawvideo"
        )
        levels = np.fromfile(decoded, "<u2") / 257 if is_deep else np.fromfile(decoded, np.uint8)
        images[name] = path, levels.reshape(24, 32, 3).astype(float)
    return images


@pytest.mark.sampled(12)
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_every_image_keeps_its_depth_and_colours(tmp_path: Path, images_by_kind: dict, first: str, second: str) -> None:
    (tmp_path / "scan").mkdir()
    for number, kind in enumerate((first, second)):
        (tmp_path / f"scan/{number}.png").write_bytes(images_by_kind[kind][0].read_bytes())
    assert main(["repair", str(tmp_path / "scan"), str(tmp_path / "same.mkv"), "--always"]) == 0
    for kind, frame in zip((first, second), source.upright_frames(tmp_path / "same.mkv"), strict=True):
        levels = frame / (257 if frame.dtype == np.uint16 else 1)
        assert np.abs(levels - images_by_kind[kind][1]).max() < (1.1 if kind == "JPEG" else 0.02)


def test_a_black_first_image_of_one_bit_leaves_the_others_their_depth(tmp_path: Path, images_by_kind: dict) -> None:
    (tmp_path / "scan").mkdir()
    Image.new("1", (32, 24)).save(tmp_path / "scan/0.png")
    Image.new("RGB", (32, 24), "white").save(tmp_path / "scan/1.png")
    (tmp_path / "scan/2.png").write_bytes(images_by_kind["deep grey"][0].read_bytes())
    black, white, ramp = source.upright_frames(upscaled(tmp_path / "scan", tmp_path / "o.mkv"))
    assert black.max() == 0 and white.min() == 65535 and len(np.unique(ramp)) > 1000


def moments(form: str, step: float) -> list[str]:
    start = datetime.datetime(2024, 12, 31, 23, 59, 57)
    return [format(start + datetime.timedelta(seconds=step * number), form) for number in range(9)]


@pytest.mark.parametrize(
    "names",
    [
        moments("%Y-%m-%d_%H-%M-%S.jpg", 10),
        moments("%Y%m%d%H%M%S.jpg", 5),
        moments("%Y%m%d%H%M%S.jpg", 2),
        moments("IMG_%Y%m%d_%H%M%S.jpg", 3600),
        moments("%Y-%m-%dT%H.%M.%S.%f.png", 0.4),
        moments("vlcsnap-%Y-%m-%d-%Hh%Mm%Ss.png", 1),
        [f"01-{second}-{part:02}.jpg" for second in moments("%Y%m%d%H%M%S", 1) for part in range(3)],
        [f"shot.{number:04}.png" for number in range(-3, 3)],
        [f"{number}.png" for number in range(-11, 2)],
        [f"frame-{number}.png" for number in range(1, 12)],
        ["01.jpg", "02.jpeg", "03.jpg", "04.png", "05.png", "06.jpg"],
    ],
    ids=lambda names: names[0],
)
def test_names_are_put_in_order_and_none_is_missed(tmp_path: Path, names: list[str]) -> None:
    for name in names:
        (tmp_path / name).touch()
    result = folders.find_frame_sequence(tmp_path)
    assert ([path.name for path in result.frames.values()], result.others, result.missing) == (names, [], "")
    assert folders.frames_without_gaps(tmp_path, 8)[2] == []


def test_frames_behind_the_time_of_their_recording_are_counted(tmp_path: Path) -> None:
    for number in (1, 2, 4):
        (tmp_path / f"2024-05-01 12-00-58_{number:04}.png").touch()
    assert folders.find_frame_sequence(tmp_path).missing == "3"


def test_only_gaps_up_to_the_limit_are_filled(tmp_path: Path) -> None:
    for number in (0, 3, 7):
        (tmp_path / f"{number}.png").touch()
    images, names, missing = folders.frames_without_gaps(tmp_path, 2)
    assert ([image.stem for image in images], names, missing) == (list("00037"), list("01237"), [1, 2])


def test_gaps_around_zero_get_their_names(tmp_path: Path) -> None:
    for number in (-3, 0, 2):
        (tmp_path / f"a{number:03}.png").touch()
    assert folders.frames_without_gaps(tmp_path, 8)[1] == [f"a{number:03}" for number in range(-3, 3)]


@pytest.mark.parametrize(
    "names",
    [
        [f"cam{camera}_{name}" for camera in (1, 2) for name in moments("%Y%m%d_%H%M%S.jpg", 1)],
        moments("%d-%m-%Y_%H-%M-%S.jpg", 1),
        ["1.png", "2.png", "1.jpg", "2.jpg"],
    ],
    ids=["two cameras", "day first", "two copies"],
)
def test_what_has_no_sure_order_is_refused(tmp_path: Path, names: list[str]) -> None:
    for name in names:
        (tmp_path / name).touch()
    with pytest.raises(ValueError, match=r"numbered|ambiguous"):
        folders.find_frame_sequence(tmp_path)
