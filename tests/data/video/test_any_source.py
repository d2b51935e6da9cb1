import itertools
from fractions import Fraction

import av
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from made import FINE, GREY, beside, encode, noise, repacked, uncollected
from odd import BROKEN, READ, REFUSED

from oasis.data.video import source
from oasis.data.video.reading import read_clip
from oasis.data.video.source import clip_info, describe_source, frame_arrays


def times_of(path):
    info = describe_source(path)
    return [(pts * info.time_base, duration * info.time_base) for pts, duration in info.times]


@pytest.mark.parametrize(
    ("name", "tick"), [("a.mp4", Fraction(1, 90000)), ("a.mkv", Fraction(1, 1000)), ("a.mov", Fraction(1, 600))]
)
@given(steps=st.lists(st.integers(1, 500), min_size=2, max_size=8), start=st.integers(0, 700))
@settings(max_examples=12)
def test_times_are_as_stored_and_a_frame_lasts_until_the_next(tmp_path_factory, name, tick, steps, start):
    path = tmp_path_factory.mktemp("times") / name
    times = list(itertools.accumulate(steps, initial=start))
    encode(
        path,
        noise(len(times), 16, 16),
        times=times,
        tick=tick,
        options={"preset": "ultrafast"},
        settings={} if "mkv" in name else FINE,
    )
    info = describe_source(path)
    result = times_of(path)
    assert [pts for pts, _ in result] == [time * tick for time in times]
    assert [duration for _, duration in result[:-1]] == [step * tick for step in steps]
    assert result[-1][1] > 0
    assert (info.height, info.width, info.bits, info.decoder.split()[0]) == (16, 16, 8, "h264")


def test_what_has_no_times_is_numbered(tmp_path):
    encode(tmp_path / "raw.264", kind="h264")
    assert times_of(tmp_path / "raw.264") == [(Fraction(n, 25), Fraction(1, 25)) for n in range(4)]
    (tmp_path / "png").mkdir()
    for number in range(3):
        av.VideoFrame.from_ndarray(GREY[number], format="rgb24").to_image().save(tmp_path / f"png/{number:03d}.png")
    info = describe_source(tmp_path / "png", fps=Fraction(30000, 1001))
    assert (info.fps, info.time_base, info.frames) == (Fraction(30000, 1001), Fraction(1001, 30000), 3)
    assert (info.constant_rate, info.tags, info.bits) == (True, source.Tags(2, 2, 2, 0), 8)
    assert info.times == ((0, 1), (1, 1), (2, 1))


MATRICES = [[a, b, c, d] for a, d in itertools.product((1, -1), repeat=2) for b, c in [(0, 0)]]
MATRICES += [[0, b, c, 0] for b, c in itertools.product((1, -1), repeat=2)]


@pytest.mark.parametrize("matrix", MATRICES, ids=str)
def test_frames_are_turned_and_mirrored_as_a_player_does_it(tmp_path, matrix):
    a, b, c, d = matrix
    fixed = [a << 16, b << 16, 0, c << 16, d << 16, 0, 0, 0, 1 << 30]
    images = noise(2, 6, 10)
    path = encode(
        tmp_path / "phone.mp4",
        images,
        codec="libx264rgb",
        pixels="rgb24",
        options={"qp": "0"},
        prepare=lambda stream: stream.set_display_matrix(fixed),
    )
    info = describe_source(path)
    result = [*source.upright_frames(path)]
    # Where a player puts the pixel in column p and row q, moved so that the least is 0.
    q, p = np.indices((6, 10))
    x, y = a * p + c * q, b * p + d * q
    expected = np.zeros_like(result[0])
    expected[y - y.min(), x - x.min()] = images[0]
    assert np.array_equal(result[0], expected)
    assert (info.height, info.width) == expected.shape[:2]
    assert np.array_equal(next(frame_arrays(path)), expected)
    assert (clip_info(path).height, clip_info(path).width) == expected.shape[:2]


def test_other_angles_are_refused(tmp_path):
    path = encode(tmp_path / "tilted.mp4", prepare=lambda stream: stream.set_display_rotation(30))
    for ask in (describe_source, lambda path: next(source.upright_frames(path))):
        with pytest.raises(ValueError, match=r"tilted\.mp4: frame 0: .*multiple of 90"):
            ask(path)


def test_a_pixel_that_is_not_square_turns_with_its_frame(tmp_path):
    def wide(stream):
        stream.codec_context.sample_aspect_ratio = Fraction(4, 3)
        stream.set_display_rotation(90)

    path = encode(tmp_path / "wide.mp4", prepare=wide)
    assert (describe_source(path).pixel_aspect, clip_info(path).pixel_aspect) == (0.75, 0.75)


def test_times_that_do_not_increase_are_repaired(tmp_path):
    def repeat_a_time(number, packet):
        packet.pts = packet.dts = 40 * (number - (number == 2))

    encode(tmp_path / "a.mkv", codec="ffv1", pixels="bgr0")
    info = describe_source(repacked(tmp_path / "a.mkv", tmp_path / "b.mkv", repeat_a_time))
    assert info.times == ((0, 40), (40, 20), (60, 60), (120, 40))
    assert any("do not increase" in note for note in info.notes)


def test_10_bits_stay_apart(tmp_path):
    images = noise(2, 8, 32, bits=10)
    path = encode(tmp_path / "deep.mkv", images, codec="ffv1", pixels="gbrp10le")
    assert describe_source(path).bits == 10
    for frame, image in zip(source.upright_frames(path), images, strict=True):
        assert frame.dtype == np.uint16
        # swscale made the file: it cuts 16 bits to 10, so every level comes back.
        assert np.array_equal(np.rint(frame * (1023 / 65535)), image >> 6)


@pytest.mark.parametrize("read", [source.upright_frames, frame_arrays])
def test_frames_that_were_passed_do_not_wait_for_the_garbage_collector(tmp_path, read):
    path = encode(tmp_path / "clip.mp4", np.repeat(GREY, 8, axis=0))
    with uncollected() as alive:
        frames = read(path)
        for _ in range(25):
            next(frames)
        assert 0 < alive() <= 8  # a decoder may give several at a time


@pytest.mark.parametrize("name", READ)
def test_odd_inputs_are_read(tmp_path, name):
    path = encode(tmp_path / name, **READ[name])
    info = describe_source(path)
    result = list(source.upright_frames(path))
    images = READ[name].get("images", GREY)
    assert len(result) == len(info.times) == len(images)
    assert {frame.shape for frame in result} == {(info.height, info.width, 3)} == {(*images.shape[1:3], 3)}
    assert result[0].dtype == (np.uint8 if info.bits == 8 else np.uint16)
    assert all(after[0] == sum(before) for before, after in itertools.pairwise(info.times))
    assert info.interlaced == ("interlaced" in name)
    assert info.notes == info.lost == ()
    assert info.times[0][0] == 0 or not name.endswith("avi")
    assert len(beside(path)) == ("sound" in name)


@pytest.mark.parametrize("name", REFUSED)
def test_odd_inputs_are_refused_in_a_sentence(tmp_path, name):
    path = encode(tmp_path / name, **REFUSED[name][0])
    with pytest.raises(ValueError, match=REFUSED[name][1]) as refusal:
        list(source.upright_frames(path))
    assert str(refusal.value).startswith(f"{path}: ")
    assert "\n" not in str(refusal.value)


@pytest.mark.parametrize("name", BROKEN)
def test_what_is_no_whole_video_is_refused_in_a_sentence(tmp_path, name):
    BROKEN[name](tmp_path / name)
    for ask in (describe_source, read_clip, lambda path: list(source.upright_frames(path))):
        with pytest.raises(ValueError, match=name.replace(".", r"\.")) as refusal:
            ask(tmp_path / name)
        assert "\n" not in str(refusal.value)
