from fractions import Fraction

import numpy as np
import pytest
import torch
from av.video.reformatter import Colorspace
from made import repacked
from PIL import Image

from oasis.data.video.reading import frame_tensors, read_clip
from oasis.data.video.source import clip_info, count_frames, frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import from_network, to_network


def noise(*shape, seed=0):
    return torch.randint(0, 256, shape, generator=torch.Generator().manual_seed(seed), dtype=torch.uint8)


def smooth(frames, height, width):
    coarse = torch.rand(frames, 3, 4, 5, generator=torch.Generator().manual_seed(0))
    result = torch.nn.functional.interpolate(coarse, size=(height, width), mode="bilinear", align_corners=False)
    return (255 * result).round().to(torch.uint8)


@pytest.mark.parametrize(("height", "width"), [(32, 48), (1, 1), (2, 2), (17, 33), (16, 31)])
@pytest.mark.parametrize("count", [1, 5])
@pytest.mark.parametrize("name", ["clip.mkv", "folder"])
def test_lossless_round_trip_is_bit_exact(tmp_path, name, count, height, width):
    frames = noise(count, 3, height, width)
    write_clip(tmp_path / name, frames, Fraction(24000, 1001))
    clip = read_clip(tmp_path / name)
    assert torch.equal(clip.frames, frames)
    assert clip.fps == (Fraction(24000, 1001) if name == "clip.mkv" else 25)


@pytest.mark.parametrize(("height", "width"), [(32, 48), (1, 1), (17, 33), (16, 31)])
@pytest.mark.parametrize("count", [1, 5])
def test_mp4_round_trip_is_close(tmp_path, count, height, width):
    frames = smooth(count, height, width)
    write_clip(tmp_path / "clip.mp4", frames, Fraction(30000, 1001), crf=1)
    clip = read_clip(tmp_path / "clip.mp4")
    assert clip.frames.shape == frames.shape
    assert clip.fps == Fraction(30000, 1001)
    difference = clip.frames.float() - frames.float()
    assert difference.abs().mean() < 4  # colour has half the resolution
    assert (torch.tensor([0.2126, 0.7152, 0.0722]) @ difference.flatten(2)).abs().mean() < 1
    assert clip.colour.pixels == ("yuv444p" if height % 2 or width % 2 else "yuv420p")
    assert (clip.colour.matrix, clip.colour.full_range) == (Colorspace.ITU709, False)


@pytest.mark.parametrize(
    "fps", ["24000/1001", "30000/1001", "60000/1001", "120000/1001", "24", "25", "16", "3", "25/2", "59"]
)
@pytest.mark.parametrize("suffix", [".mp4", ".mkv"])
def test_fps_is_kept_as_a_fraction(tmp_path, suffix, fps):
    write_clip(tmp_path / f"clip{suffix}", noise(4, 3, 16, 16), Fraction(fps))
    assert clip_info(tmp_path / f"clip{suffix}").fps == Fraction(fps)


def test_the_same_frames_make_the_same_file(tmp_path):
    for suffix in (".mp4", ".mkv"):
        for name in ("a", "b"):
            write_clip(tmp_path / f"{name}{suffix}", noise(3, 3, 16, 16), 25)
        assert (tmp_path / f"a{suffix}").read_bytes() == (tmp_path / f"b{suffix}").read_bytes()


@pytest.mark.parametrize(("name", "codec"), [("clip.mkv", "ffv1"), ("clip.mp4", "h264"), ("folder", "png")])
def test_all_ways_of_reading_agree(tmp_path, name, codec):
    write_clip(tmp_path / name, (frame for frame in smooth(6, 16, 16)), 25)
    whole, arrays = read_clip(tmp_path / name).frames, list(frame_arrays(tmp_path / name))
    assert torch.equal(torch.stack(list(frame_tensors(tmp_path / name))), whole)
    assert np.array_equal(arrays, whole.permute(0, 2, 3, 1))
    assert all(frame.dtype == np.uint8 and frame.flags.c_contiguous and frame.flags.writeable for frame in arrays)
    info = clip_info(tmp_path / name)
    assert (info.height, info.width, info.frames, count_frames(tmp_path / name)) == (16, 16, 6, 6)
    assert (info.constant_rate, info.pixel_aspect, info.interlaced) == (True, 1, False)
    assert info.decoder.startswith(f"{codec} (PyAV") and "libavcodec" in info.decoder


def test_a_shorter_clip_leaves_no_frames_of_a_longer_one(tmp_path):
    write_clip(tmp_path / "folder", noise(5, 3, 4, 4), 25)
    write_clip(tmp_path / "folder", noise(2, 3, 4, 4, seed=1), 25)
    assert torch.equal(read_clip(tmp_path / "folder").frames, noise(2, 3, 4, 4, seed=1))


def test_bad_targets_are_refused(tmp_path):
    with pytest.raises(ValueError, match=r"'\.gif'.* \.mp4, \.mkv"):
        write_clip(tmp_path / "a.gif", noise(1, 3, 4, 4), 25)
    with pytest.raises(FileNotFoundError, match="does not exist"):
        write_clip(tmp_path / "none" / "a.mp4", noise(1, 3, 4, 4), 25)
    with pytest.raises(ValueError, match=r"a\.mp4: .*without frames"):
        write_clip(tmp_path / "a.mp4", [], 25)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", ["clip.mp4", "fast.mp4", "clip.mkv", "raw.264"])
@pytest.mark.parametrize("share", [0.02, 0.45, 0.75, 0.97, 0.99])
def test_a_truncated_video_is_refused(tmp_path, name, share):
    frames = (
        torch.nn.functional.interpolate(noise(12, 3, 6, 8).float(), size=(48, 64), mode="bilinear")
        .round()
        .to(torch.uint8)
    )
    source = tmp_path / ("clip.mkv" if name == "clip.mkv" else "clip.mp4")
    write_clip(source, frames, 25)
    if name == "fast.mp4":
        repacked(source, tmp_path / name, options={"movflags": "faststart"})
    elif name == "raw.264":
        repacked(source, tmp_path / name, format="h264")
    path = tmp_path / name
    assert len(read_clip(path).frames) == 12
    content = path.read_bytes()
    path.write_bytes(content[: int(share * len(content))])
    with pytest.raises(ValueError, match=rf"{name}: .*(truncated|not a video|no frames|no images)"):
        read_clip(path)


def test_frames_of_a_folder_are_of_one_size_and_whole(tmp_path):
    for number in (3, 4, 5):
        Image.new("RGB", (4, 4 + 2 * (number == 5))).save(tmp_path / f"frame_{number}.png")
    with pytest.raises(ValueError, match=r"frame_5\.png: .*4x6 .* 4x4"):
        read_clip(tmp_path)
    Image.new("L", (4, 4), 9).save(tmp_path / "frame_5.png")
    assert read_clip(tmp_path).frames[:, 0, 0, 0].tolist() == [0, 0, 9]
    Image.new("RGB", (4, 4)).save(tmp_path / "frame_07.png")
    content = (tmp_path / "frame_07.png").read_bytes()
    (tmp_path / "frame_07.png").write_bytes(content[: len(content) // 2])
    with pytest.raises(ValueError, match=r"frame_07\.png: .*PNG.*damaged"):
        read_clip(tmp_path)


@pytest.mark.parametrize(
    "names",
    [
        ("9.png", "10.png", "11.PNG"),
        ("0000x4.png", "0001x4.png", "0002x4.png"),
        ("8_out.png", "9_out.png", "12_out.png"),
        ("00000009_BasicVSR_x4.png", "00000010_BasicVSR_x4.png", "00000011_BasicVSR_x4.png"),
        ("tour 2024 frame 1 (x2).jpg", "tour 2024 frame 2 (x2).jpg", "tour 2024 frame 10 (x2).jpg"),
        ("v1.5.9.tif", "v1.5.10.tif", "v1.5.11.tif"),
        ("f9_t360.png", "f10_t400.png", "f11_t1000.png"),
        ("9.webp", "10.webp", "11.webp", "cover.png"),
    ],
)
def test_frames_are_ordered_by_the_one_number_that_changes(tmp_path, names):
    for level, name in enumerate(names):
        Image.new("RGB", (8, 8), (80 * level,) * 3).save(tmp_path / name)
    levels = read_clip(tmp_path).frames[:, 0, 0, 0].tolist()
    assert levels == pytest.approx([0, 80, 160], abs=2)


@pytest.mark.parametrize(
    "names",
    [
        ("a.png", "b.png"),
        ("frame_7.png", "frame_07.png"),
        ("left_1.png", "left_2.png", "right_1.png", "right_2.png"),
        ("1.png", "2.png", "3.png", "1_mask.png", "2_mask.png"),
        ("shot1_1.png", "shot1_2.png", "shot2_1.png"),
    ],
)
def test_frames_that_no_number_orders_are_refused(tmp_path, names):
    for name in names:
        Image.new("RGB", (8, 8)).save(tmp_path / name)
    with pytest.raises(ValueError, match=r"numbered|ambiguous"):
        read_clip(tmp_path)


def test_network_range_is_an_exact_inverse():
    frames = torch.arange(256, dtype=torch.uint8).reshape(1, 1, 16, 16).expand(2, 3, 16, 16)
    network = to_network(frames)
    assert (network.min(), network.max(), network.dtype) == (-1, 1, torch.float32)
    assert torch.equal(from_network(network), frames)
    assert from_network(torch.tensor([-7.0, 7.0, 0.002]).reshape(1, 3, 1, 1)).flatten().tolist() == [0, 255, 128]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "count", "fps", "matrix", "full"),
    [
        ("train/highway_720p.mp4", 38, Fraction(25), "ITU709", False),
        ("train/street_tree_1080p.264", 54, Fraction(25), "ITU709", True),
        ("test/teddy_text_jacket.mp4", 141, Fraction(1454080, 72773), "ITU601", False),
        ("train/camel_540p.mp4", None, Fraction(30000, 1001), "ITU601", False),
    ],
)
def test_real_files(shared, name, count, fps, matrix, full):
    path = shared(f"data/{name}")
    info = clip_info(path)
    assert (info.fps, info.colour.matrix.name, info.colour.full_range) == (fps, matrix, full)
    if count and info.height < 700:
        assert sum(1 for _ in frame_tensors(path)) == count
    else:
        assert next(frame_tensors(path)).shape == (3, info.height, info.width)


@pytest.mark.slow
def test_a_real_lossless_file(shared):
    clip = read_clip(shared("data/test/sintel_cgi_1024x436.mkv"))
    assert clip.frames.shape == (10, 3, 436, 1024)
    assert (clip.fps, clip.colour.matrix) == (24, None)
