"""Audio and subtitles reach the larger video whole, or what they lack is named; ffmpeg's program says what is there.

Every channel of the audio holds a tone of its own, so that mixing shows.
"""

import functools
import itertools
import json
import random
import subprocess
from collections.abc import Callable
from pathlib import Path

import av
import numpy as np
import pytest
from imageio_ffmpeg import get_ffmpeg_exe
from made import beside, packets, seconds, upscaled, write_with_ffmpeg

from oasis.cli import main
from oasis.data.video import ffmpeg
from oasis.upscaling.job import FinishedSegments

pytestmark = pytest.mark.slow
SUFFIXES = (".mp4", ".mkv", ".mov")
CHANNELS = {
    "mono": 1,
    "stereo": 2,
    "2.1": 3,
    "quad": 4,
    "5.1": 6,
    "5.1(side)": 6,
    "6.1": 7,
    "7.1": 8,
    "hexadecagonal": 16,
}
AUDIO_FORMATS = [  # the container, the encoder, and layouts
    (".mkv", "flac", ("mono", "2.1", "quad", "5.1(side)", "7.1")),
    (".mkv", "wavpack", ("quad", "6.1", "7.1", "hexadecagonal")),
    (".mkv", "truehd", ("5.1(side)",)),
    (".mkv", "dca", ("5.1(side)",)),
    (".mkv", "libopus", ("stereo", "7.1")),
    (".mkv", "libvorbis", ("5.1",)),
    (".mp4", "aac", ("5.1", "7.1")),
    (".mov", "pcm_s24le", ("7.1",)),
    (".ts", "eac3", ("5.1(side)",)),
    (".m2ts", "pcm_bluray", ("7.1",)),
    (".avi", "libmp3lame", ("stereo",)),
    (".wmv", "wmav2", ("stereo",)),
]
COMBINATIONS = [(*kind[:2], layout, suffix) for kind in AUDIO_FORMATS for layout in kind[2] for suffix in SUFFIXES]
LINES = ("Hello", "Café one", "Café two")


def picture(length: float) -> list[str]:
    return ["-f", "lavfi", "-i", f"testsrc2=size=32x32:rate=5:duration={length}"]


def tones(layout: str, length: float) -> list[str]:
    """Return an input whose channels hold 60 Hz, which the one for bass can, and 300, 400 Hz and on in the others."""
    names = [channel.name for channel in av.AudioLayout(layout).channels]
    pitches = [60 if name == "LFE" else 300 + 100 * number for number, name in enumerate(names)]
    waves = "|".join(f"0.3*sin(2*PI*{pitch}*t)" for pitch in pitches)
    return ["-f", "lavfi", "-i", f"aevalsrc={waves}:c={layout}:s=48000:d={length}"]


def played(path: Path, *options: str) -> bytes:
    command = [get_ffmpeg_exe(), "-v", "quiet", "-i", str(path), *options, "-"]
    return subprocess.run(command, capture_output=True, check=False).stdout


def sound(path: Path, channels: int, track: int = 0) -> np.ndarray:
    """Return the samples that ffmpeg decodes, a column for each of the channels that there should be."""
    samples = np.frombuffer(played(path, "-map", f"0:a:{track}", "-ar", "48000", "-f", "f32le"), np.float32)
    return samples[: len(samples) // channels * channels].reshape(-1, channels)


def pitches(samples: np.ndarray) -> list[list[int]]:
    """Return the tones in each channel, in the last but one fifth of a second."""
    power = abs(np.fft.rfft(samples[-19200:-9600] * np.hanning(9600)[:, None], axis=0))  # 5 Hz a step
    return [[tone for tone in (60, *range(300, 2000, 100)) if item[tone // 5] > 0.1 * power.max()] for item in power.T]


@pytest.fixture(scope="module")
def video_with_tones(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str, str, str], tuple[Path, np.ndarray]]:
    """Return a function that gives a video and its audio, made once for all outputs."""

    @functools.cache
    def make(container: str, codec: str, layout: str) -> tuple[Path, np.ndarray]:
        encoders = ["-c:v", "mpeg4" if container in (".avi", ".wmv") else "libx264", "-c:a", codec, "-strict", "-2"]
        if codec == "pcm_bluray":  # ffmpeg writes noise for 24 bits
            encoders += ["-sample_fmt", "s16"]
        video_file = write_with_ffmpeg(
            tmp_path_factory.mktemp("tones") / f"a{container}", *picture(0.8), *tones(layout, 0.8), *encoders
        )
        return video_file, sound(video_file, CHANNELS[layout])

    return make


@pytest.mark.sampled(16)
@pytest.mark.parametrize(("container", "codec", "layout", "suffix"), COMBINATIONS)
def test_every_channel_arrives_in_its_place(tmp_path: Path, video_with_tones, container, codec, layout, suffix) -> None:
    video_file, before = video_with_tones(container, codec, layout)
    after = sound(upscaled(video_file, tmp_path / f"o{suffix}"), CHANNELS[layout])
    assert all(len(item) == 1 for item in pitches(before))
    order = sorted if layout == "6.1" else list  # ALAC has the same channels, the one behind last
    assert order(pitches(after)) == order(pitches(before))
    assert abs(len(after) - len(before)) < 0.06 * 48000


def broadcast(folder: Path, *parts: tuple[str, ...]) -> Path:
    """Write a recording of parts of a second, each with its encoder, its layout and further options."""
    content = b""
    for number, (codec, layout, *more) in enumerate(parts):
        options = ["-c:v", "libx264", "-bf", "0", "-c:a", codec, "-output_ts_offset", str(10 + number), *more]
        content += write_with_ffmpeg(folder / "part.ts", *picture(1), *tones(layout, 1), *options).read_bytes()
    (folder / "a.ts").write_bytes(content)
    return folder / "a.ts"


@pytest.mark.parametrize("suffix", [".mp4", ".mkv"])
def test_audio_goes_on_where_a_broadcast_changes_to_surround(tmp_path: Path, suffix: str, capsys) -> None:
    samples = sound(upscaled(broadcast(tmp_path, ("aac", "stereo"), ("aac", "5.1")), tmp_path / f"o{suffix}"), 6)
    assert abs(len(samples) / 48000 - 2) < 0.1
    assert pitches(samples) == [[300], [400], [500], [60], [700], [800]]
    assert pitches(samples[:40000]) == [[300], [400], [], [], [], []]
    assert "5.1, because" in capsys.readouterr().err


def test_audio_that_changes_its_codec_is_named(tmp_path: Path, capsys) -> None:
    upscaled(broadcast(tmp_path, ("mp2", "stereo"), ("ac3", "5.1(side)")), tmp_path / "o.mkv")
    assert "1.0 s of it" in capsys.readouterr().err


@pytest.mark.sampled(2)
@pytest.mark.parametrize("padding", [0, 2**23])
def test_audio_that_begins_on_the_way_arrives_or_is_named(tmp_path: Path, padding: int, capsys) -> None:
    video_file = broadcast(tmp_path, *[("mp2", "stereo")] * 8, ("ac3", "5.1(side)", "-streamid", "1:261"))
    content, last = video_file.read_bytes(), (tmp_path / "part.ts").stat().st_size
    nothing = b"\x47\x1f\xff\x10".ljust(188, b"\xff") * (padding // 188)
    video_file.write_bytes(content[:-last] + nothing + content[-last:])
    out = upscaled(video_file, tmp_path / "o.mkv")
    if len(beside(out)) == 2:
        assert len(pitches(sound(out, 6, track=1))) == 6 and abs(packets(out, "audio")[0][0]) < 0.1
    else:
        assert "stream 2: audio ac3: lost" in capsys.readouterr().err


def test_audio_of_a_recording_that_begins_after_the_image_stays_there(tmp_path: Path) -> None:
    video_file = write_with_ffmpeg(
        tmp_path / "a.ts", *picture(1), "-itsoffset", "0.4", *tones("stereo", 0.6), "-c:v", "libx264"
    )
    out = upscaled(video_file, tmp_path / "o.mkv")
    assert abs(packets(out, "audio")[0][0] - seconds(out)[0] - 0.4) < 0.03


DAMAGED = [
    (container, codec, suffix)
    for container, codec in ((".ts", "aac"), (".ts", "ac3"), (".ts", "mp2"), (".mp4", "aac"), (".mkv", "flac"))
    for suffix in SUFFIXES
]


@pytest.mark.parametrize(("container", "codec", "suffix"), DAMAGED)
@pytest.mark.sampled(8)
def test_damaged_audio_costs_no_more_than_its_moment(tmp_path: Path, container: str, codec: str, suffix: str) -> None:
    unchecked = ["-write_crc32", "0"] if container == ".mkv" else []
    video_file = write_with_ffmpeg(
        tmp_path / f"a{container}", *picture(3), *tones("stereo", 3), "-c:v", "libx264", "-c:a", codec, *unchecked
    )
    with av.open(str(video_file)) as opened:
        offsets = [packet.pos for packet in opened.demux(audio=0) if packet.size and packet.pos is not None]
    content, start = bytearray(video_file.read_bytes()), offsets[len(offsets) // 2]
    for block in range(6 if container == ".ts" else 1):  # behind the headers of the container, which stay whole
        content[start + 188 * block + 30 : start + 188 * (block + 1)] = random.Random(block).randbytes(158)
    video_file.write_bytes(content)
    out = upscaled(video_file, tmp_path / f"o{suffix}")
    samples = sound(out, 2)
    assert len(seconds(out)) == 15 and len(samples) > len(sound(video_file, 2)) - 0.15 * 48000
    assert pitches(samples) == [[300], [400]]


def subtitled(folder: Path, container: str, codec: str, starts: tuple[int, ...] = (0, 1, 2)) -> Path:
    """Write a video with `LINES`, each of 0.8 s."""
    times = (f"00:00:0{start},100 --> 00:00:0{start},900" for start in starts)
    text = "".join(
        f"{number}\n{time}\n{line}\n\n" for number, time, line in zip(itertools.count(1), times, LINES, strict=False)
    )
    (folder / "s.srt").write_text(text, encoding="utf-8")
    unchecked = ["-write_crc32", "0"] if container == ".mkv" else []
    return write_with_ffmpeg(
        folder / f"a{container}", *picture(3), "-i", str(folder / "s.srt"), "-c:s", codec, *unchecked
    )


TEXTS = [
    (*kind, suffix)
    for kind in ((".mkv", "srt"), (".mkv", "ass"), (".mkv", "webvtt"), (".mp4", "mov_text"))
    for suffix in SUFFIXES
]


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("container", "codec", "suffix"), TEXTS)
def test_all_lines_arrive_without_a_complaint(tmp_path: Path, container: str, codec: str, suffix: str, capsys) -> None:
    text = played(upscaled(subtitled(tmp_path, container, codec), tmp_path / f"o{suffix}"), "-f", "srt").decode()
    assert all(line in text for line in LINES)
    assert "lines" not in capsys.readouterr().err.replace(str(tmp_path), "")


def test_lines_in_an_old_encoding_arrive(tmp_path: Path, capsys) -> None:
    video_file = subtitled(tmp_path, ".mkv", "srt")
    video_file.write_bytes(video_file.read_bytes().replace("é ".encode(), "é  ".encode("cp1252")))
    assert played(upscaled(video_file, tmp_path / "o.mp4"), "-f", "srt").decode().count("Café") == 2
    (note,) = json.loads((tmp_path / "o.mp4.json").read_text(encoding="utf-8"))["notes"]
    assert note.endswith("Windows-1252") and note in capsys.readouterr().err


def test_lines_that_hide_each_other_are_named(tmp_path: Path, capsys) -> None:
    upscaled(subtitled(tmp_path, ".mkv", "srt", starts=(0, 0, 0)), tmp_path / "o.mp4")
    assert "0.8 s instead of 2.4 s" in capsys.readouterr().err


def join_with(monkeypatch: pytest.MonkeyPatch, *options: str) -> None:
    """Give ffmpeg further options for its output where it joins segments, for which alone it gets a folder."""
    run = ffmpeg.ffmpeg_with_pipe

    def with_options(path: Path, arguments: list[str], folder: Path | None = None):
        return run(path, [*arguments[:-1], *options, arguments[-1]] if folder else arguments, folder)

    monkeypatch.setattr(ffmpeg, "ffmpeg_with_pipe", with_options)


@pytest.mark.parametrize("name", ["o.mkv", "o.mp4"])
def test_another_choice_of_streams_uses_all_finished_frames(tmp_path: Path, name: str, monkeypatch, capsys) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *picture(1), *tones("stereo", 1))
    out = tmp_path / name
    with monkeypatch.context() as failing:
        join_with(failing, "-f", "no such muxer")
        assert main(["upscale", str(video_file), str(out), "--model", "bicubic"]) == 2
    output = capsys.readouterr().err
    assert "ffmpeg failed" in output and "--streams" in output and "are saved in" in output
    monkeypatch.setattr(FinishedSegments, "add", None)
    frames = played(upscaled(video_file, out, "--no-streams"), "-f", "rawvideo")
    assert beside(out) == [] and len(seconds(out)) == 5
    assert played(upscaled(video_file, out), "-f", "rawvideo") == frames
    assert beside(out) == [("audio", "aac")]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.mp4", name, f"{name}.json"]


def test_a_video_that_ffmpeg_ends_early_is_no_output(tmp_path: Path, monkeypatch, capsys) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *picture(1))
    join_with(monkeypatch, "-frames:v", "2")
    assert main(["upscale", str(video_file), str(tmp_path / "o.mkv"), "--model", "bicubic"]) == 2
    assert "2 of 5 frames" in capsys.readouterr().err and not (tmp_path / "o.mkv").exists()
