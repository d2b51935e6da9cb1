"""Files that other programs show, or refuse for a reason: clocks that stumble, 3D, prompts, protection, archives."""

import json
import os
import shutil
import sys
from fractions import Fraction
from pathlib import Path

import av
import numpy as np
import pytest
from made import AUDIO_INPUT, VIDEO_INPUT, packets, seconds, upscaled, write_with_ffmpeg
from PIL import Image

from oasis.cli import main
from oasis.data.video import ffmpeg
from oasis.data.video.source import clip_info, describe_source

pytestmark = pytest.mark.slow


def refusal(path: Path, capsys: pytest.CaptureFixture[str]) -> str:
    assert main(["upscale", str(path), str(path.with_name("o.mp4")), "--model", "bicubic"]) == 2
    return capsys.readouterr().err


def test_a_clock_that_hiccups_costs_no_frame(tmp_path: Path) -> None:
    hiccup = ["-vf", "settb=1/90000,setpts='if(between(N,5,6),4*3600+N*6,N*3600)'", "-enc_time_base", "1:90000"]
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, *hiccup, "-fps_mode", "passthrough", "-bf", "0")
    milliseconds = [1000 * time for time in seconds(upscaled(video_file, tmp_path / "o.mkv"))]
    assert milliseconds == [0, 40, 80, 120, 160, 161, 162, 280, 320, 360]


@pytest.mark.parametrize(("name", "audio"), [("a.mpg", "mp2"), ("a.ts", "ac3")])
def test_videos_that_are_put_end_to_end_last_as_long_as_both(tmp_path: Path, name: str, audio: str) -> None:
    part = write_with_ffmpeg(tmp_path / name, *VIDEO_INPUT, *AUDIO_INPUT, "-c:v", "libx264", "-bf", "0", "-c:a", audio)
    part.write_bytes(2 * part.read_bytes())
    ours = upscaled(part, tmp_path / "o.mkv")
    assert np.diff(seconds(ours)).tolist() == [Fraction(1, 25)] * 19
    assert abs(packets(ours, "audio")[-1][0] - seconds(ours)[-1]) < Fraction(1, 10)


@pytest.mark.parametrize("mode", ["left_right", "bottom_top"])
def test_a_video_in_3d_stays_one(tmp_path: Path, mode: str, capsys: pytest.CaptureFixture[str]) -> None:
    video_file = write_with_ffmpeg(tmp_path / "a.mkv", *VIDEO_INPUT, "-metadata:s:v", f"stereo_mode={mode}")
    for out in (upscaled(video_file, tmp_path / "o.mkv"), upscaled(video_file, tmp_path / "o.mkv", "--no-streams")):
        with av.open(str(out)) as container:
            assert container.streams.video[0].metadata["stereo_mode"] == mode
    assert describe_source(out).pixel_aspect == describe_source(video_file).pixel_aspect
    assert "lost" not in capsys.readouterr().err


@pytest.mark.parametrize("name", ["o.mp4", "o.mov"])
def test_a_generated_video_keeps_its_workflow(tmp_path: Path, name: str, capsys: pytest.CaptureFixture[str]) -> None:
    tags = {"prompt": json.dumps({"3": {"text": "灯台"}}, ensure_ascii=False), "workflow": "[" * 70000, "title": "Dusk"}
    options = [word for key, value in tags.items() for word in ("-metadata", f"{key}={value}")]
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, *options, "-movflags", "use_metadata_tags")
    with av.open(str(upscaled(video_file, tmp_path / name))) as container:
        assert {key: container.metadata.get(key) for key in tags} == tags
    assert "lost" not in capsys.readouterr().err


def test_a_protected_video_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    key = ["-encryption_scheme", "cenc-aes-ctr", "-encryption_key", "12" * 16, "-encryption_kid", "34" * 16]
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT, *key)
    assert "encrypted" in refusal(video_file, capsys)
    with pytest.raises(ValueError, match="encrypted"):
        clip_info(video_file)


@pytest.mark.parametrize("kind", ["zip", "tar", "gztar", "xztar"])
def test_an_archive_is_to_be_unpacked(tmp_path: Path, kind: str, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "shot").mkdir()
    Image.fromarray(np.zeros((8, 8, 3), np.uint8)).save(tmp_path / "shot/0.png")
    archive = Path(shutil.make_archive(str(tmp_path / "sent"), kind, tmp_path / "shot"))
    assert f"{archive.name}: this is an archive" in refusal(archive, capsys)


def test_an_old_ffmpeg_gives_way_to_that_of_the_package_or_is_named(tmp_path: Path, monkeypatch) -> None:
    old = tmp_path / "ffmpeg"
    old.write_text(f"#!{sys.executable}\nprint('ffmpeg version 4.4.2\\nlibavformat    58. 76.100')\n", encoding="utf-8")
    old.chmod(0o755)
    video_file = write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT)
    monkeypatch.setenv("IMAGEIO_FFMPEG_EXE", str(old))
    with pytest.warns(UserWarning, match=r"4\.4\.2.* too old.* imageio-ffmpeg"):
        ffmpeg.program()
    assert len(seconds(upscaled(video_file, tmp_path / "o.mp4"))) == 10
    with pytest.raises(ValueError, match=r"too old.* IMAGEIO_FFMPEG_EXE .* 7\.1"):
        ffmpeg._choose_program(str(old), tmp_path / "no binaries")


def test_a_folder_that_can_only_be_read_is_named_where_it_matters(tmp_path: Path, monkeypatch, capsys) -> None:
    write_with_ffmpeg(tmp_path / "a.mp4", *VIDEO_INPUT)
    monkeypatch.chdir(tmp_path)
    # For the superuser, who runs many tests, permissions do not count.
    monkeypatch.setattr(os, "access", lambda path, mode, **_: mode != os.W_OK or Path(path).absolute() != tmp_path)
    assert main(["estimate", "a.mp4", "--model", "bicubic"]) == 0
    for command in (["upscale", "--model", "bicubic"], ["repair"], ["compare", "--models", "bicubic"]):
        assert main([*command, "a.mp4"]) == 2
        assert f"error: {tmp_path}" in capsys.readouterr().err
    assert os.listdir() == ["a.mp4"]
