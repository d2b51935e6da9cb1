"""Folders of clips as people have them: every clip that can be treated is, and what failed is told at the end."""

import tempfile
from pathlib import Path

import pytest
import torch
from messages import assert_mentions
from mini_models import moving
from PIL import Image

from oasis.cli import main
from oasis.core.files import tables
from oasis.data.video import ffmpeg
from oasis.data.video.source import count_frames, describe_source
from oasis.data.video.target import write_clip


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Return a folder of three clips, of which the second is damaged, and a thumbnail."""
    folder = tmp_path / "in"
    folder.mkdir()
    for name in "abc":
        write_clip(folder / f"{name}.mp4", moving(5, 32, 32), 25)
    content = bytearray((folder / "b.mp4").read_bytes())
    content[len(content) // 2 :] = bytes(len(content) - len(content) // 2)
    (folder / "b.mp4").write_bytes(content)
    Image.new("RGB", (8, 8)).save(folder / "thumb 1.png")
    return folder


@pytest.mark.slow
@pytest.mark.parametrize("command", ["upscale --model bicubic", "degrade --workers 1"])
def test_a_clip_that_fails_does_not_stop_the_others(folder, tmp_path, capsys, command):
    arguments = [*command.split(), str(folder), str(tmp_path / "out")]
    assert main(arguments) == 1
    output = capsys.readouterr()
    assert [Path(line.split()[0]).name for line in output.out.splitlines()] == ["a.mkv", "c.mkv"]
    lines = [line for line in output.err.splitlines() if line.startswith(("error", "warning"))]
    assert lines[0].startswith(f"warning: {folder}: ") and "thumb 1.png" in lines[0]
    assert lines[1].startswith(f"error: {folder}/b.mp4: ")
    assert len(lines) == 3 and lines[2].startswith("error: 1 of 3 clips failed")
    modified = {name: (tmp_path / "out" / name).stat().st_mtime_ns for name in ("a.mkv", "c.mkv")}
    write_clip(folder / "b.mp4", moving(5, 32, 32), 25)
    assert main(arguments) == 0
    assert [line.count(" already") for line in capsys.readouterr().out.splitlines()] == [1, 0, 1]
    assert modified == {name: (tmp_path / "out" / name).stat().st_mtime_ns for name in modified}


def test_one_clip_that_fails_is_refused(folder, tmp_path, capsys):
    assert main(["upscale", "--model", "bicubic", str(folder / "b.mp4"), str(tmp_path / "out.mkv")]) == 2
    assert "b.mp4: " in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a.gif", "a.apng", "a.webp", "a.png"])
def test_animations_keep_their_times(tmp_path, name):
    images = [Image.effect_noise((32, 24), 60).convert("RGB") for _ in range(4)]
    times = [40, 80, 40, 100]
    kind = {"apng": "png"}.get(name[2:], name[2:])
    images[0].save(tmp_path / name, format=kind, save_all=True, append_images=images[1:], duration=times, lossless=True)
    assert main(["upscale", "--model", "bicubic", str(tmp_path / name), str(tmp_path / "out.mp4")]) == 0
    description = describe_source(tmp_path / "out.mp4")
    assert (description.width, description.height) == (128, 96)
    assert [round(duration * description.time_base * 1000) for _, duration in description.times] == times


@pytest.mark.parametrize("name", ["a.gif", "a.apng", "a.webp"])
@pytest.mark.parametrize("kept", [0.3, 0.7, 0.99])
def test_an_animation_that_is_cut_off_is_refused(tmp_path, name, kept):
    images = [Image.effect_noise((32, 24), 60).convert("RGB") for _ in range(4)]
    images[0].save(tmp_path / name, format={"apng": "png"}.get(name[2:]), save_all=True, append_images=images[1:])
    assert count_frames(tmp_path / name) == 4
    content = (tmp_path / name).read_bytes()
    (tmp_path / name).write_bytes(content[: int(kept * len(content))])
    with pytest.raises(ValueError, match=r"cut off|truncated"):
        count_frames(tmp_path / name)


def test_a_transparent_animation_is_refused(tmp_path, capsys):
    images = [Image.new("RGBA", (32, 24), (9, 9, 9, 99 + number)) for number in range(2)]
    images[0].save(tmp_path / "a.webp", save_all=True, append_images=images[1:], lossless=True)
    assert main(["upscale", "--model", "bicubic", str(tmp_path / "a.webp"), str(tmp_path / "out.mp4")]) == 2
    assert_mentions(capsys.readouterr().err, "a.webp frame 0 transparen")


def test_of_several_videos_in_a_file_the_main_one_is_scored_which_is_said(tmp_path, capsys):
    write_clip(tmp_path / "a.mkv", moving(3, 64, 64), 25)
    two = ["-i", str(tmp_path / "a.mkv"), "-map", "0:v", "-map", "0:v", "-c", "copy", str(tmp_path / "two.mkv")]
    assert ffmpeg.run_ffmpeg(*two)[0]
    command = [
        "score",
        "--outputs",
        str(tmp_path / "two.mkv"),
        "--gt",
        str(tmp_path / "a.mkv"),
        "--metrics",
        "psnr@rgb",
    ]
    assert main([*command, "--workers", "1", "--out", str(tmp_path / "runs")]) == 0
    (warning,) = (line for line in capsys.readouterr().err.splitlines() if "video streams" in line)
    assert f"{tmp_path}/two.mkv" in warning


@pytest.mark.slow
def test_clips_are_scored_alone_and_under_other_names(tmp_path):
    frames = moving(3, 64, 64)
    (tmp_path / "gt").mkdir()
    for number, name in enumerate(("first", "last"), start=1):
        write_clip(tmp_path / "gt" / name, frames, 25)
        brighter = (frames.int() + number).clamp(0, 255).to(torch.uint8)
        write_clip(tmp_path / f"{name}_x4.mkv", brighter, 25)

    def scored(outputs: Path, gt: Path, *more: str) -> dict[str, float]:
        out = Path(tempfile.mkdtemp(dir=tmp_path))
        command = ["score", "--outputs", str(outputs), "--gt", str(gt), "--metrics", "psnr@rgb", "--workers", "1"]
        assert main([*command, "--out", str(out), *more]) == 0
        return {row.clip: round(row.value or 0) for row in tables.read_rows(out / "scores.csv", tables.Score)[0]}

    assert scored(tmp_path / "first_x4.mkv", tmp_path / "gt" / "first") == {"first": 48}
    assert scored(tmp_path / "first_x4.mkv", tmp_path / "last_x4.mkv") == {"last_x4": 48}
    outputs = tmp_path / "method"
    outputs.mkdir()
    for path in tmp_path.glob("*_x4.mkv"):
        path.rename(outputs / path.name)
    assert scored(outputs, tmp_path / "gt", "--names", "{clip}_x4") == {"first": 48, "last": 42}
    assert scored(outputs, tmp_path / "gt", "--names", "first_x4=last", "--names", "last_x4=first") == {
        "first": 42,
        "last": 48,
    }
