import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from imageio_ffmpeg import get_ffmpeg_exe

from oasis.score.metrics import vmaf
from oasis.score.metrics.meter import Frame, Meter, Setting

# Scores a pair by the mean absolute difference of the two halves of each image's first plane, and writes libvmaf's
# log.
PROGRAM = f"""#!{sys.executable}
import json, sys
import numpy as np
width, height = map(int, sys.argv[sys.argv.index("-video_size") + 1].split("x"))
frames = []
while len(picture := sys.stdin.buffer.read(3 * width * height)) == 3 * width * height:
    luma = np.frombuffer(picture, np.uint8)[: width * height].reshape(height, width).astype(float)
    output, reference = np.split(luma, 2)
    score = VALUE(abs(output - reference).mean())
    frames.append({{"frameNum": len(frames), "metrics": {{"vmaf": score, "integer_motion": 0}}}})
LAST
graph = sys.argv[sys.argv.index("-lavfi") + 1]
open(graph.partition("log_path=")[2], "w").write(json.dumps({{"version": "3", "frames": frames[::-1]}}))
"""


def install(folder: Path, monkeypatch: pytest.MonkeyPatch, *, value: str = "float", last: str = "") -> None:
    script = PROGRAM.replace("VALUE", value).replace("LAST", last)
    (folder / "ffmpeg").write_text(script)
    (folder / "ffmpeg").chmod(0o755)
    monkeypatch.setattr("oasis.data.video.ffmpeg.program", lambda: str(folder / "ffmpeg"))


def meter(height: int = 48, width: int = 50) -> Meter:
    return vmaf.make([vmaf.NAME], Setting(clip="clip", frames=3, height=height, width=width))


def flat(grey: int, height: int = 48, width: int = 50) -> Frame:
    return Frame(np.full((height, width, 3), grey, dtype=np.uint8))


@pytest.mark.parametrize(("height", "width"), [(48, 50), (33, 47)])
def test_every_pair_is_scored_in_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, height: int, width: int
) -> None:
    install(tmp_path, monkeypatch)
    taken = meter(height, width)
    for grey in (0, 255, 127):
        taken.add(flat(grey, height, width), flat(0, height, width))
    result = taken.result()[vmaf.NAME]
    assert result.series == (0, 219, 109) and result.numbers == (0, 1, 2)
    assert result.value == pytest.approx(328 / 3)


@pytest.mark.parametrize(
    ("value", "last", "sentence"),
    [
        ("float", "sys.exit('no model vmaf_v0.6.1')", r"clip: ffmpeg failed \(no model vmaf_v0.6.1\)"),
        ("float", "frames.pop()", "0 for 1 frames"),
        ("(lambda _: float('nan'))", "", "NaN"),
    ],
)
def test_what_goes_wrong_is_said(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, value: str, last: str, sentence: str
) -> None:
    install(tmp_path, monkeypatch, value=value, last=last)
    taken = meter()
    taken.add(flat(0), flat(0))
    with pytest.raises(ValueError, match=sentence):
        taken.result()


def test_an_abandoned_meter_leaves_nothing_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install(tmp_path, monkeypatch)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    started, popen = [], subprocess.Popen
    monkeypatch.setattr(
        subprocess, "Popen", lambda *command, **how: started.append(popen(*command, **how)) or started[-1]
    )
    taken = meter()
    taken.add(flat(0), flat(0))
    del taken
    assert started[0].poll() is not None
    assert [entry.name for entry in tmp_path.iterdir()] == ["ffmpeg"]


@given(st.lists(st.integers(0, 255), min_size=3, max_size=3))
def test_luma_is_of_bt709_in_limited_range(rgb: list[int]) -> None:
    pixel = Frame(np.array(rgb, dtype=np.uint8).reshape(1, 1, 3))
    r, g, b = rgb
    assert (
        abs(int(vmaf.luma_bt709(pixel)[0, 0]) - (16 + 219 * (0.2126 * r + 0.7152 * g + 0.0722 * b) / 255)) <= 0.5 + 1e-9
    )


def test_the_real_vmaf_equals_ffmpeg_on_two_files(tmp_path: Path) -> None:
    random = np.random.default_rng(0)
    clean = np.kron(random.integers(0, 256, (4, 12, 16, 3)), np.ones((1, 8, 8, 1))).astype(np.uint8)
    noisy = (clean + random.normal(0, 12, clean.shape)).clip(0, 255).astype(np.uint8)
    taken = meter(96, 128)
    for pair in zip(noisy, clean, strict=True):
        taken.add(*map(Frame, pair))
    for name, frames in (("noisy", noisy), ("clean", clean)):
        chroma = bytes([128]) * (96 * 128 // 2)
        (tmp_path / name).write_bytes(b"".join(vmaf.luma_bt709(Frame(frame)).tobytes() + chroma for frame in frames))
    raw = ["-f", "rawvideo", "-pix_fmt", "yuv420p", "-s", "128x96", "-i"]
    command = [
        get_ffmpeg_exe(),
        "-v",
        "error",
        *raw,
        "noisy",
        *raw,
        "clean",
        "-lavfi",
        "libvmaf=log_fmt=json:log_path=log",
    ]
    subprocess.run([*command, "-f", "null", os.devnull], cwd=tmp_path, check=True)
    pooled = json.loads((tmp_path / "log").read_text())["pooled_metrics"]["vmaf"]["mean"]
    value = taken.result()[vmaf.NAME].value
    assert value == pytest.approx(pooled, abs=1e-4) and 0 < value < 100
