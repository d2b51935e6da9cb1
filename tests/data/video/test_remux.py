import dataclasses
import itertools
import threading
from fractions import Fraction

import av
import numpy as np
import pytest
from av.video.reformatter import Colorspace
from hypothesis import given, settings
from hypothesis import strategies as st
from made import FINE, beside, encode, noise, packets, plain, seconds, smooth, uncollected

from oasis.data.video import remux, source
from oasis.data.video.colour import Colour
from oasis.data.video.remux import join_segments
from oasis.data.video.source import Tags, count_frames, describe_source, frame_arrays
from oasis.data.video.target import choose_target, write_segment

pytestmark = pytest.mark.slow


def written(out, info, frames, *, cuts=(), times=None, streams="all", **more):
    """Write frames through segments that begin at the cuts, as an upscaling would."""
    target = choose_target(out, info, scale=1, streams=streams, **more)
    parts = []
    for start, stop in itertools.pairwise([0, *cuts, len(frames)]):
        parts.append(out.parent / f"{out.name}-part{start}")
        write_segment(parts[-1], frames[start:stop], target)
    join_segments(out, parts, target, info, times or [(number, 1) for number in range(len(frames))])
    return parts


def again(path, out, **more):
    """Write a video once more through two segments; return both descriptions and the frames that were read."""
    info = describe_source(path)
    frames = list(source.upright_frames(path))
    written(out, info, frames, cuts=[len(frames) // 2], times=info.times, **more)
    return info, describe_source(out), frames


@pytest.mark.parametrize(
    ("name", "codec", "bits"),
    [
        ("o.mp4", "h264", 8),
        ("o.mp4", "h264", 10),
        ("o.mov", "h265", 8),
        ("o.mkv", "h265", 12),
        ("o.mov", "prores", 10),
        ("o.mkv", "ffv1", 8),
    ],
)
def test_joining_changes_no_frame(tmp_path, name, codec, bits):
    parts = written(
        tmp_path / name, plain(tmp_path, 70, 66, bits=bits), smooth(12, 70, 66, bits), cuts=[1, 5, 6], codec=codec
    )
    separate = [frame for part in parts for frame in source.upright_frames(part)]
    joined = [*source.upright_frames(tmp_path / name)]
    assert len(joined) == 12
    assert all(np.array_equal(a, b) for a, b in zip(joined, separate, strict=True))
    # A player that starts anywhere finds every segment's first frame.
    with av.open(str(tmp_path / name)) as container:
        keys = [number for number, packet in enumerate(container.demux(video=0)) if packet.is_keyframe and packet.size]
    assert {0, 1, 5, 6} <= set(keys)


@pytest.mark.parametrize("suffix", [".mp4", ".mov", ".mkv"])
@given(
    tick=st.sampled_from([Fraction(1, 1000), Fraction(1, 90000), Fraction(1001, 24000), Fraction(1, 15360)]),
    steps=st.lists(st.integers(1, 900), min_size=1, max_size=8),
    start=st.integers(0, 50_000),
    data=st.data(),
)
@settings(max_examples=5)
def test_times_are_exact_or_the_nearest_millisecond(tmp_path_factory, suffix, tick, steps, start, data):
    folder = tmp_path_factory.mktemp("times")
    if suffix == ".mkv" and tick < Fraction(1, 1000):
        steps = [100 * step for step in steps]
    times = list(zip(itertools.accumulate(steps, initial=start), [*steps, steps[-1]], strict=False))
    cut = data.draw(st.integers(0, len(times) - 1))
    mean = 1 / (tick * sum(steps) / len(steps))
    info = dataclasses.replace(plain(folder, 2, 2, fps=mean, tick=tick), constant_rate=False)
    written(folder / f"o{suffix}", info, noise(len(times), 2, 2), cuts=[cut] if cut else [], times=times, lossless=True)
    result = seconds(folder / f"o{suffix}")
    expected = [pts * tick for pts, _ in times]
    if suffix == ".mkv":
        assert all(abs(a - b) <= Fraction(1, 2000) for a, b in zip(result, expected, strict=True))
        assert result == expected or tick != Fraction(1, 1000)
    else:
        assert result == expected
        assert describe_source(folder / f"o{suffix}").frames == len(times)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("fps", [Fraction(24000, 1001), Fraction(30), Fraction(60000, 1001)])
@pytest.mark.parametrize("name", ["o.mkv", "o.mp4", "o.mov"])
def test_a_constant_rate_outlives_the_milliseconds_of_matroska(tmp_path, name, fps):
    written(tmp_path / "a.mkv", plain(tmp_path, 16, 16, fps=fps), noise(20, 16, 16))
    before, info, _ = again(tmp_path / "a.mkv", tmp_path / name)
    assert before.time_base == Fraction(1, 1000)
    assert (info.fps, info.constant_rate) == (fps, True)
    even = [number / fps for number in range(20)]
    assert seconds(tmp_path / name) == (
        even if name != "o.mkv" else [Fraction(round(1000 * time), 1000) for time in even]
    )


@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("before", "audio", "after", "late"),
    [
        *itertools.product(["a.mp4"], ["aac"], ["o.mp4", "o.mkv", "o.mov"], [0, 7]),
        *itertools.product(["a.mkv"], ["flac", "libopus"], ["o.mp4", "o.mkv"], [0, 7]),
        *itertools.product(["a.mov"], ["pcm_s16le"], ["o.mov", "o.mkv"], [0, 7]),
        ("a.mkv", "aac", "o.mov", 7),
        ("a.avi", "pcm_s16le", "o.mp4", 0),  # without times
    ],
)
def test_audio_is_bit_identical_and_in_sync(tmp_path, before, audio, after, late):
    frames = np.stack(smooth(12, 16, 16))
    times = [late + number for number in range(12)]
    settings = FINE if before in ("a.mp4", "a.mov") else {}
    encode(tmp_path / before, frames, times=times, audio=audio, options={"bf": "0"}, settings=settings)
    info, _, _ = again(tmp_path / before, tmp_path / after)
    assert beside(tmp_path / after) == beside(tmp_path / before)
    old, new = packets(tmp_path / before, "audio"), packets(tmp_path / after, "audio")
    assert [content for _, content in new] == [content for _, content in old]
    tick = Fraction(1, 1000 if "mkv" in before + after else 48000)
    # Each time is rounded once.
    apart = [abs((a - b) - (old[0][0] - new[0][0])) for (a, _), (b, _) in zip(old, new, strict=True)]
    assert max(apart) <= 2 * tick
    video_shift = info.times[0][0] * info.time_base - seconds(tmp_path / after)[0]
    assert video_shift == 0
    assert abs(old[0][0] - new[0][0]) <= tick / 2
    if not before.endswith("avi"):
        with av.open(str(tmp_path / after)) as container:
            assert container.metadata["title"] == "A title"
            assert container.streams.audio[0].language == "fin"


@pytest.mark.parametrize(
    ("name", "codec", "audio", "late"), [("a.ts", "libx264", "aac", 90_003), ("a.mpg", "mpeg2video", "mp2", 3)]
)
def test_a_clock_that_starts_anywhere_starts_at_0(tmp_path, name, codec, audio, late):
    encode(
        tmp_path / name,
        np.stack(smooth(12, 16, 16)),
        codec=codec,
        times=[late + number for number in range(12)],
        audio=audio,
        options={"bf": "0"},
        settings={"output_ts_offset": "4321.7"},
    )
    info, _, _ = again(tmp_path / name, tmp_path / "o.mp4")
    with av.open(str(tmp_path / name)) as container:
        start = next(container.decode(video=0)).time
    old, new = packets(tmp_path / name, "audio"), packets(tmp_path / "o.mp4", "audio")
    assert len(new) == len(old)
    assert old[0][0] > 4321
    # The clock starts at the audio; the video follows, an hour later in one of them, as it did.
    apart = info.times[0][0] * info.time_base
    assert abs(start - old[0][0] - apart) < 1e-4
    assert apart > Fraction(late, 25) - Fraction(1, 10)
    assert new[0][0] == 0
    assert abs(seconds(tmp_path / "o.mp4")[0] - apart) <= Fraction(1, 48000)


@pytest.mark.parametrize("last", [1, 40, 900])
def test_a_last_frame_of_any_length_can_be_read(tmp_path, last):
    times = [(5, 30), (35, 3), (38, 100), (138, 900), (1038, 10), (1048, last)]
    for name in ("o.mkv", "o.mp4"):
        written(tmp_path / name, plain(tmp_path, 16, 16, tick=Fraction(1, 1000)), noise(6, 16, 16), times=times)
        info = describe_source(tmp_path / name)
        assert [tuple(1000 * time * info.time_base for time in timing) for timing in info.times] == times


def test_one_frame_is_a_video(tmp_path):
    for name in ("o.mkv", "o.mp4", "o.mov", "o"):
        written(tmp_path / name, plain(tmp_path, 16, 16), noise(1, 16, 16), times=[(3, 2)])
        assert describe_source(tmp_path / name).frames in (1, None)
        assert len(list(source.upright_frames(tmp_path / name))) == 1


def test_subtitles_and_chapters_come_along(tmp_path):
    encode(tmp_path / "a.mkv", np.stack(smooth(6, 16, 16)))
    with av.open(str(tmp_path / "a.mkv")) as before, av.open(str(tmp_path / "b.mkv"), "w") as after:
        stream = after.add_stream_from_template(before.streams.video[0])
        text = after.add_mux_stream("subrip", time_base=Fraction(1, 1000))
        after.set_chapters(
            [{"id": 1, "start": 0, "end": 100, "time_base": Fraction(1, 1000), "metadata": {"title": "One"}}]
        )
        for packet in before.demux(video=0):
            if packet.size:
                packet.stream = stream
                after.mux(packet)
        line = av.Packet(b"Hello")
        line.pts = line.dts = 80
        line.duration, line.time_base, line.stream = 120, Fraction(1, 1000), text
        after.mux(line)
    again(tmp_path / "b.mkv", tmp_path / "o.mkv")
    assert beside(tmp_path / "b.mkv") == beside(tmp_path / "o.mkv") == [("subtitle", "subrip")]
    assert packets(tmp_path / "o.mkv", "subtitle") == [(Fraction(2, 25), b"Hello")]
    with av.open(str(tmp_path / "o.mkv")) as container:
        assert [chapter["metadata"]["title"] for chapter in container.chapters()] == ["One"]
    again(tmp_path / "b.mkv", tmp_path / "o.mp4")
    assert beside(tmp_path / "o.mp4")[0] == ("subtitle", "mov_text")
    again(tmp_path / "b.mkv", tmp_path / "o.mp4", streams="none")
    assert beside(tmp_path / "o.mp4") == []


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("name", "codec"), [("o.mp4", "h264"), ("o.mkv", "h264"), ("o.mov", "prores"), ("o.mp4", "h265"), ("o.mkv", "ffv1")]
)
@pytest.mark.parametrize("tags", [Tags(9, 9, 16, 1), Tags(1, 1, 1, 1), Tags(6, 6, 6, 1), Tags(9, 9, 18, 2)])
def test_tags_and_the_proportion_of_a_pixel_are_stored(tmp_path, name, codec, tags):
    yuv = Colour(pixels="yuv420p10le", matrix=Colorspace.BT2020, full_range=tags.range == 2)
    aspect = Fraction(4, 3)
    info = plain(tmp_path, 64, 66, bits=10, tags=tags, colour=yuv, pixel_aspect=aspect)
    written(tmp_path / name, info, smooth(2, 64, 66, 10), codec=codec)
    result = describe_source(tmp_path / name)
    assert result.pixel_aspect == aspect
    if codec == "ffv1":
        assert (result.tags.primaries, result.tags.transfer) == (tags.primaries, tags.transfer)
    else:
        assert result.tags == (tags._replace(range=1) if codec == "prores" else tags)


@pytest.mark.parametrize(
    ("name", "codec", "bits"), [("o.mov", "prores", 10), ("o.mp4", "h264", 8), ("o.mp4", "h264", 10)]
)
@pytest.mark.parametrize("tags", [Tags(9, 9, 16, 1), Tags(5, 2, 2, 1), Tags(1, 1, 1, 2)])
def test_colours_survive_luma_and_chroma(tmp_path, name, codec, bits, tags):
    # Flat frames, so that neither transform nor chroma loses anything but the rounding of levels, and of the one
    # coefficient that is not 0, which at these rates is stepped finer than a level.
    yuv = Colour(pixels="yuv420p10le", matrix=Colorspace.BT2020, full_range=tags.range == 2)
    info = plain(tmp_path, 32, 32, bits=bits, tags=tags, colour=yuv)
    flat = [
        np.full((32, 32, 3), colour, np.uint16) * 257 for colour in ((200, 90, 30), (20, 180, 220), (128, 128, 128))
    ]
    written(tmp_path / name, info, flat, codec=codec, **({} if codec == "prores" else {"crf": 0}))
    levels = (255 / 219 + 1.9 * 255 / 224) / 2 / 2 ** ((10 if codec == "prores" else bits) - 8)
    for frame, expected in zip(source.upright_frames(tmp_path / name), flat, strict=True):
        result = frame.astype(float) / (1 if frame.dtype == np.uint8 else 257)
        # Twice: chroma is rounded again when its resolution is halved and doubled; then a level of what is read.
        assert np.abs(result - expected / 257).max() <= 2 * levels + 0.5


def test_a_turned_video_becomes_an_upright_one(tmp_path):
    encode(tmp_path / "a.mp4", np.stack(smooth(4, 16, 32)), prepare=lambda stream: stream.set_display_rotation(90))
    info, result, frames = again(tmp_path / "a.mp4", tmp_path / "o.mkv")
    assert (info.height, result.height, result.width) == (32, 32, 16)
    assert all(np.array_equal(a, b) for a, b in zip(frame_arrays(tmp_path / "o.mkv"), frames, strict=True))


def test_png_are_put_in_order_and_old_ones_go(tmp_path):
    (tmp_path / "o").mkdir()
    (tmp_path / "o" / "00000007.png").touch()
    frames = noise(5, 3, 5)
    parts = written(tmp_path / "o", plain(tmp_path, 3, 5), frames, cuts=[2, 3])
    assert sorted(entry.name for entry in (tmp_path / "o").iterdir()) == [f"{number:08d}.png" for number in range(5)]
    assert all(np.array_equal(a, b) for a, b in zip(frame_arrays(tmp_path / "o"), frames, strict=True))
    assert [count_frames(part) for part in parts] == [2, 1, 2]


def other(parts, times, info):
    write_segment(
        parts[1],
        noise(2, 16, 16),
        choose_target(parts[1].parent / "c.mkv", plain(info.path, 16, 16, bits=10), scale=1),
    )
    return {}


def cut(parts, times, info):
    parts[1].write_bytes(parts[1].read_bytes()[:-50])
    return {}


@pytest.mark.parametrize(
    ("name", "spoil", "message"),
    [
        ("o.mkv", other, r"b: .*different settings than a"),
        ("o.mp4", other, r"b: .*different settings than a"),
        ("o.mkv", cut, "b: truncated"),
        ("o.mkv", lambda parts, times, info: {"times": times[:3]}, r"o\.mkv: .*segments .* 3 frames"),
        (
            "o.mp4",
            lambda parts, times, info: {"times": [*times, (9, 1)]},
            r"segments .* 5 frames",
        ),
        (
            "o.mkv",
            lambda parts, times, info: {"source": dataclasses.replace(info, time_base=Fraction(1, 9000))},
            "less than 1 ms apart",
        ),
        (
            "o.mp4",
            lambda parts, times, info: {"source": dataclasses.replace(info, time_base=Fraction(1, 2**31))},
            r"MP4 .* time base",
        ),
    ],
)
def test_what_cannot_be_joined_is_refused_and_leaves_what_was(tmp_path, name, spoil, message):
    info = plain(tmp_path, 16, 16)
    target = choose_target(tmp_path / name, info, scale=1)
    parts = [tmp_path / "a", tmp_path / "b"]
    for part in parts:
        write_segment(part, noise(2, 16, 16), target)
    times = [(number, 1) for number in range(4)]
    arguments = {"times": times, "source": info} | spoil(parts, times, info)
    (tmp_path / name).write_bytes(b"before")
    with pytest.raises(ValueError, match=message) as refusal:
        join_segments(tmp_path / name, parts, target, **arguments)
    assert "\n" not in str(refusal.value)
    assert (tmp_path / name).read_bytes() == b"before"
    assert sorted(entry.name for entry in tmp_path.iterdir() if entry.name != "c") == ["a", "b", name]


def test_an_interrupted_join_leaves_nothing(tmp_path, monkeypatch):
    encode(tmp_path / "a.mp4", np.stack(smooth(6, 16, 16)), audio="aac")
    muxed = itertools.count()
    real = remux._segment_packets

    def stops(*all_of_them):
        for packet in real(*all_of_them):
            if next(muxed) == 4:
                raise KeyboardInterrupt
            yield packet

    monkeypatch.setattr(remux, "_segment_packets", stops)
    with pytest.raises(KeyboardInterrupt):
        again(tmp_path / "a.mp4", tmp_path / "o.mp4")
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["a.mp4", "o.mp4-part0", "o.mp4-part3"]


class Resident(threading.Thread):
    """Watch how much memory this process holds while a block runs."""

    def __enter__(self):
        self.least, self.most, self.over = self.now(), 0, threading.Event()
        self.start()
        return self

    def __exit__(self, *_):
        self.over.set()
        self.join()

    def run(self):
        while not self.over.wait(0.005):
            self.most = max(self.most, self.now() - self.least)

    def now(self):
        with open("/proc/self/statm", encoding="ascii") as file:
            return int(file.read().split()[1]) * 4096


@pytest.mark.parametrize("name", ["o.mkv", "o.mp4"])
def test_memory_does_not_grow_with_the_number_of_frames(tmp_path, name):
    # Audio that ends at once: the muxer would hold 10 s of video back to see whether more comes.
    audio = encode(tmp_path / "short.mkv", np.stack(smooth(4, 16, 16)), audio="flac")
    info = plain(audio, 64, 64, fps=Fraction(1000))
    target = choose_target(tmp_path / name, info, scale=1)
    image = noise(1, 64, 64)[0]
    write_segment(tmp_path / "part", itertools.repeat(image, 100), target)

    def once(parts):
        join_segments(
            tmp_path / name, [tmp_path / "part"] * parts, target, info, [(number, 1) for number in range(100 * parts)]
        )
        assert sum(1 for _ in source.upright_frames(tmp_path / name)) == 100 * parts

    once(1)
    with uncollected() as alive, Resident() as watched:
        once(10)
        assert alive() <= 16
    assert watched.most < 8e6  # 1,000 frames are 12 MB as pixels
