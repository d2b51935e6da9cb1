import os
import random

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from made import noise, plain, smooth

from oasis.data.video import source
from oasis.data.video.remux import join_segments
from oasis.data.video.source import count_frames, describe_source
from oasis.data.video.target import choose_target, write_segment

pytestmark = pytest.mark.slow
# Container, codec, bits; all lossless.
LOSSLESS = [
    (".mkv", None, 8),
    (".mkv", None, 10),
    (".mkv", None, 12),
    (".mkv", None, 16),
    (".mp4", "h264", 8),
    ("", None, 8),
]
LOSSLESS += [("", None, 16)]


def pixels(path):
    return [*source.upright_frames(path)]


@given(
    st.sampled_from(LOSSLESS),
    st.tuples(st.integers(1, 20), st.integers(1, 40)) | st.sampled_from([(1, 1), (2, 1), (1, 2), (1, 500), (2, 3000)]),
    st.lists(st.integers(1, 5), min_size=1, max_size=4),
    st.integers(0, 99),
)
@settings(max_examples=15)
def test_cuts_leave_no_trace_where_nothing_is_lost(tmp_path_factory, kind, size, lengths, seed):
    suffix, codec, bits = kind
    folder = tmp_path_factory.mktemp("cuts")
    info = plain(folder, *size, bits=bits)
    target = choose_target(folder / f"o{suffix}", info, scale=1, codec=codec, lossless=True)
    frames = noise(sum(lengths), *size, bits, seed)
    parts, rest = [], iter(frames)
    for number, length in enumerate(lengths):
        parts.append(folder / f"part{number}")
        write_segment(parts[-1], (next(rest) for _ in range(length)), target)
        assert count_frames(parts[-1]) == length
    join_segments(folder / f"o{suffix}", parts, target, info, [(number, 1) for number in range(len(frames))])
    result = pixels(folder / f"o{suffix}")
    assert len(result) == len(frames)
    depth = 16 if suffix == "" and bits > 8 else bits
    assert describe_source(folder / f"o{suffix}").bits == depth
    assert all(np.array_equal(a, b) for a, b in zip(result, frames, strict=True))


def test_h265_loses_nothing_at_10_bits(tmp_path):
    info = plain(tmp_path, 65, 67, bits=10)
    target = choose_target(tmp_path / "o.mp4", info, scale=1, codec="h265", lossless=True)
    frames = noise(3, 65, 67, 10)
    write_segment(tmp_path / "part", frames, target)
    assert all(np.array_equal(a, b) for a, b in zip(pixels(tmp_path / "part"), frames, strict=True))


def test_depth_is_rounded_or_stretched_to_what_the_target_holds(tmp_path):
    deep = noise(1, 8, 32, 16)
    write_segment(tmp_path / "a", deep, choose_target(tmp_path / "o.mkv", plain(tmp_path, 8, 32), scale=1))
    assert np.array_equal(pixels(tmp_path / "a")[0], np.rint(deep[0] / 257))
    write_segment(tmp_path / "b", deep, choose_target(tmp_path / "o.mkv", plain(tmp_path, 8, 32, bits=10), scale=1))
    assert np.abs(pixels(tmp_path / "b")[0] - deep[0].astype(float)).max() <= 65535 / 1023 / 2 + 0.5
    flat = noise(1, 8, 32, 8)
    write_segment(tmp_path / "c", flat, choose_target(tmp_path / "o.mkv", plain(tmp_path, 8, 32, bits=16), scale=1))
    assert np.array_equal(pixels(tmp_path / "c")[0], flat[0].astype(int) * 257)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("name", "codec", "bits"),
    [("o.mp4", "h264", 8), ("o.mp4", "h265", 10), ("o.mkv", "ffv1", 8), ("o.mov", "prores", 10)],
)
def test_bytes_do_not_depend_on_the_number_of_cores(tmp_path, name, codec, bits):
    target = choose_target(tmp_path / name, plain(tmp_path, 256, 128, bits=bits), scale=1, codec=codec)
    frames = noise(6, 256, 128)
    cores = os.sched_getaffinity(0)
    write_segment(tmp_path / "all", frames, target)
    try:
        os.sched_setaffinity(0, {min(cores)})
        write_segment(tmp_path / "one", frames, target)
    finally:
        os.sched_setaffinity(0, cores)
    assert (tmp_path / "all").read_bytes() == (tmp_path / "one").read_bytes()


@pytest.mark.parametrize("name", ["o.mkv", "o.mp4", "o"])
def test_a_segment_is_whole_or_absent(tmp_path, name):
    target = choose_target(tmp_path / name, plain(tmp_path, 16, 16), scale=1)

    def stops():
        yield from noise(3, 16, 16)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        write_segment(tmp_path / "part", stops(), target)
    assert list(tmp_path.iterdir()) == []
    write_segment(tmp_path / "part", noise(3, 16, 16), target)
    write_segment(tmp_path / "part", noise(2, 16, 16), target)
    assert count_frames(tmp_path / "part") == 2
    assert [entry.name for entry in tmp_path.iterdir()] == ["part"]


@pytest.mark.parametrize(
    ("frames", "message"),
    [
        ([], "without frames"),
        ([np.zeros((16, 17, 3), np.uint8)], r"frame 0 .*uint8.*\(16, 17, 3\).*\(16, 16, 3\)"),
        ([np.zeros((16, 16, 3), np.float32)], "frame 0 is float32"),
        ([np.zeros((16, 16, 3), np.uint8), np.zeros((16, 16, 4), np.uint8)], "frame 1 is uint8 of shape"),
    ],
)
@pytest.mark.parametrize("name", ["o.mkv", "o"])
def test_frames_that_do_not_fit_are_refused(tmp_path, name, frames, message):
    with pytest.raises(ValueError, match=message):
        write_segment(tmp_path / "part", frames, choose_target(tmp_path / name, plain(tmp_path, 16, 16), scale=1))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", ["o.mkv", "o.mp4", "o.mov"])
def test_damage_to_a_segment_is_found(tmp_path, name):
    part = tmp_path / "part"
    write_segment(part, smooth(5, 32, 32), choose_target(tmp_path / name, plain(tmp_path, 32, 32), scale=1))
    whole = part.read_bytes()
    generator = random.Random(0)
    for length in generator.sample(range(len(whole)), 40):
        part.write_bytes(whole[:length])
        with pytest.raises(ValueError, match="part: "):
            count_frames(part)
    start = whole.index(b"\x1f\x43\xb6\x75") + 20  # inside the frames
    for offset in generator.sample(range(start, len(whole) - 200), 40):
        part.write_bytes(whole[:offset] + bytes([whole[offset] ^ 1 << generator.randrange(8)]) + whole[offset + 1 :])
        with pytest.raises(ValueError, match="part: "):
            count_frames(part)
