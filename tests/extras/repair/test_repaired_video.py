"""A repaired video: bad frames are made anew, all others have the samples that they had, and nothing else changes."""

import json
import re
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import av
import numpy as np
import pytest
import torch
from mini_models import checkpoint, moving
from PIL import Image

from oasis.cli import main
from oasis.data.video import decoding, ffmpeg, pixels
from oasis.data.video.source import clip_info
from oasis.data.video.target import write_clip
from oasis.extras.repair import run
from oasis.extras.repair.detection import COLOURLESS, NOISY, REPEATED, RUINED
from oasis.extras.repair.restore import restore_frames
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis

pytestmark = pytest.mark.slow
BAD = [11, 12]


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> str:
    return str(checkpoint(tmp_path_factory.mktemp("model") / "little"))


@pytest.fixture
def input_video(tmp_path: Path) -> Path:
    """A video with sound, in H.264 with 4:2:0, in which two frames lost their details."""
    frames = moving(24, 48, 64)
    frames[BAD] = torch.nn.functional.avg_pool2d(frames[BAD].float(), 15, 1, 7, count_include_pad=False).byte()
    write_clip(tmp_path / "silent.mp4", frames, 24)
    audio = ["-f", "lavfi", "-i", "sine=duration=1"]
    done, output = ffmpeg.run_ffmpeg(
        "-i", str(tmp_path / "silent.mp4"), *audio, "-c:v", "copy", str(tmp_path / "film.mp4")
    )
    assert done, output
    return tmp_path / "film.mp4"


def samples(path: Path) -> list[np.ndarray]:
    """Return the frames as they are stored, not in RGB."""
    with av.open(str(path)) as container:
        return [frame.to_ndarray(format="yuv420p") for frame in container.decode(video=0)]


def test_all_but_bad_frames_keep_their_samples(
    input_video: Path, model: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded: list[Path] = []
    decode = decoding.decode_frames
    monkeypatch.setattr(
        decoding, "decode_frames", lambda path, *rest: (decoded.append(path) or item for item in decode(path, *rest))
    )
    assert main(["repair", str(input_video), "--model", model, "--frames", "11-12"]) == 0
    monkeypatch.undo()
    assert decoded.count(input_video) == 2 * 24  # once to find bad frames, and once to write
    out = input_video.with_name("film-repaired.mkv")
    assert "frames 11-12 at 0:00" in capsys.readouterr().out
    before, after = samples(input_video), samples(out)
    changed = [number for number, pair in enumerate(zip(before, after, strict=True)) if not np.array_equal(*pair)]
    assert changed == BAD
    assert [stream.type for stream in av.open(str(out)).streams] == ["video", "audio"]
    assert clip_info(out).fps == 24 and clip_info(out).colour == clip_info(input_video).colour
    assert [number for number, _ in json.loads(Path(f"{out}.json").read_text())["bad"]] == BAD
    assert Path(f"{out}.html").read_text().count("data:image/jpeg") == 4


def test_a_stopped_repair_resumes_also_if_a_new_version_cuts_the_video_otherwise(
    input_video: Path, model: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    command = ["repair", str(input_video), "--model", model, "--frames", "8-12"]
    calls = 0

    def stop_in_second_stretch(*args: object) -> list[np.ndarray]:
        nonlocal calls
        calls += 1
        if calls == 2:
            raise ValueError("the power fails")
        return restore_frames(*args)  # type: ignore[arg-type]

    monkeypatch.setattr(run, "_LONGEST_STRETCH", 3)
    monkeypatch.setattr(run, "restore_frames", stop_in_second_stretch)
    assert main(command) == 2 and "the power fails" in capsys.readouterr().err
    monkeypatch.undo()
    assert main(command) == 0
    resumed = samples(input_video.with_name("film-repaired.mkv"))
    assert main([*command[:2], str(input_video.with_name("whole.mkv")), *command[2:]]) == 0
    assert all(map(np.array_equal, resumed, samples(input_video.with_name("whole.mkv"))))


def test_copies_in_place_of_dropped_frames_become_what_was_dropped(model: str) -> None:
    video_file = moving(9, 64, 96).permute(0, 2, 3, 1).numpy()
    damaged = [*video_file[:3], video_file[2], video_file[2], *video_file[5:]]
    restored = restore_frames(load_model(model).model, damaged, {3: REPEATED, 4: "named by --frames"})
    for new, gt, before, after in zip(restored, video_file[3:5], video_file[[2, 2]], video_file[[5, 5]], strict=True):
        errors = [np.abs(item - gt.astype(float)).mean() for item in (new, before, after, before / 2 + after / 2)]
        assert errors[0] < 0.5 * min(errors[1:])


def test_where_nothing_moves_the_network_is_not_asked() -> None:
    video_file = moving(1, 64, 96).permute(0, 2, 3, 1).numpy().repeat(5, axis=0)
    noise = np.random.default_rng(0).normal(0, 15, video_file[0].shape)
    damaged = [*video_file[:2], (video_file[2] + noise).clip(0, 255).astype(np.uint8), *video_file[3:]]
    no_network = cast("Oasis", SimpleNamespace(device=torch.device("cpu")))
    (restored,) = restore_frames(no_network, damaged, {2: NOISY})
    assert np.abs(restored.astype(int) - video_file[2]).max() <= 1


def test_bad_frames_of_another_stretch_do_not_ask_the_network() -> None:
    video_file = moving(9, 64, 96).permute(0, 2, 3, 1).numpy()
    damaged = video_file.copy()
    damaged[[0, 2], 20:30] = 255
    no_network = cast("Oasis", SimpleNamespace(device=torch.device("cpu")))
    (restored,) = restore_frames(no_network, list(damaged), {0: RUINED, 2: RUINED}, [2])
    errors = [np.square(item - video_file[2].astype(float)).mean() for item in (restored, damaged[2])]
    assert errors[0] < 0.1 * errors[1]


def test_a_frame_without_colours_keeps_its_light() -> None:
    video_file = moving(5, 64, 96).permute(0, 2, 3, 1).numpy()
    damaged = video_file.copy()
    damaged[2] = pixels.rgb_to_grey(video_file[2])[..., None]
    (restored,) = restore_frames(cast("Oasis", None), list(damaged), {2: COLOURLESS})
    assert np.abs(pixels.rgb_to_grey(restored).astype(int) - damaged[2, ..., 0]).mean() < 0.5
    assert (
        np.abs(restored - video_file[2].astype(float)).mean()
        < 0.3 * np.abs(damaged[2] - video_file[2].astype(float)).mean()
    )


def test_several_videos_are_several_videos(input_video: Path, model: str, capsys: pytest.CaptureFixture[str]) -> None:
    good = input_video.with_name("silent.mp4")
    write_clip(good, moving(20, 48, 64), 24)
    assert main(["repair", str(input_video), str(good), "--model", model]) == 0
    assert (
        input_video.with_name("film-repaired.mkv").exists()
        and not input_video.with_name("silent-repaired.mkv").exists()
    )
    assert "silent.mp4: no degraded frames" in capsys.readouterr().out
    assert main(["repair", str(input_video), str(good), "--model", model, "--frames", "3"]) == 2
    assert "2 videos" in capsys.readouterr().err


@pytest.mark.parametrize("index", [0, 8])
def test_a_flat_frame_at_an_end_continues_the_motion(model: str, index: int) -> None:
    video_file = moving(9, 64, 96).permute(0, 2, 3, 1).numpy()
    damaged = video_file.copy()
    damaged[index] = (0, 135, 0)
    (restored,) = restore_frames(load_model(model).model, list(damaged), {index: "named by --frames"})
    errors = [
        np.abs(item - video_file[index].astype(float)).mean()
        for item in (restored, video_file[abs(index - 1)], damaged[index])
    ]
    assert errors[0] < 0.7 * errors[1] < errors[2]


def test_missing_images_are_made_and_all_keep_their_names(
    tmp_path: Path, model: str, capsys: pytest.CaptureFixture[str]
) -> None:
    frames = moving(12, 48, 64).permute(0, 2, 3, 1).numpy()
    (tmp_path / "reel").mkdir()
    for number, frame in enumerate(frames):
        if number != 5:
            Image.fromarray(frame).save(tmp_path / "reel" / f"a2_{86400 + number:08d}.png")
    assert main(["repair", str(tmp_path / "reel"), "--model", model]) == 0
    assert "frame 5 (a2_00086405) at 0:00: there is no such picture" in capsys.readouterr().out
    restored = sorted((tmp_path / "reel-repaired").glob("*.png"))
    assert [path.name for path in restored] == [f"a2_{86400 + number:08d}.png" for number in range(12)]
    errors = [
        np.abs(np.asarray(Image.open(path)).astype(int) - frame).mean()
        for path, frame in zip(restored, frames, strict=True)
    ]
    assert max(errors[:5] + errors[6:]) == 0 and errors[5] < 3


def test_what_the_decoder_reports_is_named_and_good_frames_stay(
    tmp_path: Path, model: str, capsys: pytest.CaptureFixture[str]
) -> None:
    write_clip(tmp_path / "whole.mkv", moving(20, 48, 64), 24)
    for name, length in (("short", 5), ("long", 10)):
        video_file = tmp_path / f"{name}.mp4"
        options = ["-pix_fmt", "yuv420p", "-x264-params", f"keyint={length}:scenecut=0:bframes=0"]
        assert ffmpeg.run_ffmpeg("-i", str(tmp_path / "whole.mkv"), *options, str(video_file))[0]
        content = bytearray(video_file.read_bytes())
        with av.open(str(video_file)) as container:
            hit = [packet for packet in container.demux(video=0) if packet.size][10]
        content[hit.pos + hit.size // 3 : hit.pos + hit.size] = bytes(hit.size - hit.size // 3)
        video_file.write_bytes(content)
        assert main(["repair", str(video_file), "--model", model]) == 0
        output = capsys.readouterr()
        assert "truncated at frame 10" in output.err
        assert f"frames 10-{9 + length} at 0:00: damaged in the file" in output.out
        assert video_file.with_name(f"{name}-repaired.mkv").exists() == (length < 9)
    before, after = samples(tmp_path / "short.mp4"), samples(tmp_path / "short-repaired.mkv")
    changed = {number for number, pair in enumerate(zip(before, after, strict=True)) if not np.array_equal(*pair)}
    assert changed <= set(range(10, 15))


def test_a_good_video_is_left_alone(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_clip(tmp_path / "good.mp4", moving(20, 48, 64), 24)
    assert main(["repair", str(tmp_path / "good.mp4")]) == 0
    assert "nothing" in capsys.readouterr().out
    assert [path.name for path in tmp_path.iterdir()] == ["good.mp4"]
    assert main(["repair", str(tmp_path / "good.mp4"), "--always"]) == 0
    assert np.array_equal(samples(tmp_path / "good-repaired.mkv"), samples(tmp_path / "good.mp4"))


def test_frames_that_are_to_be_kept_stay(input_video: Path, model: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["repair", str(input_video), "--model", model, "--keep", "11"]) == 0
    pairs = zip(samples(input_video), samples(input_video.with_name("film-repaired.mkv")), strict=True)
    assert [number for number, pair in enumerate(pairs) if not np.array_equal(*pair)] == [12]
    assert main(["repair", str(input_video), "--model", model, "--keep", "24"]) == 2
    assert "--keep includes frame 24" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--frames", "24"], r"--frames .* 24.* 0 to 23"),
        (["--frames", "9-5"], "'9-5'"),
        (["--frames", "5"], r"film-repaired\.mkv.* already"),
    ],
)
def test_refusals(input_video: Path, capsys: pytest.CaptureFixture[str], options: list[str], message: str) -> None:
    input_video.with_name("film-repaired.mkv").write_bytes(b"mine")
    out = ["--overwrite"] * (options[1] != "5")
    assert main(["repair", str(input_video), *options, *out]) == 2
    assert re.search(message, capsys.readouterr().err)
    assert input_video.with_name("film-repaired.mkv").read_bytes() == b"mine"


def test_upscaling_tells_of_bad_frames(input_video: Path, model: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["upscale", str(input_video), "--model", "bicubic"]) == 0
    output = capsys.readouterr().out
    assert f"oasis repair {input_video}" in output
    assert "frames 11-12 at 0:00: details are lost" in output
    assert main(["upscale", str(input_video), str(input_video.with_name("ours.mkv")), "--model", model]) == 0
    assert "little restored" in capsys.readouterr().out
