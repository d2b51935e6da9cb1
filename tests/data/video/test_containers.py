"""Videos of many containers: cropped, trimmed without encoding, cut off, joined from parts; made here by ffmpeg."""

import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import av
import pytest
from made import AUDIO_INPUT, GREY, VIDEO_INPUT, boxed, encode, packets, upscaled, write_with_ffmpeg

from oasis.data.video import containers, ffmpeg, source
from oasis.data.video.source import count_frames, describe_source
from oasis.data.video.target import choose_target


def test_files_are_opened_by_what_pyav_18_and_19_have(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, opened = encode(tmp_path / "a.mp4"), av.open

    def both(file: object, mode: str | None = None, format: str | None = None, options: dict | None = None) -> object:
        return opened(file, mode, format, options)

    monkeypatch.setattr(av, "open", both)
    assert describe_source(path).frames == count_frames(path) == 4


def test_tags_in_other_encodings_are_carried(tmp_path: Path) -> None:
    path = write_with_ffmpeg(tmp_path / "a.mkv", *VIDEO_INPUT, "-write_crc32", "0", "-metadata", "title=Caf_")
    path.write_bytes(path.read_bytes().replace(b"Caf_", b"Caf\xe9"))
    assert b"Caf\xe9" in upscaled(path, tmp_path / "o.mkv").read_bytes()


def test_borders_that_a_container_cuts_away_stay_away(tmp_path: Path) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, "-pix_fmt", "yuv420p", "-c:v", "libx264")
    whole = [*source.upright_frames(video_file)]
    # The clean aperture: 48 columns, 40 rows, its centre 4 to the right and 2 above that of the image; pairs of a
    # fraction.
    boxed(video_file, b"clap", struct.pack(">IIIIiIiI", 48, 1, 40, 1, 4, 1, -2, 1))
    for path in (video_file, write_with_ffmpeg(tmp_path / "a.mkv", "-i", str(video_file), "-c", "copy")):
        info = describe_source(path)
        assert (info.width, info.height) == (48, 40)
        for frame, before in zip(source.upright_frames(path), whole, strict=True):
            assert abs(frame.astype(int) - before[10:50, 12:60]).mean() < 0.5  # chroma ends at the border


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("a.y4m", ["-pix_fmt", "yuv420p"]),
        ("a.ogv", ["-c:v", "libtheora", "-page_duration", "1"]),
        ("a.ts", ["-c:v", "libx264"]),
        ("a.hevc", ["-c:v", "libx265", "-x265-params", "log-level=none:keyint=3"]),
        ("a.dv", ["-c:v", "dvvideo", "-s", "720x576", "-pix_fmt", "yuv420p"]),
        ("a.m2v", ["-c:v", "mpeg2video", "-bf", "2"]),
        ("a.avi", ["-c:v", "mpeg4"]),
    ],
)
def test_a_video_that_is_truncated_is_named_and_shown(tmp_path: Path, name: str, options: list[str]) -> None:
    video_file = write_with_ffmpeg(tmp_path / name, *VIDEO_INPUT, *options)
    assert (count_frames(video_file), describe_source(video_file).notes) == (10, ())
    with av.open(str(video_file)) as container:
        hit = [packet for packet in container.demux(video=0) if packet.size and packet.pos is not None][-3]
    video_file.write_bytes(video_file.read_bytes()[: hit.pos + hit.size // 2])
    with pytest.raises(ValueError, match="truncated"):
        count_frames(video_file)
    info = describe_source(video_file)
    assert 5 <= len(info.times) < 10 and "truncated" in " ".join(info.notes)


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("a.roq", ["-c:v", "roqvideo", "-r", "30"]),
        ("a.wtv", ["-c:v", "mpeg4"]),
        ("a.cpk", ["-c:v", "cinepak"]),
        ("raw.m4v", ["-c:v", "mpeg4", "-f", "m4v"]),
        ("a.mkv", ["-c:v", "ffv1", "-level", "4", "-strict", "experimental", "-slicecrc", "2"]),
    ],
)
def test_rare_kinds_are_read(tmp_path: Path, name: str, options: list[str]) -> None:
    assert count_frames(write_with_ffmpeg(tmp_path / name, *VIDEO_INPUT, *options)) == (12 if name == "a.roq" else 10)


@pytest.mark.parametrize(("name", "codec"), [("b.nut", "ffv1"), ("b.ogv", "libtheora")])
def test_what_a_video_was_before_it_was_trimmed_counts_not(tmp_path: Path, name: str, codec: str) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mkv", *VIDEO_INPUT, "-c:v", codec)
    trimmed = write_with_ffmpeg(tmp_path / name, "-i", str(video_file), "-t", "0.2", "-c", "copy")
    with av.open(str(trimmed)) as container:
        assert "DURATION" in container.streams.video[0].metadata
    assert count_frames(trimmed) == 5


def test_audio_and_frames_of_a_trimmed_video_start_together(tmp_path: Path) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, *AUDIO_INPUT, "-g", "5")
    options = ["-c", "copy", "-avoid_negative_ts", "disabled"]  # an edit list hides what lies before 0
    trimmed = write_with_ffmpeg(tmp_path / "b.mp4", "-itsoffset", "-0.2", "-i", str(video_file), *options)
    out = upscaled(trimmed, tmp_path / "o.mkv")
    audio, frames = packets(out, "audio"), packets(out, "video")
    assert len(frames) == 5 and frames[0][0] == 0
    assert audio[0][0] == 0 and 0.1 < audio[-1][0] < 0.2


def test_frames_of_another_size_become_like_the_first(tmp_path: Path) -> None:
    parts = [encode(tmp_path / "a.ts", GREY), encode(tmp_path / "b.ts", GREY[:, :32], pixels="yuv422p")]
    (tmp_path / "both.ts").write_bytes(b"".join(part.read_bytes() for part in parts))
    assert any("64x32 yuv422p" in note for note in describe_source(tmp_path / "both.ts").notes)
    result = [*source.upright_frames(tmp_path / "both.ts")]
    assert [(frame.shape, round(float(frame.mean()) / 40)) for frame in result] == [
        ((48, 64, 3), level) for level in [0, 1, 2, 3] * 2
    ]


def test_a_video_is_opened_once_to_be_described_and_once_for_what_lies_beside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, *AUDIO_INPUT, "-metadata", "artist=Someone")
    calls: list[str] = []
    for module, name in ((av, "open"), (ffmpeg, "run_ffmpeg")):
        call = getattr(module, name)
        monkeypatch.setattr(
            module, name, lambda *args, call=call, name=name, **more: calls.append(name) or call(*args, **more)
        )
    choose_target(tmp_path / "o.mkv", describe_source(video_file), scale=2)
    assert calls == ["open", "open", "run_ffmpeg"]


def test_describing_a_video_does_not_disturb_other_threads(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    encoding = "-pix_fmt", "yuv420p", "-c:v", "libx264", "-chroma_sample_location", "center"
    path = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, *encoding)

    def describe(_: int) -> set[str]:
        with containers.open_video(path) as opened:  # FFmpeg logs while it opens and closes a file
            return {containers.chroma_location(*opened) for _ in range(50)}

    with ThreadPoolExecutor(8) as pool:
        assert set().union(*pool.map(describe, range(200))) == {"center"}
    assert "Traceback" not in capfd.readouterr().err


def test_a_program_keeps_its_level_of_pyav_logging(tmp_path: Path) -> None:
    path = encode(tmp_path / "a.mp4")
    av.logging.set_level(av.logging.WARNING)
    try:
        describe_source(path)
        with av.logging.Capture() as logged:
            av.logging.log(av.logging.INFO, "own", "hidden")
            av.logging.log(av.logging.WARNING, "own", "shown")
    finally:
        av.logging.set_level(None)
    assert logged == [(av.logging.WARNING, "own", "shown")]
